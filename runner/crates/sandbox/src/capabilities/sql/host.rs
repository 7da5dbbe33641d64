//! The host function of `hourhand:job/sql`, and the way of a statement to the outside.

use std::sync::Arc;

use futures_util::FutureExt;
use hourhand_core::outcome::capped;
use hourhand_sql::{
    ANSWER_BYTES_MAX, DatabaseAccess, DatabaseGrant, DbError, OversizeResultPolicy, ResultSet,
    SqlCallError, SqlDialect, SqlValue, Statement, StatementLimits, local_times,
};

use super::log::{self, StatementResult};
use crate::attempt::bindings::hourhand::job::sql as wit;
use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::attempt::checkpoint::interrupt_at_deadline;
use crate::attempt::direct::{record, variant};
use crate::attempt::guest::GuestInstanceData;
use crate::capabilities::HostLinkers;
use crate::capabilities::gateway::{LiveServices, ReplayServices, ReplayableCall};
use crate::capabilities::host::NAME_SHOWN_BYTES;
use crate::journal::JournalRecorder;
use crate::limits::host_usage::reserve_reply_buffer;

variant!(wit::Value {
    Null,
    Boolean(value),
    Integer(value),
    Real(value),
    Text(value),
    Bytes(value),
    Json(value),
    Texts(value)
});
record!(wit::Rows {
    columns,
    values,
    changed,
    last_id
});
record!(wit::DbError {
    sqlstate,
    code,
    message,
    constraint_name
});
variant!(wit::Error { Refused(refusal), Failed(error) });

/// Why a statement has no rows.
#[derive(Debug, thiserror::Error)]
pub(crate) enum StatementError {
    /// The manifest does not grant the database.
    #[error("{0}")]
    Denied(String),
    #[error("{0}")]
    Limit(String),
    #[error("{0}")]
    Invalid(String),
    /// Because of another statement of a file.
    #[error("{reason}")]
    InvalidInFile { index: usize, reason: String },
    /// This attempt has no database, or its journal has no answer.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Failed(DbError),
    /// The handler must not go on. This is its trap.
    #[error("{0}")]
    Trap(wasmtime::Error),
}

impl From<SqlCallError> for StatementError {
    fn from(error: SqlCallError) -> Self {
        match error {
            SqlCallError::Failed(error) => Self::Failed(error),
            SqlCallError::Limit(reason) => Self::Limit(reason),
            SqlCallError::Invalid(reason) => Self::Invalid(reason),
            SqlCallError::InvalidInFile { index, reason } => Self::InvalidInFile { index, reason },
            SqlCallError::AttemptEnded => Self::Trap(error.into()),
        }
    }
}

pub(crate) fn link(linkers: &mut HostLinkers) -> wasmtime::Result<()> {
    linkers.add("sql", "run", run_for_guest)
}

async fn run_for_guest(
    guest: &mut GuestInstanceData,
    (database, text, parameters): (String, String, Vec<wit::Value>),
) -> wasmtime::Result<Result<wit::Rows, wit::Error>> {
    let parameters: Vec<SqlValue> = parameters.into_iter().map(SqlValue::from).collect();
    let statement = Statement {
        parameters: &parameters,
        ..Statement::new(&text)
    };

    let activity = Arc::clone(&guest.activity);
    let answer = run_statement(guest, &database, statement, OversizeResultPolicy::Fail).map(Ok);

    let error = match interrupt_at_deadline(&activity.clock, answer).await? {
        Ok(mut rows) => {
            let mut handlers = guest.module.declared().iter();
            if !handlers.any(|handler| handler.checks_local_times) {
                local_times::unmark(&mut rows);
            }
            return Ok(Ok(guest_rows(rows)));
        }
        Err(error) => error,
    };

    let guest_error = match error {
        StatementError::Trap(trap) => return Err(trap),
        StatementError::Denied(reason) => wit::Error::Refused(Refusal::Denied(reason)),
        StatementError::Limit(reason) => wit::Error::Refused(Refusal::Limit(reason)),
        StatementError::Invalid(reason) | StatementError::InvalidInFile { reason, .. } => {
            wit::Error::Refused(Refusal::Invalid(reason))
        }
        StatementError::Unavailable(reason) => wit::Error::Refused(Refusal::Unavailable(reason)),
        StatementError::Failed(error) => wit::Error::Failed(wit::DbError {
            sqlstate: error.sqlstate,
            code: error.code,
            message: error.message,
            constraint_name: error.constraint,
        }),
    };
    Ok(Err(guest_error))
}

fn guest_rows(rows: ResultSet) -> wit::Rows {
    wit::Rows {
        columns: rows.columns,
        values: rows.values.into_iter().map(wit::Value::from).collect(),
        changed: rows.changed,
        last_id: rows.last_id,
    }
}

/// The kind of a database, if this attempt can reach it.
pub(crate) fn dialect(guest: &GuestInstanceData, grant: &DatabaseGrant) -> Option<SqlDialect> {
    guest.capabilities.gateway.sql_dialect(grant)
}

