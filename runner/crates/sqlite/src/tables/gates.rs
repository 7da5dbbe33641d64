//! Enforces concurrency and rate limits across all runners. schema_8.sql and schema_11.sql have the tables, and the
//! triggers that keep each key's line of waiting jobs up to date.

use hourhand_core::job::ConcurrencyKey;
use hourhand_core::names::Name;
use hourhand_store::maintain::copy::ExportedJob;
use hourhand_store::{FleetLimits, JobKeyAssignment, StoreError};

use super::batches;
use super::lane_heads::WaitingJobInserter;
use super::rates::{charge_rate, delete_full_buckets, earliest_start_us, refund_rates};
use super::rows::{JobRow, LeaseRow, WaitingJobRow, meta_json};
use crate::file::tx::Tx;

/// The polling interval for a kind at its concurrency limit, in milliseconds. It can be long, because a freed place
/// sends a signal.
const POLL_INTERVAL_MS: u64 = 1_000;
/// A timestamp later than any stored one, with room for arithmetic.
const FAR_FUTURE_US: u64 = 1 << 62;

/// A kind with limits over all runners, during a claim.
#[derive(Debug)]
pub(crate) struct FleetWideKindLimiter {
    pub(crate) limits: FleetLimits,
    gate: String,
}

impl FleetWideKindLimiter {
    pub(crate) fn new(tx: &Tx<'_>, kind: &Name, limits: FleetLimits) -> Self {
        Self {
            limits,
            gate: format!("k{}/{kind}", tx.ns),
        }
    }

    /// The gate's name, if the kind has a concurrency limit.
    pub(crate) fn concurrency_gate(&self) -> Option<&str> {
        self.limits.kind.concurrency.map(|_| &*self.gate)
    }

    fn count_leases(&self, tx: &Tx<'_>) -> Result<u64, StoreError> {
        tx.number("SELECT count(*) FROM leases WHERE gate = ?1", [&self.gate])
    }

    /// How many more jobs of the kind may start now.
    pub(crate) fn available_starts(&self, tx: &Tx<'_>) -> Result<usize, StoreError> {
        let mut available = usize::MAX;
        if let Some(concurrency) = self.limits.kind.concurrency {
            available = (concurrency as usize).saturating_sub(self.count_leases(tx)? as usize);
        }
        if let Some(rate) = self.limits.kind.rate {
            let next_start_us = earliest_start_us(tx, &self.gate, rate)?;
            available = available.min(rate.starts_by(next_start_us, tx.now_us));
        }
        Ok(available)
    }

    /// Counts the start of a job against the rates of its kind and of its limit key. Returns the lease's column `drawn`.
    pub(crate) fn charge_rates(
        &self,
        tx: &Tx<'_>,
        limit_key: Option<&str>,
    ) -> Result<Option<String>, StoreError> {
        let mut charges = String::new();
        if let Some(rate) = self.limits.kind.rate {
            charges += &charge_rate(tx, &self.gate, rate)?;
        }
        if let Some(key_gate) = limit_key
            && let Some(rate) = self.limits.key.rate
        {
            charges += &charge_rate(tx, key_gate, rate)?;
        }

        Ok((!charges.is_empty()).then_some(charges))
    }

    /// When a runner should try a lane of this kind again, in milliseconds since 1970; not in the future if no limit is reached.
    pub(crate) fn hold_back_lane(&self, tx: &Tx<'_>, lane: i64) -> Result<u64, StoreError> {
        let mut until_ms = 0;
        if let Some(concurrency) = self.limits.kind.concurrency
            && self.count_leases(tx)? >= concurrency.into()
        {
            until_ms = tx.now_ms + POLL_INTERVAL_MS;
        }
        if let Some(rate) = self.limits.kind.rate {
            let next_start_us = earliest_start_us(tx, &self.gate, rate)?;
            until_ms = until_ms.max(next_start_us.div_ceil(1_000));
        }

        if until_ms > tx.now_ms + 1 {
            // The lane gets a signal when a lease ends or a start is refunded.
            tx.exec(
                "INSERT OR IGNORE INTO held_back (gate, lane) VALUES (?1, ?2)",
                (&self.gate, lane),
            )?;
        }
        Ok(until_ms)
    }
}

