//! Checks the remaining tables: histories (`past`), logs, progress, ids and handler state.

use hourhand_core::names::Name;
use hourhand_store::StoreError;
use hourhand_store::checks::generated_record;
use hourhand_store::history::finished_state;

use super::{DoctorStepFindings, ROWS_PER_STEP, quarantine_rows};
use crate::file::tx::Tx;

/// Checks that the next rows of `past` belong to jobs.
pub(super) fn check_histories(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    after: Option<i64>,
) -> Result<Option<i64>, StoreError> {
    check_for_orphans(tx, step, after, "past")
}

/// Checks that the next rows of `progress` belong to jobs.
pub(super) fn check_progress(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    after: Option<i64>,
) -> Result<Option<i64>, StoreError> {
    check_for_orphans(tx, step, after, "progress")
}

/// Checks the next rows of a table with one row for each job. Returns the last record.
fn check_for_orphans(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    after: Option<i64>,
    table: &str,
) -> Result<Option<i64>, StoreError> {
    let rows = tx.rows(
        &format!(
            "SELECT {table}.record, jobs.record IS NULL FROM {table} LEFT JOIN jobs ON jobs.record = {table}.record \
             WHERE {table}.record > ?1 ORDER BY {table}.record LIMIT ?2"
        ),
        (after.unwrap_or(i64::MIN), ROWS_PER_STEP),
        |row| Ok((row.get::<_, i64>(0)?, row.get::<_, bool>(1)?)),
    )?;

    for (record, _) in rows.iter().filter(|(_, is_orphan)| *is_orphan) {
        let place = format!("{table} of {record}");
        step.report(
            &format!("orphan-{table}"),
            place,
            "its job has no record",
            "quarantined",
        )?;
        if step.repair {
            quarantine_rows(tx, table, "record = ?1", [*record])?;
        }
    }
    Ok(rows.last().map(|(record, _)| *record))
}

/// Checks that the next logs belong to jobs. Returns the record and attempt of the last one.
pub(super) fn check_logs(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    after: Option<(i64, i64)>,
) -> Result<Option<(i64, i64)>, StoreError> {
    let (record, attempt) = after.unwrap_or((i64::MIN, 0));
    let logs = tx.rows(
        "SELECT logs.record, attempt, jobs.record IS NULL FROM logs LEFT JOIN jobs ON jobs.record = logs.record \
         WHERE (logs.record, attempt) > (?1, ?2) ORDER BY logs.record, attempt LIMIT ?3",
        (record, attempt, ROWS_PER_STEP),
        |row| Ok((row.get::<_, i64>(0)?, row.get::<_, i64>(1)?, row.get::<_, bool>(2)?)),
    )?;

    for (record, attempt, _) in logs.iter().filter(|(_, _, is_orphan)| *is_orphan) {
        step.report(
            "orphan-log",
            format!("log {record}:{attempt}"),
            "its job has no record",
            "quarantined",
        )?;
        if step.repair {
            quarantine_rows(
                tx,
                "logs",
                "record = ?1 AND attempt = ?2",
                (*record, *attempt),
            )?;
        }
    }
    Ok(logs.last().map(|(record, attempt, _)| (*record, *attempt)))
}

/// Checks entries of handler state. Also tracks their versions, which come from the same sequence as record ids.
pub(super) fn check_state(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    after: Option<(String, String)>,
) -> Result<Option<(String, String)>, StoreError> {
    let (bucket, key) = after.unwrap_or_default();
    let entries = tx.rows(
        "SELECT bucket, key, version FROM state WHERE ns = ?1 AND (bucket, key) > (?2, ?3) ORDER BY bucket, key LIMIT ?4",
        (tx.ns, bucket, key, ROWS_PER_STEP),
        |row| Ok((row.get::<_, String>(0)?, row.get::<_, String>(1)?, row.get::<_, i64>(2)?)),
    )?;

    for (bucket, key, version) in &entries {
        if *version > 0 && Name::new(bucket).is_ok() {
            step.track_sequence_number(*version as u64);
            continue;
        }

        let place = format!("entry {key:?} of bucket {bucket}");
        step.report("bad-state", place, "it cannot be read", "quarantined")?;
        if step.repair {
            let condition = "ns = ?1 AND bucket = ?2 AND key = ?3";
            quarantine_rows(tx, "state", condition, (tx.ns, bucket, key))?;
        }
    }
    Ok(entries
        .last()
        .map(|(bucket, key, _)| (bucket.clone(), key.clone())))
}

