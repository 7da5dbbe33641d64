//! Enforces concurrency and rate limits across all runners. schema_8.sql and schema_11.sql have the tables, and the
//! triggers that keep each key's line of waiting jobs up to date.

use hourhand_core::job::Key;
use hourhand_core::names::Name;
use hourhand_store::maintain::copy::ExportedJob;
use hourhand_store::{ClaimedJob, FleetLimits, GetsKey, StoreError};

use super::batches;
use super::lane_heads::Heads;
use super::rates::{draw, give_back, next_start};
use super::rows::{JobRow, LeaseRow, Waiting};
use crate::file::tx::Tx;

/// The polling interval for a kind at its concurrency limit, in milliseconds. It can be long, because a freed place
/// sends a signal.
const LOOK_MS: u64 = 1_000;

/// A kind with limits over all runners, during a claim.
#[derive(Debug)]
pub(crate) struct KindGate {
    pub(crate) limits: FleetLimits,
    gate: String,
}

impl KindGate {
    pub(crate) fn new(tx: &Tx<'_>, kind: &Name, limits: FleetLimits) -> Self {
        Self {
            limits,
            gate: format!("k{}/{kind}", tx.ns),
        }
    }

    /// The gate's name, if the kind has a concurrency limit.
    pub(crate) fn with_places(&self) -> Option<&str> {
        self.limits.kind.concurrency.map(|_| &*self.gate)
    }

    fn taken(&self, tx: &Tx<'_>) -> Result<u64, StoreError> {
        tx.number("SELECT count(*) FROM leases WHERE gate = ?1", [&self.gate])
    }

    /// How many more jobs of the kind may start now.
    pub(crate) fn room(&self, tx: &Tx<'_>) -> Result<usize, StoreError> {
        let mut room = usize::MAX;
        if let Some(most) = self.limits.kind.concurrency {
            room = (most as usize).saturating_sub(self.taken(tx)? as usize);
        }
        if let Some(rate) = self.limits.kind.rate {
            room = room.min(rate.starts_by(next_start(tx, &self.gate, rate)?, tx.now_us));
        }
        Ok(room)
    }

    /// Counts the start of a job against the rates of its kind and of its limit key. Returns the lease's column `drawn`.
    pub(crate) fn draw(
        &self,
        tx: &Tx<'_>,
        limit_key: Option<&str>,
    ) -> Result<Option<String>, StoreError> {
        let mut drawn = String::new();
        let rates = [
            Some(&*self.gate).zip(self.limits.kind.rate),
            limit_key.zip(self.limits.key.rate),
        ];
        for (gate, rate) in rates.into_iter().flatten() {
            drawn += &draw(tx, gate, rate)?;
        }
        Ok(Some(drawn).filter(|drawn| !drawn.is_empty()))
    }

    /// When a runner should try a lane of this kind again, in milliseconds since 1970; not in the future if no limit is reached.
    pub(crate) fn held_back_ms(&self, tx: &Tx<'_>, lane: i64) -> Result<u64, StoreError> {
        let mut until_ms = 0;
        if let Some(most) = self.limits.kind.concurrency
            && self.taken(tx)? >= most.into()
        {
            until_ms = tx.now_ms + LOOK_MS;
        }
        if let Some(rate) = self.limits.kind.rate {
            until_ms = until_ms.max(next_start(tx, &self.gate, rate)?.div_ceil(1_000));
        }
        if until_ms > tx.now_ms + 1 {
            // The lane gets a signal when a place or a start comes back.
            tx.exec(
                "INSERT OR IGNORE INTO held_back (gate, lane) VALUES (?1, ?2)",
                (&self.gate, lane),
            )?;
        }
        Ok(until_ms)
    }
}

