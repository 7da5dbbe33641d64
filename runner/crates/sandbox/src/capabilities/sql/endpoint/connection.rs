//! The protocol of one connection, with its prepared statements and portals: bytes in, and bytes out.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use hourhand_sql::relay::{Oid, WireBinding, WireColumn, WireParameter};

use super::control::{self, Control, ModeChanges};
use super::messages::{Bind, Message, MessageBuffer, MessageError, Target, is_binary_at};
use super::replies::{EmptyReply, Replies};
use super::session::{Answer, EndpointError, Session, StatementRunner};
use super::{FEATURE_NOT_SUPPORTED, PROGRAM_LIMIT_EXCEEDED};

const PROTOCOL_VIOLATION: &str = "08P01";
const UNKNOWN_STATEMENT: &str = "26000";
const UNKNOWN_PORTAL: &str = "34000";

/// The most prepared statements of a connection, and the most portals.
const NAMES_MAX: usize = 1_000;
/// What each of them costs in addition to its text and values, in bytes.
const OVERHEAD_BYTES: usize = 512;

#[derive(Default)]
pub(super) struct Connection {
    pub(super) session: Session,
    input: MessageBuffer,
    is_input_closed: bool,
    has_ended: bool,
    statements: BTreeMap<String, PreparedStatement>,
    portals: BTreeMap<String, Portal>,
    batch: BatchState,
    replies: Replies,
}

/// How far the messages up to the next `Sync` have come.
#[derive(Default, PartialEq, Eq)]
enum BatchState {
    #[default]
    New,
    /// A statement has run outside of a transaction.
    Executed,
    /// After an error, the rest is skipped.
    Failed,
}

/// The server never sees its name. It parses the text again for each execution.
#[derive(Clone)]
struct PreparedStatement {
    text: Arc<str>,
    parameter_types: Vec<Oid>,
    /// The types by which the driver will read the rows. `None` until it has asked for them.
    column_types: Option<Vec<Oid>>,
}

struct Portal {
    statement: PreparedStatement,
    binding: WireBinding,
    /// The rows that are left, and the command tag. `None` until the statement has run.
    result: Option<(VecDeque<Bytes>, String)>,
    /// Its memory, in bytes.
    bytes: usize,
}

impl Connection {
    pub(super) fn receive(&mut self, bytes: &[u8], is_last: bool) {
        self.input.bytes.extend_from_slice(bytes);
        self.is_input_closed = is_last;
    }

    /// Whether there is a whole message to answer, or the end of the input.
    pub(super) fn has_message(&self) -> bool {
        !self.has_ended && (self.input.has_message() || self.is_input_closed)
    }

    pub(super) fn has_ended(&self) -> bool {
        self.has_ended
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let statements = self
            .statements
            .values()
            .map(PreparedStatement::memory_bytes);
        let portals = self.portals.values().map(|portal| portal.bytes);
        self.input.bytes.capacity()
            + self.session.memory_bytes()
            + statements.chain(portals).sum::<usize>()
    }

    /// Answers one message. Call it only if [`Self::has_message`].
    ///
    /// # Errors
    /// The trap that ends the guest.
    pub(super) async fn answer_next(
        &mut self,
        runner: &mut impl StatementRunner,
        is_beside_transaction: bool,
    ) -> wasmtime::Result<Vec<u8>> {
        self.session.is_beside_transaction = is_beside_transaction;

        let message = self
            .input
            .take()
            .map(|message| message.unwrap_or(Message::Terminate));
        let is_simple_query =
            matches!(message, Ok(Message::Query(_))) && self.batch != BatchState::Failed;
        let is_error_fatal = matches!(
            message,
            Ok(Message::Startup(_) | Message::Terminate) | Err(_)
        );

        let answered = match message {
            Ok(message) => self.answer(message, runner).await,
            Err(error @ MessageError::TooLong(_)) => Err(EndpointError::new(
                PROGRAM_LIMIT_EXCEEDED,
                error.to_string(),
            )),
            Err(error) => Err(EndpointError::new(PROTOCOL_VIOLATION, error.to_string())),
        };
        match answered {
            Ok(()) => {}
            Err(EndpointError::Trap(trap)) => return Err(trap),
            Err(EndpointError::ForDriver(error)) => {
                self.replies.error(&error, is_error_fatal);
                self.session.record_error();
                self.batch = BatchState::Failed;
                self.has_ended |= is_error_fatal;
            }
        }

        if is_simple_query {
            self.end_batch();
        }
        if self.has_ended
            && let Err(EndpointError::Trap(trap)) = self.session.roll_back(runner).await
        {
            return Err(trap);
        }
        Ok(std::mem::take(&mut self.replies.0))
    }