/// Moves claimed jobs back to waiting, into the lines of their newly assigned keys. Returns how
/// many jobs it has moved.
pub(crate) fn assign_keys(tx: &Tx<'_>, jobs: &[JobKeyAssignment]) -> Result<u64, StoreError> {
    let mut inserter = WaitingJobInserter::default();
    let mut moved = 0;
    for JobKeyAssignment { job: claimed, .. } in jobs {
        let Some(lease) = LeaseRow::load_matching(tx, &claimed.lease)? else {
            continue;
        };
        if lease.is_cancel_requested() {
            continue;
        }

        let target = tx.find_or_create_lane(&claimed.lane.clone().served().for_keys())?;
        let meta = meta_json(&claimed.job.meta)?;
        lease.delete(tx)?;
        refund_rates(tx, &lease)?;
        change_key(tx, lease.record, target.lane, &meta)?;

        let Some(row) = JobRow::load_without_lease(tx, lease.record, target)? else {
            continue;
        };
        // The claim is recorded only in the lease, so the attempt does not count.
        let entry = WaitingJobRow {
            due_ms: lease.due_ms,
            place: lease.place,
            anchor: lease.anchor,
            ..row.waiting_row()
        };
        inserter.insert(tx, &entry)?;
        moved += 1;
    }

    inserter.wake_lanes(tx)?;
    Ok(moved)
}

/// Moves a job's record to `lane`, and to the gate of the key in its new metadata.
fn change_key(tx: &Tx<'_>, record: u64, lane: i64, meta: &str) -> Result<(), StoreError> {
    // The job may have been in the line of another key.
    tx.exec("DELETE FROM places WHERE record = ?1", [record])?;
    tx.exec(
        "INSERT INTO changed_gates SELECT gate FROM keyed WHERE record = ?1",
        [record],
    )?;

    tx.exec(
        "UPDATE jobs SET lane = ?2, meta = ?3 WHERE record = ?1",
        (record, lane, meta),
    )?;
    tx.exec(
        "INSERT INTO new_keys SELECT record, lane, meta FROM jobs WHERE record = ?1",
        [record],
    )
    .map(drop)
}

/// Deletes up to `limit` idle batches, and as many full buckets of rates.
pub(crate) fn forget_idle_gates(tx: &Tx<'_>, limit: u64) -> Result<(), StoreError> {
    batches::delete_idle_batches(tx, limit)?;
    delete_full_buckets(tx, limit)
}

/// Adds to an exported job its membership in a batch, and its hold on a key.
pub(crate) fn export_gate_state(tx: &Tx<'_>, exported: &mut ExportedJob) -> Result<(), StoreError> {
    let has_row = |sql: &str| tx.exists(sql, [exported.record]);
    let is_open = exported.end.is_none();
    if exported.job.batch().is_some() && is_open {
        exported.is_member = has_row("SELECT 1 FROM members WHERE record = ?1")?;
    }

    match exported.job.key() {
        Some(ConcurrencyKey::Ordering(_)) if !is_open => {
            exported.holds_key = has_row("SELECT 1 FROM places WHERE record = ?1")?
        }
        Some(ConcurrencyKey::Ordering(_)) => {
            let first = "SELECT 1 FROM lines WHERE record = ?1 AND later = 0 UNION ALL SELECT 1 FROM places WHERE record = ?1";
            exported.is_first = has_row(first)?;
        }
        Some(ConcurrencyKey::AfterBatch(batch)) => {
            exported.is_freed =
                has_row("SELECT 1 FROM keyed WHERE record = ?1 AND gate LIKE 'l%'")?;

            let sql = "SELECT completed, dead, cancelled FROM keyed JOIN batches USING (gate) WHERE record = ?1";
            let counts = tx.row(sql, [exported.record], |row| {
                Ok([row.get(0)?, row.get(1)?, row.get(2)?])
            })?;
            let batch = batch.to_owned();
            let counts = match counts {
                Some(counts) if is_open => counts,
                _ => [0; 3],
            };
            exported.tell_ended(&batch, counts);
        }
        _ => {}
    }
    Ok(())
}

