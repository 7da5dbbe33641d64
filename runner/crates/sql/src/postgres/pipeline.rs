//! A pipeline: several statements that are sent at once, and end with one `Sync`. After an error, the
//! server skips the rest.

use std::borrow::Cow;
use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use hourhand_core::clock::{Monotonic, monotonic};
use postgres_protocol::message::frontend;
use postgres_protocol::{IsNull, Oid};

use super::prepared::{
    CachedPreparedStatement, PreparedStatementCache, PreparedStatementName,
    TABLE_STATEMENT_LIFETIME,
};
use super::values::{self, BYTEA, INFERRED};
use super::wire::{
    KEPT_BYTES_MAX, PostgresMessageReader, PostgresMessageStream, TRANSACTION_TIMEOUT,
    protocol_error, tags,
};
use crate::relay::{
    RelayedAction, RelayedAnswer, RelayedQuery, WireBinding, WireColumn, WireParameter,
};
use crate::{DbError, ResultSet, ServerNoticeLog, SqlDriverError, SqlValue, StatementLimits};

/// The longest text of a number or a time. Their values take less memory.
const SHORT_TEXT_BYTES: usize = 32;
/// The first two characters of the SQLSTATE of a connection error.
const CONNECTION_ERROR_CLASS: &str = "08";

/// What a statement is for, which decides what its answer and its errors mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SqlPipelineStepRole {
    /// Any other statement of the driver.
    Internal,
    /// Returns whether the transaction is read-only.
    Setup,
    Receipt,
    /// Its rows are the answer of the pipeline.
    Statement,
    /// Is described, and not run.
    DescribeOnly,
    Outcome,
    /// Fails if a read-only transaction has written.
    ReadOnlyCheck,
    /// Fails if a deferred trigger would run without the settings of the handler's own driver.
    DeferredTriggerCheck,
    /// Fails if one connection of that driver may have read the uncommitted rows of another.
    DirtyReadCheck,
    Commit,
    /// Cleans the session. Returns true if a handler has left a prepared statement.
    Reset,
}

pub(super) struct SqlPipelineStep<'a> {
    role: SqlPipelineStepRole,
    text: &'a str,
    parameters: Cow<'a, [SqlValue]>,
    /// The types of the parameters, as they are declared to the server.
    types: Vec<Oid>,
    naming: PreparedStatementName,
    /// What a handler's own driver has asked for. Then `parameters` are only for masks.
    relayed: Option<RelayedAction<'a>>,
}

impl<'a> SqlPipelineStep<'a> {
    pub(super) fn unnamed(
        role: SqlPipelineStepRole,
        text: &'a str,
        parameters: impl Into<Cow<'a, [SqlValue]>>,
    ) -> Self {
        let parameters = parameters.into();

        Self {
            role,
            text,
            types: values::required_types(&parameters),
            parameters,
            naming: PreparedStatementName::Unnamed,
            relayed: None,
        }
    }

    pub(super) fn relayed(text: &'a str, relayed: &'a RelayedQuery<'a>) -> Self {
        let (role, types) = match relayed.call.action {
            RelayedAction::Describe(types) => (SqlPipelineStepRole::DescribeOnly, types),
            RelayedAction::Execute(binding) => (SqlPipelineStepRole::Statement, &binding.types[..]),
            RelayedAction::Commit | RelayedAction::Rollback => {
                (SqlPipelineStepRole::Internal, &[][..])
            }
        };

        Self {
            role,
            text,
            parameters: relayed.values.into(),
            types: types.to_vec(),
            naming: PreparedStatementName::Unnamed,
            relayed: Some(relayed.call.action),
        }
    }

    pub(super) fn with_types(self, types: Vec<Oid>) -> Self {
        Self { types, ..self }
    }

    /// Uses a named statement where it can.
    pub(super) fn named_if_possible(self, prepared: &mut PreparedStatementCache) -> Self {
        let checked = if self.role == SqlPipelineStepRole::Statement {
            &*self.parameters
        } else {
            &[]
        };
        Self {
            naming: prepared.choose_name(self.text, checked, &self.types),
            ..self
        }
    }

