//! A flight: several statements that are sent at once, and end with one `Sync`. After an error, the server skips the rest.

use std::borrow::Cow;
use std::io;

use bytes::BytesMut;
use postgres_protocol::message::frontend;
use postgres_protocol::{IsNull, Oid};

use super::prepared::{Naming, Prepared};
use super::values::{self, BYTEA, INFERRED};
use super::wire::{Fields, KEPT_BYTES_MAX, TOO_LONG, Wire, malformed};
use crate::{Bounds, DbError, Error, Level, Listener, Rows, Value};

/// The longest text of a number or a time. Their values take less memory.
const SHORT_TEXT_BYTES: usize = 32;

/// What a statement is for, which decides what its answer and its errors mean.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Role {
    /// Any other statement of the driver.
    Own,
    /// Returns whether the transaction is read-only.
    Setup,
    Receipt,
    /// Its rows are the answer of the flight.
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

    fn write(&self, output: &mut BytesMut) -> io::Result<()> {
        let name = match &self.naming {
            Naming::Unnamed => "",
            Naming::New(name) | Naming::Known(name) => name,
        };
        let is_binary = self
            .parameters
            .iter()
            .map(|value| matches!(value, Value::Bytes(_)));
        if !matches!(self.naming, Naming::Known(_)) {
            // Only the types that are needed, so that the server's error for too many parameters names both numbers.
            let last_typed = self.types.iter().rposition(|oid| *oid != INFERRED);
            let needed = &self.types[..last_typed.map_or(0, |last| last + 1)];
            frontend::parse(name, self.text, needed.iter().copied(), output)?;
        }
        if matches!(self.role, Role::Statement | Role::Described)
            || matches!(self.naming, Naming::New(_))
        {
            frontend::describe(b'S', name, output)?;
        }
        if self.role == Role::Described {
            return Ok(());
        }
        let write = |value, output: &mut BytesMut| {
            Ok(values::encode(value).map_or(IsNull::Yes, |bytes| {
                output.extend_from_slice(&bytes);
                IsNull::No
            }))
        };
        frontend::bind(
            "",
            name,
            is_binary.map(i16::from),
            self.parameters.iter(),
            write,
            [],
            output,
        )
        .map_err(|_| io::ErrorKind::InvalidInput)?;
        frontend::execute("", 0, output)
    }
}

