//! Passes a statement to the runner, and takes its answer, in a module.

use super::{Column, Rows, SqlError, Value};
use crate::bindings::hourhand::job::sql::{self, DbError, Error};
use crate::host;

/// Converts between the two enums of values, which have the same cases.
macro_rules! converted {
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

pub(crate) fn exchange(
    database: &str,
    statement: &str,
    parameters: Vec<Value>,
) -> Result<Rows, SqlError> {
    use sql::Value as WitValue;

    match sql::run(
        database,
        statement,
        &converted!(parameters, Value => WitValue),
    ) {
        Ok(rows) => Ok(Rows {
            columns: rows
                .columns
                .into_iter()
                .map(|(name, type_name)| Column { name, type_name })
                .collect(),
            values: converted!(rows.values, WitValue => Value),
            changed: rows.changed,
            last_id: rows.last_id,
        }),
        Err(Error::Refused(refusal)) => Err(host::refused(refusal).into()),
        Err(Error::Failed(DbError {
            sqlstate,
            code,
            message,
            constraint_name,
        })) => Err(SqlError::Failed {
            sqlstate,
            code,
            message,
            constraint: constraint_name,
        }),
    }
}
