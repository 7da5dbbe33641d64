//! Shifts stored deadlines after the store's clock was corrected.
//!
//! Delays, retention ages and id reservations are stored as end times by the old clock. They are shifted by the size of
//! the correction, so ten minutes stay ten minutes. This begins in the transaction that corrects the clock, and
//! continues in later ones. An absolute due time is shifted only if it had passed when it was set, so that its job stays
//! ready and in order. Nothing from before the last boot is shifted: the clock may have been right then.
//!
//! Meanwhile nothing is claimed or pruned, because deadlines that are not yet shifted may seem to have passed.

use hourhand_store::StoreError;
use rusqlite::Row;

use super::tx::{Tx, is_keyed_lane};
use crate::tables::rows::lane_part_of_stored;

/// How many jobs one transaction shifts.
const JOBS_PER_STEP: u64 = 2_000;

/// An unfinished correction.
struct ClockCorrection {
    /// The anchor whose times are moved. They belong to the next anchor then.
    anchor: i64,
    by_ms: i64,
    /// When the old anchor was set, and when it was replaced, both by the old clock.
    since_ms: i64,
    until_ms: i64,
    last_shifted_record: i64,
}

/// A waiting job whose due time may need shifting, with the key of its row in `waiting`.
struct JobForClockCorrection {
    record: i64,
    lane: i64,
    part: u8,
    due_ms: i64,
    place: i64,
}

impl JobForClockCorrection {
    fn from_row(row: &Row<'_>) -> rusqlite::Result<Self> {
        let priority = row.get(2)?;
        let crashes = row.get(3)?;

        Ok(Self {
            record: row.get(0)?,
            lane: row.get(1)?,
            part: lane_part_of_stored(priority, crashes),
            due_ms: row.get(4)?,
            place: row.get(5)?,
        })
    }
}

/// Runs the next step of an unfinished clock correction. Returns whether more steps remain.
pub(crate) fn continue_correction(tx: &Tx<'_>) -> Result<bool, StoreError> {
    let Some(correction) = ClockCorrection::load(tx)? else {
        return Ok(false);
    };

    let is_first_step = correction.last_shifted_record == 0;
    if is_first_step {
        correction.shift_leases_and_ids(tx)?;
        correction.shift_rate_limits(tx)?;
    }

    let (last_record, jobs_in_step): (u64, u64) = tx
        .row(
            "SELECT ifnull(max(record), 0), count(*) FROM (SELECT record FROM jobs WHERE record > ?1 ORDER BY record LIMIT ?2)",
            (correction.last_shifted_record, JOBS_PER_STEP),
            |row| Ok((row.get(0)?, row.get(1)?)),
        )?
        .unwrap_or_default();
    correction.shift_waiting_jobs(tx, last_record)?;
    correction.shift_finished_jobs(tx, last_record)?;

    if jobs_in_step == JOBS_PER_STEP {
        tx.exec("UPDATE anchors SET record = ?1", [last_record])?;
        return Ok(true);
    }

    // Retention goes through the finished jobs by their end times, which have moved.
    tx.exec("UPDATE kept_by_lane SET dated_until_ms = 0", [])?;

    // Moved times belong to the new anchor from now on.
    tx.exec(
        "UPDATE anchors SET since_ms = since_ms + iif(anchor = moving + 1, by_ms, 0), moving = NULL, by_ms = NULL, \
         until_ms = NULL, record = NULL",
        [],
    )?;
    Ok(false)
}

impl ClockCorrection {
    fn load(tx: &Tx<'_>) -> Result<Option<Self>, StoreError> {
        let sql = "SELECT moving, by_ms, since_ms, until_ms, record FROM anchors WHERE moving IS NOT NULL";
        tx.row(sql, [], |row| {
            Ok(Self {
                anchor: row.get(0)?,
                by_ms: row.get(1)?,
                since_ms: row.get(2)?,
                until_ms: row.get(3)?,
                last_shifted_record: row.get(4)?,
            })
        })
    }