    /// Writes the messages `Parse`, `Describe`, `Bind` and `Execute`, as far as the step needs them.
    fn encode(&self, output: &mut BytesMut) -> io::Result<()> {
        let name = match &self.naming {
            PreparedStatementName::Unnamed => "",
            PreparedStatementName::New(name) | PreparedStatementName::Cached(name) => name,
        };

        if !matches!(self.naming, PreparedStatementName::Cached(_)) {
            // Only the types that are needed, so that the server's error for too many parameters names both numbers.
            let last_typed = self.types.iter().rposition(|oid| *oid != INFERRED);
            let needed = &self.types[..last_typed.map_or(0, |last| last + 1)];
            frontend::parse(name, self.text, needed.iter().copied(), output)?;
        }

        if let Some(RelayedAction::Execute(binding)) = self.relayed {
            return encode_relayed_execution(binding, output);
        }

        let needs_description = matches!(
            self.role,
            SqlPipelineStepRole::Statement | SqlPipelineStepRole::DescribeOnly
        ) || matches!(self.naming, PreparedStatementName::New(_));
        if needs_description {
            frontend::describe(b'S', name, output)?;
        }
        if self.role == SqlPipelineStepRole::DescribeOnly {
            return Ok(());
        }

        let is_binary = self
            .parameters
            .iter()
            .map(|value| matches!(value, SqlValue::Bytes(_)));
        let write_value = |value, output: &mut BytesMut| match values::encode(value) {
            Some(bytes) => {
                output.extend_from_slice(&bytes);
                Ok(IsNull::No)
            }
            None => Ok(IsNull::Yes),
        };
        frontend::bind(
            "",
            name,
            is_binary.map(i16::from),
            self.parameters.iter(),
            write_value,
            [],
            output,
        )
        .map_err(|_| io::ErrorKind::InvalidInput)?;
        frontend::execute("", 0, output)
    }
}

/// Writes `Bind`, `Describe` and `Execute` for the unnamed statement.
fn encode_relayed_execution(binding: &WireBinding, output: &mut BytesMut) -> io::Result<()> {
    let parameters = &binding.parameters;
    let write_value = |parameter: &WireParameter, output: &mut BytesMut| match &parameter.bytes {
        Some(bytes) => {
            output.extend_from_slice(bytes);
            Ok(IsNull::No)
        }
        None => Ok(IsNull::Yes),
    };

    frontend::bind(
        "",
        "",
        parameters
            .iter()
            .map(|parameter| i16::from(parameter.is_binary)),
        parameters,
        write_value,
        binding.binary_columns.iter().copied().map(i16::from),
        output,
    )
    .map_err(|_| io::ErrorKind::InvalidInput)?;
    frontend::describe(b'P', "", output)?;
    frontend::execute("", 0, output)
}

/// The answer to a pipeline.
#[derive(Default)]
pub(super) struct PipelineReply {
    /// Its arrays are still text, and its types have no names.
    pub(super) rows: ResultSet,
    /// The size of the values.
    pub(super) bytes: usize,
    /// The number of rows.
    pub(super) row_count: usize,
    pub(super) column_types: Vec<Oid>,
    pub(super) parameter_types: Vec<Oid>,
    /// The command tag of the statement.
    pub(super) command: String,
    pub(super) failure: Option<PipelineFailure>,
}

pub(super) struct PipelineFailure {
    pub(super) role: SqlPipelineStepRole,
    pub(super) error: DbError,
    /// A named statement of an earlier pipeline did not start, perhaps because it is outdated or gone.
    pub(super) may_be_stale: bool,
    /// Whether it is a statement of a handler with parameters.
    pub(super) has_parameters: bool,
    /// Whether the server had parsed the statement before the error.
    pub(super) is_parsed: bool,
}

/// How far the server has got in a pipeline.
#[derive(Default)]
struct PipelineProgress {
    step_index: usize,
    is_parsed: bool,
    is_bound: bool,
}

impl PipelineProgress {
    fn next_step(&mut self) {
        self.step_index += 1;
        self.is_parsed = false;
        self.is_bound = false;
    }

    /// Describes an error that has arrived at this point, for `step`.
    fn failure(
        &self,
        error: DbError,
        step: &SqlPipelineStep<'_>,
        step_count: usize,
    ) -> PipelineFailure {
        let is_after_last_step = self.step_index >= step_count;
        let is_reused = matches!(step.naming, PreparedStatementName::Cached(_));
        let is_from_handler = matches!(
            step.role,
            SqlPipelineStepRole::Statement | SqlPipelineStepRole::DescribeOnly
        );

        PipelineFailure {
            role: step.role,
            error,
            may_be_stale: is_reused && !self.is_bound && !is_after_last_step,
            has_parameters: is_from_handler
                && step.relayed.is_none()
                && !step.parameters.is_empty(),
            is_parsed: self.is_parsed || is_after_last_step || is_reused,
        }
    }
}

