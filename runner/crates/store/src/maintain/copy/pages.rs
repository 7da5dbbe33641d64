//! Copies for programs that export and import page by page. The same rules decide as for the
//! command, but a page shows only a part of the source: nothing is removed, and the target wins
//! each conflict.

use hourhand_core::effects::StateEntry;
use hourhand_core::job::ConcurrencyKey;
use hourhand_core::names::{JobId, Name};

use super::inventory::{CopyItem, StoreInventory};
use super::plan::{CopyOptions, CopyPlan};
use super::{
    CopyBaseline, CopySeries, CopySource, CopyWriter, ExportedHandlerStateEntry, ExportedItem,
    ExportedJobIdReservation, ExportedQueue, IMPORT_BYTES_MAX, ImportOutcome, ImportWrite,
};
use crate::checks::{lasting_name, too_many};
use crate::{ApiTokenStore, BATCH_MAX, BatchState, JobRef, QueueSelection, Store, StoreError};

/// Merges one page of exported items into the target, and returns the outcome of each. Every store
/// implements [`ImportJobs::import`](crate::ImportJobs::import) with it.
pub async fn import(
    to: &dyn Store,
    source: &CopySource,
    items: &[ExportedItem],
) -> Result<Vec<ImportOutcome>, StoreError> {
    check_page_size(items)?;
    let (page, keys) = page_inventory(items);

    let mut series = CopySeries::read(to, source.name.clone()).await?;
    series.reach(to, source.last.max(page.last_number)).await?;

    let mut target = StoreInventory::default();
    for item in items {
        for counterpart in read_counterparts(to, item, &series).await? {
            target.add_item(&counterpart, 0);
        }
    }
    let mut baseline = CopyBaseline::from_series(series.clone(), source.back.clone());
    baseline.read_queue_notes(to, &source.name, &page).await?;

    let options = CopyOptions {
        backup: source.backup,
        now_ms: to.counts_of(QueueSelection::None).await?.now_ms,
        ..CopyOptions::default()
    };
    let mut plan = CopyPlan::new(page, target, &baseline, options);
    for step in plan.steps.values_mut() {
        // A page removes nothing, and the caller makes dead letters of doubtful jobs.
        if step.is_gone() || step.is_doubtful {
            step.takes = false;
        }
    }

    let mut batch_writes = Vec::new();
    for (item, key) in items.iter().zip(&keys) {
        if plan.steps.get(key).is_some_and(|step| step.takes) {
            batch_writes.extend(batch_write_for(item));
        }
    }
    let writer = CopyWriter {
        parts: &[],
        lines: &[series],
        to,
    };
    writer.put_in_chunks(batch_writes).await?;
    writer.write(&mut plan, &mut None, &mut |_| {}).await?;

    let mut outcomes = Vec::new();
    for (item, key) in items.iter().zip(keys) {
        if let ExportedItem::Queue(queue) = item {
            let note = queue_note(queue, &baseline);
            to.set_copy_note(&source.name, queue.queue.as_str(), Some(&note))
                .await?;
        }

        let outcome = match (item, plan.steps.remove(&key)) {
            (ExportedItem::Queue(_), _) if baseline.has_entry(key) => ImportOutcome::There,
            (ExportedItem::Queue(_), _) => ImportOutcome::Copied,
            (_, Some(step)) if step.is_doubtful => ImportOutcome::Doubtful,
            (_, Some(step)) => step.answer(),
            (_, None) => ImportOutcome::There,
        };
        outcomes.push(outcome);
    }
    Ok(outcomes)
}

fn check_page_size(items: &[ExportedItem]) -> Result<(), StoreError> {
    if items.len() > BATCH_MAX {
        return Err(too_many(items.len()));
    }

    let bytes: usize = items.iter().map(ExportedItem::bytes).sum();
    if items.len() > 1 && bytes > IMPORT_BYTES_MAX {
        let expected = format!("expected at most {IMPORT_BYTES_MAX}, or a single item");
        return Err(StoreError::Invalid(format!(
            "batch of {bytes} bytes: {expected}"
        )));
    }
    Ok(())
}

/// Returns an inventory of the page, and the key of each item. The inventory keeps the whole jobs,
/// because the source can't be read again.
fn page_inventory(items: &[ExportedItem]) -> (StoreInventory, Vec<u64>) {
    let mut inventory = StoreInventory::default();
    let mut keys = Vec::new();

    for item in items {
        let key = inventory.add_item(item, 0);
        keys.push(key);

        if let ExportedItem::Job(job) = item
            && let Some(added) = inventory.items.get_mut(&key)
            && let CopyItem::Job(summary) = &mut added.thing
        {
            summary.full_job = Some(job.clone());
        }
    }
    (inventory, keys)
}

