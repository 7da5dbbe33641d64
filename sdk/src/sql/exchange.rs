//! Passes a statement from WebAssembly to the runner, and reads the result.

use super::{Column, Rows, SqlError, Value};
use crate::bindings::hourhand::job::sql::{self, DbError, Error};
use crate::host;

/// Begins the type of a time column in a session outside UTC. A module gets it because it declares `checks_local_times`.
const LOCAL_MARK: &str = "local ";

/// Converts a list between the SDK's `Value` and that of the bindings, which has the same variants.
macro_rules! convert_values {
    ($values:expr, $from:ident => $to:ident) => {
        Vec::from_iter($values.into_iter().map(|value| match value {
            $from::Null => $to::Null,
            $from::Boolean(value) => $to::Boolean(value),
            $from::Integer(value) => $to::Integer(value),
            $from::Real(value) => $to::Real(value),
            $from::Text(value) => $to::Text(value),
            $from::Bytes(value) => $to::Bytes(value),
            $from::Json(value) => $to::Json(value),
            $from::Texts(value) => $to::Texts(value),
        }))
    };
}

/// Runs a statement through the runner.
pub(crate) fn exchange(
    database: &str,
    statement: &str,
    parameters: Vec<Value>,
) -> Result<Rows, SqlError> {
    use sql::Value as WitValue;

    let parameters = convert_values!(parameters, Value => WitValue);
    let rows = sql::run(database, statement, &parameters).map_err(from_wit_error)?;

    let mut columns = Vec::with_capacity(rows.columns.len());
    let mut is_outside_utc = false;
    for (name, mut type_name) in rows.columns {
        if let Some(plain) = type_name.strip_prefix(LOCAL_MARK) {
            type_name = plain.to_owned();
            is_outside_utc = true;
        }
        columns.push(Column { name, type_name });
    }

    Ok(Rows {
        columns,
        is_outside_utc,
        values: convert_values!(rows.values, WitValue => Value),
        changed: rows.changed,
        last_id: rows.last_id,
    })
}

fn from_wit_error(error: Error) -> SqlError {
    match error {
        Error::Refused(refusal) => host::refused(refusal).into(),
        Error::Failed(DbError {
            sqlstate,
            code,
            message,
            constraint_name,
        }) => SqlError::Failed {
            sqlstate,
            code,
            message,
            constraint: constraint_name,
        },
    }
}
