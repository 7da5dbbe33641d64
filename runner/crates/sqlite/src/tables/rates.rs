//! Rate limits as token buckets. For each gate, `rests` has the time at which its bucket is full
//! again (`rested_us`). Each start moves that time ahead by the rate's interval.

use hourhand_store::{StartRateLimit, StoreError};

use super::rows::LeaseRow;
use crate::file::tx::Tx;

/// The maximum number of full buckets that a start deletes. A start adds at most one bucket, so they don't pile up.
const DELETIONS_PER_START: u64 = 10;

/// When a gate's bucket is full again, in microseconds. A stored time that is too far ahead for
/// `rate` is lowered, so that a new rate applies at once.
fn load_rested_us(tx: &Tx<'_>, gate: &str, rate: StartRateLimit) -> Result<u64, StoreError> {
    let stored_us = tx.number("SELECT rested_us FROM rests WHERE gate = ?1", [gate])?;
    let rested_us = rate.rested_us(stored_us, tx.now_us);
    if rested_us < stored_us {
        tx.exec(
            "UPDATE rests SET rested_us = ?2 WHERE gate = ?1",
            (gate, rested_us),
        )?;
    }
    Ok(rested_us)
}

/// The earliest time at which a gate's rate allows the next start, in microseconds.
pub(super) fn earliest_start_us(
    tx: &Tx<'_>,
    gate: &str,
    rate: StartRateLimit,
) -> Result<u64, StoreError> {
    Ok(rate.next_start_us(load_rested_us(tx, gate, rate)?, tx.now_us))
}

/// Counts a start against a rate. Returns the [`RateLimitCharge`] as a line for the lease.
pub(crate) fn charge_rate(
    tx: &Tx<'_>,
    gate: &str,
    rate: StartRateLimit,
) -> Result<String, StoreError> {
    let rested_us = load_rested_us(tx, gate, rate)? + rate.interval_us;
    tx.exec(
        "INSERT OR REPLACE INTO rests (gate, rested_us) VALUES (?1, ?2)",
        (gate, rested_us),
    )?;
    delete_full_buckets(tx, DELETIONS_PER_START)?;

    Ok(format!("{rested_us} {} {gate}\n", rate.interval_us))
}

/// Deletes the rows of up to `limit` buckets that are full again. A gate without a row has a full bucket.
pub(super) fn delete_full_buckets(tx: &Tx<'_>, limit: u64) -> Result<(), StoreError> {
    tx.exec(
        "DELETE FROM rests WHERE gate IN (SELECT gate FROM rests WHERE rested_us < ?1 LIMIT ?2)",
        (tx.now_us, limit),
    )
    .map(drop)
}

/// Refunds the starts of a lease that ends without a run, unless the buckets have refilled since.
pub(crate) fn refund_rates(tx: &Tx<'_>, lease: &LeaseRow) -> Result<(), StoreError> {
    for line in lease
        .rate_charges
        .iter()
        .flat_map(|charges| charges.lines())
    {
        let Some(RateLimitCharge {
            refilled_at_us,
            interval_us,
            gate,
        }) = parse_charge(line)
        else {
            continue;
        };
        if refilled_at_us <= tx.now_us {
            continue;
        }

        tx.mark_gates_changed();
        tx.exec(
            "UPDATE rests SET rested_us = rested_us - ?2 WHERE gate = ?1",
            (gate, interval_us),
        )?;
        // Without a row, the gate's next job is ordered by its due time again.
        tx.exec(
            "DELETE FROM rests WHERE gate = ?1 AND rested_us <= ?2",
            (gate, tx.now_us),
        )?;

        let is_kind_gate = gate.starts_with('k');
        if is_kind_gate {
            tx.exec("INSERT INTO free_places VALUES (?1, ?2)", (tx.ns, gate))?;
        } else {
            tx.exec("INSERT INTO changed_gates VALUES (?1)", [gate])?;
        }
    }
    Ok(())
}

/// A start that was counted against a rate: one line of a lease's column `drawn`.
struct RateLimitCharge<'a> {
    /// When the bucket has regained this start.
    refilled_at_us: u64,
    interval_us: u64,
    gate: &'a str,
}

fn parse_charge(line: &str) -> Option<RateLimitCharge<'_>> {
    let mut parts = line.splitn(3, ' ');
    Some(RateLimitCharge {
        refilled_at_us: parts.next()?.parse().ok()?,
        interval_us: parts.next()?.parse().ok()?,
        gate: parts.next()?,
    })
}
