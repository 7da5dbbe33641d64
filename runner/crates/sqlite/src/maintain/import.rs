//! The writes of a copy from another store, and the notes about copies.

use async_trait::async_trait;
use hourhand_store::history::{JobProgressWithLease, LeaseSessionAndToken, letter_of};
use hourhand_store::maintain::copy::{
    CopyBookkeepingStore, ExportedJob, ExportedJobIdReservation, ExportedQueue, ImportWrite,
};
use hourhand_store::{ImportJobs, Lane, StoreError};

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::disk::check_free_space;
use crate::file::tx::{LaneAndQueueIds, Tx, is_keyed_lane};
use crate::operate::ids::{JobIdOwner, bind_id, find_id_owner, flag_lookalike_id};
use crate::records::state::{StateBucketWriter, state_version};
use crate::tables::batches;
use crate::tables::finish::{
    PAST_OVERHEAD_BYTES, adjust_remembered_bytes, adjust_retained_counts, delete_job, forget_id,
};
use crate::tables::gates::import_gate_state;
use crate::tables::lane_heads::WaitingJobInserter;
use crate::tables::rows::{
    FinishedJobColumns, JobHistoryRow, JobRow, STATE_WAITING, WaitingJobRow, insert_record,
    lane_part,
};
use crate::work::logs::save_progress;

#[async_trait]
impl CopyBookkeepingStore for SqliteStore {
    async fn copy_note(&self, line: &str, what: &str) -> Result<Option<String>, StoreError> {
        let line = line.to_owned();
        let what = what.to_owned();

        let sql = "SELECT numbers FROM copies WHERE ns = ?1 AND source = ?2 AND what = ?3";
        self.database
            .read(move |tx| tx.row(sql, (tx.ns, line, what), |row| row.get(0)))
            .await
    }

    async fn set_copy_note(
        &self,
        line: &str,
        what: &str,
        text: Option<&str>,
    ) -> Result<(), StoreError> {
        let line = line.to_owned();
        let what = what.to_owned();
        let text = text.map(str::to_owned);

        let write = move |tx: &Tx<'_>| match text {
            Some(text) => tx.exec(
                "INSERT OR REPLACE INTO copies VALUES (?1, ?2, ?3, ?4)",
                (tx.ns, line, what, text),
            ),
            None => tx.exec(
                "DELETE FROM copies WHERE ns = ?1 AND source = ?2 AND what = ?3",
                (tx.ns, line, what),
            ),
        };
        self.database.write(NeedsFsync::Yes, write).await.map(drop)
    }
}

#[async_trait]
impl ImportJobs for SqliteStore {
    async fn reserve_numbers(&self, count: u64) -> Result<u64, StoreError> {
        let reserve = move |tx: &Tx<'_>| {
            tx.number(
                "UPDATE sequence SET last = last + ?1 RETURNING last",
                [count],
            )
        };
        self.database.write(NeedsFsync::Yes, reserve).await
    }

    async fn put(&self, items: &[ImportWrite]) -> Result<Vec<bool>, StoreError> {
        let items = items.to_vec();
        self.database
            .write(NeedsFsync::Yes, move |tx| {
                check_free_space(tx, items.iter().map(|item| item.bytes() as u64).sum())?;

                let mut inserter = WaitingJobInserter::default();
                let written = items
                    .iter()
                    .map(|item| import_item(tx, item, &mut inserter))
                    .collect::<Result<_, _>>()?;
                inserter.wake_lanes(tx)?;
                Ok(written)
            })
            .await
    }
}

