//! The key from which a webhook handler makes its `Webhook-Id`.

use hourhand_core::job::State;
use hourhand_sandbox::sha256_of;

use super::executor::Executor;
use super::receipt::key_of;
use super::sql_run::views_of;
use crate::runner::shared::active_job::ActiveJob;

/// The key of a job, in hex digits. Like that of a receipt, it is the same in each attempt, and also after a retry of a
/// dead letter. It changes when an operator retries a completed job, or the application would drop the job as a repeat.
///
/// `None` if the store fails, or the job is stopped meanwhile.
pub(super) async fn of(executor: &Executor, job: &ActiveJob) -> Option<String> {
    // An operator's retry moves the due time to the present, so a job that is due since its enqueue has had none.
    let completed_us = match job.due_ms <= job.job.enqueued_ms {
        true => 0,
        false => last_completed_us(executor, job).await?,
    };
    let key = key_of(&executor.served.namespace, &job.job);
    Some(sha256_of(&[&key[..], &completed_us.to_le_bytes()].concat()))
}

/// When the job last completed before this claim; 0 if it never has. A history keeps the first 10 and the last 40 events, so
/// after that many attempts a retried job can get an earlier key again.
async fn last_completed_us(executor: &Executor, job: &ActiveJob) -> Option<u64> {
    let views = tokio::select! {
        views = views_of(executor, job) => views.ok()?,
        _ = job.stop.stopped() => return None,
    };
    let events = views.iter().flat_map(|view| &view.history);
    let completed = events.filter(|event| event.event == State::Completed.as_str()).map(|event| event.at_us);
    // A later completion is that of an attempt that has overtaken this one.
    Some(completed.filter(|at_us| at_us / 1_000 < job.taken_ms).max().unwrap_or(0))
}
