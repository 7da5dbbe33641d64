//! Gives stored jobs the dates of the retention that is in force.
//!
//! The jobs of a lane and state are read once, in the order of their ends, and again from the start when the age changes.
//! lua/includes/dates.lua has the same rules.

use hourhand_core::job::JobState;
use hourhand_store::history::letter_of;
use hourhand_store::{AWAITED_RETENTION_MS, StoreError};

use super::FOREVER_MS;
use crate::file::tx::Tx;
use crate::operate::view::load_job;

/// A finished job, with its times in milliseconds since 1970.
struct DatedJob {
    record: u64,
    ended_ms: u64,
    expire_ms: Option<u64>,
}

/// Sets the dates of the next `most` jobs of a lane and state, and of others that ended in the same millisecond. Returns
/// how many it has read, up to `most`.
pub(crate) fn set_dates(
    tx: &Tx<'_>,
    lane: i64,
    state: JobState,
    age_ms: Option<u64>,
    most: u64,
) -> Result<u64, StoreError> {
    let letter = letter_of(state);
    let age_ms = age_ms.filter(|age_ms| *age_ms < FOREVER_MS);
    let after_ms = tx.number(
        "SELECT iif(dated_age_ms IS ?3, dated_until_ms, 0) FROM kept_by_lane WHERE lane = ?1 AND state = ?2",
        (lane, letter, age_ms),
    )?;

    // More jobs may end in the current millisecond.
    let ends = tx.rows(
        "SELECT ended_ms FROM past WHERE lane = ?1 AND state = ?2 AND ended_ms > ?3 AND ended_ms < ?4 \
         ORDER BY ended_ms LIMIT ?5",
        (lane, letter, after_ms, tx.now_ms, most),
        |row| row.get::<_, u64>(0),
    )?;
    let Some(until_ms) = ends.last() else {
        return Ok(0);
    };

    let with_other_dates = tx.rows(
        "SELECT record, ended_ms, expire_ms FROM past WHERE lane = ?1 AND state = ?2 AND ended_ms > ?3 AND ended_ms <= ?4 \
         AND expire_ms IS NOT ended_ms + ?5",
        (lane, letter, after_ms, until_ms, age_ms),
        |row| {
            Ok(DatedJob {
                record: row.get(0)?,
                ended_ms: row.get(1)?,
                expire_ms: row.get(2)?,
            })
        },
    )?;
    for job in with_other_dates {
        let expire_ms = date_in_force(tx, &job, state, age_ms)?;
        if expire_ms != job.expire_ms {
            tx.exec(
                "UPDATE past SET expire_ms = ?2 WHERE record = ?1",
                (job.record, expire_ms),
            )?;
        }
    }

    tx.exec(
        "UPDATE kept_by_lane SET dated_age_ms = ?3, dated_until_ms = ?4 WHERE lane = ?1 AND state = ?2",
        (lane, letter, age_ms, until_ms),
    )?;
    Ok(ends.len() as u64)
}

fn date_in_force(
    tx: &Tx<'_>,
    job: &DatedJob,
    state: JobState,
    age_ms: Option<u64>,
) -> Result<Option<u64>, StoreError> {
    let Some(age_ms) = age_ms else {
        return Ok(None);
    };
    let date_ms = job.ended_ms + age_ms;
    let stored_ms = job.expire_ms.unwrap_or(u64::MAX);
    if date_ms >= stored_ms {
        return Ok(Some(date_ms));
    }
    if state == JobState::Dead {
        return Ok(job.expire_ms);
    }

    let awaited_until_ms = job.ended_ms + AWAITED_RETENTION_MS;
    if awaited_until_ms > date_ms.max(tx.now_ms)
        && load_job(tx, job.record)?.is_some_and(|loaded| loaded.job.is_awaited())
    {
        return Ok(Some(stored_ms.min(awaited_until_ms)));
    }
    Ok(Some(date_ms))
}
