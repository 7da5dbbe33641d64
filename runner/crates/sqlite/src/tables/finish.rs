//! Finishes jobs: records their end, applies retention (rule 14), and removes records with their dependent rows.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use hourhand_core::job::State;
use hourhand_core::names::KEYED;
use hourhand_store::history::letter_of;
use hourhand_store::{IdMemory, Retention, StoreError};

pub(crate) use self::old::{Old, expired};
use self::old::{oldest, will_be_spared};
use super::rows::{End, JobRow, PastRow};
use crate::file::tx::{LaneNumbers, Tx};
use crate::work::logs::drop_progress;

mod old;

/// The overhead counted for a remembered id in addition to its text, in bytes.
pub(crate) const ID_COST: u64 = 200;
/// The overhead counted for a row of `past` in addition to its events and result, in bytes.
pub(crate) const PAST_COST: usize = 128;
/// Most jobs that are removed beyond twice the number added, to get below a limit in bytes.
const FOR_BYTES_MAX: u64 = 1_000;
/// A longer time counts as forever, in milliseconds.
const FOR_EVER_MS: u64 = 1 << 52;

/// How long a finished job's record and id are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Policy {
    pub(crate) retention: Retention,
    pub(crate) memory: IdMemory,
}

impl Policy {
    fn keeps_nothing(&self) -> bool {
        [
            self.retention.age_ms,
            self.retention.count,
            self.retention.bytes,
        ]
        .contains(&Some(0))
    }
}

/// A job that ends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ending<'a> {
    pub(crate) record: u64,
    pub(crate) lane: LaneNumbers,
    /// The id, if the caller chose it.
    pub(crate) given_id: Option<&'a str>,
    pub(crate) bytes: usize,
    /// Whether it has a row in `past`, which its end replaces.
    pub(crate) has_past: bool,
}

impl JobRow {
    /// The data that is needed to finish this job.
    pub(crate) fn ending(&self) -> Ending<'_> {
        Ending {
            record: self.record,
            lane: self.numbers(),
            given_id: self.given.then_some(&*self.id),
            bytes: self.bytes,
            has_past: self.past.is_some(),
        }
    }
}

/// The jobs that one call ends, by lane and state. Limits apply to each kind, even in a shared queue.
#[derive(Debug, Default)]
pub(crate) struct Finished {
    batches: HashMap<(LaneNumbers, &'static str), Batch>,
    /// Records that are known to have no log and no journal.
    bare: Range<u64>,
}

#[derive(Debug)]
struct Batch {
    added: u64,
    bytes: u64,
    remembered: u64,
    /// Dead letters that were not kept because of a limit.
    dropped: u64,
    policy: Policy,
}

impl Finished {
    /// Ends a job.
    pub(crate) fn finish(
        &mut self,
        tx: &Tx<'_>,
        job: Ending<'_>,
        past: &mut PastRow,
        state: State,
        policy: Policy,
    ) -> Result<(), StoreError> {
        let letter = letter_of(state);
        let forget_ms = tx.now_ms + policy.memory.age_ms.min(FOR_EVER_MS);
        let fresh = Batch {
            added: 0,
            bytes: 0,
            remembered: 0,
            dropped: 0,
            policy,
        };
        let batch = self.batches.entry((job.lane, letter)).or_insert(fresh);
        batch.policy = policy;
        if policy.keeps_nothing()
            && !(state == State::Dead && will_be_spared(tx, job.record, job.lane.lane)?)
        {
            tx.end_member(job.record, letter)?;
            batch.dropped += u64::from(state == State::Dead && policy.retention.age_ms != Some(0));
            let memory = Memory {
                state: letter,
                due_ms: past.due_ms,
                forget_ms,
            };
            batch.remembered +=
                drop_record(tx, job.record, job.lane.queue, job.given_id, Some(memory))?;
            return Ok(());
        }
        if !self.bare.contains(&job.record) {
            self.bare = job.record..next_attached(tx, job.record)?;
        }
        let attached = if self.bare.is_empty() {
            attached_bytes(tx, job.record)?
        } else {
            0
        };
        let mut bytes = own_bytes(job.bytes, past) + attached;
        // A job that is over the limit by itself would push out all others, and then itself.
        if attached > 0 && policy.retention.bytes.is_some_and(|max| bytes > max) {
            drop_logs(tx, job.record)?;
            bytes -= attached;
        }
        past.state = letter.to_owned();
        past.end = Some(End {
            lane: job.lane.lane,
            ended_ms: tx.now_ms,
            bytes,
            expire_ms: policy
                .retention
                .age_ms
                .filter(|age| *age < FOR_EVER_MS)
                .map(|age| tx.now_ms + age),
            forget_ms,
        });
        batch.added += 1;
        batch.bytes += bytes;
        if job.has_past {
            past.save(tx, job.record)
        } else {
            past.insert(tx, job.record)
        }
    }

