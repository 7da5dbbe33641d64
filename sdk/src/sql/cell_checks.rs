//! Recognises a column that is read as a type which changes its value, at once or when it is written back.

use std::any::type_name;

use serde::de::IgnoredAny;
use serde_json::Value as AnyJson;

use super::times::RustDateTimeType;
use super::{Column, Json, Value};
use crate::log;

const LOCAL_DATETIME_ERROR: &str = "it has no time zone, and the session is not in UTC. Read and write it as a type without a \
    zone, such as NaiveDateTime. Or, if it holds the session's local times, select \
    cast(convert_tz(COLUMN, @@time_zone, '+00:00') as char) as COLUMN. If it holds UTC, set time_zone = \"UTC\" for the database";

/// Checks that either both or neither of a time and its `target` have a zone.
///
/// MySQL stores an instant in a `DATETIME` in the session's zone, so that read is an error. PostgreSQL stores it in a `timestamp`
/// in UTC, so only times from other writers may be off.
pub(super) fn check_time_outside_utc(
    column: &Column,
    text: &str,
    target: RustDateTimeType,
) -> Result<(), &'static str> {
    let name = &column.name;
    let is_timestamp = column.type_name.starts_with("timestamp");
    let has_zone = text.ends_with('Z');

    if column.type_name == "datetime" && target.is_instant() {
        return Err(LOCAL_DATETIME_ERROR);
    }
    if is_timestamp && !has_zone && target.is_instant() {
        log::warn_once(&format!(
            "the column {name:?} has no time zone and was read as UTC, but this session's now() is in another zone: select \
             COLUMN at time zone 'UTC' as COLUMN if it holds UTC. If it holds local times, select COLUMN::timestamptz, and write \
             and compare with $1::timestamptz"
        ));
    }
    if is_timestamp && has_zone && !target.is_instant() {
        log::warn_once(&format!(
            "the column {name:?} was read in UTC as a type without a zone, but this session takes such a parameter for its \
             local time: read it as a type with a zone, such as DateTime<Utc>"
        ));
    }
    Ok(())
}

/// Warns if `T` is a type for any JSON, and would write this value back as another one.
pub(super) fn warn_of_changed_json<T>(column: &Column, value: &Value) {
    let name = &column.name;
    let target = type_name::<T>();
    let is_bare = target == type_name::<AnyJson>();
    let is_wrapped = target == type_name::<Json<AnyJson>>();
    let is_optional =
        target == type_name::<Option<AnyJson>>() || target == type_name::<Option<Json<AnyJson>>>();

    let warning = match value {
        Value::Json(text) if is_optional && text.trim() == "null" => format!(
            "JSON's null in the column {name:?} was read as None, which is written back as SQL's NULL: read it without Option, \
             or cast the column to text and read Option<sql::Json<_>>"
        ),
        Value::Null if is_wrapped || is_bare && is_json(column, value) => format!(
            "SQL's NULL in the column {name:?} was read as JSON's null, and sql::Json writes it back as that: read it as an Option"
        ),
        Value::Text(_) if is_bare && is_json(column, value) => format!(
            "the column {name:?} has JSON as text, which serde_json::Value has read as one string: read it as sql::Json<_> to \
             parse it, or as String"
        ),
        _ => return,
    };
    log::warn_once(&warning);
}

/// SQLite and MariaDB often keep JSON as text, so an object or an array counts there too.
pub(super) fn is_json(column: &Column, value: &Value) -> bool {
    match value {
        Value::Json(_) => true,
        Value::Text(text) if text.starts_with(['{', '[']) => {
            serde_json::from_str::<IgnoredAny>(text).is_ok()
        }
        _ => column.type_name.starts_with("json"),
    }
}
