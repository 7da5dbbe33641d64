//! The numbered migrations. They alone know earlier schemas.

mod records;

use hourhand_core::clock::wall_ms;
use hourhand_core::job::facts::{self, META_COMPLETED, META_UNSURE, ReservedMetadata};
use hourhand_store::history::finished_state;
use hourhand_store::migration::{EarlierCompletion, OldMarks, OldPast};
use rusqlite::{Connection, OptionalExtension};

/// The migrations from each version to the next. Version 0 is an empty file.
pub(crate) const MIGRATIONS: [&str; 12] = [
    include_str!("migrations/schema_1.sql"),
    include_str!("migrations/schema_2.sql"),
    include_str!("migrations/schema_3.sql"),
    include_str!("migrations/schema_4.sql"),
    include_str!("migrations/schema_5.sql"),
    include_str!("migrations/schema_6.sql"),
    include_str!("migrations/schema_7.sql"),
    include_str!("migrations/schema_8.sql"),
    include_str!("migrations/schema_9.sql"),
    include_str!("migrations/schema_10.sql"),
    include_str!("migrations/schema_11.sql"),
    include_str!("migrations/schema_12.sql"),
];
/// The version that has given marks their text.
const VERSION_WITH_MARKS: usize = 12;

/// The bits of the marks in version 11.
const RAN: i64 = 1;
const REQUEUED: i64 = 2;
const NO_START: i64 = 4;

/// The name of a runner that was seen within its lease. It would go on after a migration, because it has the file open.
pub(crate) fn recent_runner(connection: &Connection) -> rusqlite::Result<Option<String>> {
    // A runner that has not named its lease has a minute.
    let select = "SELECT runner FROM sessions \
                  WHERE abs(?1 - beat_ms) < ifnull(nullif(iif(json_valid(info), info ->> 'lease_ms', 0), 0), 60000)";
    connection
        .query_row(select, [wall_ms()], |row| row.get(0))
        .optional()
}

/// Brings a file of this version up to date. It must run in a transaction.
pub(crate) fn apply(connection: &Connection, from_version: usize) -> rusqlite::Result<()> {
    for (version, migration) in (1..).zip(MIGRATIONS).skip(from_version) {
        connection.execute_batch(migration)?;
        if version == VERSION_WITH_MARKS {
            convert_pasts(connection)?;
            give_started_last_jobs_own_gates(connection)?;
            records::convert_all(connection)?;
        }
    }
    Ok(())
}

/// Gives the last job of a batch a gate of its own if it has started. One that waits again has such a gate already.
fn give_started_last_jobs_own_gates(connection: &Connection) -> rusqlite::Result<()> {
    connection.execute_batch(
        "UPDATE keyed SET gate = 'l' || (SELECT lane FROM jobs WHERE record = keyed.record) || '/~' || record \
         WHERE gate LIKE 'b%' AND record IN (SELECT record FROM jobs) AND record NOT IN (SELECT record FROM lines) \
           AND record IN (SELECT record FROM jobs_that_ran UNION SELECT record FROM leases)",
    )
}

fn convert_pasts(connection: &Connection) -> rusqlite::Result<()> {
    let mut select = connection.prepare("SELECT record FROM past")?;
    let records: Vec<i64> = select
        .query_map([], |row| row.get(0))?
        .collect::<Result<_, _>>()?;
    for record in records {
        convert_past(connection, record)?;
    }
    connection.execute_batch("ALTER TABLE past DROP COLUMN old_marks")
}

fn convert_past(connection: &Connection, record: i64) -> rusqlite::Result<()> {
    // A program may have written invalid UTF-8 by hand.
    let select = "SELECT CAST(state AS BLOB), CAST(ifnull(session, '') AS BLOB), history, crashes, old_marks FROM past WHERE record = ?1";
    let mut select = connection.prepare_cached(select)?;
    let (state, session, history, crashes, bits) = select.query_row([record], |row| {
        <(Vec<u8>, Vec<u8>, Vec<u8>, i64, Option<i64>)>::try_from(row)
    })?;

    let session = String::from_utf8_lossy(&session);
    let past = OldPast {
        end: finished_state(&String::from_utf8_lossy(&state)),
        crashes: crashes.try_into().unwrap_or(0),
        session: &session,
        marks: bits.map(|bits| OldMarks {
            has_run: bits & RAN != 0,
            has_started: bits & (RAN | NO_START) == RAN,
            was_requeued: bits & REQUEUED != 0,
        }),
        history: &history,
    }
    .convert();

    let update =
        "UPDATE past SET session = nullif(?2, ''), marks = ?3, history = ?4 WHERE record = ?1";
    let values = (record, past.session, past.marks.to_string(), &past.history);
    connection.prepare_cached(update)?.execute(values)?;

    match past.completion_before_requeue {
        Some(completion) => store_completion(connection, record, completion),
        None => Ok(()),
    }
}

/// lua/maintain/migrate.lua has the same rule.
fn store_completion(
    connection: &Connection,
    record: i64,
    completion: EarlierCompletion,
) -> rusqlite::Result<()> {
    let select = "SELECT CAST(ifnull(meta, '[]') AS BLOB) FROM jobs WHERE record = ?1";
    let text: Option<Vec<u8>> = connection
        .query_row(select, [record], |row| row.get(0))
        .optional()?;
    let Some(mut meta) =
        text.and_then(|text| serde_json::from_slice::<Vec<(String, String)>>(&text).ok())
    else {
        return Ok(());
    };

    let stored = ReservedMetadata::new(&meta);
    let stored_us = stored.completed_us();
    let lacks_time =
        completion.may_be_outdated && stored_us.or(stored.maybe_completed_us()).is_none();
    let is_later = completion.at_us > stored_us.unwrap_or(0);
    if lacks_time {
        facts::set(&mut meta, META_UNSURE, (wall_ms() * 1_000).to_string());
    }
    if is_later {
        facts::set(&mut meta, META_COMPLETED, completion.at_us.to_string());
    }

    if lacks_time || is_later {
        let text = serde_json::json!(meta).to_string();
        connection.execute(
            "UPDATE jobs SET meta = ?2 WHERE record = ?1",
            (record, text),
        )?;
    }
    Ok(())
}
