//! Puts jobs into their lanes, and signals lanes that have become claimable earlier.

use std::collections::HashMap;

use hourhand_store::StoreError;

use super::rows::Waiting;
use crate::file::tx::Tx;

/// For each lane and part that a call adds jobs to: the earliest due time before the call, and the earliest among the added jobs.
#[derive(Debug, Default)]
pub(crate) struct Heads(HashMap<(i64, u8), (Option<u64>, u64)>);

impl Heads {
    /// Puts a job into its lane.
    pub(crate) fn put(&mut self, tx: &Tx<'_>, job: &Waiting) -> Result<(), StoreError> {
        let due_ms = job.due_ms;
        match self.0.get_mut(&(job.lane, job.part)) {
            Some((_, first)) => *first = due_ms.min(*first),
            None => {
                let before = head(tx, job.lane, job.part)?;
                self.0.insert((job.lane, job.part), (before, due_ms));
            }
        }
        tx.exec(
            "INSERT INTO waiting (lane, part, due_ms, place, record, attempt, crashes, anchor) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)",
            (job.lane, job.part, due_ms, job.place, job.record, job.attempt, job.crashes, job.anchor),
        )?;
        tx.count_waiting(job.lane, 1);
        if job.lane < 0 {
            let entry = (job.record, job.lane, job.part, due_ms, job.place);
            tx.exec(
                "INSERT INTO waiting_jobs VALUES (?1, ?2, ?3, ?4, ?5)",
                entry,
            )?;
        }
        Ok(())
    }

    /// Signals lanes whose first job has changed. Runners know when the first job is due, so later ones need no signal.
    pub(crate) fn signal(self, tx: &Tx<'_>) -> Result<(), StoreError> {
        for ((lane, _), (before, first)) in self.0 {
            if before.is_none_or(|before| first < before) {
                tx.wake_lane(lane, first)?;
            }
        }
        Ok(())
    }
}

/// When the first job in a part of a lane may start. Damaged entries count as due.
pub(crate) fn head(tx: &Tx<'_>, lane: i64, part: u8) -> Result<Option<u64>, StoreError> {
    if lane < 0 {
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
