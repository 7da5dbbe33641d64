//! Reads, pauses and resumes queues.

use hourhand_core::names::Name;
use hourhand_store::{
    CountJobs, NamespaceCounts, OperatorStore, QueueCounts, QueueSelection, RegisteredSessions,
    SessionSnapshot,
};
use hourhand_util::schema;
use schemars::JsonSchema;
use serde::Serialize;

use super::actions;
use super::exit::ActionError;
use crate::json::stats_out::{QueueCountsOut, sort_queues_by_urgency};

/// The counts of a queue.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Queue")]
pub struct QueueDetailsOut<'a> {
    #[serde(flatten)]
    pub counts: QueueCountsOut<'a>,
    /// Cancelled jobs that are still kept.
    pub cancelled: u64,
    /// The kinds that the queue has had.
    #[schemars(with = "Vec<schema::NameSchema>")]
    pub kinds: &'a [Name],
}

/// The answer to pausing or resuming a queue.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Paused")]
pub struct QueuePausedOut<'a> {
    #[schemars(with = "schema::NameSchema")]
    pub queue: &'a str,
    pub paused: bool,
}

/// Reads the registered runners and the counts of queues, the most urgent queue first.
pub async fn read_counts_and_runners(
    store: &dyn OperatorStore,
    queues: QueueSelection<'_>,
) -> Result<(NamespaceCounts, RegisteredSessions), ActionError> {
    let runners = store.registered().await?;
    let mut counts = store.counts_of(queues).await?;
    sort_queues_by_urgency(&mut counts, &runners.sessions);
    Ok((counts, runners))
}

/// Stops claims from a queue. Returns whether it has ever had a job.
///
/// # Errors
/// When the store fails.
pub async fn pause(store: &dyn OperatorStore, queue: &Name) -> Result<bool, ActionError> {
    let was_paused = is_paused(store, queue).await?;

    let write_error =
        |error| ActionError::from_store_write(error, &format!("queue {queue}"), "paused");
    store.pause(queue).await.map_err(write_error)?;

    if was_paused != Some(true) {
        actions::report(format!("queue {queue} paused"));
    }
    Ok(was_paused.is_some())
}

/// Lets claims take from a queue again.
///
/// # Errors
/// When there is no such queue, or the store fails.
pub async fn resume(store: &dyn OperatorStore, queue: &Name) -> Result<(), ActionError> {
    let was_paused = is_paused(store, queue)
        .await?
        .ok_or_else(|| no_such_queue(queue))?;

    let write_error =
        |error| ActionError::from_store_write(error, &format!("queue {queue}"), "resumed");
    store.resume(queue).await.map_err(write_error)?;

    if was_paused {
        actions::report(format!("queue {queue} resumed"));
    }
    Ok(())
}

/// `None` if there is no such queue.
async fn is_paused(store: &dyn CountJobs, queue: &Name) -> Result<Option<bool>, ActionError> {
    let counts = store.counts_of(QueueSelection::One(queue)).await?;
    Ok(counts.queues.first().map(|queue| queue.paused))
}

pub fn no_such_queue(queue: &Name) -> ActionError {
    ActionError::not_found(format!("there is no queue {queue}"))
}

/// The JSON of a queue.
pub fn queue_details_out<'a>(
    counts: &'a QueueCounts,
    sessions: &[SessionSnapshot],
    now_ms: u64,
) -> QueueDetailsOut<'a> {
    QueueDetailsOut {
        counts: QueueCountsOut::new(counts, sessions, now_ms),
        cancelled: counts.cancelled,
        kinds: &counts.kinds,
    }
}
