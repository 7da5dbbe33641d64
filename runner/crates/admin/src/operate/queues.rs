//! Reads, pauses and resumes queues.

use hourhand_core::names::Name;
use hourhand_store::{CountJobs, Counted, Counts, Operate, QueueCounts, Registered, SessionSeen};
use hourhand_util::schema;
use schemars::JsonSchema;
use serde::Serialize;

use super::actions;
use super::exit::ActionError;
use crate::json::stats_out::{QueueOut, by_attention};

/// The counts of a queue.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Queue")]
pub struct QueueDetails<'a> {
    #[serde(flatten)]
    pub counts: QueueOut<'a>,
    /// Cancelled jobs that are still kept.
    pub cancelled: u64,
    /// The kinds that the queue has had.
    #[schemars(with = "Vec<schema::Name>")]
    pub kinds: &'a [Name],
}

/// The answer to pausing or resuming a queue.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Paused")]
pub struct PausedOut<'a> {
    #[schemars(with = "schema::Name")]
    pub queue: &'a str,
    pub paused: bool,
}

/// Reads the registered runners and the counts of queues, the most urgent queue first.
pub async fn look(
    store: &dyn Operate,
    queues: Counted<'_>,
) -> Result<(Counts, Registered), ActionError> {
    let runners = store.registered().await?;
    let mut counts = store.counts_of(queues).await?;
    by_attention(&mut counts, &runners.sessions);
    Ok((counts, runners))
}

/// Stops claims from a queue. Returns whether it has ever had a job.
///
/// # Errors
/// When the store fails.
pub async fn pause(store: &dyn Operate, queue: &Name) -> Result<bool, ActionError> {
    let was_paused = is_paused(store, queue).await?;

    let unsure = |error| ActionError::unsure(error, &format!("queue {queue}"), "paused");
    store.pause(queue).await.map_err(unsure)?;

    if was_paused != Some(true) {
        actions::report(format!("queue {queue} paused"));
    }
    Ok(was_paused.is_some())
}

/// Lets claims take from a queue again.
///
/// # Errors
/// When there is no such queue, or the store fails.
pub async fn resume(store: &dyn Operate, queue: &Name) -> Result<(), ActionError> {
    let was_paused = is_paused(store, queue)
        .await?
        .ok_or_else(|| unknown(queue))?;

    let unsure = |error| ActionError::unsure(error, &format!("queue {queue}"), "resumed");
    store.resume(queue).await.map_err(unsure)?;

    if was_paused {
        actions::report(format!("queue {queue} resumed"));
    }
    Ok(())
}

/// `None` if there is no such queue.
async fn is_paused(store: &dyn CountJobs, queue: &Name) -> Result<Option<bool>, ActionError> {
    let counts = store.counts_of(Counted::One(queue)).await?;
    Ok(counts.queues.first().map(|queue| queue.paused))
}

pub fn unknown(queue: &Name) -> ActionError {
    ActionError::not_found(format!("there is no queue {queue}"))
}

/// The JSON of a queue.
pub fn details<'a>(
    counts: &'a QueueCounts,
    sessions: &[SessionSeen],
    now_ms: u64,
) -> QueueDetails<'a> {
    QueueDetails {
        counts: QueueOut::new(counts, sessions, now_ms),
        cancelled: counts.cancelled,
        kinds: &counts.kinds,
    }
}
