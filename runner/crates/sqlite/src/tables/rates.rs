//! Counts starts against rates. `rests` has for each gate the time at which it has rested from all its starts.

use hourhand_store::{Rate, StoreError};

use super::rows::LeaseRow;
use crate::file::tx::Tx;

/// When a gate has rested, in microseconds. A time too far ahead is cut for good, so that a new rate applies at once.
fn rested_us(tx: &Tx<'_>, gate: &str, rate: Rate) -> Result<u64, StoreError> {
    let known = tx.number("SELECT rested_us FROM rests WHERE gate = ?1", [gate])?;
    let rested_us = rate.rested_us(known, tx.now_us);
    if rested_us < known {
        tx.exec(
            "UPDATE rests SET rested_us = ?2 WHERE gate = ?1",
            (gate, rested_us),
        )?;
    }
    Ok(rested_us)
}

/// The earliest time at which a gate's rate allows the next start, in microseconds.
pub(super) fn next_start(tx: &Tx<'_>, gate: &str, rate: Rate) -> Result<u64, StoreError> {
    Ok(rate.next_start_us(rested_us(tx, gate, rate)?, tx.now_us))
}

/// Counts a start. Returns its line for the lease's column `drawn`, which has the time at which the rate has earned it back.
pub(crate) fn draw(tx: &Tx<'_>, gate: &str, rate: Rate) -> Result<String, StoreError> {
    let rested_us = rested_us(tx, gate, rate)? + rate.interval_us;
    tx.exec(
        "INSERT OR REPLACE INTO rests (gate, rested_us) VALUES (?1, ?2)",
        (gate, rested_us),
    )?;
    let old =
        "DELETE FROM rests WHERE gate IN (SELECT gate FROM rests WHERE rested_us < ?1 LIMIT 10)";
    tx.exec(old, [tx.now_us])?;
    Ok(format!("{rested_us} {} {gate}\n", rate.interval_us))
}

/// Gives back the starts of a lease that ends without a run, unless their rates have earned them back already.
pub(crate) fn give_back(tx: &Tx<'_>, lease: &LeaseRow) -> Result<(), StoreError> {
    for line in lease.drawn.iter().flat_map(|drawn| drawn.lines()) {
        let Some((_, interval_us, gate)) =
            read_draw(line).filter(|(earned_us, ..)| *earned_us > tx.now_us)
        else {
            continue;
        };
        tx.note_gates();
        tx.exec(
            "UPDATE rests SET rested_us = rested_us - ?2 WHERE gate = ?1",
            (gate, interval_us),
        )?;
        // A gate that has rested leaves its job the place of its due time.
        tx.exec(
            "DELETE FROM rests WHERE gate = ?1 AND rested_us <= ?2",
            (gate, tx.now_us),
        )?;
        if gate.starts_with('k') {
            tx.exec("INSERT INTO free_places VALUES (?1, ?2)", (tx.ns, gate))?;
        } else {
            tx.exec("INSERT INTO changed_gates VALUES (?1)", [gate])?;
        }
    }
    Ok(())
}

fn read_draw(line: &str) -> Option<(u64, u64, &str)> {
    let mut parts = line.splitn(3, ' ');
    Some((
        parts.next()?.parse().ok()?,
        parts.next()?.parse().ok()?,
        parts.next()?,
    ))
}
