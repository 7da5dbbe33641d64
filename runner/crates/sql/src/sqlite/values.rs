//! Parameters and columns. SQLite has five types, so a column's declared type decides the rest.

use rusqlite::Statement;
use rusqlite::types::{Null, ValueRef};
use serde::de::IgnoredAny;

use crate::{Error, Value};

/// Binds `?`, `?1` and `$1` by their number. SQLite itself numbers `$2` and `$1` in the order of their appearance.
pub(super) fn bind(
    statement: &mut Statement<'_>,
    parameters: &[Value],
    convert: impl Fn(rusqlite::Error) -> Error,
) -> Result<(), Error> {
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
            Value::Null => statement.raw_bind_parameter(index, Null),
            Value::Boolean(value) => statement.raw_bind_parameter(index, value),
            Value::Integer(value) | Value::Milliseconds(value) => {
                statement.raw_bind_parameter(index, value)
            }
            Value::Real(value) if value.is_nan() => {
                return Err(Error::Invalid(format!(
                    "parameter {number} is NaN, which SQLite does not have"
                )));
            }
            Value::Real(value) => statement.raw_bind_parameter(index, value),
            Value::Text(text) | Value::Json(text) | Value::Decimal(text) | Value::Time(text) => {
                statement.raw_bind_parameter(index, text)
            }
            Value::Bytes(bytes) => statement.raw_bind_parameter(index, bytes),
            Value::Texts(texts) => {
                statement.raw_bind_parameter(index, serde_json::json!(texts).to_string())
            }
        }
        .map_err(&convert)?;
    }

    match parameters.len() {
        given if given == count => Ok(()),
        given => Err(Error::Invalid(format!(
            "the statement takes {count} parameters, and got {given}"
        ))),
    }
}

/// The number in `?1` or `$1`, which must be from 1 to `count`.
fn placeholder_number(name: &str, count: usize) -> Result<usize, Error> {
    match name.strip_prefix(['$', '?']).map(str::parse) {
        Some(Ok(number)) if (1..=count).contains(&number) => Ok(number),
        _ => Err(Error::Invalid(format!(
            "expected placeholders ?, ?1 or $1, numbered from 1 without gaps, and got {name}"
        ))),
    }
}

/// The bytes that [`read`] would copy.
pub(super) fn length(value: ValueRef<'_>) -> usize {
    match value {
        ValueRef::Text(bytes) | ValueRef::Blob(bytes) => bytes.len(),
        ValueRef::Null | ValueRef::Integer(_) | ValueRef::Real(_) => 0,
    }
}

/// Converts a stored value by the column's `declared` type, which is in lower case. Any column can
/// hold any value, so a value that does not fit keeps its own type.
pub(super) fn read(value: ValueRef<'_>, declared: &str) -> Value {
    let base_type = declared.split(['(', ' ']).next().unwrap_or_default();

    match (value, base_type) {
        (ValueRef::Null, _) => Value::Null,
        (ValueRef::Integer(number @ (0 | 1)), "boolean" | "bool") => Value::Boolean(number == 1),
        (ValueRef::Integer(number), "decimal" | "numeric") => Value::Text(number.to_string()),
        (ValueRef::Real(number), "decimal" | "numeric") => Value::Text(number.to_string()),
        (ValueRef::Integer(number), "json" | "jsonb") => Value::Json(number.to_string()),
        (ValueRef::Real(number), "json" | "jsonb") if number.is_finite() => {
            Value::Json(number.to_string())
        }
        (ValueRef::Integer(number), _) => Value::Integer(number),
        (ValueRef::Real(number), _) => Value::Real(number),
        (ValueRef::Text(bytes), declared) => match str::from_utf8(bytes) {
            Ok(text)
                if declared.starts_with("json")
                    && serde_json::from_str::<IgnoredAny>(text).is_ok() =>
            {
                Value::Json(text.into())
            }
            Ok(text) => Value::Text(text.into()),
            Err(_) => Value::Bytes(bytes.into()),
        },
        (ValueRef::Blob(bytes), _) => Value::Bytes(bytes.into()),
    }
}
