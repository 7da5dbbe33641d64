//! The host function of `hourhand:job/sql`, and the way of a statement to the outside.

use std::sync::Arc;

use hourhand_core::outcome::capped;
use hourhand_sql::{
    ANSWER_BYTES_MAX, Bounds, CallError, DbError, Dialect, Excess, Grant, Rows, Statement, Value,
};

use super::log::{self, Answer};
use crate::attempt::bindings::hourhand::job::sql as wit;
use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::attempt::direct::{record, variant};
use crate::attempt::guest::GuestState;
use crate::capabilities::Linkers;
use crate::capabilities::host::NAME_SHOWN_BYTES;
use crate::capabilities::outside::{Call, Live, Replay};
use crate::journal::Recorder;
use crate::limits::host_usage::reserve_answer;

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
    /// This run has no database, or its journal has no answer.
    #[error("{0}")]
    Unavailable(String),
    #[error("{0}")]
    Failed(DbError),
    /// The handler must not go on. This is its trap.
    #[error("{0}")]
    Ends(wasmtime::Error),
}

impl From<CallError> for StatementError {
    fn from(error: CallError) -> Self {
        match error {
            CallError::Failed(error) => Self::Failed(error),
            CallError::Limit(reason) => Self::Limit(reason),
            CallError::Invalid(reason) => Self::Invalid(reason),
            CallError::Ends => Self::Ends(error.into()),
        }
    }
}

pub(crate) fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
    linkers.add("sql", "run", run_for_guest)
}

async fn run_for_guest(
    guest: &mut GuestState,
    (database, text, parameters): (String, String, Vec<wit::Value>),
) -> wasmtime::Result<Result<wit::Rows, wit::Error>> {
    let parameters: Vec<Value> = parameters.into_iter().map(Value::from).collect();
    let statement = Statement {
        parameters: &parameters,
        ..Statement::of(&text)
    };

    let error = match run(guest, &database, statement, Excess::Refused).await {
        Ok(rows) => return Ok(Ok(guest_rows(rows))),
        Err(error) => error,
    };

    let guest_error = match error {
        StatementError::Ends(trap) => return Err(trap),
        StatementError::Denied(reason) => wit::Error::Refused(Refusal::Denied(reason)),
        StatementError::Limit(reason) => wit::Error::Refused(Refusal::Limit(reason)),
        StatementError::Invalid(reason) => wit::Error::Refused(Refusal::Invalid(reason)),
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

fn guest_rows(rows: Rows) -> wit::Rows {
    wit::Rows {
        columns: rows.columns,
        values: rows.values.into_iter().map(wit::Value::from).collect(),
        changed: rows.changed,
        last_id: rows.last_id,
    }
}

/// The kind of a database, if this run can reach it.
pub(crate) fn dialect(guest: &GuestState, grant: &Grant) -> Option<Dialect> {
    guest.capabilities.outside.sql_dialect(grant)
}

/// Runs a statement within the attempt's grants and limits.
pub(crate) async fn run(
    guest: &mut GuestState,
    database: &str,
    statement: Statement<'_>,
    excess: Excess,
) -> Result<Rows, StatementError> {
    let answer = send(guest, database, statement, excess).await;

    // A refusal explains why the attempt fails, if it does.
    match &answer {
        Err(StatementError::Denied(reason)) => guest.capabilities.denial = Some(reason.clone()),
        Err(StatementError::Limit(reason)) => guest.capabilities.limit = Some(reason.clone()),
        _ => {}
    }
    answer
}

async fn send(
    guest: &mut GuestState,
    database: &str,
    statement: Statement<'_>,
    excess: Excess,
) -> Result<Rows, StatementError> {
    let outside = Arc::clone(&guest.capabilities.outside);
    let grants = &outside.grants.sql;
    let Some(grant) = grants.iter().find(|grant| grant.name.as_str() == database) else {
        return Err(StatementError::Denied(denial(database, &guest.manifest())));
    };

    // The host holds the statement for as long as the database takes.
    reserve_answer(guest, log::statement_bytes(statement) as u64).map_err(StatementError::Ends)?;

    let bytes_max = guest.memory.limit_bytes().min(ANSWER_BYTES_MAX as u64) as usize;
    let mut call = Run {
        grant,
        bounds: Bounds {
            deadline: guest.deadline,
            bytes_max,
            excess,
        },
        place: None,
    };
    let rows = outside.call(&mut call, statement).await??;

    reserve_answer(guest, log::rows_bytes(&rows) as u64).map_err(StatementError::Ends)?;
    Ok(rows)
}

fn denial(database: &str, manifest: &str) -> String {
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
struct Run<'a> {
    grant: &'a Grant,
    bounds: Bounds,
    /// `None` if the journal is full.
    place: Option<usize>,
}

impl<'a> Call for Run<'a> {
    type Request = Statement<'a>;
    type Answer = Answer;
    type Error = StatementError;

    /// The peer counts statements.
    fn admit(&mut self, _: &Statement<'a>) -> Result<(), StatementError> {
        Ok(())
    }

    fn record_request(
        &mut self,
        statement: &Statement<'a>,
        recorder: &Arc<Recorder>,
    ) -> Result<(), StatementError> {
        self.place = log::record_statement(recorder, self.grant.name.as_str(), *statement);
        Ok(())
    }

    async fn live(
        &mut self,
        statement: Statement<'a>,
        live: &Live,
    ) -> Result<Answer, StatementError> {
        let Some(peer) = &live.sql else {
            let reason = format!("the database {} is not available here", self.grant.name);
            return Err(StatementError::Unavailable(reason));
        };
        Ok(peer.run(self.grant, statement, self.bounds).await)
    }

    fn record_answer(&mut self, answer: &Answer, recorder: &Recorder) {
        if let Some(index) = self.place {
            log::record_answer(recorder, index, answer);
        }
    }

    async fn replay(
        &mut self,
        _: Statement<'a>,
        replay: &Replay,
    ) -> Result<Answer, StatementError> {
        match log::replay(&replay.recorder, self.place).map_err(StatementError::Unavailable)? {
            Some(answer) => Ok(answer),
            None => std::future::pending().await,
        }
    }
}

impl From<wit::Value> for Value {
    fn from(parameter: wit::Value) -> Self {
        match parameter {
            wit::Value::Null => Self::Null,
            wit::Value::Boolean(value) => Self::Boolean(value),
            wit::Value::Integer(value) => Self::Integer(value),
            wit::Value::Real(value) => Self::Real(value),
            wit::Value::Text(value) => Self::Text(value),
            wit::Value::Bytes(value) => Self::Bytes(value),
            wit::Value::Json(value) => Self::from_json_of_module(value),
            wit::Value::Texts(value) => Self::Texts(value),
        }
    }
}

impl From<Value> for wit::Value {
    fn from(cell: Value) -> Self {
        match cell {
            Value::Null => Self::Null,
            Value::Boolean(value) => Self::Boolean(value),
            Value::Integer(value) | Value::Milliseconds(value) => Self::Integer(value),
            Value::Real(value) => Self::Real(value),
            Value::Text(value) | Value::Decimal(value) | Value::Time(value) => Self::Text(value),
            Value::Bytes(value) => Self::Bytes(value),
            Value::Json(value) => Self::Json(value),
            Value::Texts(value) => Self::Texts(value),
        }
    }
}
