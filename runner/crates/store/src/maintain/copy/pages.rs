//! Copies for programs that export and import page by page. The same rules decide as for the command, but a page shows only a part
//! of the source: nothing is removed, and the target wins each conflict.

use hourhand_core::effects::StateEntry;
use hourhand_core::job::Key;
use hourhand_core::names::Name;

use super::plan::{Plan, Step, Terms};
use super::survey::{Survey, Thing};
use super::{
    Exported, ExportedState, IMPORT_BYTES_MAX, Imported, Line, Past, Put, RememberedId, Source,
    Transfer,
};
use crate::checks::{lasting_name, too_many};
use crate::{ApiTokens, BATCH_MAX, BatchState, Counted, JobRef, Store, StoreError};

/// Does what [`import`](crate::ImportJobs::import) says.
pub async fn import(
    to: &dyn Store,
    source: &Source,
    items: &[Exported],
) -> Result<Vec<Imported>, StoreError> {
    let bytes: usize = items.iter().map(Exported::bytes).sum();
    if items.len() > BATCH_MAX {
        return Err(too_many(items.len()));
    } else if items.len() > 1 && bytes > IMPORT_BYTES_MAX {
        let expected = format!("expected at most {IMPORT_BYTES_MAX}, or a single item");
        return Err(StoreError::Invalid(format!(
            "batch of {bytes} bytes: {expected}"
        )));
    }
    let (mut page, mut keys) = (Survey::default(), Vec::new());
    for item in items {
        keys.push(page.add_item(item, 0));
        if let (Exported::Job(job), Some(Thing::Job(seen))) = (
            item,
            page.things
                .get_mut(&keys[keys.len() - 1])
                .map(|seen| &mut seen.thing),
        ) {
            seen.whole = Some(job.clone());
        }
    }
    let mut line = Line::read(to, source.name.clone()).await?;
    line.reach(to, source.last.max(page.last_number)).await?;
    let mut target = Survey::default();
    for item in items {
        for known in namesakes(to, item, &line).await? {
            target.add_item(&known, 0);
        }
    }
    let mut past = Past::of_line(line.clone(), source.back.clone());
    past.read_queues(to, &source.name, &page).await?;
    let terms = Terms {
        backup: source.backup,
        now_ms: to.counts_of(Counted::None).await?.now_ms,
        ..Terms::default()
    };
    let mut plan = Plan::new(page, target, &past, terms);
    // The caller makes dead letters of doubtful jobs.
    plan.steps
        .values_mut()
        .for_each(|step| step.takes &= !step.is_gone() && !step.is_doubtful);
    let batches = items
        .iter()
        .zip(&keys)
        .filter(|(_, key)| plan.steps.get(key).is_some_and(|step| step.takes));
    let batches: Vec<Put> = batches.filter_map(|(item, _)| batch_of(item)).collect();
    let transfer = Transfer {
        parts: &[],
        lines: &[line],
        to,
    };
    transfer.put(batches).await?;
    transfer.write(&mut plan, &mut None, &mut |_| {}).await?;

    let mut answers = Vec::new();
    for (item, key) in items.iter().zip(keys) {
        answers.push(match (item, plan.steps.remove(&key)) {
            (Exported::Queue(queue), _) => {
                let totals = queue
                    .totals
                    .iter()
                    .zip(past.totals(&queue.queue))
                    .map(|(now, then)| then.max(*now).to_string());
                let note =
                    Vec::from_iter(totals).join(" ") + if queue.paused { " paused" } else { "" };
                to.set_copy_note(&source.name, queue.queue.as_str(), Some(&note))
                    .await?;
                if past.knows(key) {
                    Imported::There
                } else {
                    Imported::Copied
                }
            }
            (
                _,
                Some(Step {
                    is_doubtful: true, ..
                }),
            ) => Imported::Doubtful,
            (_, step) => step.map_or(Imported::There, |step| step.answer()),
        });
    }
    Ok(answers)
}

/// What the target has under the name of an item.
async fn namesakes(
    to: &dyn Store,
    item: &Exported,
    line: &Line,
) -> Result<Vec<Exported>, StoreError> {
    let (queue, ids) = match item {
        Exported::Job(job) => {
            let lasting = [line.stretches.place(job.record), job.record]
                .map(|record| lasting_name(&job.job.id, record));
            (
                &job.job.queue,
                [&[job.job.id.clone()][..], &lasting].concat(),
            )
        }
        Exported::Id(id) => (&id.queue, vec![id.id.clone()]),
        Exported::Queue(queue) => {
            let counts = to.counts_of(Counted::One(&queue.queue)).await?;
            return Ok(counts.queues.into_iter().map(Exported::from).collect());
        }
        Exported::State(ExportedState {
            bucket,
            entry: StateEntry { key, .. },
        }) => {
            let found = to
                .read_state(bucket, std::slice::from_ref(key))
                .await?
                .values
                .into_iter()
                .flatten();
            let state = |found| ExportedState {
                bucket: bucket.clone(),
                entry: StateEntry {
                    key: key.clone(),
                    found,
                },
            };
            return Ok(found.map(state).map(Exported::State).collect());
        }
    };
    let kept = to
        .kept_ids(Some(queue), &ids[0])
        .await?
        .into_iter()
        .filter(|kept| !kept.has_record)
        .map(|kept| {
            let (queue, id) = (kept.queue, ids[0].clone());
            Exported::Id(RememberedId {
                queue,
                id,
                state: kept.state,
                due_ms: kept.due_ms,
                forget_ms: kept.until_ms,
            })
        });
    let names = Vec::from_iter(ids.iter().map(|id| JobRef {
        queue: queue.clone(),
        id: id.clone(),
    }));
    let jobs = to.export_jobs(&names).await?.into_iter().flatten();
    Ok(jobs
        .map(|job| Exported::Job(Box::new(job)))
        .chain(kept)
        .collect())
}

/// The numbers of a batch travel in the payload of its last job.
fn batch_of(item: &Exported) -> Option<Put> {
    let Exported::Job(job) = item else {
        return None;
    };
    let (Some(Key::AfterBatch(batch)), None, false) = (job.job.key(), job.end, job.is_freed) else {
        return None;
    };
    let payload: serde_json::Value = serde_json::from_slice(&job.job.payload).ok()?;
    let numbers = ["completed", "dead", "cancelled"].map(|key| payload[key].as_u64().unwrap_or(0));
    Some(Put::Batch(batch.to_owned(), BatchState::Open, numbers))
}

/// Copies the tokens of the HTTP API. Returns the number copied, and the names of the skipped tokens.
///
/// Only the first complete copy between two stores adds tokens: a later one could restore a revoked token. A token is
/// also skipped if the target has a different token of that name.
///
/// # Errors
/// When a store is unavailable, or refuses.
pub async fn tokens(
    from: &dyn ApiTokens,
    to: &dyn ApiTokens,
    source: &Source,
    line: &Line,
) -> Result<(u64, Vec<Name>), StoreError> {
    let was_copied =
        source.backup || line.has_brought() || source.back.as_ref().is_some_and(Line::has_brought);
    let there = to.tokens().await?;
    let (mut copied, mut left_out) = (0, Vec::new());
    for token in from
        .tokens()
        .await?
        .into_iter()
        .filter(|token| !there.contains(token))
    {
        if !was_copied && to.add_token(&token).await? {
            copied += 1;
        } else {
            left_out.push(token.name);
        }
    }
    Ok((copied, left_out))
}
