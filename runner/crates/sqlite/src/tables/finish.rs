//! Finishes jobs: records their end, applies retention (rule 14), and removes records with their dependent rows.

use std::collections::{BTreeSet, HashMap};
use std::ops::Range;

use hourhand_core::job::{JobMarks, JobState};
use hourhand_core::names::KEYED;
use hourhand_store::history::finished_state;
use hourhand_store::history::letter_of;
use hourhand_store::{IdRetention, Retention, StoreError};

pub(crate) use self::dates::set_dates;
pub(crate) use self::removable::{LaneIdRange, RemovableJob, jobs_past_retention};
use self::removable::{oldest_removable_jobs, will_be_spared};
use super::rows::{FinishedJobColumns, JobHistoryRow, JobRow};
use crate::file::tx::{LaneAndQueueIds, SQL_INTEGER_MAX, Tx};
use crate::tables::holders::summarize_holder;

mod dates;
mod removable;

/// The overhead counted for a remembered id in addition to its text, in bytes.
pub(crate) const ID_OVERHEAD_BYTES: u64 = 200;
/// The overhead counted for a row of `past` in addition to its events and result, in bytes.
pub(crate) const PAST_OVERHEAD_BYTES: usize = 128;
/// Most jobs that are removed beyond twice the number added, to get below a limit in bytes.
const EVICTIONS_FOR_BYTES_MAX: u64 = 1_000;
/// A longer time counts as forever, in milliseconds.
const FOREVER_MS: u64 = 1 << 52;

/// How long a finished job's record and id are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JobAndIdRetention {
    pub(crate) retention: Retention,
    pub(crate) id_retention: IdRetention,
}

/// A job that ends.
#[derive(Debug, Clone, Copy)]
pub(crate) struct JobToFinish<'a> {
    pub(crate) record: u64,
    pub(crate) lane: LaneAndQueueIds,
    /// The id, if the caller chose it.
    pub(crate) given_id: Option<&'a str>,
    pub(crate) bytes: usize,
    /// Whether it has a row in `past`, which its end replaces.
    pub(crate) has_past: bool,
}

impl JobRow {
    /// The data that is needed to finish this job.
    pub(crate) fn to_finish(&self) -> JobToFinish<'_> {
        JobToFinish {
            record: self.record,
            lane: self.lane_row_ids(),
            given_id: self.given_id(),
            bytes: self.bytes,
            has_past: self.past.is_some(),
        }
    }
}

/// The jobs that one call ends, by lane and state. Limits apply to each kind, even in a shared queue.
#[derive(Debug, Default)]
pub(crate) struct JobFinisher {
    tallies: HashMap<(LaneAndQueueIds, &'static str), FinishedJobsTally>,
    /// Records that are known to have no log and no journal.
    records_without_attachments: Range<u64>,
}

/// Counts the jobs that one call has ended in one lane and state.
#[derive(Debug)]
struct FinishedJobsTally {
    added: u64,
    bytes: u64,
    remembered_ids: u64,
    /// Dead letters that were not kept because of a limit.
    dropped_dead_letters: u64,
    policy: JobAndIdRetention,
}

impl JobFinisher {
    /// Records a job's end, or deletes the job if the policy keeps nothing.
    pub(crate) fn finish(
        &mut self,
        tx: &Tx<'_>,
        job: JobToFinish<'_>,
        past: &mut JobHistoryRow,
        state: JobState,
        policy: JobAndIdRetention,
    ) -> Result<(), StoreError> {
        past.marks.record_end(state, tx.now_us);
        let letter = letter_of(state);
        let forget_ms = tx.now_ms + policy.id_retention.age_ms.min(FOREVER_MS);
        let tally = self
            .tallies
            .entry((job.lane, letter))
            .or_insert(FinishedJobsTally {
                added: 0,
                bytes: 0,
                remembered_ids: 0,
                dropped_dead_letters: 0,
                policy,
            });
        tally.policy = policy;

        let is_dead = state == JobState::Dead;
        let is_kept = !policy.retention.keeps_nothing()
            || (is_dead && will_be_spared(tx, job.record, job.lane.lane)?);
        if !is_kept {
            tx.end_batch_member(job.record, letter)?;
            if is_dead {
                tally.dropped_dead_letters += 1;
            }

            let tombstone = IdTombstone {
                state: letter,
                due_ms: past.due_ms,
                forget_ms,
                marks: Some(&past.marks),
            };
            tally.remembered_ids += delete_job(
                tx,
                job.record,
                job.lane.queue,
                job.given_id,
                Some(tombstone),
            )?;
            return Ok(());
        }

        // One query covers all following records up to the next one with a log or a journal.
        if !self.records_without_attachments.contains(&job.record) {
            self.records_without_attachments =
                job.record..next_record_with_attachments(tx, job.record)?;
        }
        let has_attachments = self.records_without_attachments.is_empty();
        let attached = if has_attachments {
            attachment_bytes(tx, job.record)?
        } else {
            0
        };

        let mut bytes = own_bytes(job.bytes, past) + attached;
        // A job that is over the limit by itself would push out all others, and then itself.
        if attached > 0 && policy.retention.bytes.is_some_and(|max| bytes > max) {
            delete_attachments(tx, job.record)?;
            bytes -= attached;
        }

        let max_age_ms = policy.retention.age_ms.filter(|age| *age < FOREVER_MS);
        past.state = letter.to_owned();
        past.end = Some(FinishedJobColumns {
            lane: job.lane.lane,
            ended_ms: tx.now_ms,
            bytes,
            expire_ms: max_age_ms.map(|age_ms| tx.now_ms + age_ms),
            forget_ms,
        });
        tally.added += 1;
        tally.bytes += bytes;

        if job.has_past {
            past.save(tx, job.record)
        } else {
            past.insert(tx, job.record)
        }
    }