    /// Counts the ended jobs, and applies the limits of finished jobs and remembered ids.
    pub(crate) fn retain(self, tx: &Tx<'_>) -> Result<(), StoreError> {
        let (mut remembered, mut memory_bytes) = (0, u64::MAX);
        for ((lane, letter), batch) in self.batches.iter().filter(|(_, batch)| batch.added > 0) {
            count_kept(
                tx,
                lane.lane,
                letter,
                batch.added as i64,
                batch.bytes as i64,
            )?;
        }
        for ((lane, letter), batch) in self.batches {
            remembered += batch.remembered;
            count_dropped(tx, lane.queue, batch.dropped)?;
            memory_bytes = memory_bytes.min(batch.policy.memory.bytes);
            if batch.added > 0 {
                remembered += trim_kept(tx, lane, letter, &batch)?;
            }
        }
        if remembered > 0 {
            trim_memory(tx, memory_bytes, remembered)
        } else {
            Ok(())
        }
    }
}

/// What a finished job counts in the bytes of retention, without its logs and journals.
fn own_bytes(record_bytes: usize, past: &PastRow) -> u64 {
    (record_bytes + past.history.len() + past.result.as_ref().map_or(0, Vec::len) + PAST_COST)
        as u64
}

/// The first record from this one on that has a log or a journal.
fn next_attached(tx: &Tx<'_>, record: u64) -> Result<u64, StoreError> {
    let firsts = "SELECT min(record) FROM logs WHERE record >= ?1 \
                  UNION ALL SELECT min(record) FROM journals WHERE record >= ?1";
    let firsts = tx.rows(firsts, [record], |row| row.get::<_, Option<u64>>(0))?;
    Ok(firsts.into_iter().flatten().min().unwrap_or(u64::MAX))
}

/// The bytes of a job's logs and journals.
fn attached_bytes(tx: &Tx<'_>, record: u64) -> Result<u64, StoreError> {
    let sizes = "SELECT octet_length(text) FROM logs WHERE record = ?1 \
                 UNION ALL SELECT length(journal) FROM journals WHERE record = ?1";
    Ok(tx
        .rows(sizes, [record], |row| row.get::<_, u64>(0))?
        .into_iter()
        .sum())
}

/// Writes the new size of a finished job that has changed. A job that is not finished has none.
pub(crate) fn count_again(tx: &Tx<'_>, job: &JobRow, past: &mut PastRow) -> Result<(), StoreError> {
    let own = own_bytes(job.bytes, past);
    let Some(end) = &mut past.end else {
        return Ok(());
    };
    let bytes = own + attached_bytes(tx, job.record)?;
    count_kept(
        tx,
        end.lane,
        &past.state,
        0,
        bytes as i64 - end.bytes as i64,
    )?;
    end.bytes = bytes;
    tx.exec(
        "UPDATE past SET bytes = ?2 WHERE record = ?1",
        (job.record, bytes),
    )
    .map(drop)
}

/// Counts dead letters that a limit in number or bytes has removed before they expired.
fn count_dropped(tx: &Tx<'_>, queue: i64, dropped: u64) -> Result<(), StoreError> {
    if dropped == 0 {
        return Ok(());
    }
    tx.exec(
        "UPDATE queues SET dropped = dropped + ?2 WHERE queue = ?1",
        (queue, dropped),
    )
    .map(drop)
}

/// Adds to the counts of a lane and state.
pub(crate) fn count_kept(
    tx: &Tx<'_>,
    lane: i64,
    letter: &str,
    jobs: i64,
    bytes: i64,
) -> Result<(), StoreError> {
    tx.exec(
        "INSERT INTO kept_by_lane (lane, state, jobs, bytes) VALUES (?1, ?2, ?3, ?4) \
         ON CONFLICT DO UPDATE SET jobs = jobs + ?3, bytes = bytes + ?4",
        (lane, letter, jobs, bytes),
    )
    .map(drop)
}

/// Removes the oldest finished jobs of a kind over its limits, which count its ordinary lane and its lane for keys together.
/// So that a settle stays cheap, it removes at most twice the number added, a few more, and as many jobs of average size as
/// the bytes are over their limit. Returns the number of newly remembered ids.
fn trim_kept(
    tx: &Tx<'_>,
    lane: LaneNumbers,
    letter: &str,
    batch: &Batch,
) -> Result<u64, StoreError> {
    let retention = batch.policy.retention;
    let kept = tx.rows(
        "SELECT kept_by_lane.lane, kept_by_lane.jobs, bytes FROM lanes AS own \
         CROSS JOIN lanes ON lanes.queue = own.queue \
         AND lanes.kind IN (own.kind, iif(own.lane < 0, substr(own.kind, 1, length(own.kind) - length(?3)), own.kind || ?3)) \
         CROSS JOIN kept_by_lane ON kept_by_lane.lane = lanes.lane AND state = ?2 WHERE own.lane = ?1",
        (lane.lane, letter, KEYED),
        |row| Ok((row.get::<_, i64>(0)?, row.get::<_, u64>(1)?, row.get::<_, u64>(2)?)),
    )?;
    let (mut jobs, mut bytes) = kept
        .iter()
        .fold((0, 0), |sum, lane| (sum.0 + lane.1, sum.1 + lane.2));
    let over = |jobs: u64, bytes: u64| {
        retention.count.is_some_and(|max| jobs > max)
            || retention.bytes.is_some_and(|max| bytes > max)
    };
    if !over(jobs, bytes) {
        return Ok(0);
    }
    let mut most = 2 * batch.added + 10;
    if let Some(max) = retention.bytes.filter(|max| bytes > *max) {
        most += ((bytes - max).saturating_mul(jobs) / bytes).min(FOR_BYTES_MAX);
    } else if let Some(max) = retention.count {
        most = most.min(jobs - max);
    }
    let mut candidates = Vec::new();
    for (number, jobs, _) in kept {
        candidates.extend(oldest(tx, number, letter, most, jobs)?);
    }
    candidates.sort_by_key(|old| (old.ended_ms, old.record));
    let (mut leaving, mut dropped) = (Vec::new(), 0);
    for old in candidates.into_iter().take(most as usize) {
        if !over(jobs, bytes) {
            break;
        }
        (jobs, bytes) = (jobs.saturating_sub(1), bytes.saturating_sub(old.bytes));
        dropped += u64::from(
            letter == letter_of(State::Dead) && old.expire_ms.is_none_or(|at| at > tx.now_ms),
        );
        leaving.push(old);
    }
    let mut gone = Gone::default();
    gone.drop(tx, leaving)?;
    count_dropped(tx, lane.queue, dropped)?;
    gone.count(tx)
}

/// The finished jobs that one call removes.
#[derive(Debug, Default)]
pub(crate) struct Gone {
    kept: HashMap<(i64, String), (i64, i64)>,
    remembered: u64,
}

impl Gone {
    /// Removes jobs with all their dependent rows. Consecutive records are deleted in one statement.
    pub(crate) fn drop(&mut self, tx: &Tx<'_>, mut jobs: Vec<Old>) -> Result<(), StoreError> {
        jobs.sort_unstable_by_key(|old| old.record);
        for run in jobs.chunk_by(|old, next| old.record + 1 == next.record) {
            drop_rows(tx, run[0].record, run[run.len() - 1].record)?;
        }
        for Old {
            record,
            lane,
            given_id,
            state,
            bytes,
            due_ms,
            forget_ms,
            ..
        } in jobs
        {
            let memory = Memory {
                state: &state,
                due_ms,
                forget_ms,
            };
            self.remembered += drop_id(tx, record, lane.queue, given_id.as_deref(), Some(memory))?;
            let kept = self.kept.entry((lane.lane, state)).or_default();
            (kept.0, kept.1) = (kept.0 - 1, kept.1 - bytes as i64);
        }
        Ok(())
    }

