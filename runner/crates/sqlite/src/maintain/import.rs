//! The writes of a copy from another store, and the notes about copies.

use async_trait::async_trait;
use hourhand_store::history::{Owner as OwnerOfLease, ReportedProgress, letter_of, netstring};
use hourhand_store::maintain::copy::{
    self, CopyNotes, ExportedJob, ExportedQueue, JobEnd, Put, RememberedId,
};
use hourhand_store::{Exported, ImportJobs, Imported, Lane, Source, StoreError};

use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::disk::check_room;
use crate::file::tx::{LaneNumbers, Tx};
use crate::operate::ids::{Owner, bind_id, note_lookalike, owner};
use crate::records::state::{Held, entry};
use crate::tables::batches;
use crate::tables::finish::{PAST_COST, count_kept, count_remembered, drop_record, forget};
use crate::tables::gates::move_in;
use crate::tables::lane_heads::Heads;
use crate::tables::rows::{End, JobRow, PastRow, Waiting, insert_record, part_of};
use crate::work::logs::save_progress;

#[async_trait]
impl CopyNotes for SqliteStore {
    async fn copy_note(&self, line: &str, what: &str) -> Result<Option<String>, StoreError> {
        let (line, what) = (line.to_owned(), what.to_owned());
        let note = "SELECT numbers FROM copies WHERE ns = ?1 AND source = ?2 AND what = ?3";
        self.database
            .read(move |tx| tx.row(note, (tx.ns, line, what), |row| row.get(0)))
            .await
    }

    async fn set_copy_note(
        &self,
        line: &str,
        what: &str,
        text: Option<&str>,
    ) -> Result<(), StoreError> {
        let (line, what, text) = (line.to_owned(), what.to_owned(), text.map(str::to_owned));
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
        self.database.write(Durable::Yes, write).await.map(drop)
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
        self.database.write(Durable::Yes, reserve).await
    }

    async fn put(&self, items: &[Put]) -> Result<Vec<bool>, StoreError> {
        let items = items.to_vec();
        self.database
            .write(Durable::Yes, move |tx| {
                check_room(tx, items.iter().map(|item| item.bytes() as u64).sum())?;
                let mut heads = Heads::default();
                let done = items
                    .iter()
                    .map(|item| put(tx, item, &mut heads))
                    .collect::<Result<_, _>>()?;
                heads.signal(tx)?;
                Ok(done)
            })
            .await
    }

    async fn import(
        &self,
        source: &Source,
        items: &[Exported],
    ) -> Result<Vec<Imported>, StoreError> {
        copy::import(self, source, items).await
    }
}

fn put(tx: &Tx<'_>, item: &Put, heads: &mut Heads) -> Result<bool, StoreError> {
    match item {
        Put::Job { job, over, id_from } => {
            let lane = tx.lane(&Lane::from(&job.job))?;
            if !make_way(tx, job, lane, over.as_deref(), *id_from)? {
                return Ok(false);
            }
            put_job(tx, job, lane, heads)?;
        }
        Put::Id(id) => return put_id(tx, id),
        Put::Queue(ExportedQueue {
            queue,
            kinds,
            totals,
            ..
        }) => {
            for kind in kinds {
                tx.lane(&Lane {
                    queue: queue.clone(),
                    kind: kind.clone(),
                })?;
            }
            tx.exec(
                "UPDATE queues SET enqueued = enqueued + ?2, completed = completed + ?3, failed = failed + ?4, \
                 dropped = dropped + ?5 WHERE queue = ?1",
                (tx.make_queue(queue)?, totals[0], totals[1], totals[2], totals[3]),
            )?;
        }
        Put::State {
            bucket,
            key,
            value,
            version,
            over,
        } => {
            if entry(tx, bucket, key)?.map_or(0, |there| there.version) != *over {
                return Ok(false);
            }
            let mut held = Held::load(tx, bucket)?;
            held.put(tx, key, value.as_deref(), *version)?;
            held.save(tx)?;
        }
        Put::Batch(name, state, numbers) => batches::set(tx, name, *state, *numbers)?,
    }
    Ok(true)
}

/// Removes the job that has the record, if record and id are as expected.
fn make_way(
    tx: &Tx<'_>,
    new: &ExportedJob,
    lane: LaneNumbers,
    over: Option<&[u8]>,
    id_from: u64,
) -> Result<bool, StoreError> {
    if new.has_id
        && let Some(ref owner @ Owner::Job { ref job, .. }) = owner(tx, lane.queue, &new.job.id)?
        && owner.until_ms().is_none()
        && ![id_from, new.record].contains(&job.row.record)
    {
        return Ok(false);
    }
    let (old, last_event) = match (JobRow::load(tx, new.record)?, over) {
        (Some(old), Some(last_event)) => (old, last_event),
        (old, over) => return Ok(old.is_none() && over.is_none()),
    };
    let history = old.past.as_ref().map_or(&[][..], |past| &past.history);
    if old.lease.is_some()
        || !history.ends_with(last_event)
        || history.is_empty() != last_event.is_empty()
    {
        return Ok(false);
    }
    match old
        .past
        .as_ref()
        .and_then(|past| Some((past, past.end.as_ref()?)))
    {
        Some((past, end)) => count_kept(tx, end.lane, &past.state, -1, -(end.bytes as i64))?,
        None => old.waiting().delete(tx)?,
    }
    // As at a replace, it stays in its batch under another number until its new state is written.
    tx.exec(
        "UPDATE members SET record = -record WHERE record = ?1",
        [old.record],
    )?;
    drop_record(
        tx,
        old.record,
        old.queue,
        old.given.then_some(&*old.id),
        None,
    )?;
    Ok(true)
}

