//! The attempt of a webhook job: counts the request at its origin, probes where needed, and decides
//! whether the request uses an attempt.

use std::time::Duration;

use hourhand_core::outcome::SandboxOutcome;
use hourhand_handlers::Handler;
use hourhand_handlers::route::HandlerVersionRoute;
use hourhand_sandbox::grants::OriginPattern;
use hourhand_sandbox::{SandboxAttemptReport, WebhookDeliveryStatus, WebhookProbeResult};

use super::origins::{
    OpenWebhookRequest, WebhookCrashIsolationGuard, WebhookRequestResult,
    WebhookServerStatesByOrigin, webhook_origin,
};
use super::rule::{WebhookAttemptVerdict, WebhookFailure, WebhookFailureHistory, judge_delivery};
use crate::run::ended_attempt::{FinalReport, ReportSource};
use crate::run::executor::JobExecutor;
use crate::shared::active_job::ActiveJob;
use crate::shared::guest_job::effective_limits;

/// Begins the note or the error after a request that may have started the function.
const MAY_HAVE_RUN_NOTE: &str = "may have run: ";
/// The note of a job that snoozes because another job holds the long isolation.
const ISOLATION_WAIT_NOTE: &str = "waits for another job that may have crashed the receiver";
/// A proxy's rate limit may let a probe pass, and so reject the request directly after it. Each
/// rejection adds this pause.
const PAUSE_FOR_RATE_LIMIT: Duration = Duration::from_secs(1);

pub(super) struct WebhookAttempt<'a> {
    origins: &'a WebhookServerStatesByOrigin,
    origin: OriginPattern,
    /// `None` once it has ended.
    request: Option<OpenWebhookRequest>,
    /// A candidate with other [`endpoint_settings`] must fail if it doesn't get through, or its canary would
    /// never be aborted.
    has_other_endpoint: bool,
    earlier_failures: WebhookFailureHistory,
    is_repeat_after_good_probe: bool,
    /// Why the job is not sent, if its probe has failed.
    hold_reason: Option<String>,
    isolation_guard: Option<WebhookCrashIsolationGuard>,
}

impl<'a> WebhookAttempt<'a> {
    /// Counts the request at the origin of the stable version, for which the job was claimed.
    pub(super) async fn begin(
        origins: &'a WebhookServerStatesByOrigin,
        executor: &JobExecutor,
        job: &ActiveJob,
        route: &HandlerVersionRoute,
    ) -> Option<Self> {
        let handler = &route.handler;
        let stable = &route.stable;
        let origin = webhook_origin(stable)?;
        let has_other_endpoint = stable.version != handler.version
            && endpoint_settings(stable) != endpoint_settings(handler);
        let earlier_failures = WebhookFailureHistory::from_marks(&job.marks);

        let isolation_guard = match earlier_failures.isolation {
            Some(period) => origins.isolation_locks(origin).acquire(period).await,
            None => None,
        };

        let request = origins.begin_request(origin, &job.job.kind, &stable.name);
        let needs_probe = request.needs_probe || earlier_failures.isolation.is_some();
        let mut attempt = Self {
            origins,
            origin: origin.clone(),
            request: Some(request),
            has_other_endpoint,
            earlier_failures,
            is_repeat_after_good_probe: false,
            hold_reason: None,
            isolation_guard,
        };

        if needs_probe && !has_other_endpoint && !attempt.lacks_isolation_lock() {
            attempt.probe(executor, handler, &stable.name).await;
        }
        Some(attempt)
    }

    /// Checks whether the receiver is up, and holds the job back if it is not.
    async fn probe(&mut self, executor: &JobExecutor, handler: &Handler, manifest: &str) {
        let sent = executor
            .sandbox
            .probe_webhook(&handler.module, &handler.grants);
        let Some(probe) = sent.await else {
            return;
        };

        self.is_repeat_after_good_probe =
            probe == WebhookProbeResult::Up && self.earlier_failures.isolation.is_some();
        self.hold_reason = self.origins.record_probe(&self.origin, manifest, probe);

        if self.is_repeat_after_good_probe && self.earlier_failures.rejections > 0 {
            tokio::time::sleep(PAUSE_FOR_RATE_LIMIT * self.earlier_failures.rejections).await;
        }
    }

    /// Whether the job must not be sent now.
    pub(super) fn is_held(&self) -> bool {
        self.lacks_isolation_lock() || self.hold_reason.is_some()
    }

    fn lacks_isolation_lock(&self) -> bool {
        self.earlier_failures.isolation.is_some() && self.isolation_guard.is_none()
    }

