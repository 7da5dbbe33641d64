//! Parameters and columns. SQLite has five types, so a column's declared type decides the rest.

use rusqlite::Statement;
use rusqlite::types::{Null, ValueRef};
use serde::de::IgnoredAny;

use crate::{SqlDriverError, SqlValue};

/// Binds `?`, `?1` and `$1` by their number. SQLite itself numbers `$2` and `$1` in the order of their appearance.
pub(super) fn bind(
    statement: &mut Statement<'_>,
    parameters: &[SqlValue],
    convert: impl Fn(rusqlite::Error) -> SqlDriverError,
) -> Result<(), SqlDriverError> {
    let count = statement.parameter_count();
    for index in 1..=count {
        let number = match statement.parameter_name(index) {
            None => index,
            Some(name) => placeholder_number(name, count)?,
        };
        let Some(value) = parameters.get(number - 1) else {
            break;
        };

        match value {
            SqlValue::Null => statement.raw_bind_parameter(index, Null),
            SqlValue::Boolean(value) => statement.raw_bind_parameter(index, value),
            SqlValue::Integer(value) | SqlValue::Milliseconds(value) => {
                statement.raw_bind_parameter(index, value)
            }
            SqlValue::Real(value) if value.is_nan() => {
                return Err(SqlDriverError::Invalid(format!(
                    "parameter {number} is NaN, which SQLite does not have"
                )));
            }
            SqlValue::Real(value) => statement.raw_bind_parameter(index, value),
            SqlValue::Text(text)
            | SqlValue::Json(text)
            | SqlValue::Decimal(text)
            | SqlValue::Time(text) => statement.raw_bind_parameter(index, text),
            SqlValue::Bytes(bytes) => statement.raw_bind_parameter(index, bytes),
            SqlValue::Texts(texts) => {
                statement.raw_bind_parameter(index, serde_json::json!(texts).to_string())
            }
        }
        .map_err(&convert)?;
    }

    match parameters.len() {
        given if given == count => Ok(()),
        given => Err(SqlDriverError::Invalid(format!(
            "the statement takes {count} parameters, and got {given}"
        ))),
    }
}

/// The number in `?1` or `$1`, which must be from 1 to `count`.
fn placeholder_number(name: &str, count: usize) -> Result<usize, SqlDriverError> {
    match name.strip_prefix(['$', '?']).map(str::parse) {
        Some(Ok(number)) if (1..=count).contains(&number) => Ok(number),
        _ => Err(SqlDriverError::Invalid(format!(
            "expected placeholders ?, ?1 or $1, numbered from 1 without gaps, and got {name}"
        ))),
    }
}

/// The bytes that [`decode`] would copy.
pub(super) fn copied_bytes(value: ValueRef<'_>) -> usize {
    match value {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.len(),
        ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => 0,
    }
}

/// Converts a stored value by the column's `declared` type, which is in lower case. Any column can
/// hold any value, so a value that does not fit keeps its own type.
pub(super) fn decode(value: ValueRef<'_>, declared: &str) -> SqlValue {
    let base_type = declared.split(['(', ' ']).next().unwrap_or_default();

    match (value, base_type) {
        (ValueRef::Null, _) => SqlValue::Null,
        (ValueRef::Integer(number @ (0 | 1)), "boolean" | "bool") => SqlValue::Boolean(number == 1),
        (ValueRef::Integer(number), "decimal" | "numeric") => SqlValue::Text(number.to_string()),
        (ValueRef::Real(number), "decimal" | "numeric") => SqlValue::Text(number.to_string()),
        (ValueRef::Integer(number), "json" | "jsonb") => SqlValue::Json(number.to_string()),
        (ValueRef::Real(number), "json" | "jsonb") if number.is_finite() => {
            SqlValue::Json(number.to_string())
        }
        (ValueRef::Integer(number), _) => SqlValue::Integer(number),
        (ValueRef::Real(number), _) => SqlValue::Real(number),
        (ValueRef::Text(bytes), declared) => match str::from_utf8(bytes) {
            Ok(text)
                if declared.starts_with("json")
                    && serde_json::from_str::<IgnoredAny>(text).is_ok() =>
            {
                SqlValue::Json(text.into())
            }
            Ok(text) => SqlValue::Text(text.into()),
            Err(_) => SqlValue::Bytes(bytes.into()),
        },
        (ValueRef::Blob(bytes), _) => SqlValue::Bytes(bytes.into()),
    }
}