/// The answer to a flight.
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
    /// A named statement of an earlier flight did not start, perhaps because it is outdated or gone.
    pub(super) may_be_stale: bool,
    /// Whether it is a statement of a handler with parameters.
    pub(super) has_parameters: bool,
    /// Whether the server had parsed the statement before the error.
    pub(super) is_parsed: bool,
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
    /// The flights whose answers have not been read to their ends.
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
        bounds: Option<Bounds>,
    ) -> Result<Reply, Error> {
        self.send(&[steps]).await?;
        self.receive(steps, bounds).await
    }

    /// Sends flights in one write.
    pub(super) async fn send(&mut self, flights: &[&[Step<'_>]]) -> Result<(), Error> {
        if self.unanswered > 0 {
            return Err(Error::Broken(
                "the connection was left in the middle of an answer".to_owned(),
            ));
        }
        self.unanswered = flights.len();
        for steps in flights {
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

    /// Reads the answer to a flight. `bounds` limit the rows of its statement. After `Err`, the session is not usable.
    pub(super) async fn receive(
        &mut self,
        steps: &[Step<'_>],
        bounds: Option<Bounds>,
    ) -> Result<Reply, Error> {
        let (mut reply, mut index, mut is_bound) = (Reply::default(), 0, false);
        let mut is_parsed = false;
        loop {
            // An error can also come after the last step, when its transaction commits.
            let step = steps.get(index).or(steps.last()).ok_or_else(malformed)?;
            let (tag, length) = match (self.wire.header().await, &reply.failure) {
                (Err(_), Some(last)) if last.error.sqlstate.starts_with("08") => {
                    return Err(ended(&last.error));
                }
                (header, _) => header?,
            };
            if let (b'D', Role::Statement, Some(bounds)) = (tag, step.role, bounds) {
                match reply.keeps_next_row(length, bounds)? {
                    true => {
                        reply.push_row(Fields(&self.wire.body(length, length).await?), bounds)?
                    }
                    false => drop(self.wire.body(length, 0).await?),
                }
                continue;
            }
            let body = self.wire.body(length, KEPT_BYTES_MAX).await?;
            let mut fields = Fields(&body);
            match (tag, step.role) {
                (b'1', _) => is_parsed = true,
                (b'2', _) => is_bound = true,
                (b'N', Role::Reset) => {}
                (b'N', _) => {
                    let (level, message) = fields.notice();
                    let own = steps.iter().find(|step| step.role == Role::Statement);
                    self.listener
                        .log(level, &message, own.map_or(&[], |step| &step.parameters));
                }
                (b't', _) => {
                    let types = (0..fields.u16()?)
                        .map(|_| fields.u32())
                        .collect::<Result<Vec<_>, _>>()?;
                    if let Naming::New(name) = &step.naming {
                        self.prepared.insert(step.text, name, &step.types, &types);
                    }
                    if step.role == Role::Statement
                        && values::has_misread_string(&step.parameters, &types)
                    {
                        self.listener
                            .log(Level::Warning, values::MISREAD_STRING, &[]);
                    }
                    if step.role == Role::Described {
                        reply.parameter_types = types;
                    }
                }
                (b'T', Role::Statement) => reply.set_columns(fields)?,
                (b'D', Role::Setup) => self.is_read_only = first_value(fields)? == b"on",
                (b'D', Role::Reset) if first_value(Fields(&body))? == b"t" => {
                    self.prepared.forget()
                }
                (b'C' | b'I', role) => {
                    match role {
                        Role::Statement => reply.set_command(fields.text()),
                        Role::Commit if !body.starts_with(b"COMMIT") => {
                            reply.failure = Some(rolled_back())
                        }
                        _ => {}
                    }
                    (index, is_bound) = (index + 1, false);
                    is_parsed = false;
                }
                (b'E', role) => match fields.error() {
                    (error, true) if error.sqlstate == TOO_LONG => {
                        return Err(Error::Failed(error));
                    }
                    (error, true) => return Err(ended(&error)),
                    (error, false) => {
                        let may_be_stale = !is_bound
                            && index < steps.len()
                            && matches!(step.naming, Naming::Known(_));
                        let has_parameters = matches!(role, Role::Statement | Role::Described)
                            && !step.parameters.is_empty();
                        reply.failure.get_or_insert(Failure {
                            role,
                            error,
                            may_be_stale,
                            has_parameters,
                            is_parsed: is_parsed
                                || index >= steps.len()
                                || matches!(step.naming, Naming::Known(_)),
                        });
                    }
                },
                (b'Z', _) => {
                    self.status = match &*body {
                        b"I" => Status::Idle,
                        b"T" => Status::Open,
                        _ => Status::Aborted,
                    };
                    self.unanswered -= 1;
                    return Ok(reply);
                }
                (b'n' | b'T' | b'D', _) => {}
                _ => return Err(malformed()),
            }
        }
    }
}

fn first_value(mut row: Fields<'_>) -> Result<&[u8], Error> {
    row.u16()?;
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

    /// Checks the least size that a row of this length has, before it is buffered.
    fn keeps_next_row(&mut self, length: usize, bounds: Bounds) -> Result<bool, Error> {
        let columns = self.column_types.len();
        let text = length.saturating_sub(2 + columns * (4 + SHORT_TEXT_BYTES));
        let least = if self.column_types.contains(&BYTEA) {
            text / 2
        } else {
            text
        };
        bounds.keeps(&mut self.rows, self.count + 1, self.bytes + least)
    }

    fn push_row(&mut self, mut fields: Fields<'_>, bounds: Bounds) -> Result<(), Error> {
        if usize::from(fields.u16()?) != self.column_types.len() {
            return Err(malformed());
        }
        for oid in &self.column_types {
            let value = fields
                .value()?
                .map_or(Value::Null, |text| values::decode(*oid, text));
            self.bytes += value.bytes();
            self.rows.values.push(value);
        }
        self.count += 1;
        bounds
            .keeps(&mut self.rows, self.count, self.bytes)
            .map(drop)
    }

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