    async fn answer(
        &mut self,
        message: Message,
        runner: &mut impl StatementRunner,
    ) -> Result<(), EndpointError> {
        match message {
            Message::EncryptionRequest => self.replies.refuse_encryption(),
            Message::Startup(parameters) => {
                self.session.start(parameters, runner)?;
                self.replies.accept_login();
                self.end_batch();
            }
            Message::Terminate => self.has_ended = true,
            Message::Sync => self.end_batch(),
            Message::Flush => {}
            _ if self.batch == BatchState::Failed => {}

            Message::Query(text) => self.run_simple_query(&text, runner).await?,
            Message::Parse { name, text, types } => self.parse(name, &text, types)?,
            Message::Bind(bind) => self.bind(bind)?,
            Message::Describe(Target::Statement(name)) => {
                self.describe_statement(&name, runner).await?
            }
            Message::Describe(Target::Portal(name)) => self.describe_portal(&name, runner).await?,
            Message::Execute { portal, rows_max } => {
                self.execute(&portal, rows_max, runner).await?
            }
            Message::Close(target) => {
                match target {
                    Target::Statement(name) => drop(self.statements.remove(&name)),
                    Target::Portal(name) => drop(self.portals.remove(&name)),
                }
                self.replies.empty(EmptyReply::CloseComplete);
            }
        }
        Ok(())
    }

    fn end_batch(&mut self) {
        self.batch = BatchState::New;
        if !self.session.is_in_transaction() {
            self.portals.clear();
        }
        self.replies.ready(self.session.status());
    }

    /// Several statements are one transaction, unless the first begins one.
    async fn run_simple_query(
        &mut self,
        text: &str,
        runner: &mut impl StatementRunner,
    ) -> Result<(), EndpointError> {
        let controls_transaction = |text| {
            matches!(
                Control::parse(text),
                Some(Control::Begin(_) | Control::Commit | Control::Rollback)
            )
        };
        let needs_transaction =
            |text: &str| Control::parse(text).is_none() && !control::is_session_setting(text);

        let is_implicit_transaction = !self.session.is_in_transaction()
            && control::split(text).nth(1).is_some()
            && control::split(text)
                .take_while(|text| !controls_transaction(text))
                .any(needs_transaction);
        if !is_implicit_transaction {
            return self.run_statements(text, runner).await;
        }
        if control::split(text).any(controls_transaction) {
            let reason = "expected BEGIN as the first statement of a query that begins or ends a transaction";
            return Err(EndpointError::new(FEATURE_NOT_SUPPORTED, reason));
        }

        self.session.begin(ModeChanges::default(), runner)?;
        match self.run_statements(text, runner).await {
            Ok(()) => self.session.commit(runner).await.map(drop),
            Err(EndpointError::ForDriver(error)) => {
                self.session.roll_back(runner).await?;
                Err(EndpointError::ForDriver(error))
            }
            Err(trap) => Err(trap),
        }
    }

    async fn run_statements(
        &mut self,
        text: &str,
        runner: &mut impl StatementRunner,
    ) -> Result<(), EndpointError> {
        if control::split(text).next().is_none() {
            self.replies.empty(EmptyReply::EmptyQuery);
        }

        for statement in control::split(text) {
            runner.checkpoint().await?;
            if self.replies.0.len() > hourhand_sql::ANSWER_BYTES_MAX {
                let reason =
                    "the answers to this query are too large: send its statements one by one";
                return Err(EndpointError::new(PROGRAM_LIMIT_EXCEEDED, reason));
            }

            let answer = self
                .session
                .execute(statement, &WireBinding::default(), runner)
                .await?;
            if !answer.columns.is_empty() || !answer.rows.is_empty() {
                self.replies.columns(&answer.columns);
            }
            for row in &answer.rows {
                self.replies.row(row);
            }
            self.replies.complete(&answer.command);
        }
        Ok(())
    }

    fn parse(
        &mut self,
        name: String,
        text: &str,
        parameter_types: Vec<Oid>,
    ) -> Result<(), EndpointError> {
        check_room(&self.statements, "prepared statements")?;

        let statement = PreparedStatement {
            text: text.into(),
            parameter_types,
            column_types: None,
        };
        self.statements.insert(name, statement);
        self.replies.empty(EmptyReply::ParseComplete);
        Ok(())
    }

    fn bind(&mut self, bind: Bind) -> Result<(), EndpointError> {
        check_room(&self.portals, "portals")?;
        let statement = find(&mut self.statements, &bind.statement, UNKNOWN_STATEMENT)?.clone();

        let parameter_bytes =
            |it: &WireParameter| size_of_val(it) + it.bytes.as_ref().map_or(0, Bytes::len);
        let portal = Portal {
            bytes: statement.memory_bytes()
                + bind.binary_columns.len()
                + bind.parameters.iter().map(parameter_bytes).sum::<usize>(),
            binding: WireBinding {
                types: statement.parameter_types.clone(),
                parameters: bind.parameters,
                binary_columns: bind.binary_columns,
            },
            statement,
            result: None,
        };
        self.portals.insert(bind.portal, portal);
        self.replies.empty(EmptyReply::BindComplete);
        Ok(())
    }

