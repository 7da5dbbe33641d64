//! The key from which a webhook handler makes its `Webhook-Id`.

use hourhand_core::job::JobState;
use hourhand_core::job::facts::has_life;
use hourhand_core::outcome::{HISTORY_FIRST, HISTORY_LAST, HistoryEvent};

use crate::databases::receipt::idempotency_key;
use crate::run::executor::JobExecutor;
use crate::run::stored_job::{read_job_views, read_lifecycle_flags};
use crate::shared::active_job::ActiveJob;

/// The events that a webhook job has had. `None` if the store fails, or the job is stopped meanwhile.
pub(super) async fn read_history(
    executor: &JobExecutor,
    job: &ActiveJob,
) -> Option<Vec<HistoryEvent>> {
    // A snooze and an operator's retry move the due time, so a job that is due since its enqueue
    // has had neither.
    if job.due_ms == job.job.enqueued_ms {
        return Some(Vec::new());
    }

    let views = tokio::select! {
        views = read_job_views(executor, job) => views.ok()?,
        _ = job.stop.stopped() => return None,
    };
    let view = views.into_iter().next();
    Some(view.map(|view| view.history).unwrap_or_default())
}

/// The key of a job, in hex digits. Like that of a receipt, it is the same in each attempt, and
/// also after a retry of a dead letter. It changes when an operator retries a completed job, or the
/// application would drop the job as a duplicate.
///
/// `None` if the store fails.
pub(super) async fn webhook_key(
    executor: &JobExecutor,
    job: &ActiveJob,
    history: &[HistoryEvent],
) -> Option<String> {
    let generation = key_generation(executor, job, history).await?;
    Some(idempotency_key(
        &executor.served.namespace,
        &job.job,
        generation,
    ))
}

/// A number that changes with each completion of the job: the time of the last one, or 0.
///
/// A retry by version 0.3 doesn't store that time, and a full history may have dropped it. Then the
/// number is the time of this claim, because an earlier key would make the application skip the
/// work. Such a retry can't be detected after one that has stored a time, so that time still
/// counts: see docs/upgrade/from-0.3.md.
async fn key_generation(
    executor: &JobExecutor,
    job: &ActiveJob,
    history: &[HistoryEvent],
) -> Option<u64> {
    let is_end = |event: &HistoryEvent| {
        matches!(
            event.event.parse(),
            Ok(JobState::Completed | JobState::Dead)
        )
    };
    let may_have_dropped_end = !has_life(&job.job.meta)
        && history.len() >= HISTORY_FIRST + HISTORY_LAST
        && !history[HISTORY_FIRST..].iter().any(is_end);

    if may_have_dropped_end && read_lifecycle_flags(executor, job).await?.was_requeued {
        return Some(job.taken_ms);
    }
    Some(job.job.life_us(history, job.taken_ms))
}