/// Writes one item of a copy. Returns false if the store does not hold what the item expects.
fn import_item(
    tx: &Tx<'_>,
    item: &ImportWrite,
    inserter: &mut WaitingJobInserter,
) -> Result<bool, StoreError> {
    match item {
        ImportWrite::Job { job, over, id_from } => {
            let lane = tx.find_or_create_lane(&Lane::from(&job.job))?;
            if !clear_record_for_import(tx, job, lane, over.as_deref(), *id_from)? {
                return Ok(false);
            }
            import_job(tx, job, lane, inserter)?;
        }
        ImportWrite::Id(id) => return import_remembered_id(tx, id),
        ImportWrite::Queue(ExportedQueue {
            queue,
            kinds,
            totals,
            ..
        }) => {
            for kind in kinds {
                tx.find_or_create_lane(&Lane {
                    queue: queue.clone(),
                    kind: kind.clone(),
                })?;
            }

            let [enqueued, completed, failed, dropped] = totals;
            tx.exec(
                "UPDATE queues SET enqueued = enqueued + ?2, completed = completed + ?3, failed = failed + ?4, \
                 dropped = dropped + ?5 WHERE queue = ?1",
                (tx.find_or_create_queue(queue)?, enqueued, completed, failed, dropped),
            )?;
        }
        ImportWrite::State {
            bucket,
            key,
            value,
            version,
            over: expected_version,
        } => {
            if state_version(tx, bucket, key)? != *expected_version {
                return Ok(false);
            }

            let mut writer = StateBucketWriter::load(tx, bucket)?;
            writer.put(tx, key, value.as_deref(), *version)?;
            writer.save_size(tx)?;
        }
        ImportWrite::Batch(name, state, numbers) => {
            batches::import_batch(tx, name, *state, *numbers)?
        }
    }
    Ok(true)
}

/// Frees the record for an imported job, and returns whether the job may be written.
///
/// With `expected_last_event`, the record must have an unleased job whose history ends with that
/// event, and that job is deleted. Without, the record must be free. The id may be taken from the
/// record `id_from`, but from no other unfinished job.
fn clear_record_for_import(
    tx: &Tx<'_>,
    new: &ExportedJob,
    lane: LaneAndQueueIds,
    expected_last_event: Option<&[u8]>,
    id_from: u64,
) -> Result<bool, StoreError> {
    if new.has_id
        && let Some(owner) = find_id_owner(tx, lane.queue, &new.job.id)?
        && let JobIdOwner::Job { job, .. } = &owner
        && owner.reserved_until_ms().is_none()
        && ![id_from, new.record].contains(&job.row.record)
    {
        return Ok(false);
    }

    let (old, last_event) = match (JobRow::load(tx, new.record)?, expected_last_event) {
        (Some(old), Some(last_event)) => (old, last_event),
        (None, None) => return Ok(true),
        _ => return Ok(false),
    };
    let history = old.past.as_ref().map_or(&[][..], |past| &past.history);
    let is_unchanged = history.ends_with(last_event) && history.is_empty() == last_event.is_empty();
    if old.lease.is_some() || !is_unchanged {
        return Ok(false);
    }

    if let Some(past) = &old.past
        && let Some(end) = &past.end
    {
        adjust_retained_counts(tx, end.lane, &past.state, -1, -(end.bytes as i64))?;
    } else {
        old.waiting_row().delete(tx)?;
    }

    // The job stays in its batch under its negated number until its new state is written.
    tx.exec(
        "UPDATE members SET record = -record WHERE record = ?1",
        [old.record],
    )?;
    delete_job(tx, old.record, old.queue, old.given_id(), None)?;
    Ok(true)
}

fn import_job(
    tx: &Tx<'_>,
    exported: &ExportedJob,
    lane: LaneAndQueueIds,
    inserter: &mut WaitingJobInserter,
) -> Result<(), StoreError> {
    let job = &exported.job;
    let record = exported.record;
    // Even a generated id contains a record number of the other store.
    let has_given_id = true;
    insert_record(
        tx,
        record,
        lane.lane,
        job,
        exported.first_due_ms,
        has_given_id,
    )?;

    if let Some(batch) = job.batch() {
        tx.mark_gates_changed();
        if exported.is_member {
            batches::add_member(tx, record, batch)?;
        }
        // End the membership that an overwritten job has left under its negated number.
        let state = exported
            .end
            .map_or(STATE_WAITING, |end| letter_of(end.state));
        tx.exec(
            "INSERT INTO ended_members VALUES (-?1, ?2)",
            (record, state),
        )?;
    }

    if exported.has_id {
        bind_id(tx, lane, &job.id, record)?;
    }
    import_logs_and_progress(tx, exported)?;

    if !exported.is_fresh() {
        import_history(tx, exported, lane)?;
    }
    if is_keyed_lane(lane.lane) {
        import_gate_state(tx, exported)?;
    }
    if exported.end.is_some() {
        return Ok(());
    }

    let entry = WaitingJobRow {
        lane: lane.lane,
        part: lane_part(job.priority, exported.crashes),
        due_ms: exported.due_ms,
        place: exported.place,
        record,
        attempt: exported.attempt,
        crashes: exported.crashes,
        anchor: 0,
    };
    inserter.insert(tx, &entry)
}