    /// Counts the ended jobs, and applies the limits of finished jobs and remembered ids.
    pub(crate) fn apply_retention(self, tx: &Tx<'_>) -> Result<(), StoreError> {
        for ((lane, letter), tally) in &self.tallies {
            if tally.added > 0 {
                adjust_retained_counts(
                    tx,
                    lane.lane,
                    letter,
                    tally.added as i64,
                    tally.bytes as i64,
                )?;
            }
        }

        let mut remembered_ids = 0;
        let mut id_bytes_max = u64::MAX;
        for ((lane, letter), tally) in self.tallies {
            remembered_ids += tally.remembered_ids;
            count_dropped_dead_letters(tx, lane.queue, tally.dropped_dead_letters)?;
            id_bytes_max = id_bytes_max.min(tally.policy.id_retention.bytes);
            if tally.added > 0 {
                let retention = tally.policy.retention;
                let evicted = jobs_over_limits(tx, lane, letter, retention, tally.added)?;
                remembered_ids += remove_by_retention(tx, evicted)?;
            }
        }

        if remembered_ids > 0 {
            evict_remembered_ids(tx, id_bytes_max, remembered_ids)?;
        }
        Ok(())
    }
}

/// The size of a finished job for retention, without its logs and journals.
fn own_bytes(record_bytes: usize, past: &JobHistoryRow) -> u64 {
    let result_bytes = past.result.as_ref().map_or(0, Vec::len);
    (record_bytes + past.history.len() + result_bytes + PAST_OVERHEAD_BYTES) as u64
}

/// The first record from this one on that has a log or a journal.
fn next_record_with_attachments(tx: &Tx<'_>, record: u64) -> Result<u64, StoreError> {
    let firsts = "SELECT min(record) FROM logs WHERE record >= ?1 \
                  UNION ALL SELECT min(record) FROM journals WHERE record >= ?1";
    let firsts = tx.rows(firsts, [record], |row| row.get::<_, Option<u64>>(0))?;
    Ok(firsts.into_iter().flatten().min().unwrap_or(u64::MAX))
}

/// The bytes of a job's logs and journals.
fn attachment_bytes(tx: &Tx<'_>, record: u64) -> Result<u64, StoreError> {
    let sizes = "SELECT octet_length(text) FROM logs WHERE record = ?1 \
                 UNION ALL SELECT length(journal) FROM journals WHERE record = ?1";
    let sizes = tx.rows(sizes, [record], |row| row.get::<_, u64>(0))?;
    Ok(sizes.into_iter().sum())
}

/// Writes the new size of a finished job that has changed. A job that is not finished has none.
pub(crate) fn update_retained_size(
    tx: &Tx<'_>,
    job: &JobRow,
    past: &mut JobHistoryRow,
) -> Result<(), StoreError> {
    let own = own_bytes(job.bytes, past);
    let Some(end) = &mut past.end else {
        return Ok(());
    };

    let bytes = own + attachment_bytes(tx, job.record)?;
    let growth = bytes as i64 - end.bytes as i64;
    adjust_retained_counts(tx, end.lane, &past.state, 0, growth)?;

    end.bytes = bytes;
    tx.exec(
        "UPDATE past SET bytes = ?2 WHERE record = ?1",
        (job.record, bytes),
    )
    .map(drop)
}

/// Counts the dead letters that retention has removed.
fn count_dropped_dead_letters(tx: &Tx<'_>, queue: i64, dropped: u64) -> Result<(), StoreError> {
    if dropped == 0 {
        return Ok(());
    }
    tx.exec(
        "UPDATE queues SET dropped = dropped + ?2 WHERE queue = ?1",
        (queue, dropped),
    )
    .map(drop)
}

/// Adds to the number and size of the finished jobs that a lane keeps in one state.
pub(crate) fn adjust_retained_counts(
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

/// The number and total size of some finished jobs.
#[derive(Debug, Default, Clone, Copy)]
struct RetentionUsage {
    jobs: u64,
    bytes: u64,
}

impl RetentionUsage {
    fn exceeds(self, retention: Retention) -> bool {
        retention.count.is_some_and(|max| self.jobs > max)
            || retention.bytes.is_some_and(|max| self.bytes > max)
    }
}

/// How many jobs or ids a call may evict after it has added some. The bound keeps the call cheap,
/// and still lets an excess shrink.
fn eviction_budget(added: u64) -> u64 {
    2 * added + 10
}

/// The finished jobs of one state in both lanes of a kind, by lane: its ordinary lane and its lane
/// for keys. `lane` is either of them.
fn usage_by_lane(
    tx: &Tx<'_>,
    lane: LaneAndQueueIds,
    letter: &str,
) -> Result<Vec<(i64, RetentionUsage)>, StoreError> {
    // Without gates there is no lane for keys, and looking for one costs more than the rest.
    if !tx.uses_gates()? {
        return tx.rows(
            "SELECT lane, jobs, bytes FROM kept_by_lane WHERE lane = ?1 AND state = ?2",
            (lane.lane, letter),
            read_lane_usage,
        );
    }

    tx.rows(
        "SELECT kept_by_lane.lane, kept_by_lane.jobs, bytes FROM lanes AS own \
         CROSS JOIN lanes ON lanes.queue = own.queue \
         AND lanes.kind IN (own.kind, iif(own.lane < 0, substr(own.kind, 1, length(own.kind) - length(?3)), own.kind || ?3)) \
         CROSS JOIN kept_by_lane ON kept_by_lane.lane = lanes.lane AND state = ?2 WHERE own.lane = ?1",
        (lane.lane, letter, KEYED),
        read_lane_usage,
    )
}

fn read_lane_usage(row: &rusqlite::Row<'_>) -> rusqlite::Result<(i64, RetentionUsage)> {
    let usage = RetentionUsage {
        jobs: row.get(1)?,
        bytes: row.get(2)?,
    };
    Ok((row.get(0)?, usage))
}

/// The oldest finished jobs of a kind over its limits, which count both of its lanes together. The
/// number of `added` jobs bounds how many it returns.
pub(crate) fn jobs_over_limits(
    tx: &Tx<'_>,
    lane: LaneAndQueueIds,
    letter: &str,
    retention: Retention,
    added: u64,
) -> Result<Vec<RemovableJob>, StoreError> {
    let lanes = usage_by_lane(tx, lane, letter)?;
    let mut total = RetentionUsage::default();
    for (_, usage) in &lanes {
        total.jobs += usage.jobs;
        total.bytes += usage.bytes;
    }
    if !total.exceeds(retention) {
        return Ok(Vec::new());
    }

    let mut budget = eviction_budget(added);
    if let Some(max_bytes) = retention.bytes
        && total.bytes > max_bytes
    {
        // As many more jobs of average size as the bytes are over their limit.
        let excess_jobs = (total.bytes - max_bytes).saturating_mul(total.jobs) / total.bytes;
        budget += excess_jobs.min(EVICTIONS_FOR_BYTES_MAX);
    } else if let Some(max_jobs) = retention.count {
        budget = budget.min(total.jobs - max_jobs);
    }

    let mut candidates = Vec::new();
    for (lane_id, usage) in lanes {
        candidates.extend(oldest_removable_jobs(
            tx, lane_id, letter, budget, usage.jobs,
        )?);
    }
    candidates.sort_by_key(|job| (job.ended_ms, job.record));

    let mut evicted = Vec::new();
    for job in candidates.into_iter().take(budget as usize) {
        if !total.exceeds(retention) {
            break;
        }
        total.jobs = total.jobs.saturating_sub(1);
        total.bytes = total.bytes.saturating_sub(job.bytes);
        evicted.push(job);
    }
    Ok(evicted)
}

/// Removes jobs that retention no longer keeps, and counts the dead letters among them. Returns the
/// number of newly remembered ids.
pub(crate) fn remove_by_retention(tx: &Tx<'_>, jobs: Vec<RemovableJob>) -> Result<u64, StoreError> {
    let mut dead_by_queue = HashMap::new();
    for job in &jobs {
        if job.state == letter_of(JobState::Dead) {
            *dead_by_queue.entry(job.lane.queue).or_default() += 1;
        }
    }
    for (queue, dropped) in dead_by_queue {
        count_dropped_dead_letters(tx, queue, dropped)?;
    }

    let mut remover = FinishedJobRemover::default();
    remover.remove(tx, jobs)?;
    remover.write_counts(tx)
}

/// The finished jobs that one call removes.
#[derive(Debug, Default)]
pub(crate) struct FinishedJobRemover {
    /// By lane and state.
    removed: HashMap<(i64, String), RetentionUsage>,
    remembered_ids: u64,
}

impl FinishedJobRemover {
    /// Removes jobs with all their dependent rows. Consecutive records are deleted in one statement.
    pub(crate) fn remove(
        &mut self,
        tx: &Tx<'_>,
        mut jobs: Vec<RemovableJob>,
    ) -> Result<(), StoreError> {
        jobs.sort_unstable_by_key(|job| job.record);
        for job in &jobs {
            let tombstone = IdTombstone {
                state: &job.state,
                due_ms: job.due_ms,
                forget_ms: job.forget_ms,
                marks: None,
            };
            let given_id = job.given_id.as_deref();
            self.remembered_ids +=
                remember_or_free_id(tx, job.record, job.lane.queue, given_id, Some(tombstone))?;

            let removed = self
                .removed
                .entry((job.lane.lane, job.state.clone()))
                .or_default();
            removed.jobs += 1;
            removed.bytes += job.bytes;
        }

        for consecutive in jobs.chunk_by(|job, next| job.record + 1 == next.record) {
            delete_job_rows(
                tx,
                consecutive[0].record,
                consecutive[consecutive.len() - 1].record,
            )?;
        }
        Ok(())
    }

    /// Updates the counts. Returns the number of newly remembered ids.
    pub(crate) fn write_counts(self, tx: &Tx<'_>) -> Result<u64, StoreError> {
        for ((lane, letter), RetentionUsage { jobs, bytes }) in self.removed {
            adjust_retained_counts(tx, lane, &letter, -(jobs as i64), -(bytes as i64))?;
        }
        Ok(self.remembered_ids)
    }
}

/// The data that keeps a finished job's id reserved after its record is deleted.
#[derive(Debug, Clone, Copy)]
pub(crate) struct IdTombstone<'a> {
    state: &'a str,
    due_ms: u64,
    forget_ms: u64,
    /// The job's marks, unless they are stored.
    marks: Option<&'a JobMarks>,
}

/// Removes a record with its dependent rows. Its id is remembered or freed. Returns the number of newly remembered ids.
pub(crate) fn delete_job(
    tx: &Tx<'_>,
    record: u64,
    queue: i64,
    given_id: Option<&str>,
    tombstone: Option<IdTombstone<'_>>,
) -> Result<u64, StoreError> {
    let remembered = remember_or_free_id(tx, record, queue, given_id, tombstone)?;
    delete_job_rows(tx, record, record)?;
    Ok(remembered)
}

/// Removes the records from `first` to `last` with their pasts, logs and journals.
fn delete_job_rows(tx: &Tx<'_>, first: u64, last: u64) -> Result<(), StoreError> {
    tx.delete_job_records(first, last)?;
    tx.exec(
        "DELETE FROM past WHERE record BETWEEN ?1 AND ?2",
        (first, last),
    )?;

    let with_logs = "SELECT record FROM logs WHERE record BETWEEN ?1 AND ?2 \
                     UNION ALL SELECT record FROM journals WHERE record BETWEEN ?1 AND ?2 \
                     UNION ALL SELECT record FROM progress WHERE record BETWEEN ?1 AND ?2";
    let records = tx.rows(with_logs, (first, last), |row| row.get::<_, u64>(0))?;
    for record in BTreeSet::from_iter(records) {
        delete_attachments(tx, record)?;
    }
    Ok(())
}

/// Remembers or frees the id of a record that is about to be removed. Returns the number of newly remembered ids.
fn remember_or_free_id(
    tx: &Tx<'_>,
    record: u64,
    queue: i64,
    given_id: Option<&str>,
    tombstone: Option<IdTombstone<'_>>,
) -> Result<u64, StoreError> {
    let Some(id) = given_id else { return Ok(0) };
    let Some(tombstone) = tombstone.filter(|tombstone| tombstone.forget_ms > tx.now_ms) else {
        tx.exec(
            "DELETE FROM ids WHERE queue = ?1 AND id = ?2 AND record = ?3",
            (queue, id, record),
        )?;
        return Ok(0);
    };

    let IdTombstone {
        state,
        due_ms,
        forget_ms,
        marks,
    } = tombstone;
    let summary = match finished_state(state) {
        Some(state) => summarize_holder(tx, record, state, marks)?,
        None => None,
    };
    let summary = summary.map(|summary| summary.to_string());

    let changed = tx.exec(
        "UPDATE ids SET record = NULL, state = ?4, due_ms = ?5, forget_ms = ?6, anchor = ?7, summary = ?8 \
         WHERE queue = ?1 AND id = ?2 AND record = ?3",
        (queue, id, record, state, due_ms, forget_ms, tx.anchor, summary),
    )?;
    adjust_remembered_bytes(tx, changed as i64, id)?;
    Ok(changed as u64)
}

/// Removes a job's logs, journals and progress.
pub(crate) fn delete_attachments(tx: &Tx<'_>, record: u64) -> Result<(), StoreError> {
    tx.exec("DELETE FROM logs WHERE record = ?1", [record])?;
    tx.exec("DELETE FROM journals WHERE record = ?1", [record])?;
    delete_progress(tx, record)
}

pub(crate) fn delete_progress(tx: &Tx<'_>, record: u64) -> Result<(), StoreError> {
    tx.exec("DELETE FROM progress WHERE record = ?1", [record])
        .map(drop)
}

/// The size of a remembered id, in bytes.
fn id_bytes(id: &str) -> u64 {
    2 * id.len() as u64 + ID_OVERHEAD_BYTES
}

/// Counts a remembered id (1) or a forgotten one (-1).
pub(crate) fn adjust_remembered_bytes(tx: &Tx<'_>, sign: i64, id: &str) -> Result<(), StoreError> {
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
pub(crate) fn evict_remembered_ids(
    tx: &Tx<'_>,
    bytes_max: u64,
    added: u64,
) -> Result<(), StoreError> {
    let mut bytes = tx.number("SELECT id_bytes FROM namespaces WHERE ns = ?1", [tx.ns])?;
    let budget = eviction_budget(added);

    for only_generated in [true, false] {
        if bytes <= bytes_max {
            break;
        }

        let ids = if only_generated {
            remembered_generated_ids(tx, budget)?
        } else {
            remembered_ids_expiring_by(tx, SQL_INTEGER_MAX, budget)?
        };
        for (queue, id) in ids {
            if bytes <= bytes_max {
                break;
            }
            bytes = bytes.saturating_sub(id_bytes(&id));
            forget_id(tx, queue, &id)?;
        }
    }
    Ok(())
}

/// Remembered ids that clients have generated, with their queues, the oldest first.
fn remembered_generated_ids(tx: &Tx<'_>, limit: u64) -> Result<Vec<(i64, String)>, StoreError> {
    tx.rows(
        "SELECT queue, id FROM ids WHERE ns = ?1 AND record IS NULL AND id >= 'spool-' AND id < 'spool.' \
         ORDER BY forget_ms LIMIT ?2",
        (tx.ns, limit),
        |row| Ok((row.get(0)?, row.get(1)?)),
    )
}

/// Remembered ids that expire by this time, with their queues, the oldest first.
pub(crate) fn remembered_ids_expiring_by(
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
pub(crate) fn forget_id(tx: &Tx<'_>, queue: i64, id: &str) -> Result<(), StoreError> {
    let deleted = tx.exec(
        "DELETE FROM ids WHERE queue = ?1 AND id = ?2 AND record IS NULL",
        (queue, id),
    )?;
    adjust_remembered_bytes(tx, -(deleted as i64), id)
}
