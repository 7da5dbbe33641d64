//! Puts jobs into their lanes, and signals lanes that have become claimable earlier.

use std::collections::HashMap;

use hourhand_store::StoreError;

use super::rows::{LANE_PARTS, SUSPECTS_PART, WaitingJobRow};
use crate::file::tx::{Tx, is_keyed_lane};

/// Inserts the jobs of one call into their lanes, and tracks which lanes need a wake-up signal.
#[derive(Debug, Default)]
pub(crate) struct WaitingJobInserter {
    by_lane_and_part: HashMap<(i64, u8), EarliestDueTimes>,
}

/// The earliest due times in one part of a lane.
#[derive(Debug)]
struct EarliestDueTimes {
    /// Among the jobs that waited before the call.
    existing_ms: Option<u64>,
    /// Among the jobs that the call has added.
    added_ms: u64,
}

impl WaitingJobInserter {
    /// Puts a job into its lane.
    pub(crate) fn insert(&mut self, tx: &Tx<'_>, job: &WaitingJobRow) -> Result<(), StoreError> {
        let due_ms = job.due_ms;
        let key = (job.lane, job.part);
        match self.by_lane_and_part.get_mut(&key) {
            Some(times) => times.added_ms = times.added_ms.min(due_ms),
            None => {
                let times = EarliestDueTimes {
                    existing_ms: first_start_ms(tx, job.lane, job.part)?,
                    added_ms: due_ms,
                };
                self.by_lane_and_part.insert(key, times);
            }
        }

        tx.exec(
            "INSERT INTO waiting (lane, part, due_ms, place, record, attempt, crashes, anchor) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)",
            (job.lane, job.part, due_ms, job.place, job.record, job.attempt, job.crashes, job.anchor),
        )?;
        tx.adjust_waiting_count(job.lane, 1);

        if is_keyed_lane(job.lane) {
            let entry = (job.record, job.lane, job.part, due_ms, job.place);
            tx.exec(
                "INSERT INTO waiting_jobs VALUES (?1, ?2, ?3, ?4, ?5)",
                entry,
            )?;
        }
        Ok(())
    }

    /// Signals lanes whose first job has changed. Runners know when the first job is due, so later ones need no signal.
    pub(crate) fn wake_lanes(self, tx: &Tx<'_>) -> Result<(), StoreError> {
        for ((lane, _), times) in self.by_lane_and_part {
            let has_new_first_job = times.existing_ms.is_none_or(|ms| times.added_ms < ms);
            if has_new_first_job {
                tx.wake_lane(lane, times.added_ms)?;
            }
        }
        Ok(())
    }
}

/// When the first job in a part of a lane may start. Damaged entries count as due.
pub(crate) fn first_start_ms(tx: &Tx<'_>, lane: i64, part: u8) -> Result<Option<u64>, StoreError> {
    if is_keyed_lane(lane) {
        let first =
            "SELECT at_ms FROM openings WHERE lane = ?1 AND part = ?2 ORDER BY at_ms LIMIT 1";
        return tx.row(first, (lane, part), |row| row.get(0));
    }

    tx.row(
        "SELECT max(due_ms, 0) FROM waiting WHERE lane = ?1 AND part = ?2 ORDER BY due_ms LIMIT 1",
        (lane, part),
        |row| row.get(0),
    )
}

/// [`first_start_ms`] for each part of a lane.
pub(crate) fn first_starts_by_part(tx: &Tx<'_>, lane: i64) -> Result<[Option<u64>; 4], StoreError> {
    let mut heads = [None; 4];
    if is_keyed_lane(lane) {
        for (part, first_ms) in LANE_PARTS.zip(&mut heads) {
            *first_ms = first_start_ms(tx, lane, part)?;
        }
        return Ok(heads);
    }

    // Most parts are empty, so each query skips to the next one that has jobs.
    let next_head_after = |part: u8| -> Result<Option<(u8, u64)>, StoreError> {
        tx.row(
            "SELECT part, max(due_ms, 0) FROM waiting WHERE lane = ?1 AND part > ?2 AND part <= ?3 \
             ORDER BY part, due_ms LIMIT 1",
            (lane, part, SUSPECTS_PART),
            |row| Ok((row.get(0)?, row.get(1)?)),
        )
    };

    let mut last_part = 0;
    while let Some((part, first_ms)) = next_head_after(last_part)? {
        heads[usize::from(part) - 1] = Some(first_ms);
        last_part = part;
    }
    Ok(heads)
}

/// The earlier of two times, either of which may be missing.
pub(crate) fn earlier_of(one_ms: Option<u64>, other_ms: Option<u64>) -> Option<u64> {
    one_ms.into_iter().chain(other_ms).min()
}
