//! Reads the jobs that have the ids of a batch's rows.

use std::collections::{BTreeSet, HashMap};

use futures_util::{StreamExt, TryStreamExt, stream};
use hourhand_core::job::JobView;
use hourhand_core::names::JobId;
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};
use hourhand_sql::outbox::OutboxSettings;
use hourhand_store::{FindJobs, StoreError};

use super::plan::{can_change, group_by_id};
use super::request::{ParsedOutboxRow, RequestedOutboxAction};

const CONCURRENT_CALLS_MAX: usize = 32;

/// Reads the stored jobs that hold the requests' ids. Skips the ids whose jobs a plan doesn't need.
pub(super) async fn read_jobs_by_id(
    store: &dyn FindJobs,
    requests: &[ParsedOutboxRow],
    results: &HashMap<OutboxRowId, OutboxRowResult>,
    outbox_settings: &OutboxSettings,
) -> Result<HashMap<JobId, Vec<JobView>>, StoreError> {
    let mut reads = Vec::new();
    for (id, rows) in group_by_id(requests) {
        let is_decided = rows
            .iter()
            .all(|request| results.contains_key(&request.row));
        let is_plain = matches!(rows[..], [request] if is_plain_enqueue(request));
        if !is_decided && !is_plain {
            reads.push(async move {
                let jobs = find_jobs_with_id(store, id, &rows, outbox_settings).await?;
                Ok((id.clone(), jobs))
            });
        }
    }

    stream::iter(reads)
        .buffer_unordered(CONCURRENT_CALLS_MAX)
        .try_collect()
        .await
}

fn is_plain_enqueue(request: &ParsedOutboxRow) -> bool {
    request.job().is_some() && request.is_new() && !request.depends_on_holder()
}

async fn find_jobs_with_id(
    store: &dyn FindJobs,
    id: &JobId,
    rows: &[&ParsedOutboxRow],
    outbox_settings: &OutboxSettings,
) -> Result<Vec<JobView>, StoreError> {
    // Most jobs are in the queue of their kind, which spares a search of all queues.
    if let [request] = rows
        && let RequestedOutboxAction::Cancel(target) | RequestedOutboxAction::Reschedule(target, _) =
            &request.action
        && let (Some(kind), None) = (&target.kind, &target.queue)
    {
        let found = store.find(Some(kind), id).await?;
        let is_target = |view| can_change(request, target, view, outbox_settings);
        if found.iter().any(is_target) {
            return Ok(found);
        }
    }

    let mut queues = BTreeSet::new();
    for request in rows {
        match &request.action {
            RequestedOutboxAction::Enqueue { job, .. } => queues.insert(&job.queue),
            RequestedOutboxAction::Cancel(target)
            | RequestedOutboxAction::Reschedule(target, _) => match &target.queue {
                Some(queue) => {
                    queues.extend(target.aliases.new_names(queue.as_str()));
                    queues.insert(queue)
                }
                None => return store.find(None, id).await,
            },
        };
    }

    let mut found = Vec::new();
    for queue in queues {
        found.extend(store.find(Some(queue), id).await?);
    }
    Ok(found)
}
