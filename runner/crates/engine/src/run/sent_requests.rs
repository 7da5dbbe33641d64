//! Keeps a job from sending its requests more often than `max_attempts` allows.
//!
//! Once a run has sent more than GET or HEAD, or committed a statement, whatever returns the job to the store uses an attempt. After a conflict, the job
//! stays here instead, and a *repeat* gets the responses of the run before it.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::outcome::{FailureReason, Outcome, SandboxOutcome};
use hourhand_handlers::route::HandlerVersionRoute;
use hourhand_sandbox::{GuestJob, JournalRecorder, RecordingScope};
use hourhand_store::Settlement;

use super::attempt::build_attempt_details;
use super::executor::JobExecutor;
use super::retry_policy::{AttemptRetrySettings, decide_outcome, default_retry_settings};
use crate::shared::active_job::ActiveJob;
use crate::shared::random_unit;

/// Each conflict means that another job has won. So only a job that is slower than a steady stream of others needs this bound.
const REPEATS_MAX: u32 = 100;
/// The longest pause before the first repeat. It doubles with each further one, so that jobs without a turn spread out.
const FIRST_PAUSE_MAX: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(2);

/// The recorder of a run, if a journal or a repeat may need one.
pub(super) fn start_recording(
    job: &ActiveJob,
    route: &HandlerVersionRoute,
    guest_job: &GuestJob,
) -> Option<Arc<JournalRecorder>> {
    let handler = &route.handler;
    let grants = &handler.grants;

    // The scrubber learns the values to hide from all that is recorded.
    let scope = if route.needs_journal() || !grants.hidden_pointers.is_empty() {
        RecordingScope::Everything
    } else {
        RecordingScope::SentRequests
    };
    if let Some(earlier) = job.sent.recording() {
        return Some(earlier.repeat(scope, &handler.sha256, guest_job));
    }

    let may_need_repeat = handler.may_conflict() && !grants.http.allow.is_empty();
    if route.needs_journal() || may_need_repeat {
        JournalRecorder::record_only(scope, &handler.sha256, guest_job)
    } else {
        None
    }
}

/// Checks that the repeat with this number is possible.
///
/// # Errors
/// Why the job can't be repeated without sending its requests again.
pub(crate) fn check_repeat(job: &ActiveJob, number: u32) -> Result<(), String> {
    if number > REPEATS_MAX {
        return Err(format!(
            "it has lost {REPEATS_MAX} conflicts in a row with other jobs"
        ));
    }
    let recording = job.sent.recording();
    if !recording.is_some_and(|recording| recording.can_repeat()) {
        return Err(
            "it has lost a conflict with another job, and has done too much to repeat".to_owned(),
        );
    }
    Ok(())
}

/// Waits until a repeat may run.
///
/// # Errors
/// Those of [`check_repeat`].
pub(super) async fn prepare_repeat(executor: &JobExecutor, job: &ActiveJob) -> Result<(), String> {
    let repeats = job.sent.repeat_number;
    check_repeat(job, repeats)?;

    job.log.add_line(
        "INFO",
        "after a conflict, the job runs again with the responses that it has got",
    );

    tokio::select! {
        () = make_way(executor, job) => {}
        _ = job.stop.stopped() => {}
    }
    Ok(())
}

/// Waits for the job's turn if it is known what the job competes for, and else for a random time.
async fn make_way(executor: &JobExecutor, job: &ActiveJob) {
    if !job.sent.has_turn()
        && let Some(key) = job.sent.contested_key()
    {
        let turn = executor.repeat_turns.take(&job.job.kind, key).await;
        job.sent.keep_turn(turn);
        return;
    }

    let longest = FIRST_PAUSE_MAX.saturating_mul(2u32.saturating_pow(job.sent.repeat_number - 1));
    tokio::time::sleep(longest.min(PAUSE_MAX).mul_f64(random_unit())).await;
}

/// Asks the store to leave the job here after a conflict in state, if it has sent a request.
pub(super) fn keep_lease_if_sent(job: &ActiveJob, settlement: &mut Settlement) {
    if let Some(effects) = &mut settlement.effects
        && let Some(state) = &mut effects.state
        && job.sent.has_sent()
    {
        state.keeps_lease_on_conflict = true;
        job.sent.record_state_reads(&state.reads);
    }
}

/// Turns the release of a job that has sent a request into a failed attempt, unless a repeat follows.
pub(crate) fn charge_attempt_if_sent(
    executor: &JobExecutor,
    job: &ActiveJob,
    settlement: &mut Settlement,
) {
    let Outcome::Released { message } = &settlement.outcome else {
        return;
    };
    if !job.sent.has_sent() || job.sent.has_lost_database_conflict() {
        return;
    }

    let reason = message
        .as_deref()
        .unwrap_or("its runner has lost the store or the handler");
    let failure = SandboxOutcome::Failed {
        reason: FailureReason::Error,
        message: counted_message(reason),
        after_ms: None,
    };
    let handler = executor.served.handler(&job.job.kind);
    let retry = AttemptRetrySettings {
        backoff: handler
            .as_ref()
            .map(|handler| handler.backoff)
            .unwrap_or_default(),
        ..default_retry_settings(job)
    };

    let outcome = decide_outcome(failure, retry, random_unit);

    // A job that ends between two repeats has run, although its last start has not.
    let mut run = settlement.run.take();
    if run.is_none()
        && let Some(handler) = &handler
        && let Some(&(started_at, boot_time)) = job.sent.first_start.get()
    {
        run = Some(build_attempt_details(
            executor, job, handler, started_at, boot_time,
        ));
    }
    *settlement = Settlement {
        cpu: settlement.cpu,
        ..executor.retention.settlement(job, outcome, run)
    };
}

/// The error of an attempt that would have been free, had it sent nothing.
pub(crate) fn counted_message(reason: &str) -> String {
    format!(
        "{reason}; a request or a statement may have had an effect, so this counts as an attempt"
    )
}