    async fn describe_statement(
        &mut self,
        name: &str,
        runner: &mut impl StatementRunner,
    ) -> Result<(), EndpointError> {
        let statement = find(&mut self.statements, name, UNKNOWN_STATEMENT)?;
        let answer = self
            .session
            .describe(&statement.text, &statement.parameter_types, runner)
            .await?;

        statement.column_types = Some(column_types(&answer.columns));
        statement.parameter_types = answer.parameter_types;
        self.replies.parameter_types(&statement.parameter_types);
        self.reply_with_columns(&answer.columns);
        Ok(())
    }

    async fn describe_portal(
        &mut self,
        name: &str,
        runner: &mut impl StatementRunner,
    ) -> Result<(), EndpointError> {
        let portal = find(&mut self.portals, name, UNKNOWN_PORTAL)?;
        let mut answer = self
            .session
            .describe(&portal.statement.text, &portal.binding.types, runner)
            .await?;

        for (index, (_, column)) in answer.columns.iter_mut().enumerate() {
            column.is_binary = is_binary_at(&portal.binding.binary_columns, index);
        }
        self.reply_with_columns(&answer.columns);
        Ok(())
    }

    fn reply_with_columns(&mut self, columns: &[(String, WireColumn)]) {
        if columns.is_empty() {
            self.replies.empty(EmptyReply::NoData);
        } else {
            self.replies.columns(columns);
        }
    }

    /// The statement runs to its end, also if the driver asks for its rows in parts.
    async fn execute(
        &mut self,
        name: &str,
        rows_max: Option<usize>,
        runner: &mut impl StatementRunner,
    ) -> Result<(), EndpointError> {
        let portal = find(&mut self.portals, name, UNKNOWN_PORTAL)?;

        let (rows, command) = match &mut portal.result {
            Some(result) => result,
            None => {
                if !self.session.is_in_transaction() {
                    check_is_first_in_batch(&self.batch)?;
                    self.batch = BatchState::Executed;
                }

                let answer = self
                    .session
                    .execute(&portal.statement.text, &portal.binding, runner)
                    .await?;
                portal.statement.check_columns(&answer)?;
                portal.bytes += answer
                    .rows
                    .iter()
                    .map(|row| size_of_val(row) + row.len())
                    .sum::<usize>();
                portal.result.insert((answer.rows.into(), answer.command))
            }
        };

        let count = rows.len().min(rows_max.unwrap_or(usize::MAX));
        for row in rows.drain(..count) {
            self.replies.row(&row);
        }
        if rows_max == Some(count) {
            self.replies.empty(EmptyReply::PortalSuspended);
        } else {
            self.replies.complete(command);
        }
        Ok(())
    }
}

impl PreparedStatement {
    fn memory_bytes(&self) -> usize {
        let type_count =
            self.parameter_types.len() + self.column_types.as_ref().map_or(0, Vec::len);
        // A portal has a second copy of the types.
        OVERHEAD_BYTES + self.text.len() + 2 * type_count * size_of::<Oid>()
    }

    /// Fails if a table has changed since the description, as the driver would misread the rows.
    fn check_columns(&self, answer: &Answer) -> Result<(), EndpointError> {
        match &self.column_types {
            Some(described) if *described != column_types(&answer.columns) => {
                Err(EndpointError::new(
                    FEATURE_NOT_SUPPORTED,
                    "the statement has run, but the types of its columns have changed since it was prepared",
                ))
            }
            _ => Ok(()),
        }
    }
}

fn column_types(columns: &[(String, WireColumn)]) -> Vec<Oid> {
    columns.iter().map(|(_, column)| column.type_oid).collect()
}

/// On the server, the statements before one `Sync` are one transaction. Here, the first has already ended.
fn check_is_first_in_batch(batch: &BatchState) -> Result<(), EndpointError> {
    if *batch == BatchState::Executed {
        let reason =
            "several statements before one Sync are not supported: send them in a transaction";
        return Err(EndpointError::new(FEATURE_NOT_SUPPORTED, reason));
    }
    Ok(())
}

fn find<'a, T>(
    by_name: &'a mut BTreeMap<String, T>,
    name: &str,
    sqlstate: &str,
) -> Result<&'a mut T, EndpointError> {
    by_name.get_mut(name).ok_or_else(|| {
        EndpointError::new(
            sqlstate,
            format!("the prepared statement or portal {name:?} does not exist"),
        )
    })
}

fn check_room<T>(by_name: &BTreeMap<String, T>, what: &str) -> Result<(), EndpointError> {
    if by_name.len() >= NAMES_MAX {
        let reason = format!(
            "a connection may have at most {NAMES_MAX} {what}: pass values as parameters, and close the rest"
        );
        return Err(EndpointError::new(PROGRAM_LIMIT_EXCEEDED, reason));
    }
    Ok(())
}
