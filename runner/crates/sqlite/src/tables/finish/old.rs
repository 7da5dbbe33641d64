//! Finds the finished jobs that retention removes. It spares a dead letter that holds its ordering key while jobs wait
//! behind it.

use hourhand_core::job::State;
use hourhand_store::StoreError;
use hourhand_store::history::letter_of;

use crate::file::tx::{LaneNumbers, Tx};
use crate::tables::rows::JobRow;

/// How many dead letters at each end of a lane a limit looks at, if some may hold their keys.
const SPARED_MAX: u64 = 500;
/// How much later spared dead letters expire if they fill a step, in milliseconds.
const SPARED_FOR_MS: u64 = 3_600_000;

/// A finished job that may be removed.
#[derive(Debug)]
pub(crate) struct Old {
    pub(super) record: u64,
    pub(super) lane: LaneNumbers,
    /// The id, if the caller chose it.
    pub(super) given_id: Option<String>,
    pub(super) state: String,
    pub(super) bytes: u64,
    pub(super) due_ms: u64,
    pub(super) ended_ms: u64,
    pub(super) expire_ms: Option<u64>,
    pub(super) forget_ms: u64,
}

impl Old {
    /// The data that is needed to remove a job; `None` if the job is not finished.
    pub(crate) fn of(job: &JobRow) -> Option<Self> {
        let past = job.past.as_ref()?;
        let end = past.end.as_ref()?;
        Some(Self {
            record: job.record,
            lane: LaneNumbers {
                lane: end.lane,
                queue: job.queue,
            },
            given_id: job.given.then(|| job.id.clone()),
            state: past.state.clone(),
            bytes: end.bytes,
            due_ms: past.due_ms,
            ended_ms: end.ended_ms,
            expire_ms: end.expire_ms,
            forget_ms: end.forget_ms,
        })
    }

    fn is_spared(&self, tx: &Tx<'_>) -> Result<bool, StoreError> {
        Ok(may_hold_keys(self.lane.lane, &self.state) && blocks_others(tx, self.record)?)
    }
}

fn may_hold_keys(lane: i64, letter: &str) -> bool {
    lane < 0 && letter == letter_of(State::Dead)
}

/// Whether the job has the place of an ordering key for which jobs wait.
fn blocks_others(tx: &Tx<'_>, record: u64) -> Result<bool, StoreError> {
    let waiting = "SELECT 1 FROM places CROSS JOIN lines USING (gate) WHERE places.record = ?1 \
                   AND substr(places.gate, 1, 1) = 'o' LIMIT 1";
    Ok(tx.row(waiting, [record], |_| Ok(()))?.is_some())
}

/// Whether a job that is about to become a dead letter is spared.
pub(super) fn will_be_spared(tx: &Tx<'_>, record: u64, lane: i64) -> Result<bool, StoreError> {
    let keeps = "SELECT coalesce(keeps, (SELECT dead_keeps FROM limits WHERE lane = ?2), 0) FROM places WHERE record = ?1";
    Ok(lane < 0 && tx.number(keeps, (record, lane))? > 0 && blocks_others(tx, record)?)
}

const OLD_COLUMNS: &str = "SELECT record, lane, lanes.queue, state, bytes, due_ms, expire_ms, forget_ms, \
     (SELECT id FROM jobs WHERE jobs.record = past.record AND given = 1), ended_ms";

fn read_old(row: &rusqlite::Row<'_>) -> rusqlite::Result<Old> {
    Ok(Old {
        record: row.get(0)?,
        lane: LaneNumbers {
            lane: row.get(1)?,
            queue: row.get(2)?,
        },
        state: row.get(3)?,
        bytes: row.get(4)?,
        due_ms: row.get(5)?,
        expire_ms: row.get(6)?,
        forget_ms: row.get(7)?,
        given_id: row.get(8)?,
        ended_ms: row.get(9)?,
    })
}

/// The oldest of the `kept` jobs of a lane and state that are not spared, up to `most`. It skips the middle of many dead
/// letters, so that many spared ones at the start neither slow the step down nor protect the others.
pub(super) fn oldest(
    tx: &Tx<'_>,
    lane: i64,
    letter: &str,
    most: u64,
    kept: u64,
) -> Result<Vec<Old>, StoreError> {
    const OLDEST: &str = "ORDER BY ended_ms, record LIMIT ?3";
    const NEWEST: &str = "ORDER BY ended_ms DESC, record DESC LIMIT ?3";
    let first = |order: &str, limit: u64| {
        let of_lane = "FROM past JOIN lanes USING (lane) WHERE lane = ?1 AND state = ?2";
        tx.rows(
            &format!("{OLD_COLUMNS} {of_lane} {order}"),
            (lane, letter, limit),
            read_old,
        )
    };
    if !may_hold_keys(lane, letter) {
        return first(OLDEST, most);
    }
    let newest = first(NEWEST, kept.saturating_sub(SPARED_MAX).min(SPARED_MAX))?;
    let mut found = Vec::new();
    for old in first(OLDEST, SPARED_MAX)?
        .into_iter()
        .chain(newest.into_iter().rev())
    {
        if (found.len() as u64) < most && !old.is_spared(tx)? {
            found.push(old);
        }
    }
    Ok(found)
}

/// Finished jobs that have expired and are not spared, in lanes with numbers above `after` and up to `last`. It looks at
/// `limit` jobs, and returns also whether there may be more.
pub(crate) fn expired(
    tx: &Tx<'_>,
    (after, last): (i64, i64),
    limit: u64,
) -> Result<(Vec<Old>, bool), StoreError> {
    let of_lanes = "FROM lanes CROSS JOIN queues USING (queue) CROSS JOIN past USING (lane) \
                    WHERE lane > ?1 AND lane <= ?2 AND ns = ?3 AND expire_ms <= ?4 LIMIT ?5";
    let all = tx.rows(
        &format!("{OLD_COLUMNS} {of_lanes}"),
        (after, last, tx.ns, tx.now_ms, limit),
        read_old,
    )?;
    let (mut found, is_full) = (Vec::with_capacity(all.len()), all.len() as u64 >= limit);
    for old in all {
        if !old.is_spared(tx)? {
            found.push(old);
        } else if is_full {
            // The next step must get past it.
            tx.exec(
                "UPDATE past SET expire_ms = ?2 WHERE record = ?1",
                (old.record, tx.now_ms + SPARED_FOR_MS),
            )?;
        }
    }
    Ok((found, is_full))
}
