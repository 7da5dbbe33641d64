//! Connects canaries and shadows to the start of a job, to its attempt, and to heartbeats.

use std::io;
use std::sync::Arc;

use hourhand_core::call_stack;
use hourhand_core::job::Mark;
use hourhand_core::outcome::SandboxOutcome;
use hourhand_handlers::KindHandlerVersions;
use hourhand_handlers::route::{HandlerVersionRoute, route_by_canary};
use hourhand_sandbox::Sandbox;
use hourhand_store::{SettleReply, Settlement};
use tokio::sync::watch;

use super::attempt_counter::{CanaryAttemptCounter, count_canary_start, record_canary_end};
use super::record_cache::CanariesRecordCache;
use super::shadows::{ShadowComparisonVersions, ShadowRun, ShadowRunQueue};
use crate::liveness::heartbeat_listener::{AnsweredHeartbeat, HeartbeatListener};
use crate::liveness::store_handle::StoreHandle;
use crate::run::attempt_listener::AttemptListener;
use crate::run::ended_attempt::{EndedAttempt, ReportSource};
use crate::run::executor::JobExecutor;
use crate::run::start_check::StartCheck;
use crate::shared::active_job::ActiveJob;
use crate::shared::guest_job::effective_limits;
use crate::shared::send_if_changed;

pub(crate) struct CanaryHooks {
    store_handle: Arc<StoreHandle>,
    pub(crate) record: Arc<CanariesRecordCache>,
    /// The version of the record in the store, as of the last heartbeat.
    pub(crate) stored_version: watch::Sender<u64>,
    pub(super) shadows: Arc<ShadowRunQueue>,
    attempts: CanaryAttemptCounter,
}

impl CanaryHooks {
    /// # Errors
    /// When the thread for shadows cannot be created.
    pub(crate) fn start(store_handle: Arc<StoreHandle>, sandbox: Arc<Sandbox>) -> io::Result<Self> {
        Ok(Self {
            store_handle,
            record: Arc::default(),
            stored_version: watch::Sender::default(),
            shadows: Arc::new(ShadowRunQueue::start(sandbox)?),
            attempts: CanaryAttemptCounter::default(),
        })
    }

    /// Takes the journal of an attempt that has completed or failed, if a candidate is to replay it.
    fn queue_shadow_run(&self, attempt: &mut EndedAttempt<'_>) {
        let Some((versions, candidate)) = &attempt.route.shadow else {
            return;
        };
        if !attempt.has_completed() && !attempt.has_failed() {
            return;
        }
        let Some(journal) = attempt.journal.take() else {
            return;
        };

        // If the recording has failed, the job is counted as left out.
        let run = journal.ok().map(|journal| ShadowRun {
            journal: *journal,
            limits: effective_limits(attempt.job, candidate),
            services: Arc::<ActiveJob>::clone(attempt.job),
        });
        let compared = ShadowComparisonVersions {
            versions: versions.clone(),
            stable: Arc::clone(&attempt.route.handler),
            candidate: Arc::clone(candidate),
        };
        self.shadows.submit(compared, run);
    }
}

impl StartCheck for CanaryHooks {
    fn choose_version(
        &self,
        job: &ActiveJob,
        versions: &KindHandlerVersions,
    ) -> Option<HandlerVersionRoute> {
        versions.candidate.is_some().then(|| {
            let record = self.record.get();
            route_by_canary(versions, &record.canaries, &job.job.id, job.attempt)
        })
    }
}

impl AttemptListener for CanaryHooks {
    fn on_handler_start(&self, job: &ActiveJob, route: &HandlerVersionRoute) {
        count_canary_start(&self.store_handle, job, route);
    }

    fn on_handler_end(&self, attempt: &mut EndedAttempt<'_>) {
        // After a commit, a further attempt on the stable version would write again.
        // After a request, only the job's own attempts remain.
        let is_last_attempt = attempt.retry.number >= attempt.retry.max_attempts;
        let would_send_too_often = attempt.job.sent.has_sent() && is_last_attempt;
        let may_fall_back = !attempt.has_committed && !would_send_too_often;
        if attempt.route.is_trial && may_fall_back {
            make_retryable_on_stable(attempt);
        }
        self.queue_shadow_run(attempt);

        // The outcome of an earlier attempt shows nothing about this version.
        if attempt.source != ReportSource::FromReceipt
            && let Some(counted_as) = attempt.route.canary_counter.clone()
        {
            record_canary_end(&self.attempts, attempt, counted_as);
        }
    }

    fn on_settled(
        &self,
        _executor: &JobExecutor,
        settlements: &[Settlement],
        answers: &[SettleReply],
    ) {
        self.attempts
            .count_settled(&self.store_handle, settlements, answers);
    }
}

impl HeartbeatListener for CanaryHooks {
    fn on_reply(&self, heartbeat: &AnsweredHeartbeat<'_>) {
        send_if_changed(&self.stored_version, heartbeat.reply.canaries);
    }
}

/// Makes a failure on a candidate retryable: the stable version gets another attempt, even after a
/// permanent failure or the last attempt.
fn make_retryable_on_stable(attempt: &mut EndedAttempt<'_>) {
    let (reason, message, after_ms) = match &attempt.report.outcome {
        SandboxOutcome::Failed {
            reason,
            message,
            after_ms,
        } => (*reason, message, *after_ms),
        SandboxOutcome::Permanent { reason, message } => (*reason, message, None),
        _ => return,
    };

    attempt.report.outcome = SandboxOutcome::Failed {
        reason,
        message: call_stack::with_remark(message, "on a candidate: the stable version retries it"),
        after_ms,
    };
    if attempt.retry.number >= attempt.retry.max_attempts {
        attempt.retry.max_attempts = attempt.retry.number + 1;
        attempt.job.set_mark(Mark::ExtraAttempt, true);
    }
}