fn put_job(
    tx: &Tx<'_>,
    exported: &ExportedJob,
    lane: LaneNumbers,
    heads: &mut Heads,
) -> Result<(), StoreError> {
    let ExportedJob {
        job,
        record,
        place,
        due_ms,
        attempt,
        crashes,
        ..
    } = exported;
    let record = *record;
    insert_record(tx, record, lane.lane, job, exported.first_due_ms, true)?;
    if let Some(batch) = job.batch() {
        tx.note_gates();
        if exported.is_member {
            batches::join(tx, record, batch)?;
        }
        let state = exported.end.map_or("w", |end| letter_of(end.state));
        tx.exec(
            "INSERT INTO ended_members VALUES (-?1, ?2)",
            (record, state),
        )?;
    }
    if exported.has_id {
        bind_id(tx, lane, &job.id, record)?;
    }
    for log in &exported.logs {
        tx.exec(
            "INSERT OR REPLACE INTO logs VALUES (?1, ?2, ?3)",
            (record, log.number(), &log.text),
        )?;
    }
    if let Some(seen) = &exported.progress {
        // The progress belongs to no lease here. Its attempt number distinguishes it from that of a later attempt.
        let by = OwnerOfLease {
            session: "-".to_owned(),
            token: 0,
        };
        save_progress(
            tx,
            record,
            &ReportedProgress {
                by,
                seen: seen.clone(),
            },
        )?;
    }
    if !exported.is_fresh() {
        put_past(tx, exported, lane)?;
    }
    if lane.lane < 0 {
        move_in(tx, exported)?;
    }
    if exported.end.is_some() {
        return Ok(());
    }
    let (lane, part) = (lane.lane, part_of(job.priority, *crashes));
    let (due_ms, place, attempt, crashes) = (*due_ms, *place, *attempt, *crashes);
    heads.put(
        tx,
        &Waiting {
            lane,
            part,
            due_ms,
            place,
            record,
            attempt,
            crashes,
            anchor: 0,
        },
    )
}

fn put_past(tx: &Tx<'_>, exported: &ExportedJob, lane: LaneNumbers) -> Result<(), StoreError> {
    let mut rest = &exported.history[..];
    let events = std::iter::from_fn(|| netstring(&mut rest)).count();
    let mut past = PastRow::fresh(
        exported.max_attempts,
        exported.crashes,
        exported.due_ms,
        exported.place,
    );
    past.attempt = exported.attempt;
    past.result = Some(exported.result.to_vec()).filter(|result| !result.is_empty());
    (past.events, past.history) = (events as u32, exported.history.to_vec());
    past.mark_by_history();
    if let Some(JobEnd {
        state,
        at_ms,
        expires_ms,
        forget_ms,
    }) = exported.end
    {
        let letter = letter_of(state);
        let weight = JobRow::load_unleased(tx, exported.record, lane)?.map_or(0, |job| job.bytes);
        let bytes = (weight + exported.past_bytes() + PAST_COST) as u64;
        past.state = letter.to_owned();
        past.end = Some(End {
            lane: lane.lane,
            ended_ms: at_ms,
            bytes,
            expire_ms: expires_ms,
            forget_ms,
        });
        count_kept(tx, lane.lane, letter, 1, bytes as i64)?;
    }
    past.save(tx, exported.record)
}

fn put_id(tx: &Tx<'_>, remembered: &RememberedId) -> Result<bool, StoreError> {
    let RememberedId {
        queue,
        id,
        state,
        due_ms,
        forget_ms,
    } = remembered;
    let queue = tx.make_queue(queue)?;
    if owner(tx, queue, id)?
        .is_some_and(|owner| matches!(owner, Owner::Job { .. }) && !owner.has_left(tx))
    {
        return Ok(false);
    }
    forget(tx, queue, id.as_str())?;
    tx.exec(
        "INSERT OR REPLACE INTO ids (queue, id, ns, state, due_ms, forget_ms) VALUES (?1, ?2, ?3, ?4, ?5, ?6)",
        (queue, id.as_str(), tx.ns, letter_of(*state), due_ms, forget_ms),
    )?;
    note_lookalike(tx, id)?;
    count_remembered(tx, 1, id.as_str()).map(|()| true)
}