/// The state of the server's transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TransactionStatus {
    Idle,
    Open,
    Aborted,
}

pub(super) struct PostgresPipelineClient {
    pub(super) wire: PostgresMessageStream,
    pub(super) prepared: PreparedStatementCache,
    pub(super) notice_log: ServerNoticeLog,
    pub(super) status: TransactionStatus,
    /// The pipelines whose answers have not been read to their ends.
    pub(super) pending_replies: usize,
    /// Whether the transaction was read-only at the last [`SqlPipelineStepRole::Setup`].
    pub(super) is_read_only: bool,
}

impl PostgresPipelineClient {
    pub(super) fn new(wire: PostgresMessageStream) -> Self {
        Self {
            wire,
            prepared: PreparedStatementCache::new(),
            notice_log: ServerNoticeLog::default(),
            status: TransactionStatus::Idle,
            pending_replies: 0,
            is_read_only: false,
        }
    }

    /// Lets the next pipeline begin by closing the named statements that have expired.
    pub(super) fn close_expired_statements(&mut self, now: Monotonic) {
        for name in self.prepared.remove_expired(now) {
            frontend::close(b'S', &name, &mut self.wire.output)
                .expect("the driver's names are short, and have no zero byte");
        }
    }

    pub(super) async fn run_pipeline(
        &mut self,
        steps: &[SqlPipelineStep<'_>],
        limits: Option<StatementLimits>,
    ) -> Result<PipelineReply, SqlDriverError> {
        self.send(&[steps]).await?;
        self.receive(steps, limits).await
    }

    /// Sends pipelines in one write.
    pub(super) async fn send(
        &mut self,
        pipelines: &[&[SqlPipelineStep<'_>]],
    ) -> Result<(), SqlDriverError> {
        if self.pending_replies > 0 {
            return Err(SqlDriverError::ConnectionLost(
                "the connection was left in the middle of an answer".to_owned(),
            ));
        }

        self.pending_replies = pipelines.len();
        for steps in pipelines {
            let written = steps
                .iter()
                .try_for_each(|step| step.encode(&mut self.wire.output));
            written.map_err(|_| {
                SqlDriverError::Invalid(
                    "a statement and its parameters may have at most 2 GiB".to_owned(),
                )
            })?;
            frontend::sync(&mut self.wire.output);
        }
        self.wire.flush().await
    }

    /// Reads the answer to a pipeline. `limits` apply to the rows of its statement. After `Err`, the session is not usable.
    pub(super) async fn receive(
        &mut self,
        steps: &[SqlPipelineStep<'_>],
        limits: Option<StatementLimits>,
    ) -> Result<PipelineReply, SqlDriverError> {
        let mut reply = PipelineReply::default();
        let mut progress = PipelineProgress::default();

        loop {
            // An error can also come after the last step, when its transaction commits.
            let step = steps
                .get(progress.step_index)
                .or(steps.last())
                .ok_or_else(protocol_error)?;
            let (tag, length) = match (self.wire.read_header().await, &reply.failure) {
                (Err(_), Some(last)) if last.error.sqlstate.starts_with(CONNECTION_ERROR_CLASS) => {
                    return Err(closed_by_server(&last.error));
                }
                (header, _) => header?,
            };

            if let (tags::DATA_ROW, SqlPipelineStepRole::Statement, Some(limits)) =
                (tag, step.role, limits)
            {
                if step.relayed.is_some() {
                    reply.count_relayed_row(length, limits)?;
                    let row = self.wire.read_body(length, length).await?;
                    reply.relayed_answer().rows.push(row.freeze());
                } else if reply.keeps_next_row(length, limits)? {
                    let row = self.wire.read_body(length, length).await?;
                    reply.push_row(PostgresMessageReader(&row), limits)?;
                } else {
                    self.wire.read_body(length, 0).await?;
                }
                continue;
            }

            let body = self.wire.read_body(length, KEPT_BYTES_MAX).await?;
            let mut fields = PostgresMessageReader(&body);
            match (tag, step.role) {
                (tags::PARSE_COMPLETE, _) => progress.is_parsed = true,
                (tags::BIND_COMPLETE, _) => progress.is_bound = true,
                (tags::NOTICE, SqlPipelineStepRole::Reset) => {}
                (tags::NOTICE, _) => self.log_notice(fields, steps),
                (tags::PARAMETER_DESCRIPTION, _) => {
                    self.record_parameter_types(fields, step, &mut reply)?
                }
                (tags::ROW_DESCRIPTION | tags::NO_DATA, role) if step.relayed.is_some() => {
                    reply.set_relayed_columns(fields)?;
                    if role == SqlPipelineStepRole::DescribeOnly {
                        progress.next_step();
                    }
                }
                (tags::ROW_DESCRIPTION, SqlPipelineStepRole::Statement) => {
                    reply.set_columns(fields)?
                }
                (tags::DATA_ROW, SqlPipelineStepRole::Setup) => {
                    self.is_read_only = first_value(fields)? == b"on"
                }
                // A handler has left a prepared statement.
                (tags::DATA_ROW, SqlPipelineStepRole::Reset)
                    if first_value(PostgresMessageReader(&body))? == b"t" =>
                {
                    self.prepared.invalidate()
                }
                (tags::COMMAND_COMPLETE | tags::EMPTY_QUERY, role) => {
                    if role == SqlPipelineStepRole::Statement {
                        reply.set_command(fields.read_text());
                    } else if role == SqlPipelineStepRole::Commit && !body.starts_with(b"COMMIT") {
                        reply.failure = Some(rolled_back_failure());
                    }
                    progress.next_step();
                }
                (tags::ERROR, _) => {
                    let (error, is_fatal) = fields.into_error();
                    if is_fatal && error.sqlstate == TRANSACTION_TIMEOUT {
                        return Err(SqlDriverError::Failed(error));
                    }
                    if is_fatal {
                        return Err(closed_by_server(&error));
                    }

                    let failure = progress.failure(error, step, steps.len());
                    reply.failure.get_or_insert(failure);
                }
                (tags::READY_FOR_QUERY, _) => {
                    self.status = match &*body {
                        b"I" => TransactionStatus::Idle,
                        b"T" => TransactionStatus::Open,
                        _ => TransactionStatus::Aborted,
                    };
                    self.pending_replies -= 1;
                    return Ok(reply);
                }
                (
                    tags::CLOSE_COMPLETE | tags::NO_DATA | tags::ROW_DESCRIPTION | tags::DATA_ROW,
                    _,
                ) => {}
                _ => return Err(protocol_error()),
            }
        }
    }

    /// Logs a notice, with the parameters of the handler's statement masked.
    fn log_notice(&self, notice: PostgresMessageReader<'_>, steps: &[SqlPipelineStep<'_>]) {
        let (level, message) = notice.into_notice();
        let statement = steps
            .iter()
            .find(|step| step.role == SqlPipelineStepRole::Statement);
        let parameters: &[SqlValue] = statement.map_or(&[], |step| &step.parameters);

        self.notice_log.log(level, &message, parameters);
    }

    /// Reads the types that the server has resolved for the parameters of a step.
    fn record_parameter_types(
        &mut self,
        mut description: PostgresMessageReader<'_>,
        step: &SqlPipelineStep<'_>,
        reply: &mut PipelineReply,
    ) -> Result<(), SqlDriverError> {
        let count = description.read_u16()?;
        let types = (0..count)
            .map(|_| description.read_u32())
            .collect::<Result<Vec<_>, _>>()?;

        if let PreparedStatementName::New(name) = &step.naming {
            let depends_on_table = matches!(
                step.role,
                SqlPipelineStepRole::Statement | SqlPipelineStepRole::Outcome
            );
            self.prepared.insert(CachedPreparedStatement {
                text: step.text.to_owned(),
                name: Arc::clone(name),
                expires_at: depends_on_table.then(|| monotonic() + TABLE_STATEMENT_LIFETIME),
                declared: step.types.clone(),
                resolved: types.clone(),
            });
        }
        if matches!(
            step.role,
            SqlPipelineStepRole::Statement | SqlPipelineStepRole::DescribeOnly
        ) {
            reply.parameter_types = types;
        }
        Ok(())
    }
}

fn first_value(mut row: PostgresMessageReader<'_>) -> Result<&[u8], SqlDriverError> {
    let _column_count = row.read_u16()?;
    Ok(row.read_value()?.unwrap_or_default())
}

fn closed_by_server(error: &DbError) -> SqlDriverError {
    SqlDriverError::ConnectionLost(format!("the server closed the connection: {error}"))
}

/// `COMMIT` answers `ROLLBACK`, and no error, if a statement has failed.
fn rolled_back_failure() -> PipelineFailure {
    let message = "the transaction was rolled back, because a statement had failed".to_owned();
    let error = DbError {
        sqlstate: "25P02".to_owned(),
        code: 0,
        message,
        constraint: None,
    };
    PipelineFailure {
        role: SqlPipelineStepRole::Commit,
        error,
        may_be_stale: false,
        has_parameters: false,
        is_parsed: true,
    }
}

impl PipelineReply {
    fn set_columns(&mut self, mut fields: PostgresMessageReader<'_>) -> Result<(), SqlDriverError> {
        for _ in 0..fields.read_u16()? {
            self.rows.columns.push((fields.read_text(), String::new()));
            // Table and column before the type; size, modifier and format after it.
            fields.read_bytes(6)?;
            self.column_types.push(fields.read_u32()?);
            fields.read_bytes(8)?;
        }
        Ok(())
    }

    fn relayed_answer(&mut self) -> &mut RelayedAnswer {
        self.rows.relayed.get_or_insert_default()
    }

    /// Reads a `RowDescription`, or the empty body of `NoData`.
    fn set_relayed_columns(
        &mut self,
        mut fields: PostgresMessageReader<'_>,
    ) -> Result<(), SqlDriverError> {
        let mut columns = Vec::new();
        for _ in 0..fields.read_u16().unwrap_or(0) {
            self.rows.columns.push((fields.read_text(), String::new()));
            columns.push(WireColumn {
                table: fields.read_u32()?,
                position: fields.read_u16()?,
                type_oid: fields.read_u32()?,
                type_size: fields.read_u16()?,
                type_modifier: fields.read_u32()?,
                is_binary: fields.read_u16()? == 1,
            });
        }

        let parameter_types = std::mem::take(&mut self.parameter_types);
        let head = &mut self.relayed_answer().head;
        head.columns = columns;
        head.parameter_types = parameter_types;
        Ok(())
    }

    /// Checks the limits before a row of this length is buffered.
    fn count_relayed_row(
        &mut self,
        length: usize,
        limits: StatementLimits,
    ) -> Result<(), SqlDriverError> {
        self.row_count += 1;
        self.bytes += length;
        self.relayed_answer().head.row_count += 1;
        limits.check_size(self.row_count, self.bytes)
    }

    /// Whether a row of this length is kept. Checks its minimum size before the row is buffered.
    fn keeps_next_row(
        &mut self,
        length: usize,
        limits: StatementLimits,
    ) -> Result<bool, SqlDriverError> {
        // A row has a count of 2 bytes, and a length of 4 bytes for each column.
        let columns = self.column_types.len();
        let text_bytes = length.saturating_sub(2 + columns * (4 + SHORT_TEXT_BYTES));

        // Binary data arrives in hexadecimal.
        let min_bytes = if self.column_types.contains(&BYTEA) {
            text_bytes / 2
        } else {
            text_bytes
        };
        limits.enforce(&mut self.rows, self.row_count + 1, self.bytes + min_bytes)
    }

    fn push_row(
        &mut self,
        mut fields: PostgresMessageReader<'_>,
        limits: StatementLimits,
    ) -> Result<(), SqlDriverError> {
        if usize::from(fields.read_u16()?) != self.column_types.len() {
            return Err(protocol_error());
        }

        for oid in &self.column_types {
            let value = match fields.read_value()? {
                Some(text) => values::decode(*oid, text),
                None => SqlValue::Null,
            };
            self.bytes += value.memory_bytes();
            self.rows.values.push(value);
        }

        self.row_count += 1;
        limits.enforce(&mut self.rows, self.row_count, self.bytes)?;
        Ok(())
    }

    /// Records a command tag such as `UPDATE 3`, and its number of changed rows.
    fn set_command(&mut self, tag: String) {
        let mut words = tag.split(' ');
        if matches!(words.next(), Some("INSERT" | "UPDATE" | "DELETE" | "MERGE")) {
            self.rows.changed = words
                .next_back()
                .and_then(|count| count.parse().ok())
                .unwrap_or(0);
        }
        if let Some(answer) = &mut self.rows.relayed {
            answer.head.command.clone_from(&tag);
        }
        self.command = tag;
    }
}