fn import_logs_and_progress(tx: &Tx<'_>, exported: &ExportedJob) -> Result<(), StoreError> {
    for log in &exported.logs {
        tx.exec(
            "INSERT OR REPLACE INTO logs VALUES (?1, ?2, ?3)",
            (exported.record, log.number(), &log.text),
        )?;
    }

    if let Some(progress) = &exported.progress {
        // The progress belongs to no lease here. Its attempt number distinguishes it from that of a
        // later attempt.
        let no_lease = LeaseSessionAndToken {
            session: "-".to_owned(),
            token: 0,
        };
        let reported = JobProgressWithLease {
            by: no_lease,
            seen: progress.clone(),
        };
        save_progress(tx, exported.record, &reported)?;
    }
    Ok(())
}

fn import_history(
    tx: &Tx<'_>,
    exported: &ExportedJob,
    lane: LaneAndQueueIds,
) -> Result<(), StoreError> {
    let mut past = JobHistoryRow::new(
        exported.max_attempts,
        exported.crashes,
        exported.due_ms,
        exported.place,
    );
    past.attempt = exported.attempt;
    if !exported.result.is_empty() {
        past.result = Some(exported.result.to_vec());
    }
    past.history = exported.history.to_vec();
    past.event_count = past.raw_events().count() as u32;
    past.marks = exported.marks.clone();

    if let Some(end) = exported.end {
        let letter = letter_of(end.state);
        let row = JobRow::load_without_lease(tx, exported.record, lane)?;
        let record_bytes = row.map_or(0, |row| row.bytes);
        let bytes = (record_bytes + exported.past_bytes() + PAST_OVERHEAD_BYTES) as u64;

        past.state = letter.to_owned();
        past.end = Some(FinishedJobColumns {
            lane: lane.lane,
            ended_ms: end.at_ms,
            bytes,
            expire_ms: end.expires_ms,
            forget_ms: end.forget_ms,
        });
        adjust_retained_counts(tx, lane.lane, letter, 1, bytes as i64)?;
    }
    past.save(tx, exported.record)
}

/// Reserves the id of a removed job. Returns false if a stored job holds that id.
fn import_remembered_id(
    tx: &Tx<'_>,
    remembered: &ExportedJobIdReservation,
) -> Result<bool, StoreError> {
    let ExportedJobIdReservation {
        queue,
        id,
        state,
        due_ms,
        forget_ms,
        summary,
    } = remembered;
    let summary = summary.as_ref().map(ToString::to_string);
    let queue = tx.find_or_create_queue(queue)?;
    if let Some(owner @ JobIdOwner::Job { .. }) = find_id_owner(tx, queue, id)?
        && !owner.has_freed_id(tx)
    {
        return Ok(false);
    }

    forget_id(tx, queue, id.as_str())?;
    tx.exec(
        "INSERT OR REPLACE INTO ids (queue, id, ns, state, due_ms, forget_ms, summary) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7)",
        (queue, id.as_str(), tx.ns, letter_of(*state), due_ms, forget_ms, summary),
    )?;
    flag_lookalike_id(tx, id)?;
    adjust_remembered_bytes(tx, 1, id.as_str())?;
    Ok(true)
}