/// The note with a queue's imported totals and its pause, which [`CopyBaseline::read_queue_notes`] parses.
fn queue_note(queue: &ExportedQueue, baseline: &CopyBaseline) -> String {
    let mut totals = Vec::new();
    for (current, imported) in queue.totals.iter().zip(baseline.queue_totals(&queue.queue)) {
        totals.push(imported.max(*current).to_string());
    }

    let suffix = if queue.paused { " paused" } else { "" };
    totals.join(" ") + suffix
}

/// Reads the target's items that have the name of an item of the source.
async fn read_counterparts(
    to: &dyn Store,
    item: &ExportedItem,
    series: &CopySeries,
) -> Result<Vec<ExportedItem>, StoreError> {
    match item {
        ExportedItem::Job(job) => {
            let records = [series.stretches.place(job.record), job.record];
            read_id_holders(to, &job.job.queue, &job.job.id, &records).await
        }
        ExportedItem::Id(id) => read_id_holders(to, &id.queue, &id.id, &[]).await,
        ExportedItem::Queue(queue) => {
            let counts = to.counts_of(QueueSelection::One(&queue.queue)).await?;
            Ok(counts.queues.into_iter().map(ExportedItem::from).collect())
        }
        ExportedItem::State(state) => read_state_entry(to, &state.bucket, &state.entry.key).await,
    }
}

async fn read_state_entry(
    to: &dyn Store,
    bucket: &Name,
    key: &str,
) -> Result<Vec<ExportedItem>, StoreError> {
    let snapshot = to.read_state(bucket, &[key.to_owned()]).await?;

    let mut items = Vec::new();
    for found in snapshot.values.into_iter().flatten() {
        let entry = StateEntry {
            key: key.to_owned(),
            found,
        };
        items.push(ExportedItem::State(ExportedHandlerStateEntry {
            bucket: bucket.clone(),
            entry,
        }));
    }
    Ok(items)
}

/// Reads the job or the reservation that has this id, and the jobs in `records` that once had it.
async fn read_id_holders(
    to: &dyn Store,
    queue: &Name,
    id: &JobId,
    records: &[u64],
) -> Result<Vec<ExportedItem>, StoreError> {
    let in_queue = |id| JobRef {
        queue: queue.clone(),
        id,
    };
    let mut names = vec![in_queue(id.clone())];
    for record in records {
        names.push(in_queue(lasting_name(id, *record)));
    }

    let reservations = to.kept_ids(Some(queue), id).await?;
    let jobs = to.export_jobs(&names).await?;

    let mut holders = Vec::new();
    for job in jobs.into_iter().flatten() {
        holders.push(ExportedItem::Job(Box::new(job)));
    }
    for reservation in reservations {
        if !reservation.has_record {
            holders.push(ExportedItem::Id(ExportedJobIdReservation {
                queue: reservation.queue,
                id: id.clone(),
                state: reservation.state,
                due_ms: reservation.due_ms,
                forget_ms: reservation.until_ms,
            }));
        }
    }
    Ok(holders)
}

/// The write that restores a batch's counts, if the item is its waiting last job. An export carries
/// the counts in that job's payload.
fn batch_write_for(item: &ExportedItem) -> Option<ImportWrite> {
    let ExportedItem::Job(job) = item else {
        return None;
    };
    let Some(ConcurrencyKey::AfterBatch(batch)) = job.job.key() else {
        return None;
    };
    if job.end.is_some() || job.is_freed {
        return None;
    }

    let payload: serde_json::Value = serde_json::from_slice(&job.job.payload).ok()?;
    let counts = ["completed", "dead", "cancelled"].map(|key| payload[key].as_u64().unwrap_or(0));
    Some(ImportWrite::Batch(
        batch.to_owned(),
        BatchState::Open,
        counts,
    ))
}

/// Copies the tokens of the HTTP API. Returns the number copied, and the names of the skipped
/// tokens.
///
/// Only the first complete copy between two stores adds tokens: a later one could restore a revoked
/// token. A token is also skipped if the target has a different token of that name.
///
/// # Errors
/// When a store is unavailable, or refuses.
pub async fn tokens(
    from: &dyn ApiTokenStore,
    to: &dyn ApiTokenStore,
    source: &CopySource,
    series: &CopySeries,
) -> Result<(u64, Vec<Name>), StoreError> {
    let was_copied = source.backup
        || series.has_brought()
        || source.back.as_ref().is_some_and(CopySeries::has_brought);
    let target_tokens = to.tokens().await?;

    let mut copied = 0;
    let mut skipped = Vec::new();
    for token in from.tokens().await? {
        if target_tokens.contains(&token) {
            continue;
        }

        if !was_copied && to.add_token(&token).await? {
            copied += 1;
        } else {
            skipped.push(token.name);
        }
    }
    Ok((copied, skipped))
}
