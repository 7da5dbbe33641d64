//! Marks the time columns of a session outside UTC, where a time without a zone is not the same time in UTC.
//!
//! The mark is a prefix of the column's type, so journals keep it. `sdk/src/sql/exchange.rs` reads it.

use crate::ResultSet;

const MARK: &str = "local ";
/// PostgreSQL's and MySQL's types for a date with a time.
const TIME_TYPES: [&str; 3] = ["datetime", "timestamp", "timestamptz"];

/// Whether this time zone of a session is UTC.
pub(crate) fn names_utc(zone: &str) -> bool {
    let name = zone.strip_prefix("Etc/").unwrap_or(zone);
    ["+00:00", "-00:00", "UTC", "GMT"]
        .iter()
        .any(|utc| name.eq_ignore_ascii_case(utc))
}

pub(crate) fn mark(rows: &mut ResultSet) {
    for (_, type_name) in &mut rows.columns {
        if TIME_TYPES.contains(&type_name.trim_end_matches("[]")) {
            type_name.insert_str(0, MARK);
        }
    }
}

/// The type of a marked column; `None` for any other column.
pub fn without_mark(type_name: &str) -> Option<&str> {
    type_name.strip_prefix(MARK)
}
