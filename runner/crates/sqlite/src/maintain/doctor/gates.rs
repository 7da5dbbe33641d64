//! Checks that no key, limit or batch waits for a job that doesn't run or is gone.

use hourhand_store::StoreError;

use super::{DoctorStepFindings, ROWS_PER_STEP};
use crate::file::tx::Tx;

/// Checks that the next rows of `keyed` belong to jobs. A job that is gone may still be first in the line of its key.
pub(super) fn check_keyed_jobs(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    after: Option<i64>,
) -> Result<Option<i64>, StoreError> {
    let rows = tx.rows(
        "SELECT keyed.record, jobs.record IS NULL FROM keyed LEFT JOIN jobs USING (record) \
         WHERE keyed.record > ?1 ORDER BY keyed.record LIMIT ?2",
        (after.unwrap_or(i64::MIN), ROWS_PER_STEP),
        |row| Ok((row.get::<_, i64>(0)?, row.get::<_, bool>(1)?)),
    )?;

    for (record, _) in rows.iter().filter(|(_, is_gone)| *is_gone) {
        step.report(
            "wrong-entry",
            format!("key of {record}"),
            "its job has no record, and other jobs may be waiting for it",
            "freed",
        )?;
        if step.repair {
            tx.exec("INSERT INTO gone_jobs VALUES (?1)", [record])?;
            tx.mark_gates_changed();
        }
    }
    Ok(rows.last().map(|(record, _)| *record))
}

/// Checks that the next jobs with places in gates have a lease. Dead letters may keep their places.
pub(super) fn check_places(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    after: Option<i64>,
) -> Result<Option<i64>, StoreError> {
    let rows = tx.rows(
        "SELECT places.record, places.gate, leases.record IS NULL AND ifnull(past.state, 'w') <> 'd' \
         FROM places LEFT JOIN leases USING (record) LEFT JOIN past USING (record) \
         WHERE places.record > ?1 ORDER BY places.record LIMIT ?2",
        (after.unwrap_or(i64::MIN), ROWS_PER_STEP),
        |row| Ok((row.get::<_, i64>(0)?, row.get::<_, String>(1)?, row.get::<_, bool>(2)?)),
    )?;

    for (record, gate, _) in rows.iter().filter(|(.., is_abandoned)| *is_abandoned) {
        step.report(
            "wrong-entry",
            format!("places of {record}"),
            "its job has no lease, and other jobs may be waiting for these places",
            "freed",
        )?;
        if step.repair {
            give_back_places(tx, *record, gate)?;
        }
    }
    Ok(rows.last().map(|(record, ..)| *record))
}

/// A waiting job goes back into its line, which also ends its place.
fn give_back_places(tx: &Tx<'_>, record: i64, gate: &str) -> Result<(), StoreError> {
    let sql = "INSERT INTO waiting_jobs SELECT record, lane, part, due_ms, place FROM waiting \
               WHERE lane = (SELECT lane FROM jobs WHERE record = ?1) AND record = ?1";
    let is_back_in_line = tx.exec(sql, [record])? > 0;
    if !is_back_in_line {
        tx.exec("DELETE FROM places WHERE record = ?1", [record])?;
        tx.exec("INSERT INTO changed_gates VALUES (?1)", [gate])?;
    }
    tx.mark_gates_changed();
    Ok(())
}

/// Checks that the next members of batches are jobs that have not ended.
pub(super) fn check_members(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    after: Option<i64>,
) -> Result<Option<i64>, StoreError> {
    // A job that is gone counts as cancelled.
    let rows = tx.rows(
        "SELECT members.record, \
         CASE WHEN jobs.record IS NULL THEN 'x' WHEN past.lane IS NOT NULL THEN past.state END \
         FROM members LEFT JOIN jobs USING (record) LEFT JOIN past USING (record) \
         WHERE members.record > ?1 ORDER BY members.record LIMIT ?2",
        (after.unwrap_or(i64::MIN), ROWS_PER_STEP),
        |row| Ok((row.get::<_, i64>(0)?, row.get::<_, Option<String>>(1)?)),
    )?;

    for (record, end_state) in &rows {
        let Some(end_state) = end_state else {
            continue;
        };
        step.report(
            "wrong-entry",
            format!("batch member {record}"),
            "its job has ended or is gone, and the batch waits for it",
            "counted as ended",
        )?;
        if step.repair {
            tx.exec(
                "INSERT INTO ended_members VALUES (?1, ?2)",
                (record, end_state),
            )?;
            tx.mark_gates_changed();
        }
    }
    Ok(rows.last().map(|(record, _)| *record))
}
