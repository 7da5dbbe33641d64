//! Marks the time columns of a session outside UTC, where a time without a zone is not the same time in UTC.
//!
//! The mark is a prefix of the column's type, so journals keep it. The SDKs for Rust and JavaScript read it.

use crate::ResultSet;

const MARK: &str = "local ";
/// PostgreSQL's and MySQL's types for a date with a time.
const TIME_TYPES: [&str; 3] = ["datetime", "timestamp", "timestamptz"];

/// Whether this time zone of a session is UTC.
pub fn names_utc(zone: &str) -> bool {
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

/// Removes the marks, for a module that can't read them.
pub fn unmark(rows: &mut ResultSet) {
    for (_, type_name) in &mut rows.columns {
        if let Some(plain) = type_name.strip_prefix(MARK) {
            *type_name = plain.to_owned();
        }
    }
}