    /// Shifts all leases and remembered ids in one step. The runners' slots and the size limit for ids bound their number.
    fn shift_leases_and_ids(&self, tx: &Tx<'_>) -> Result<(), StoreError> {
        tx.exec(
            "UPDATE leases SET claimed_ms = max(claimed_ms + ?2, 1), due_ms = iif(anchor = ?1, max(due_ms + ?2, 1), due_ms), \
             anchor = iif(anchor = ?1, ?1 + 1, anchor)",
            (self.anchor, self.by_ms),
        )?;

        let moved = "SELECT record FROM leases WHERE anchor = ?1 + 1";
        for (table, extra_condition) in [
            ("past", ""),
            ("jobs", "AND record NOT IN (SELECT record FROM past)"),
        ] {
            let copy_due_times = format!(
                "UPDATE {table} SET due_ms = (SELECT due_ms FROM leases WHERE leases.record = {table}.record) \
                 WHERE record IN ({moved}) {extra_condition}"
            );
            tx.exec(&copy_due_times, [self.anchor])?;
        }

        tx.exec(
            "UPDATE ids SET forget_ms = max(forget_ms + ?2, 1), anchor = ?1 + 1 WHERE record IS NULL AND anchor = ?1",
            (self.anchor, self.by_ms),
        )
        .map(drop)
    }

    /// Keeps rates from holding jobs back for as long as the clock was set back.
    fn shift_rate_limits(&self, tx: &Tx<'_>) -> Result<(), StoreError> {
        let was_set_back = self.by_ms < 0;
        if !was_set_back {
            return Ok(());
        }

        tx.mark_gates_changed();
        tx.exec(
            "UPDATE rests SET rested_us = max(rested_us + ?1 * 1000, 0)",
            [self.by_ms],
        )?;

        // An opening keeps the time that its key's rate gave it, even after the full bucket was deleted.
        tx.exec(
            "INSERT INTO changed_gates SELECT gate FROM openings WHERE gate LIKE 'l%' AND at_ms > due_ms",
            [],
        )
        .map(drop)
    }

    /// Shifts the due times of delayed jobs, up to `last_record`.
    fn shift_waiting_jobs(&self, tx: &Tx<'_>, last_record: u64) -> Result<(), StoreError> {
        let jobs = tx.rows(
            "SELECT jobs.record, jobs.lane, priority, ifnull(crashes, 0), ifnull(past.due_ms, jobs.due_ms), ifnull(place, jobs.record) \
             FROM jobs LEFT JOIN past ON past.record = jobs.record \
             WHERE jobs.record > ?1 AND jobs.record <= ?2 AND ifnull(state, 'w') = 'w'",
            (self.last_shifted_record, last_record),
            JobForClockCorrection::from_row,
        )?;

        for job in jobs {
            let shifted_rows = tx.exec(
                "UPDATE waiting SET due_ms = max(due_ms + ?6, 1), anchor = ?5 + 1 \
                 WHERE lane = ?1 AND part = ?2 AND due_ms = ?3 AND place = ?4 AND anchor = ?5",
                (
                    job.lane,
                    job.part,
                    job.due_ms,
                    job.place,
                    self.anchor,
                    self.by_ms,
                ),
            )?;
            if shifted_rows == 0 {
                continue;
            }

            let new_due_ms = (job.due_ms + self.by_ms).max(1);
            let params = (job.record, new_due_ms);
            if is_keyed_lane(job.lane) {
                tx.exec("INSERT INTO moved_jobs VALUES (?1, ?2)", params)?;
            }

            let has_past = tx.exec("UPDATE past SET due_ms = ?2 WHERE record = ?1", params)? > 0;
            if !has_past {
                tx.exec("UPDATE jobs SET due_ms = ?2 WHERE record = ?1", params)?;
            }
        }
        Ok(())
    }

    /// Shifts the end and expiry times of finished jobs, up to `last_record`. After the clock was
    /// set back, some timestamps occur twice. Jobs with those are skipped: a job that ended since
    /// the correction already has the new time.
    fn shift_finished_jobs(&self, tx: &Tx<'_>, last_record: u64) -> Result<(), StoreError> {
        tx.exec(
            "UPDATE past SET ended_ms = max(ended_ms + ?3, 1), expire_ms = max(expire_ms + ?3, 1), forget_ms = max(forget_ms + ?3, 1) \
             WHERE record > ?1 AND record <= ?2 AND lane IS NOT NULL AND ended_ms BETWEEN ?4 AND ?5 \
             AND NOT ended_ms BETWEEN ?5 + ?3 AND ?6",
            (self.last_shifted_record, last_record, self.by_ms, self.since_ms, self.until_ms, tx.now_ms),
        )
        .map(drop)
    }
}