/// Restores the gate of an imported job, before it is put into its lane. If it has started or is dead, it may have its ordering key.
pub(crate) fn import_gate_state(tx: &Tx<'_>, job: &ExportedJob) -> Result<(), StoreError> {
    if job.is_freed {
        tx.exec("UPDATE keyed SET gate = 'l' || (SELECT lane FROM jobs WHERE record = ?1) || '/~' || record WHERE record = ?1", [job.record])?;
    } else if job.is_first || job.holds_key {
        let take_key = "INSERT OR IGNORE INTO places (gate, record) SELECT gate, record FROM keyed WHERE record = ?1 AND gate LIKE 'o%'";
        tx.exec(take_key, [job.record])?;
        tx.exec(
            "INSERT INTO changed_gates SELECT gate FROM places WHERE record = ?1",
            [job.record],
        )?;
    }
    Ok(())
}

/// A row of `limits`: the limits that apply to each key of a lane.
#[derive(PartialEq)]
struct KeyLimitsRow {
    concurrency: Option<u32>,
    interval_us: Option<u64>,
    burst: u32,
    dead_keeps_key: bool,
}

impl KeyLimitsRow {
    /// What a missing row means.
    const UNLIMITED: Self = Self {
        concurrency: None,
        interval_us: None,
        burst: 1,
        dead_keeps_key: false,
    };

    fn load(tx: &Tx<'_>, lane: i64) -> Result<Self, StoreError> {
        let sql = "SELECT most, interval_us, burst, dead_keeps FROM limits WHERE lane = ?1";
        let stored = tx.row(sql, [lane], |row| {
            Ok(Self {
                concurrency: row.get(0)?,
                interval_us: row.get(1)?,
                burst: row.get(2)?,
                dead_keeps_key: row.get(3)?,
            })
        })?;
        Ok(stored.unwrap_or(Self::UNLIMITED))
    }

    fn save(&self, tx: &Tx<'_>, lane: i64) -> Result<(), StoreError> {
        let sql = "INSERT OR REPLACE INTO limits (lane, most, interval_us, burst, dead_keeps) VALUES (?1, ?2, ?3, ?4, ?5)";
        let params = (
            lane,
            self.concurrency,
            self.interval_us,
            self.burst,
            self.dead_keeps_key,
        );
        tx.exec(sql, params).map(drop)
    }
}

/// Stores a lane's per-key limits, which the triggers read.
pub(crate) fn save_key_limits(
    tx: &Tx<'_>,
    lane: i64,
    limits: Option<FleetLimits>,
) -> Result<(), StoreError> {
    let FleetLimits {
        key,
        dead_keeps_key,
        ..
    } = limits.unwrap_or_default();
    let wanted = KeyLimitsRow {
        concurrency: key.concurrency,
        interval_us: key.rate.map(|rate| rate.interval_us),
        burst: key.rate.map_or(1, |rate| rate.burst),
        dead_keeps_key,
    };
    if KeyLimitsRow::load(tx, lane)? == wanted {
        return Ok(());
    }
    wanted.save(tx, lane)?;

    // This range has the gates of all limit keys of the lane, because '0' follows '/' in ASCII.
    let gates_start = format!("l{lane}/");
    let gates_end = format!("l{lane}0");
    if let Some(rate) = key.rate {
        let rested_us_max = rate.rested_us(FAR_FUTURE_US, tx.now_us);
        tx.exec(
            "UPDATE rests SET rested_us = min(rested_us, ?3) WHERE gate >= ?1 AND gate < ?2",
            (&gates_start, &gates_end, rested_us_max),
        )?;
    }

    // Re-evaluate the keys that have leases or rate-limit state: the new limits may block or
    // unblock their next job.
    let sql = "INSERT INTO changed_gates SELECT gate FROM places WHERE gate >= ?1 AND gate < ?2 \
               UNION SELECT gate FROM rests WHERE gate >= ?1 AND gate < ?2";
    tx.exec(sql, (gates_start, gates_end)).map(drop)
}