/// Moves claimed jobs back to waiting, into the lines of their newly assigned keys.
pub(crate) fn give_keys(tx: &Tx<'_>, jobs: &[GetsKey]) -> Result<u64, StoreError> {
    let (mut heads, mut given) = (Heads::default(), 0);
    for GetsKey {
        job: ClaimedJob {
            job, lane, lease, ..
        },
        ..
    } in jobs
    {
        let held = LeaseRow::load(tx, lease.record)?;
        let is_held = |held: &LeaseRow| {
            held.session == *lease.session.0 && held.token == lease.token && !held.wants_cancel()
        };
        let Some(held) = held.filter(is_held) else {
            continue;
        };
        let target = tx.lane(&lane.clone().served().for_keys())?;
        let meta = serde_json::to_string(&job.meta)
            .map_err(|error| StoreError::Invalid(error.to_string()))?;
        held.delete(tx)?;
        give_back(tx, &held)?;
        // The job may have been in the line of another key.
        tx.exec("DELETE FROM places WHERE record = ?1", [lease.record])?;
        tx.exec(
            "INSERT INTO changed_gates SELECT gate FROM keyed WHERE record = ?1",
            [lease.record],
        )?;
        tx.exec(
            "UPDATE jobs SET lane = ?2, meta = ?3 WHERE record = ?1",
            (lease.record, target.lane, meta),
        )?;
        tx.exec(
            "INSERT INTO new_keys SELECT record, lane, meta FROM jobs WHERE record = ?1",
            [lease.record],
        )?;
        let Some(row) = JobRow::load_unleased(tx, lease.record, target)? else {
            continue;
        };
        // The claim is recorded only in the lease, so the attempt does not count.
        let entry = Waiting {
            due_ms: held.due_ms,
            place: held.place,
            anchor: held.anchor,
            ..row.waiting()
        };
        heads.put(tx, &entry)?;
        given += 1;
    }
    heads.signal(tx)?;
    Ok(given)
}

/// Repairs gates after a version without gates has ended a lease or a job, or the doctor has moved one. Each heartbeat
/// checks up to `most` places and `most` batch members, and forgets as many batches that are over.
pub(crate) fn mend(tx: &Tx<'_>, most: u64) -> Result<(), StoreError> {
    batches::forget_idle(tx, most)?;
    if !tx.uses_gates()? {
        return Ok(());
    }
    let numbers = |sql: &str| tx.rows(sql, [most], |row| row.get::<_, i64>(0));
    // Dead letters may keep their places.
    let left = numbers(
        "SELECT places.record FROM places LEFT JOIN leases USING (record) LEFT JOIN past USING (record) \
         WHERE leases.record IS NULL AND ifnull(past.state, 'w') = 'w' LIMIT ?1",
    )?;
    for record in left {
        let back = "INSERT INTO waiting_jobs SELECT record, lane, part, due_ms, place FROM waiting \
                    WHERE lane = (SELECT lane FROM jobs WHERE record = ?1) AND record = ?1";
        if tx.exec(back, [record])? == 0 {
            tx.exec("INSERT INTO leaving_jobs VALUES (?1)", [record])?;
            tx.exec("DELETE FROM places WHERE record = ?1", [record])?;
        }
        tx.note_gates();
    }
    let ended = numbers(
        "SELECT record FROM (SELECT record FROM members \
           WHERE record >= (SELECT abs(random()) % (max(record) + 1) FROM members) ORDER BY record LIMIT ?1) \
         JOIN past USING (record) WHERE past.lane IS NOT NULL",
    )?;
    for record in ended {
        tx.note_gates();
        tx.exec(
            "INSERT INTO ended_members SELECT record, state FROM past WHERE record = ?1",
            [record],
        )?;
    }
    Ok(())
}

