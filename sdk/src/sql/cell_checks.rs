//! Fails the job if a column is read as a type which changes its value, at once or when it is written back.

use std::any::type_name;

use serde::de::IgnoredAny;
use serde_json::Value as AnyJson;

use super::times::RustDateTimeType;
use super::{Column, Json, Value};
use crate::steps::refuse_value;

/// Checks that either both or neither of a time and its `target` have a zone.
pub(super) fn check_time_outside_utc(column: &Column, text: &str, target: RustDateTimeType) {
    let name = &column.name;
    let is_timestamp = column.type_name.starts_with("timestamp");
    let has_zone = text.ends_with('Z');

    let lacks_zone = column.type_name == "datetime" || is_timestamp && !has_zone;
    if lacks_zone && target.is_instant() {
        let conversion = if is_timestamp {
            "COLUMN::timestamptz"
        } else {
            "cast(convert_tz(COLUMN, @@time_zone, '+00:00') as char) as COLUMN"
        };
        refuse_value(format!(
            "the column {name:?} has no time zone, and the session is not in UTC. Read and write it as a type without a zone, such \
             as NaiveDateTime. Or, if it holds the session's local times, select {conversion}. If it holds UTC, set \
             time_zone = \"UTC\" for the database"
        ));
    }
    if is_timestamp && has_zone && !target.is_instant() {
        refuse_value(format!(
            "the column {name:?} would be read in UTC as a type without a zone, but this session takes such a parameter for its \
             local time: read it as a type with a zone, such as DateTime<Utc>"
        ));
    }
}

/// Checks that a `T` for any JSON would write this value back unchanged.
pub(super) fn check_json<T>(column: &Column, value: &Value) {
    let name = &column.name;
    let target = type_name::<T>();
    let is_bare = target == type_name::<AnyJson>();
    let is_wrapped = target == type_name::<Json<AnyJson>>();
    // A number or a string in an `Option` is most likely a part of a document, as from `prefs->'age'`.
    let is_optional = target
        .strip_prefix("core::option::Option<")
        .is_some_and(|inner| inner.contains("::") && !inner.starts_with("alloc::"));

    let message = match value {
        Value::Json(text) if is_optional && text.trim() == "null" => format!(
            "JSON's null in the column {name:?} would be read as None, which is written back as SQL's NULL: read it without Option, \
             or cast the column to text and read Option<sql::Json<_>>"
        ),
        Value::Null if is_wrapped || is_bare && is_json(column, value) => format!(
            "SQL's NULL in the column {name:?} would be read as JSON's null, and sql::Json writes it back as that: read it as an Option"
        ),
        Value::Text(_) if is_bare && is_json(column, value) => format!(
            "the column {name:?} has JSON as text, which serde_json::Value would read as one string: read it as sql::Json<_> to \
             parse it, or as String"
        ),
        _ => return,
    };
    refuse_value(message);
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
