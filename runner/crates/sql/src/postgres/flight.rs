//! A pipeline: several statements that are sent at once, and end with one `Sync`. After an error, the
//! server skips the rest.

use std::borrow::Cow;
use std::io;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use postgres_protocol::{IsNull, Oid};

use super::prepared::{Naming, Prepared};
use super::values::{self, BYTEA, INFERRED};
use super::wire::{Fields, KEPT_BYTES_MAX, TOO_LONG, Wire, malformed, tags};
use crate::{Bounds, DbError, Error, Level, Listener, Rows, Value};

/// The longest text of a number or a time. Their values take less memory.
const SHORT_TEXT_BYTES: usize = 32;
/// The first two characters of the SQLSTATE of a connection error.
const CONNECTION_ERROR_CLASS: &str = "08";

/// What a statement is for, which decides what its answer and its errors mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Any other statement of the driver.
    Own,
    /// Returns whether the transaction is read-only.
    Setup,
    Receipt,
    /// Its rows are the answer of the pipeline.
    Statement,
    /// Is described, and not run.
    Described,
    Outcome,
    Commit,
    /// Cleans the session. Returns true if a handler has left a prepared statement.
    Reset,
}

pub(super) struct Step<'a> {
    role: Role,
    text: &'a str,
    parameters: Cow<'a, [Value]>,
    /// The types of the parameters, as they are declared to the server.
    types: Vec<Oid>,
    naming: Naming,
}

impl<'a> Step<'a> {
    pub(super) fn unnamed(
        role: Role,
        text: &'a str,
        parameters: impl Into<Cow<'a, [Value]>>,
    ) -> Self {
        let parameters = parameters.into();

        Self {
            role,
            text,
            types: values::required_types(&parameters),
            parameters,
            naming: Naming::Unnamed,
        }
    }

    pub(super) fn typed(self, types: Vec<Oid>) -> Self {
        Self { types, ..self }
    }

    /// Uses a named statement where it can.
    pub(super) fn named(self, prepared: &mut Prepared) -> Self {
        let checked = if self.role == Role::Statement {
            &*self.parameters
        } else {
            &[]
        };
        Self {
            naming: prepared.naming(self.text, checked, &self.types),
            ..self
        }
    }

    /// Writes the messages `Parse`, `Describe`, `Bind` and `Execute`, as far as the step needs them.
    fn write(&self, output: &mut BytesMut) -> io::Result<()> {
        let name = match &self.naming {
            Naming::Unnamed => "",
            Naming::New(name) | Naming::Known(name) => name,
        };

        if !matches!(self.naming, Naming::Known(_)) {
            // Only the types that are needed, so that the server's error for too many parameters names both numbers.
            let last_typed = self.types.iter().rposition(|oid| *oid != INFERRED);
            let needed = &self.types[..last_typed.map_or(0, |last| last + 1)];
            frontend::parse(name, self.text, needed.iter().copied(), output)?;
        }

        let needs_description = matches!(self.role, Role::Statement | Role::Described)
            || matches!(self.naming, Naming::New(_));
        if needs_description {
            frontend::describe(b'S', name, output)?;
        }
        if self.role == Role::Described {
            return Ok(());
        }

        let is_binary = self
            .parameters
            .iter()
            .map(|value| matches!(value, Value::Bytes(_)));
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

/// The answer to a pipeline.
#[derive(Default)]
pub(super) struct Reply {
    /// Its arrays are still text, and its types have no names.
    pub(super) rows: Rows,
    /// The size of the values.
    pub(super) bytes: usize,
    /// The number of rows.
    pub(super) count: usize,
    pub(super) column_types: Vec<Oid>,
    pub(super) parameter_types: Vec<Oid>,
    /// The command tag of the statement.
    pub(super) command: String,
    pub(super) failure: Option<Failure>,
}

pub(super) struct Failure {
    pub(super) role: Role,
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
    fn failure(&self, error: DbError, step: &Step<'_>, step_count: usize) -> Failure {
        let is_after_last_step = self.step_index >= step_count;
        let is_reused = matches!(step.naming, Naming::Known(_));
        let is_from_handler = matches!(step.role, Role::Statement | Role::Described);

        Failure {
            role: step.role,
            error,
            may_be_stale: is_reused && !self.is_bound && !is_after_last_step,
            has_parameters: is_from_handler && !step.parameters.is_empty(),
            is_parsed: self.is_parsed || is_after_last_step || is_reused,
        }
    }
}

/// The state of the server's transaction.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Status {
    Idle,
    Open,
    Aborted,
}

pub(super) struct Session {
    pub(super) wire: Wire,
    pub(super) prepared: Prepared,
    pub(super) listener: Listener,
    pub(super) status: Status,
    /// The pipelines whose answers have not been read to their ends.
    pub(super) unanswered: usize,
    /// Whether the transaction was read-only at the last [`Role::Setup`].
    pub(super) is_read_only: bool,
}

impl Session {
    pub(super) fn new(wire: Wire) -> Self {
        Self {
            wire,
            prepared: Prepared::default(),
            listener: Listener::default(),
            status: Status::Idle,
            unanswered: 0,
            is_read_only: false,
        }
    }

