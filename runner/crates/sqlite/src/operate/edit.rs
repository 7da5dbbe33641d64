//! Rewrites the record of a job, for an edit, a requeue or a step. The job's rows in lanes, lines and gates stay as they are.

use hourhand_core::job::facts::{
    META_COMPLETED, META_STEPPED, ReservedMetadata, value, visible_bytes,
};
use hourhand_core::job::{Job, JobState, META_BYTES_MAX, Mark};
use hourhand_store::history::letter_of;
use hourhand_store::operate::edit::EDITED;
use hourhand_store::{JobAmendment, StoreError};

use crate::file::tx::Tx;
use crate::tables::finish::update_retained_size;
use crate::tables::holders::JobWithoutPayload;
use crate::tables::lane_heads::WaitingJobInserter;
use crate::tables::rows::{JobHistoryRow, JobRow, lane_part, meta_json};

/// Refuses a payload for the last job of a batch.
pub(super) fn check_editable(job: &Job, edit: &JobAmendment) -> Result<(), StoreError> {
    if job.facts().after_batch().is_some() && edit.payload.is_some() {
        return Err(StoreError::Invalid(
            "the last job of a batch cannot be edited: its payload has the numbers of the batch"
                .to_owned(),
        ));
    }
    Ok(())
}

/// Writes the new payload and the event, unless the edit changes nothing. `row` and `job` are the same job, which has no
/// lease. Returns its new row.
pub(super) fn apply_edit(
    tx: &Tx<'_>,
    row: JobRow,
    job: Job,
    edit: &JobAmendment,
    message: &str,
    inserter: &mut WaitingJobInserter,
) -> Result<JobRow, StoreError> {
    let meta = edited_meta_json(job.meta, edit)?;
    let payload = edit.payload.as_ref().unwrap_or(&job.payload);
    let priority = edit.priority.unwrap_or(job.priority);
    if meta.is_none() && job.payload == *payload && job.priority == priority {
        return Ok(row);
    }

    let update =
        "UPDATE jobs SET payload = ?2, meta = ifnull(?3, meta), priority = ?4 WHERE record = ?1";
    let mut anchor_in_lane = None;
    if row.is_waiting() && job.priority != priority {
        let entry = row.waiting_row();
        anchor_in_lane = Some(entry.stored_anchor(tx)?);
        entry.delete(tx)?;
    }
    tx.exec(
        update,
        (row.record, &payload[..], meta, lane_part(priority, 0)),
    )?;
    let mut row = JobRow::load_without_lease(tx, row.record, row.lane_row_ids())?.unwrap_or(row);

    let mut past = row.past_or_new();
    past.append_event(tx, EDITED, message);
    past.marks.set(Mark::EditedAt, tx.now_us);
    past.marks.set(Mark::CancelledByCopy, false);
    if past.end.is_none() {
        past.save(tx, row.record)?;
    } else {
        // `save` would end the job again, and so decide again whether it holds its key.
        let update = "UPDATE past SET events = ?2, history = ?3, marks = ?4 WHERE record = ?1";
        tx.exec(
            update,
            (
                row.record,
                past.event_count,
                &past.history,
                past.marks.to_string(),
            ),
        )?;
        update_retained_size(tx, &row, &mut past)?;
    }

    if let Some(anchor) = anchor_in_lane {
        inserter.insert(tx, &row.waiting_row_with(&past, anchor))?;
    }

    row.past = Some(past);
    Ok(row)
}

/// Stores the last completion of a job that is being requeued. `past` is still that from before the requeue.
pub(super) fn store_completion(
    tx: &Tx<'_>,
    record: u64,
    past: &JobHistoryRow,
) -> Result<(), StoreError> {
    let text: Option<String> = tx
        .row("SELECT meta FROM jobs WHERE record = ?1", [record], |row| {
            row.get(0)
        })?
        .flatten();
    let meta: JobMetadata = text
        .and_then(|text| serde_json::from_str(&text).ok())
        .unwrap_or_default();

    let stored_us = ReservedMetadata::new(&meta).completed_us();
    let last_us = past.marks.get(Mark::CompletedAt);
    let is_completed = past.state == letter_of(JobState::Completed);

    let at_us = if is_completed && last_us <= stored_us.unwrap_or(0) {
        tx.now_us
    } else if stored_us.is_none_or(|stored_us| last_us > stored_us) {
        last_us
    } else {
        return Ok(());
    };
    save_timestamp_in_meta(tx, record, meta, META_COMPLETED, at_us)
}

/// Stores the time of a run's first step.
pub(crate) fn mark_stepped(tx: &Tx<'_>, record: u64) -> Result<(), StoreError> {
    let Some(run) = JobWithoutPayload::load(tx, record)?.filter(|run| !run.job.has_stepped())
    else {
        return Ok(());
    };

    // The step must count as later than the job's last completion, whatever the clock shows.
    let last_completion_us = run.job.completed_us();
    let at_us = tx.now_us.max(last_completion_us.saturating_add(1));
    save_timestamp_in_meta(tx, record, run.job.meta, META_STEPPED, at_us)
}

type JobMetadata = Vec<(String, String)>;

fn save_timestamp_in_meta(
    tx: &Tx<'_>,
    record: u64,
    mut meta: JobMetadata,
    key: &str,
    at_us: u64,
) -> Result<(), StoreError> {
    meta.retain(|(name, _)| name != key);
    meta.push((key.to_owned(), at_us.to_string()));

    let text = meta_json(&meta)?;
    tx.exec(
        "UPDATE jobs SET meta = ?2 WHERE record = ?1",
        (record, text),
    )
    .map(drop)
}

/// The stored text of the job's metadata after the edit; `None` if the edit leaves it as it is.
fn edited_meta_json(
    mut meta: JobMetadata,
    edit: &JobAmendment,
) -> Result<Option<String>, StoreError> {
    if edit.meta.iter().all(|pair| meta.contains(pair)) {
        return Ok(None);
    }

    meta.retain(|(name, _)| value(&edit.meta, name).is_none());
    meta.extend_from_slice(&edit.meta);
    let bytes = visible_bytes(&meta);
    if bytes > META_BYTES_MAX {
        return Err(StoreError::Invalid(format!(
            "meta of {bytes} bytes: expected at most {META_BYTES_MAX}"
        )));
    }

    meta_json(&meta).map(Some)
}