/// Runs a statement within the attempt's grants and limits.
pub(crate) async fn run_statement(
    guest: &mut GuestInstanceData,
    database: &str,
    statement: Statement<'_>,
    oversize: OversizeResultPolicy,
) -> Result<ResultSet, StatementError> {
    let answer = send_statement(guest, database, statement, oversize).await;

    // A refusal explains why the attempt fails, if it does.
    match &answer {
        Err(StatementError::Denied(reason)) => {
            guest.capabilities.last_denial = Some(reason.clone())
        }
        Err(StatementError::Limit(reason)) => {
            guest.capabilities.last_limit_refusal = Some(reason.clone())
        }
        _ => {}
    }
    answer
}

async fn send_statement(
    guest: &mut GuestInstanceData,
    database: &str,
    statement: Statement<'_>,
    oversize: OversizeResultPolicy,
) -> Result<ResultSet, StatementError> {
    let gateway = Arc::clone(&guest.capabilities.gateway);
    let grants = &gateway.grants.sql;
    let Some(grant) = grants.iter().find(|grant| grant.name.as_str() == database) else {
        return Err(StatementError::Denied(denial_message(
            database,
            &guest.manifest_file(),
        )));
    };

    // The host holds the statement for as long as the database takes.
    reserve_reply_buffer(guest, log::statement_bytes(statement) as u64)
        .map_err(StatementError::Trap)?;

    let bytes_max = guest.memory.limit_bytes().min(ANSWER_BYTES_MAX as u64) as usize;
    let mut call = SqlStatementCall {
        grant,
        limits: StatementLimits {
            deadline: guest.activity.clock.deadline(),
            bytes_max,
            oversize,
        },
        journal_index: None,
    };

    guest
        .activity
        .begin_statement(grant.access == DatabaseAccess::Write);
    let answer = gateway.call(&mut call, statement).await;
    guest.activity.end_statement();

    let rows = answer??;
    reserve_reply_buffer(guest, log::rows_bytes(&rows) as u64).map_err(StatementError::Trap)?;
    Ok(rows)
}

pub(super) fn denial_message(database: &str, manifest: &str) -> String {
    let name = capped(database.to_owned(), NAME_SHOWN_BYTES);
    let is_bare_key = name
        .bytes()
        .all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte));
    let key = if is_bare_key && !name.is_empty() {
        name.clone()
    } else {
        format!("{name:?}")
    };

    format!(
        "the database {name:?} needs {manifest}: [allow] sql = {{ {key} = \"read\" }}, or \"write\""
    )
}

/// One statement. An error of the database is an answer, so journals have it.
struct SqlStatementCall<'a> {
    grant: &'a DatabaseGrant,
    limits: StatementLimits,
    /// `None` if the journal is full.
    journal_index: Option<usize>,
}

impl<'a> ReplayableCall for SqlStatementCall<'a> {
    type Request = Statement<'a>;
    type Answer = StatementResult;
    type Error = StatementError;

    /// The executor counts statements.
    fn admit(&mut self, _: &Statement<'a>) -> Result<(), StatementError> {
        Ok(())
    }

    fn record_request(
        &mut self,
        statement: &Statement<'a>,
        recorder: &Arc<JournalRecorder>,
    ) -> Result<(), StatementError> {
        self.journal_index = log::record_statement(recorder, self.grant.name.as_str(), *statement);
        Ok(())
    }

    async fn call_live(
        &mut self,
        statement: Statement<'a>,
        live: &LiveServices,
    ) -> Result<StatementResult, StatementError> {
        let Some(executor) = &live.sql else {
            let reason = format!("the database {} is not available here", self.grant.name);
            return Err(StatementError::Unavailable(reason));
        };
        Ok(executor.run(self.grant, statement, self.limits).await)
    }

    fn record_answer(&mut self, answer: &StatementResult, recorder: &JournalRecorder) {
        if let Some(index) = self.journal_index {
            log::record_answer(recorder, index, answer);
        }
    }

    async fn replay(
        &mut self,
        _: Statement<'a>,
        replay: &ReplayServices,
    ) -> Result<StatementResult, StatementError> {
        match log::replay(&replay.recorder, self.journal_index)
            .map_err(StatementError::Unavailable)?
        {
            Some(answer) => Ok(answer),
            None => std::future::pending().await,
        }
    }
}

impl From<wit::Value> for SqlValue {
    fn from(parameter: wit::Value) -> Self {
        match parameter {
            wit::Value::Null => Self::Null,
            wit::Value::Boolean(value) => Self::Boolean(value),
            wit::Value::Integer(value) => Self::Integer(value),
            wit::Value::Real(value) => Self::Real(value),
            wit::Value::Text(value) => Self::Text(value),
            wit::Value::Bytes(value) => Self::Bytes(value),
            wit::Value::Json(value) => Self::from_module_json(value),
            wit::Value::Texts(value) => Self::Texts(value),
        }
    }
}

impl From<SqlValue> for wit::Value {
    fn from(cell: SqlValue) -> Self {
        match cell {
            SqlValue::Null => Self::Null,
            SqlValue::Boolean(value) => Self::Boolean(value),
            SqlValue::Integer(value) | SqlValue::Milliseconds(value) => Self::Integer(value),
            SqlValue::Real(value) => Self::Real(value),
            SqlValue::Text(value) | SqlValue::Decimal(value) | SqlValue::Time(value) => {
                Self::Text(value)
            }
            SqlValue::Bytes(value) => Self::Bytes(value),
            SqlValue::Json(value) => Self::Json(value),
            SqlValue::Texts(value) => Self::Texts(value),
        }
    }
}