    pub(super) async fn fly(
        &mut self,
        steps: &[Step<'_>],
        limits: Option<Bounds>,
    ) -> Result<Reply, Error> {
        self.send(&[steps]).await?;
        self.receive(steps, limits).await
    }

    /// Sends pipelines in one write.
    pub(super) async fn send(&mut self, pipelines: &[&[Step<'_>]]) -> Result<(), Error> {
        if self.unanswered > 0 {
            return Err(Error::Broken(
                "the connection was left in the middle of an answer".to_owned(),
            ));
        }

        self.unanswered = pipelines.len();
        for steps in pipelines {
            let written = steps
                .iter()
                .try_for_each(|step| step.write(&mut self.wire.output));
            written.map_err(|_| {
                Error::Invalid("a statement and its parameters may have at most 2 GiB".to_owned())
            })?;
            frontend::sync(&mut self.wire.output);
        }
        self.wire.flush().await
    }

    /// Reads the answer to a pipeline. `limits` apply to the rows of its statement. After `Err`, the session is not usable.
    pub(super) async fn receive(
        &mut self,
        steps: &[Step<'_>],
        limits: Option<Bounds>,
    ) -> Result<Reply, Error> {
        let mut reply = Reply::default();
        let mut progress = PipelineProgress::default();

        loop {
            // An error can also come after the last step, when its transaction commits.
            let step = steps
                .get(progress.step_index)
                .or(steps.last())
                .ok_or_else(malformed)?;
            let (tag, length) = match (self.wire.header().await, &reply.failure) {
                (Err(_), Some(last)) if last.error.sqlstate.starts_with(CONNECTION_ERROR_CLASS) => {
                    return Err(ended(&last.error));
                }
                (header, _) => header?,
            };

            if let (tags::DATA_ROW, Role::Statement, Some(limits)) = (tag, step.role, limits) {
                if reply.keeps_next_row(length, limits)? {
                    let row = self.wire.body(length, length).await?;
                    reply.push_row(Fields(&row), limits)?;
                } else {
                    self.wire.body(length, 0).await?;
                }
                continue;
            }

            let body = self.wire.body(length, KEPT_BYTES_MAX).await?;
            let mut fields = Fields(&body);
            match (tag, step.role) {
                (tags::PARSE_COMPLETE, _) => progress.is_parsed = true,
                (tags::BIND_COMPLETE, _) => progress.is_bound = true,
                (tags::NOTICE, Role::Reset) => {}
                (tags::NOTICE, _) => self.log_notice(fields, steps),
                (tags::PARAMETER_DESCRIPTION, _) => {
                    self.record_parameter_types(fields, step, &mut reply)?
                }
                (tags::ROW_DESCRIPTION, Role::Statement) => reply.set_columns(fields)?,
                (tags::DATA_ROW, Role::Setup) => self.is_read_only = first_value(fields)? == b"on",
                // A handler has left a prepared statement.
                (tags::DATA_ROW, Role::Reset) if first_value(Fields(&body))? == b"t" => {
                    self.prepared.forget()
                }
                (tags::COMMAND_COMPLETE | tags::EMPTY_QUERY, role) => {
                    if role == Role::Statement {
                        reply.set_command(fields.text());
                    } else if role == Role::Commit && !body.starts_with(b"COMMIT") {
                        reply.failure = Some(rolled_back());
                    }
                    progress.next_step();
                }
                (tags::ERROR, _) => {
                    let (error, is_fatal) = fields.error();
                    if is_fatal && error.sqlstate == TOO_LONG {
                        return Err(Error::Failed(error));
                    }
                    if is_fatal {
                        return Err(ended(&error));
                    }

                    let failure = progress.failure(error, step, steps.len());
                    reply.failure.get_or_insert(failure);
                }
                (tags::READY_FOR_QUERY, _) => {
                    self.status = match &*body {
                        b"I" => Status::Idle,
                        b"T" => Status::Open,
                        _ => Status::Aborted,
                    };
                    self.unanswered -= 1;
                    return Ok(reply);
                }
                (tags::NO_DATA | tags::ROW_DESCRIPTION | tags::DATA_ROW, _) => {}
                _ => return Err(malformed()),
            }
        }
    }

    /// Logs a notice, with the parameters of the handler's statement masked.
    fn log_notice(&self, notice: Fields<'_>, steps: &[Step<'_>]) {
        let (level, message) = notice.notice();
        let statement = steps.iter().find(|step| step.role == Role::Statement);
        let parameters: &[Value] = statement.map_or(&[], |step| &step.parameters);

        self.listener.log(level, &message, parameters);
    }

    /// Reads the types that the server has resolved for the parameters of a step.
    fn record_parameter_types(
        &mut self,
        mut description: Fields<'_>,
        step: &Step<'_>,
        reply: &mut Reply,
    ) -> Result<(), Error> {
        let count = description.u16()?;
        let types = (0..count)
            .map(|_| description.u32())
            .collect::<Result<Vec<_>, _>>()?;

        if let Naming::New(name) = &step.naming {
            self.prepared.insert(step.text, name, &step.types, &types);
        }
        if step.role == Role::Statement && values::has_misread_string(&step.parameters, &types) {
            self.listener
                .log(Level::Warning, values::MISREAD_STRING, &[]);
        }
        if step.role == Role::Described {
            reply.parameter_types = types;
        }
        Ok(())
    }
}

fn first_value(mut row: Fields<'_>) -> Result<&[u8], Error> {
    let _column_count = row.u16()?;
    Ok(row.value()?.unwrap_or_default())
}

fn ended(error: &DbError) -> Error {
    Error::Broken(format!("the server closed the connection: {error}"))
}

/// `COMMIT` answers `ROLLBACK`, and no error, if a statement has failed.
fn rolled_back() -> Failure {
    let message = "the transaction was rolled back, because a statement had failed".to_owned();
    let error = DbError {
        sqlstate: "25P02".to_owned(),
        code: 0,
        message,
        constraint: None,
    };
    Failure {
        role: Role::Commit,
        error,
        may_be_stale: false,
        has_parameters: false,
        is_parsed: true,
    }
}

impl Reply {
    fn set_columns(&mut self, mut fields: Fields<'_>) -> Result<(), Error> {
        for _ in 0..fields.u16()? {
            self.rows.columns.push((fields.text(), String::new()));
            // Table and column before the type; size, modifier and format after it.
            fields.bytes(6)?;
            self.column_types.push(fields.u32()?);
            fields.bytes(8)?;
        }
        Ok(())
    }

    /// Whether a row of this length is kept. Checks its minimum size before the row is buffered.
    fn keeps_next_row(&mut self, length: usize, limits: Bounds) -> Result<bool, Error> {
        // A row has a count of 2 bytes, and a length of 4 bytes for each column.
        let columns = self.column_types.len();
        let text_bytes = length.saturating_sub(2 + columns * (4 + SHORT_TEXT_BYTES));

        // Binary data arrives in hexadecimal.
        let min_bytes = if self.column_types.contains(&BYTEA) {
            text_bytes / 2
        } else {
            text_bytes
        };
        limits.keeps(&mut self.rows, self.count + 1, self.bytes + min_bytes)
    }

    fn push_row(&mut self, mut fields: Fields<'_>, limits: Bounds) -> Result<(), Error> {
        if usize::from(fields.u16()?) != self.column_types.len() {
            return Err(malformed());
        }

        for oid in &self.column_types {
            let value = match fields.value()? {
                Some(text) => values::decode(*oid, text),
                None => Value::Null,
            };
            self.bytes += value.bytes();
            self.rows.values.push(value);
        }

        self.count += 1;
        limits.keeps(&mut self.rows, self.count, self.bytes)?;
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
        self.command = tag;
    }
}