/// Adds to an exported job what the gates know of it.
pub(crate) fn move_out(tx: &Tx<'_>, exported: &mut ExportedJob) -> Result<(), StoreError> {
    let has = |sql: &str| Ok::<_, StoreError>(tx.number(sql, [exported.record])? > 0);
    let is_open = exported.end.is_none();
    if exported.job.batch().is_some() && is_open {
        exported.is_member = has("SELECT 1 FROM members WHERE record = ?1")?;
    }
    match exported.job.key() {
        Some(Key::Ordering(_)) if !is_open => {
            exported.holds_key = has("SELECT 1 FROM places WHERE record = ?1")?
        }
        Some(Key::Ordering(_)) => {
            let first = "SELECT 1 FROM lines WHERE record = ?1 AND later = 0 UNION ALL SELECT 1 FROM places WHERE record = ?1";
            exported.is_first = has(first)?;
        }
        Some(Key::AfterBatch(batch)) => {
            exported.is_freed = has("SELECT 1 FROM keyed WHERE record = ?1 AND gate LIKE 'l%'")?;
            let numbers = "SELECT completed, dead, cancelled FROM keyed JOIN batches USING (gate) WHERE record = ?1";
            let found = tx.row(numbers, [exported.record], |row| {
                Ok([row.get(0)?, row.get(1)?, row.get(2)?])
            })?;
            let batch = batch.to_owned();
            exported.tell_ended(&batch, found.filter(|_| is_open).unwrap_or_default());
        }
        _ => {}
    }
    Ok(())
}

/// Restores the gate of an imported job, before it is put into its lane. If it has started or is dead, it may have its ordering key.
pub(crate) fn move_in(tx: &Tx<'_>, job: &ExportedJob) -> Result<(), StoreError> {
    if job.is_freed {
        tx.exec("UPDATE keyed SET gate = 'l' || (SELECT lane FROM jobs WHERE record = ?1) || '/~' || record WHERE record = ?1", [job.record])?;
    } else if job.is_first || job.holds_key {
        let place = "INSERT OR IGNORE INTO places (gate, record) SELECT gate, record FROM keyed WHERE record = ?1 AND gate LIKE 'o%'";
        tx.exec(place, [job.record])?;
        tx.exec(
            "INSERT INTO changed_gates SELECT gate FROM places WHERE record = ?1",
            [job.record],
        )?;
    }
    Ok(())
}

/// Stores a lane's per-key limits, which the triggers read.
pub(crate) fn note_limits(
    tx: &Tx<'_>,
    lane: i64,
    limits: Option<FleetLimits>,
) -> Result<(), StoreError> {
    let FleetLimits {
        key,
        dead_keeps_key,
        ..
    } = limits.unwrap_or_default();
    let interval_us = key.rate.map(|rate| rate.interval_us);
    let wanted = (
        key.concurrency,
        interval_us,
        key.rate.map_or(1, |rate| rate.burst),
        dead_keeps_key,
    );
    let known = tx.row(
        "SELECT most, interval_us, burst, dead_keeps FROM limits WHERE lane = ?1",
        [lane],
        |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?)),
    )?;
    if known.unwrap_or((None, None, 1, false)) != wanted {
        let save = "INSERT OR REPLACE INTO limits (lane, most, interval_us, burst, dead_keeps) VALUES (?1, ?2, ?3, ?4, ?5)";
        tx.exec(save, (lane, wanted.0, wanted.1, wanted.2, wanted.3))?;
        // Re-evaluate the keys that have leases or rate-limit state: the new limits may block or unblock their next job.
        let keys = (format!("l{lane}/"), format!("l{lane}0"));
        if let Some(rate) = key.rate {
            let rested =
                "UPDATE rests SET rested_us = min(rested_us, ?3) WHERE gate >= ?1 AND gate < ?2";
            tx.exec(
                rested,
                (&keys.0, &keys.1, rate.rested_us(1 << 62, tx.now_us)),
            )?;
        }
        let changed = "INSERT INTO changed_gates SELECT gate FROM places WHERE gate >= ?1 AND gate < ?2 \
                       UNION SELECT gate FROM rests WHERE gate >= ?1 AND gate < ?2";
        tx.exec(changed, keys)?;
    }
    Ok(())
}
