//! Runs a `.sql` handler: sends its statements in order, and writes its result.

mod binding;

use std::collections::BTreeSet;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use hourhand_sql::{
    DatabaseAccess, OversizeResultPolicy, ResultSet, SqlDialect, SqlDriverError, SqlValue,
    Statement, StatementPrepareChecker,
};
use serde::ser::{Serialize, Serializer};
use serde_json::value::RawValue;

use super::bindings::GuestCallResult;
use super::bindings::hourhand::job::types::Failure;
use super::direct::GuestCopyLimitError;
use super::guest::GuestInstanceData;
use crate::capabilities::sql::{self, StatementError};
use crate::module::script::{self, SqlScript, SqlScriptStatement};
use crate::{GuestJob, HandlerFileFormat, SqlScriptCheckError};

/// A statement that the database could not prepare.
pub struct StatementPrepareFailure {
    pub error: SqlDriverError,
    /// `LINE: message`
    pub text: String,
}

pub(super) async fn run(
    guest: &mut GuestInstanceData,
    script: &SqlScript,
    job: &GuestJob,
    output_bytes: usize,
) -> GuestCallResult {
    let retry = |message| Ok(Err(Failure::retry(message, None)));
    let file = |guest: &GuestInstanceData| HandlerFileFormat::Sql.file_name(guest.module.name());

    let [grant] = &guest.capabilities.grants().sql[..] else {
        return retry(format!(
            "{} needs exactly one database in {}",
            file(guest),
            guest.manifest_file()
        ));
    };
    let grant = grant.clone();

    let known_dialect = sql::dialect(guest, &grant).or_else(|| script::configured_dialect(&grant));
    let (dialect, parsed_statements) = match script.statements_for(known_dialect, grant.access) {
        Ok(parsed_statements) => parsed_statements,
        Err(reason) => return retry(format!("{}: {reason}", file(guest))),
    };
    let parameters = match binding::bind_parameters(parsed_statements, dialect, job) {
        Ok(parameters) => parameters,
        Err(message) => return Ok(Err(Failure::Decode(format!("{}: {message}", file(guest))))),
    };

    if let Some(message) =
        known_dialect.and_then(|dialect| script::miscompared_time(parsed_statements, dialect))
    {
        return Ok(Err(Failure::Permanent(format!(
            "{}: {message}",
            file(guest)
        ))));
    }

    let statements: Vec<_> = parsed_statements
        .iter()
        .zip(&parameters)
        .map(|(parsed, parameters)| Statement {
            parameters,
            ..parsed.statement()
        })
        .collect();
    // Rows that are the purpose of the job, or the only trace of deleted ones, must not get lost.
    let needs_rows = grant.access == DatabaseAccess::Read
        || parsed_statements
            .last()
            .is_some_and(|last| last.returns_changes);

    let mut changed = 0_u64;
    let mut last_rows = ResultSet::default();
    for (index, (parsed, statement)) in parsed_statements.iter().zip(&statements).enumerate() {
        // Free the previous rows before the next ones arrive.
        drop(last_rows);

        let is_last = index + 1 == statements.len();
        let oversize = if !is_last {
            OversizeResultPolicy::AlwaysDropRows
        } else if needs_rows {
            OversizeResultPolicy::Fail
        } else {
            OversizeResultPolicy::DropRows
        };
        let statement = Statement {
            file: &statements,
            ..*statement
        };

        last_rows = match sql::run_statement(guest, grant.name.as_str(), statement, oversize).await
        {
            Ok(rows) => rows,
            Err(StatementError::Trap(trap)) => return Err(trap),
            Err(error) => {
                let cause = match error {
                    StatementError::InvalidInFile { index, .. } => &parsed_statements[index],
                    _ => parsed,
                };
                let message = message_with_names(&error, cause, dialect);
                return retry(format!("{}:{}: {message}", file(guest), cause.line));
            }
        };
        changed = changed.saturating_add(last_rows.changed);
    }

    match result_json(changed, &last_rows, output_bytes)? {
        Some(json) => Ok(Ok(json)),
        // With `autocommit` it has committed, and a retry would write again.
        None if needs_rows && grant.access != DatabaseAccess::Autocommit => {
            Err(GuestCopyLimitError.into())
        }
        None => {
            guest.log.warn(
                "the result has no rows: the last statement returned too many, or several sets of them",
            );
            let json = format!("{{\"changed\":{changed},\"rows_dropped\":true}}");
            Ok(Ok(json.into_bytes()))
        }
    }
}