    /// Updates the counts. Returns the number of newly remembered ids.
    pub(crate) fn count(self, tx: &Tx<'_>) -> Result<u64, StoreError> {
        for ((lane, letter), (jobs, bytes)) in self.kept {
            count_kept(tx, lane, &letter, jobs, bytes)?;
        }
        Ok(self.remembered)
    }
}

/// What is remembered of a finished job under its id.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Memory<'a> {
    state: &'a str,
    due_ms: u64,
    forget_ms: u64,
}

/// Removes a record with its dependent rows. Its id is remembered or freed. Returns the number of newly remembered ids.
pub(crate) fn drop_record(
    tx: &Tx<'_>,
    record: u64,
    queue: i64,
    given_id: Option<&str>,
    memory: Option<Memory<'_>>,
) -> Result<u64, StoreError> {
    drop_rows(tx, record, record)?;
    drop_id(tx, record, queue, given_id, memory)
}

/// Removes the records from `first` to `last` with their pasts, logs and journals.
fn drop_rows(tx: &Tx<'_>, first: u64, last: u64) -> Result<(), StoreError> {
    tx.forget_jobs(first, last)?;
    tx.exec(
        "DELETE FROM past WHERE record BETWEEN ?1 AND ?2",
        (first, last),
    )?;
    let with_logs = "SELECT record FROM logs WHERE record BETWEEN ?1 AND ?2 \
                     UNION ALL SELECT record FROM journals WHERE record BETWEEN ?1 AND ?2 \
                     UNION ALL SELECT record FROM progress WHERE record BETWEEN ?1 AND ?2";
    let with_logs =
        BTreeSet::from_iter(tx.rows(with_logs, (first, last), |row| row.get::<_, u64>(0))?);
    with_logs
        .into_iter()
        .try_for_each(|record| drop_logs(tx, record))
}

