//! The attempt of a webhook job: counts the request at its origin, probes where needed, and decides
//! whether the request uses an attempt.

use std::time::Duration;

use hourhand_core::job::notes::MAY_HAVE_RUN_NOTE;
use hourhand_core::outcome::{HistoryEvent, RunEnd};
use hourhand_handlers::Handler;
use hourhand_handlers::route::Route;
use hourhand_sandbox::grants::Origin;
use hourhand_sandbox::{Delivery, Probe, RunReport};

use super::executor::Executor;
use super::guest_job::limits;
use super::provisions::Finished;
use super::webhook_rule::{EarlierFailures, NO_TURN_NOTE, Verdict, verdict};
use crate::shared::active_job::ActiveJob;
use crate::shared::origins::{End, HeldTurn, Origins, Request, origin_of};

/// A proxy's rate limit may let a probe pass, and so reject the request directly after it. Each
/// rejection adds this pause.
const PAUSE_FOR_RATE_LIMIT: Duration = Duration::from_secs(1);

pub(super) struct WebhookRun<'a> {
    origins: &'a Origins,
    origin: Origin,
    /// `None` once it has ended.
    request: Option<Request>,
    /// A candidate with other [`way`] must fail if it doesn't get through, or its canary would
    /// never be aborted.
    has_other_way: bool,
    earlier: EarlierFailures,
    is_repeat_after_good_probe: bool,
    /// Why the job is not sent, if its probe has failed.
    held_by: Option<String>,
    turn: Option<HeldTurn>,
}

impl<'a> WebhookRun<'a> {
    /// Counts the request at the origin of the stable version, for which the job was claimed.
    pub(super) async fn begin(
        executor: &'a Executor,
        job: &ActiveJob,
        route: &Route,
        history: &[HistoryEvent],
    ) -> Option<Box<Self>> {
        let handler = &route.handler;
        let stable = &route.stable;
        let origins = &executor.served.origins;
        let origin = origin_of(stable)?;
        let has_other_endpoint = stable.version != handler.version && way(stable) != way(handler);
        let earlier = EarlierFailures::of(history);

        let turn = match earlier.turn {
            Some(turn) => origins.turns(origin).take(turn).await,
            None => None,
        };

        let request = origins.begin(origin, &job.job.kind, &stable.name);
        let needs_probe = request.needs_probe || earlier.turn.is_some();
        let mut run = Box::new(Self {
            origins,
            origin: origin.clone(),
            request: Some(request),
            has_other_way: has_other_endpoint,
            earlier,
            is_repeat_after_good_probe: false,
            held_by: None,
            turn,
        });

        if needs_probe && !has_other_endpoint && !run.lacks_turn() {
            run.probe(executor, handler, &stable.name).await;
        }
        Some(run)
    }

    /// Checks whether the receiver is up, and holds the job back if it is not.
    async fn probe(&mut self, executor: &Executor, handler: &Handler, manifest: &str) {
        let sent = executor.sandbox.probe(&handler.module, &handler.grants);
        let Some(probe) = sent.await else {
            return;
        };

        self.is_repeat_after_good_probe = probe == Probe::Good && self.earlier.turn.is_some();
        self.held_by = self.origins.probed(&self.origin, manifest, probe);

        if self.is_repeat_after_good_probe && self.earlier.turned_away > 0 {
            tokio::time::sleep(PAUSE_FOR_RATE_LIMIT * self.earlier.turned_away).await;
        }
    }

    /// Whether the job must not be sent now.
    pub(super) fn is_held(&self) -> bool {
        self.lacks_turn() || self.held_by.is_some()
    }

    fn lacks_turn(&self) -> bool {
        self.earlier.turn.is_some() && self.turn.is_none()
    }

    /// Reports the request's result to its origin, and decides whether it uses an attempt.
    pub(super) fn finish(
        &mut self,
        job: &ActiveJob,
        handler: &Handler,
        mut report: RunReport,
    ) -> Finished {
        if self.lacks_turn() {
            return self.snoozed(job, report, NO_TURN_NOTE.to_owned());
        }

        let (delivery, reason) = match &report.end {
            _ if self.is_held() => (Some(Delivery::Unsent), self.held_by.take()),
            RunEnd::Completed(_) => (report.delivery, None),
            RunEnd::Snoozed(_) => (report.delivery, Some(String::new())),
            RunEnd::Failed { message, .. } | RunEnd::Permanent { message, .. } => {
                (report.delivery, Some(message.clone()))
            }
            RunEnd::Released(_) | RunEnd::NoRoom(_) | RunEnd::Cancelled => (None, None),
        };
        let (Some(delivery), Some(webhook)) = (delivery, &handler.grants.webhook) else {
            return Finished::Now(report);
        };

        let is_about_origin = match delivery {
            Delivery::Answered => true,
            Delivery::Busy => webhook.url.origin == self.origin,
            _ => !self.has_other_way,
        };
        if !is_about_origin {
            return Finished::Now(report);
        }
        let Some(request) = self.request.take() else {
            return Finished::Now(report);
        };

        let verdict = verdict(delivery, self.is_repeat_after_good_probe);

        // Alerts show the cause, and a path may be a secret.
        let prefix = format!("POST {}: ", webhook.url);
        let end = End {
            delivery,
            why: reason
                .as_ref()
                .map(|reason| reason.replacen(&prefix, "", 1)),
            timeout: Duration::from_millis(limits(job, handler).timeout_ms),
            requires_outcome: webhook.requires_outcome,
            is_retry: job.attempt > 1,
            is_free_failure: matches!(verdict, Verdict::StepsAside | Verdict::MayHaveRun),
            often_failed_job: self.earlier.are_many().then(|| job.job.id.clone()),
        };
        let may_block_others = self.origins.end(&self.origin, &request, Some(end));

        let reason = reason.unwrap_or_default();
        match verdict {
            Verdict::Counts => Finished::Now(report),
            Verdict::KeepsPlace if !may_block_others => {
                report.end = RunEnd::Released(reason);
                Finished::Unstarted(report)
            }
            Verdict::KeepsPlace | Verdict::StepsAside => self.snoozed(job, report, reason),
            Verdict::MayHaveRun => {
                self.snoozed(job, report, format!("{MAY_HAVE_RUN_NOTE}{reason}"))
            }
            Verdict::MayHaveRunAgain => {
                if let RunEnd::Failed { message, .. } = &mut report.end {
                    message.insert_str(0, MAY_HAVE_RUN_NOTE);
                }
                Finished::Now(report)
            }
        }
    }

    fn snoozed(&self, job: &ActiveJob, mut report: RunReport, note: String) -> Finished {
        job.log.note(&note);

        // Jitter spreads the jobs that have failed together.
        let jitter = 1.0 - crate::random_unit() / 2.0;
        let delay = self.earlier.next_snooze().mul_f64(jitter);
        report.end = RunEnd::Snoozed(delay.as_millis() as u64);
        Finished::Waits(report, note)
    }
}

/// The settings that decide whether a request gets through.
fn way(handler: &Handler) -> Option<impl PartialEq> {
    let webhook = handler.grants.webhook.as_ref()?;
    Some((
        &webhook.url,
        &webhook.secrets,
        &webhook.headers,
        webhook.requires_outcome,
        &handler.grants.secrets,
    ))
}

impl Drop for WebhookRun<'_> {
    fn drop(&mut self) {
        if let Some(request) = &self.request {
            self.origins.end(&self.origin, request, None);
        }
    }
}
