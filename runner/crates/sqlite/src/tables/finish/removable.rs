//! Finds the finished jobs that retention removes. It spares a dead letter that holds its ordering key while jobs wait
//! behind it.

use hourhand_core::job::JobState;
use hourhand_store::StoreError;
use hourhand_store::history::letter_of;

use crate::file::tx::{LaneAndQueueIds, Tx, is_keyed_lane};
use crate::tables::rows::JobRow;

/// How many dead letters at each end of a lane an eviction reads, if some may hold their keys.
const DEAD_LETTERS_SCANNED: u64 = 500;
/// How much later spared dead letters expire if they fill a step, in milliseconds.
const SPARED_FOR_MS: u64 = 3_600_000;

/// The lanes with row ids above `after`, up to and including `last`.
#[derive(Clone, Copy)]
pub(crate) struct LaneIdRange {
    pub(crate) after: i64,
    pub(crate) last: i64,
}

/// The finished jobs that one step of pruning removes.
pub(crate) struct JobsPastRetention {
    pub(crate) jobs: Vec<RemovableJob>,
    pub(crate) may_have_more: bool,
}

/// A finished job that may be removed.
#[derive(Debug)]
pub(crate) struct RemovableJob {
    pub(super) record: u64,
    pub(super) lane: LaneAndQueueIds,
    /// The id, if the caller chose it.
    pub(super) given_id: Option<String>,
    pub(super) state: String,
    pub(super) bytes: u64,
    pub(super) due_ms: u64,
    pub(super) ended_ms: u64,
    pub(super) forget_ms: u64,
}

impl RemovableJob {
    /// The data that is needed to remove a job; `None` if the job is not finished.
    pub(crate) fn from_job(job: &JobRow) -> Option<Self> {
        let past = job.past.as_ref()?;
        let end = past.end.as_ref()?;
        Some(Self {
            record: job.record,
            lane: LaneAndQueueIds {
                lane: end.lane,
                queue: job.queue,
            },
            given_id: job.has_given_id.then(|| job.id.clone()),
            state: past.state.clone(),
            bytes: end.bytes,
            due_ms: past.due_ms,
            ended_ms: end.ended_ms,
            forget_ms: end.forget_ms,
        })
    }

    fn is_spared(&self, tx: &Tx<'_>) -> Result<bool, StoreError> {
        Ok(may_hold_keys(self.lane.lane, &self.state) && blocks_others(tx, self.record)?)
    }
}

fn may_hold_keys(lane: i64, letter: &str) -> bool {
    is_keyed_lane(lane) && letter == letter_of(JobState::Dead)
}

/// Whether the job holds an ordering key for which other jobs wait.
fn blocks_others(tx: &Tx<'_>, record: u64) -> Result<bool, StoreError> {
    let waiting = "SELECT 1 FROM places CROSS JOIN lines USING (gate) WHERE places.record = ?1 \
                   AND substr(places.gate, 1, 1) = 'o' LIMIT 1";
    tx.exists(waiting, [record])
}

/// Whether retention must spare a job that is about to become a dead letter.
pub(super) fn will_be_spared(tx: &Tx<'_>, record: u64, lane: i64) -> Result<bool, StoreError> {
    let keeps = "SELECT coalesce(keeps, (SELECT dead_keeps FROM limits WHERE lane = ?2), 0) FROM places WHERE record = ?1";
    let will_hold_key = is_keyed_lane(lane) && tx.number(keeps, (record, lane))? > 0;
    Ok(will_hold_key && blocks_others(tx, record)?)
}

const SELECT_REMOVABLE: &str = "SELECT record, lane, lanes.queue, state, bytes, due_ms, forget_ms, \
     (SELECT id FROM jobs WHERE jobs.record = past.record AND given = 1), ended_ms";

fn read_removable_job(row: &rusqlite::Row<'_>) -> rusqlite::Result<RemovableJob> {
    Ok(RemovableJob {
        record: row.get(0)?,
        lane: LaneAndQueueIds {
            lane: row.get(1)?,
            queue: row.get(2)?,
        },
        state: row.get(3)?,
        bytes: row.get(4)?,
        due_ms: row.get(5)?,
        forget_ms: row.get(6)?,
        given_id: row.get(7)?,
        ended_ms: row.get(8)?,
    })
}

/// The oldest of the `kept` jobs of a lane and state that are not spared, up to `max_jobs`. It
/// skips the middle of many dead letters, so that many spared ones at the start neither slow the
/// step down nor protect the others.
pub(super) fn oldest_removable_jobs(
    tx: &Tx<'_>,
    lane: i64,
    letter: &str,
    max_jobs: u64,
    kept: u64,
) -> Result<Vec<RemovableJob>, StoreError> {
    const OLDEST: &str = "ORDER BY ended_ms, record LIMIT ?3";
    const NEWEST: &str = "ORDER BY ended_ms DESC, record DESC LIMIT ?3";

    let select = |order: &str, limit: u64| {
        let of_lane = "FROM past JOIN lanes USING (lane) WHERE lane = ?1 AND state = ?2";
        tx.rows(
            &format!("{SELECT_REMOVABLE} {of_lane} {order}"),
            (lane, letter, limit),
            read_removable_job,
        )
    };
    if !may_hold_keys(lane, letter) {
        return select(OLDEST, max_jobs);
    }

    let newest = select(
        NEWEST,
        kept.saturating_sub(DEAD_LETTERS_SCANNED)
            .min(DEAD_LETTERS_SCANNED),
    )?;
    let mut candidates = select(OLDEST, DEAD_LETTERS_SCANNED)?;
    candidates.extend(newest.into_iter().rev());

    let mut found = Vec::new();
    for job in candidates {
        if (found.len() as u64) < max_jobs && !job.is_spared(tx)? {
            found.push(job);
        }
    }
    Ok(found)
}

/// Finished jobs of these lanes that are past their retention age and not spared. Reads up to
/// `limit` jobs.
pub(crate) fn jobs_past_retention(
    tx: &Tx<'_>,
    lanes: LaneIdRange,
    limit: u64,
) -> Result<JobsPastRetention, StoreError> {
    let of_lanes = "FROM lanes CROSS JOIN queues USING (queue) CROSS JOIN past USING (lane) \
                    WHERE lane > ?1 AND lane <= ?2 AND ns = ?3 AND expire_ms <= ?4 LIMIT ?5";
    let candidates = tx.rows(
        &format!("{SELECT_REMOVABLE} {of_lanes}"),
        (lanes.after, lanes.last, tx.ns, tx.now_ms, limit),
        read_removable_job,
    )?;
    let may_have_more = candidates.len() as u64 >= limit;

    let mut jobs = Vec::with_capacity(candidates.len());
    for job in candidates {
        if !job.is_spared(tx)? {
            jobs.push(job);
        } else if may_have_more {
            // Postpone the spared job's expiry, so that the next step gets past it.
            tx.exec(
                "UPDATE past SET expire_ms = ?2 WHERE record = ?1",
                (job.record, tx.now_ms + SPARED_FOR_MS),
            )?;
        }
    }
    Ok(JobsPastRetention {
        jobs,
        may_have_more,
    })
}