/// Remembers or frees the id of a removed record. Returns the number of newly remembered ids.
fn drop_id(
    tx: &Tx<'_>,
    record: u64,
    queue: i64,
    given_id: Option<&str>,
    memory: Option<Memory<'_>>,
) -> Result<u64, StoreError> {
    let Some(id) = given_id else { return Ok(0) };
    match memory.filter(|memory| memory.forget_ms > tx.now_ms) {
        Some(Memory {
            state,
            due_ms,
            forget_ms,
        }) => {
            let changed = tx.exec(
                "UPDATE ids SET record = NULL, state = ?4, due_ms = ?5, forget_ms = ?6, anchor = ?7 \
                 WHERE queue = ?1 AND id = ?2 AND record = ?3",
                (queue, id, record, state, due_ms, forget_ms, tx.anchor),
            )?;
            count_remembered(tx, changed as i64, id)?;
            Ok(changed as u64)
        }
        None => {
            tx.exec(
                "DELETE FROM ids WHERE queue = ?1 AND id = ?2 AND record = ?3",
                (queue, id, record),
            )?;
            Ok(0)
        }
    }
}

/// Removes a job's logs, journals and progress.
pub(crate) fn drop_logs(tx: &Tx<'_>, record: u64) -> Result<(), StoreError> {
    tx.exec("DELETE FROM logs WHERE record = ?1", [record])?;
    tx.exec("DELETE FROM journals WHERE record = ?1", [record])?;
    drop_progress(tx, record)
}

/// The size of a remembered id, in bytes.
fn id_bytes(id: &str) -> u64 {
    2 * id.len() as u64 + ID_COST
}

/// Counts a remembered id (1) or a forgotten one (-1).
pub(crate) fn count_remembered(tx: &Tx<'_>, sign: i64, id: &str) -> Result<(), StoreError> {
    if sign == 0 {
        return Ok(());
    }
    let bytes = sign * id_bytes(id) as i64;
    tx.exec(
        "UPDATE namespaces SET id_bytes = id_bytes + ?2 WHERE ns = ?1",
        (tx.ns, bytes),
    )
    .map(drop)
}

/// Evicts remembered ids over the limit in bytes: first client-generated ids, then chosen ones, the oldest first in both groups.
pub(crate) fn trim_memory(tx: &Tx<'_>, bytes_max: u64, added: u64) -> Result<(), StoreError> {
    let mut bytes = tx.number("SELECT id_bytes FROM namespaces WHERE ns = ?1", [tx.ns])?;
    let made = || {
        tx.rows(
            "SELECT queue, id FROM ids WHERE ns = ?1 AND record IS NULL AND id >= 'spool-' AND id < 'spool.' \
             ORDER BY forget_ms LIMIT ?2",
            (tx.ns, 2 * added + 10),
            |row| Ok((row.get(0)?, row.get(1)?)),
        )
    };
    for of_clients in [true, false] {
        if bytes <= bytes_max {
            break;
        }
        let ids = if of_clients {
            made()?
        } else {
            remembered(tx, i64::MAX as u64, 2 * added + 10)?
        };
        for (queue, id) in ids {
            if bytes <= bytes_max {
                break;
            }
            bytes = bytes.saturating_sub(id_bytes(&id));
            forget(tx, queue, &id)?;
        }
    }
    Ok(())
}

/// Remembered ids that expire by this time, the oldest first.
pub(crate) fn remembered(
    tx: &Tx<'_>,
    until_ms: u64,
    limit: u64,
) -> Result<Vec<(i64, String)>, StoreError> {
    tx.rows(
        "SELECT queue, id FROM ids WHERE ns = ?1 AND record IS NULL AND forget_ms <= ?2 ORDER BY forget_ms LIMIT ?3",
        (tx.ns, until_ms, limit),
        |row| Ok((row.get(0)?, row.get(1)?)),
    )
}

/// Forgets a remembered id.
pub(crate) fn forget(tx: &Tx<'_>, queue: i64, id: &str) -> Result<(), StoreError> {
    let gone = tx.exec(
        "DELETE FROM ids WHERE queue = ?1 AND id = ?2 AND record IS NULL",
        (queue, id),
    )?;
    count_remembered(tx, -(gone as i64), id)
}
