//! Converts the schedules, the canaries and the inboxes of workflows, by the rules that both stores share.

use hourhand_core::steps::inbox::InboxPosition;
use hourhand_core::steps::stored::BUCKET;
use hourhand_store::migration::{convert_canaries, convert_schedule};
use hourhand_store::stored_events::StoredEventKey;
use rusqlite::{Connection, OptionalExtension};

pub(super) fn convert_all(connection: &Connection) -> rusqlite::Result<()> {
    let select = "SELECT ns, CAST(name AS BLOB), CAST(record AS BLOB) FROM schedules";
    for (ns, name, record) in read_texts(connection, select)? {
        if let Some(record) = convert_schedule(&name, &record) {
            let update = "UPDATE schedules SET record = ?3 WHERE ns = ?1 AND name = ?2";
            connection.execute(update, (ns, name, record))?;
        }
    }

    let select =
        "SELECT ns, CAST(name AS BLOB), CAST(ifnull(canaries, '') AS BLOB) FROM namespaces";
    for (ns, _name, record) in read_texts(connection, select)? {
        if let Some(record) = convert_canaries(&record) {
            let update = "UPDATE namespaces SET canaries = ?2 WHERE ns = ?1";
            connection.execute(update, (ns, record))?;
        }
    }

    let select = format!(
        "SELECT ns, CAST(bucket AS BLOB), CAST(key AS BLOB) FROM state WHERE bucket = '{BUCKET}' AND key GLOB '*@*'"
    );
    for (ns, _bucket, key) in read_texts(connection, &select)? {
        if let Some(event) = StoredEventKey::parse(&key)
            && !event.has_id()
        {
            list_event(connection, ns, &key, &event)?;
        }
    }
    Ok(())
}

/// The rows of a query for a namespace and two texts. A program may have written invalid UTF-8 by hand: such rows are left out.
fn read_texts(
    connection: &Connection,
    select: &str,
) -> rusqlite::Result<Vec<(i64, String, String)>> {
    let mut select = connection.prepare(select)?;
    let mut rows = Vec::new();

    for row in select.query_map([], |row| <(i64, Vec<u8>, Vec<u8>)>::try_from(row))? {
        let (ns, first, second) = row?;
        if let (Ok(first), Ok(second)) = (String::from_utf8(first), String::from_utf8(second)) {
            rows.push((ns, first, second));
        }
    }
    Ok(rows)
}

fn list_event(
    connection: &Connection,
    ns: i64,
    key: &str,
    event: &StoredEventKey,
) -> rusqlite::Result<()> {
    let read_entry = |key: &str| {
        let select = "SELECT value, version FROM state WHERE ns = ?1 AND bucket = ?2 AND key = ?3";
        connection.query_row(select, (ns, BUCKET, key), |row| {
            <(Vec<u8>, i64)>::try_from(row)
        })
    };

    let inbox_key = event.inbox_key();
    let (value, version) = read_entry(key)?;
    let inbox = read_entry(&inbox_key).optional()?.map(|(value, _)| value);
    let Some(listed) = event.listed_in(&value, inbox.as_deref(), InboxPosition::Oldest) else {
        return Ok(());
    };

    let (new_entries, old_bytes) = match &inbox {
        Some(inbox) => (0, inbox_key.len() + inbox.len()),
        None => (1, 0),
    };
    connection.execute(
        "UPDATE buckets SET entries = entries + ?3, bytes = bytes + ?4 - ?5 WHERE ns = ?1 AND bucket = ?2",
        (ns, BUCKET, new_entries, inbox_key.len() + listed.len(), old_bytes),
    )?;
    connection.execute(
        "REPLACE INTO state (ns, bucket, key, value, version) VALUES (?1, ?2, ?3, ?4, ?5)",
        (ns, BUCKET, inbox_key, listed, version),
    )?;
    Ok(())
}