impl SqlScript {
    /// Prepares the statements that a job would send. Returns their errors.
    ///
    /// # Errors
    /// Why the rest cannot be prepared, as after the loss of the connection.
    pub async fn prepare(
        &self,
        checker: &mut StatementPrepareChecker,
        access: DatabaseAccess,
    ) -> Result<Vec<StatementPrepareFailure>, SqlScriptCheckError> {
        let (dialect, parsed_statements) = self
            .statements_for(Some(checker.dialect), access)
            .map_err(SqlScriptCheckError)?;
        let statements =
            Vec::from_iter(parsed_statements.iter().map(SqlScriptStatement::statement));

        let mut errors = Vec::new();
        for (index, parsed) in parsed_statements.iter().enumerate() {
            let earlier = &statements[..index];
            match checker.prepare(statements[index], earlier, access).await {
                Ok(()) => {}
                Err(
                    error @ (SqlDriverError::ConnectionLost(_) | SqlDriverError::Unavailable(_)),
                ) => {
                    return Err(SqlScriptCheckError(error.to_string()));
                }
                Err(error) => {
                    let text = format!(
                        "{}: {}",
                        parsed.line,
                        message_with_names(&error, parsed, dialect)
                    );
                    errors.push(StatementPrepareFailure { error, text });
                }
            }
        }
        Ok(errors)
    }
}

/// The message with the file's `:name`s in place of numbers and placeholders, which a file cannot have.
fn message_with_names(
    error: &impl ToString,
    parsed: &SqlScriptStatement,
    dialect: SqlDialect,
) -> String {
    let mut message = error.to_string().replace("$n::", ":name::");
    let is_parameter_in_ddl = message.contains("syntax")
        && !parsed.name_ranges.is_empty()
        && parsed.statement().starts_with(dialect, "create alter drop");
    if is_parameter_in_ddl {
        message += ": a :name is sent as a parameter, which DDL does not take";
    }

    for advice in [
        "placeholders ?, ?1 or $1, numbered from 1 without gaps",
        "the placeholder ?",
    ] {
        message = message.replace(advice, "a key of the payload, such as :id");
    }

    for (number, name) in (1..).zip(&parsed.name_ranges) {
        let name = &parsed.text[name.clone()];
        message = message
            .replace(&format!("(parameter {number})"), &format!("({name})"))
            .replace(&format!("parameter {number} "), &format!("{name} "))
            .replace(&format!("parameter ${number}:"), &format!("{name}:"))
            .replace(&format!("\"${number}\""), &format!("\"{name}\""));
    }
    message
}

/// The key of each column in the result. Columns of one name become `id`, `id:2` and so on.
fn column_keys(rows: &ResultSet) -> Vec<String> {
    let mut taken = BTreeSet::new();
    let unique_key = |(name, _): &(String, String)| {
        let mut key = name.clone();
        let mut number = 1;
        while !taken.insert(key.clone()) {
            number += 1;
            key = format!("{name}:{number}");
        }
        key
    };
    rows.columns.iter().map(unique_key).collect()
}

/// `{"changed":N}`, with `"rows"` if the last statement has columns. `None` if the rows don't fit.
fn result_json(
    changed: u64,
    rows: &ResultSet,
    output_bytes: usize,
) -> wasmtime::Result<Option<Vec<u8>>> {
    let mut json = format!("{{\"changed\":{changed}").into_bytes();
    if !rows.columns.is_empty() {
        let keys = column_keys(rows);
        json.extend(b",\"rows\":[");
        for (index, row) in rows.values.chunks(rows.columns.len()).enumerate() {
            if index > 0 {
                json.push(b',');
            }
            let fields = keys.iter().zip(row.iter().map(SqlValueAsJson));
            serde_json::Serializer::new(&mut json).collect_map(fields)?;

            // Each row repeats the names of the columns, so the result can be much larger than the answer.
            if json.len() + "]}".len() > output_bytes {
                return Ok(None);
            }
        }
        json.push(b']');
    }
    json.push(b'}');

    Ok((!rows.is_dropped).then_some(json))
}

struct SqlValueAsJson<'a>(&'a SqlValue);

impl Serialize for SqlValueAsJson<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self.0 {
            SqlValue::Null => serializer.serialize_none(),
            SqlValue::Boolean(value) => value.serialize(serializer),
            SqlValue::Integer(value) | SqlValue::Milliseconds(value) => value.serialize(serializer),
            SqlValue::Real(value) if value.is_finite() => value.serialize(serializer),
            SqlValue::Real(value) => serializer.collect_str(value),
            SqlValue::Text(text) | SqlValue::Decimal(text) | SqlValue::Time(text) => {
                text.serialize(serializer)
            }
            SqlValue::Bytes(bytes) => BASE64_STANDARD.encode(bytes).serialize(serializer),
            SqlValue::Json(text) => match serde_json::from_str::<&RawValue>(text) {
                Ok(json) => json.serialize(serializer),
                Err(_) => text.serialize(serializer),
            },
            SqlValue::Texts(texts) => texts.serialize(serializer),
        }
    }
}