/// A row of `ids` that may be damaged.
struct UncheckedIdRow {
    queue: i64,
    id: String,
    record: Option<i64>,
    state: Option<String>,
    forget_ms: Option<i64>,
    /// The namespace of its queue, if that exists.
    queue_ns: Option<i64>,
    ns: i64,
    /// Whether its record is a job of that queue and id.
    resolves_to_job: bool,
}

/// Checks the next rows of `ids`. Returns the queue and id of the last one.
pub(super) fn check_ids(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    after: Option<(i64, String)>,
) -> Result<Option<(i64, String)>, StoreError> {
    let (queue, id) = after.unwrap_or((i64::MIN, String::new()));
    let rows = tx.rows(
        "SELECT ids.queue, ids.id, ids.record, ids.state, ids.forget_ms, queues.ns, ids.ns, EXISTS (SELECT 1 FROM jobs JOIN lanes \
         USING (lane) WHERE jobs.record = ids.record AND jobs.id = ids.id AND given = 1 AND lanes.queue = ids.queue) \
         FROM ids LEFT JOIN queues USING (queue) WHERE (ids.queue, ids.id) > (?1, ?2) ORDER BY ids.queue, ids.id LIMIT ?3",
        (queue, id, ROWS_PER_STEP),
        |row| {
            Ok(UncheckedIdRow {
                queue: row.get(0)?,
                id: row.get(1)?,
                record: row.get(2)?,
                state: row.get(3)?,
                forget_ms: row.get(4)?,
                queue_ns: row.get(5)?,
                ns: row.get(6)?,
                resolves_to_job: row.get(7)?,
            })
        },
    )?;

    for row in &rows {
        if row.queue_ns.is_none_or(|ns| ns == tx.ns) {
            check_id(tx, step, row)?;
        }
    }
    Ok(rows.last().map(|row| (row.queue, row.id.clone())))
}

/// Checks that an id resolves to its job or expires, and that no generated id can collide with it.
fn check_id(
    tx: &Tx<'_>,
    step: &mut DoctorStepFindings,
    row: &UncheckedIdRow,
) -> Result<(), StoreError> {
    let place = format!("id {} of queue {}", row.id, row.queue);
    let is_valid_tombstone =
        row.state.as_deref().and_then(finished_state).is_some() && row.forget_ms.is_some();
    let message = match row.record {
        _ if row.queue_ns != Some(row.ns) => Some("it belongs to no queue of its namespace"),
        Some(_) if !row.resolves_to_job => Some("it leads to no job of its queue and name"),
        None if !is_valid_tombstone => Some("it would be remembered forever"),
        _ => None,
    };
    if let Some(message) = message {
        step.report("wrong-id", place, message, "quarantined")?;
        if step.repair {
            quarantine_rows(
                tx,
                "ids",
                "queue = ?1 AND id = ?2",
                (row.queue, row.id.clone()),
            )?;
        }
        return Ok(());
    }

    let looks_generated = row
        .id
        .parse()
        .is_ok_and(|id| generated_record(&id).is_some());
    if looks_generated
        && tx.number("SELECT lookalikes FROM namespaces WHERE ns = ?1", [tx.ns])? == 0
    {
        step.report(
            "unlisted-id",
            place,
            "a new job might get the same id",
            "new ids will differ from it",
        )?;
        if step.repair {
            tx.exec(
                "UPDATE namespaces SET lookalikes = 1 WHERE ns = ?1",
                [tx.ns],
            )?;
        }
    }
    Ok(())
}