    /// Reports the request's result to its origin, and decides whether it uses an attempt.
    pub(super) fn finish(
        mut self,
        job: &ActiveJob,
        handler: &Handler,
        mut report: SandboxAttemptReport,
    ) -> FinalReport {
        if self.lacks_isolation_lock() {
            return self.snooze(
                job,
                report,
                WebhookFailure::IsolationWait,
                ISOLATION_WAIT_NOTE.to_owned(),
            );
        }

        let (delivery, reason) = match &report.outcome {
            _ if self.is_held() => (Some(WebhookDeliveryStatus::Unsent), self.hold_reason.take()),
            SandboxOutcome::Completed(_) => (report.delivery, None),
            SandboxOutcome::Snoozed(_) => (report.delivery, Some(String::new())),
            SandboxOutcome::Failed { message, .. } | SandboxOutcome::Permanent { message, .. } => {
                (report.delivery, Some(message.clone()))
            }
            SandboxOutcome::Released(_) | SandboxOutcome::NoRoom(_) | SandboxOutcome::Cancelled => {
                (None, None)
            }
        };
        let (Some(delivery), Some(webhook)) = (delivery, &handler.grants.webhook) else {
            return counted(job, report);
        };

        let is_about_origin = match delivery {
            WebhookDeliveryStatus::Answered => true,
            WebhookDeliveryStatus::Busy => webhook.url.origin == self.origin,
            _ => !self.has_other_endpoint,
        };
        if !is_about_origin {
            return counted(job, report);
        }
        let Some(request) = self.request.take() else {
            return counted(job, report);
        };

        let verdict = judge_delivery(delivery, self.is_repeat_after_good_probe);

        // Alerts show the cause, and a path may be a secret.
        let prefix = format!("POST {}: ", webhook.url);
        let end = WebhookRequestResult {
            delivery,
            error: reason
                .as_ref()
                .map(|reason| reason.replacen(&prefix, "", 1)),
            timeout: Duration::from_millis(effective_limits(job, handler).timeout_ms),
            requires_outcome: webhook.requires_outcome,
            is_retry: job.attempt > 1,
            is_free_failure: matches!(
                verdict,
                WebhookAttemptVerdict::Snooze | WebhookAttemptVerdict::MayHaveRun
            ),
            often_failed_job: self.earlier_failures.are_many().then(|| job.job.id.clone()),
        };
        let may_block_others = self.origins.end_request(&self.origin, &request, Some(end));

        let reason = reason.unwrap_or_default();
        match verdict {
            WebhookAttemptVerdict::Counts => counted(job, report),
            WebhookAttemptVerdict::Release if !may_block_others => {
                report.outcome = SandboxOutcome::Released(reason);
                FinalReport::new(report, ReportSource::NotStarted)
            }
            WebhookAttemptVerdict::Release | WebhookAttemptVerdict::Snooze => {
                self.snooze(job, report, WebhookFailure::Rejected, reason)
            }
            WebhookAttemptVerdict::MayHaveRun => self.snooze(
                job,
                report,
                WebhookFailure::MayHaveRun,
                format!("{MAY_HAVE_RUN_NOTE}{reason}"),
            ),
            WebhookAttemptVerdict::MayHaveRunAgain => {
                if let SandboxOutcome::Failed { message, .. } = &mut report.outcome {
                    message.insert_str(0, MAY_HAVE_RUN_NOTE);
                }
                record_failures(
                    job,
                    self.earlier_failures.after(WebhookFailure::MayHaveRunAgain),
                );
                FinalReport::ran(report)
            }
        }
    }

    fn snooze(
        &self,
        job: &ActiveJob,
        mut report: SandboxAttemptReport,
        failure: WebhookFailure,
        note: String,
    ) -> FinalReport {
        job.log.warn(&note);
        record_failures(job, self.earlier_failures.after(failure));

        // Jitter spreads the jobs that have failed together.
        let jitter = 1.0 - crate::shared::random_unit() / 2.0;
        let delay = self.earlier_failures.next_snooze().mul_f64(jitter);
        report.outcome = SandboxOutcome::Snoozed(delay.as_millis() as u64);
        let is_start = failure == WebhookFailure::MayHaveRun;
        FinalReport::new(report, ReportSource::Postponed { note, is_start })
    }
}

/// Lets a run count as it has ended. A failure or a snooze of its own ends the job's earlier failures.
fn counted(job: &ActiveJob, report: SandboxAttemptReport) -> FinalReport {
    if matches!(
        report.outcome,
        SandboxOutcome::Failed { .. } | SandboxOutcome::Snoozed(_)
    ) {
        record_failures(job, WebhookFailureHistory::default());
    }
    FinalReport::ran(report)
}

fn record_failures(job: &ActiveJob, failures: WebhookFailureHistory) {
    for (mark, value) in failures.to_marks() {
        job.set_mark(mark, value);
    }
}

/// The settings that decide whether a request gets through.
fn endpoint_settings(handler: &Handler) -> Option<impl PartialEq> {
    let webhook = handler.grants.webhook.as_ref()?;
    Some((
        &webhook.url,
        &webhook.secrets,
        &webhook.headers,
        webhook.requires_outcome,
        &handler.grants.secrets,
    ))
}

impl Drop for WebhookAttempt<'_> {
    fn drop(&mut self) {
        if let Some(request) = &self.request {
            self.origins.end_request(&self.origin, request, None);
        }
    }
}
