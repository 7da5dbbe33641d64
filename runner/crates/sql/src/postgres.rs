//! The driver for PostgreSQL, directly or through a pooler in transaction mode.
//!
//! A transaction with one statement takes two pipelines, each one round trip. The first begins the
//! transaction, inserts the receipt and runs the statement. The second writes the outcome, commits
//! and resets the session.

mod errors;
mod flight;
mod literals;
mod login;
mod prepared;
mod steps;
mod types;
mod values;
mod wire;

use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::monotonic;
use postgres_protocol::message::frontend;

use self::flight::{Reply, Role, Session, Status, Step};
use self::literals::{KnownTypes, is_type_error};
use self::login::Backend;
use self::steps::{PROBE, Scope, ServerProbeResult, TransactionAccessMode};
use self::types::Types;
use crate::address::Server;
use crate::driver::{CONNECT_TIME_MAX, Caller, Connection, Query};
use crate::error::SYNTAX_ERROR;
use crate::receipts::{self, Receipt};
use crate::{
    ANSWER_BYTES_MAX, Bounds, Dialect, Error, Excess, Isolation, Rows, Settings, Statement,
    TimeZone, Trouble, Value,
};

/// The first words of statements that may need to run outside a transaction block.
const UNWRAPPED: &str = "vacuum analyze call do create drop alter reindex cluster";

struct Postgres {
    session: Session,
    backend: Backend,
    types: Types,
    known_types: KnownTypes,
    is_pooled: bool,
    /// Whether the server can end a statement whose client has gone.
    can_watch_client: bool,
    /// Whether a statement without `begin` is READ COMMITTED. A serializable read can fail the transactions of others.
    is_read_committed: bool,
    is_one_statement: bool,
    isolation: Isolation,
    idle_timeout: Duration,
    /// `Null` keeps the search path of the login.
    search_path: Value,
    application_name: Value,
    /// `Null` keeps the time zone of the login.
    time_zone: Value,
    /// Whether the reset waits for the rollback, also between transactions.
    is_in_session: bool,
    /// From the beginning of a transaction until the session has been reset.
    needs_reset: bool,
    /// Whether the transaction was begun for writing.
    asks_to_write: bool,
    /// The connection works, but must not be used again.
    is_retired: bool,
}

/// Whether the pipeline that begins a transaction may also commit it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum CommitTiming {
    /// The transaction has only one statement.
    AsSoonAsPossible,
    Later,
}

pub(crate) async fn connect(
    server: &Server,
    settings: &Settings,
) -> Result<Box<dyn Connection>, Trouble> {
    let connect_error =
        |reason: String| Trouble::down(format!("cannot connect to {server}: {reason}"));
    let (wire, backend) = login::log_in(server).await.map_err(connect_error)?;
    let mut session = Session::new(wire);

    // This also shows whether a pooler can reach its server.
    let step = Step::unnamed(Role::Statement, PROBE, &[]);
    let reply = session
        .fly(&[step], Some(own_bounds()))
        .await
        .map_err(|error| connect_error(error.to_string()))?;
    if let Some(failure) = reply.failure {
        return Err(connect_error(failure.error.to_string()));
    }
    let probe = ServerProbeResult::parse(&reply.rows.values, backend.process);

    // Every proxy invents the process id, also one that keeps sessions. So the URL overrides this.
    let is_pooled = server
        .postgres
        .is_pooled
        .unwrap_or(!probe.has_login_process_id);
    session.prepared.is_allowed = !is_pooled;

    let target = server.postgres.target;
    if let Some(reason) = target.refusal(probe.is_standby, probe.is_read_only) {
        frontend::terminate(&mut session.wire.output);
        drop(session.wire.flush().await);
        return Err(connect_error(reason.to_owned()));
    }

    let search_path = server.postgres.search_path.clone();
    Ok(Box::new(Postgres {
        session,
        backend,
        types: Types::default(),
        known_types: KnownTypes::default(),
        is_pooled,
        can_watch_client: probe.can_watch_client,
        is_read_committed: probe.is_read_committed,
        is_one_statement: false,
        isolation: Isolation::default(),
        idle_timeout: settings.idle_timeout,
        search_path: search_path.map_or(Value::Null, Value::Text),
        time_zone: time_zone_parameter(settings),
        is_in_session: false,
        application_name: Value::Text(login::application_name(server).to_owned()),
        needs_reset: false,
        asks_to_write: false,
        is_retired: false,
    }))
}

/// The value for the server's setting `timezone`, or `Null` to keep that of the login.
fn time_zone_parameter(settings: &Settings) -> Value {
    match &settings.time_zone {
        None | Some(TimeZone::Server) => Value::Null,
        Some(TimeZone::Named(name)) => Value::Text(name.clone()),
        Some(TimeZone::Offset(offset)) => {
            // As in POSIX, the offset after the name is positive to the west.
            let posix_sign = if offset.starts_with('+') { '-' } else { '+' };
            Value::Text(format!("<{offset}>{posix_sign}{}", &offset[1..]))
        }
    }
}

fn own_bounds() -> Bounds {
    Bounds {
        deadline: monotonic() + CONNECT_TIME_MAX,
        bytes_max: ANSWER_BYTES_MAX,
        excess: Excess::Refused,
    }
}

fn starts_with(text: &str, words: &str) -> bool {
    Statement::of(text).starts_with(Dialect::Postgres, words)
}

/// Whether a statement surely returns no rows. Then no limit can fail it, so the commit need not wait for its answer.
fn returns_nothing(text: &str) -> bool {
    const RETURNING: &[u8] = b"returning";
    let mut windows = text.as_bytes().windows(RETURNING.len());

    starts_with(text, "insert update delete merge")
        && !windows.any(|word| word.eq_ignore_ascii_case(RETURNING))
}

fn refuse_unsendable(text: &str, parameters: &[Value]) -> Result<(), Error> {
    let reason = if text.contains('\0') {
        "expected a statement without zero bytes".to_owned()
    } else if parameters.len() > u16::MAX.into() {
        format!(
            "expected at most {} parameters, found {}: pass a list as one array",
            u16::MAX,
            parameters.len()
        )
    } else if let Some(index) = parameters.iter().position(values::has_zero_byte) {
        format!(
            "parameter {} has a zero byte, which PostgreSQL does not allow in text: pass bytes",
            index + 1
        )
    } else {
        return Ok(());
    };
    Err(Error::Invalid(reason))
}

impl Postgres {
    /// Turns the failure in a reply into an error.
    fn accept(&mut self, mut reply: Reply) -> Result<Reply, Error> {
        let command = reply.command.split(' ').next();
        let may_have_deallocated = matches!(command, Some("DEALLOCATE" | "DO" | "CALL"));
        if may_have_deallocated {
            self.session.prepared.forget();
        }

        match reply.failure.take() {
            Some(failure) => Err(self.classify(failure)),
            None => Ok(reply),
        }
    }

    /// Call it after a pipeline that ends with the reset. A failed reset retires the connection, and
    /// is removed from the reply.
    fn note_reset(&mut self, reply: &mut Reply) {
        let reset_failure = reply.failure.take_if(|failure| failure.role == Role::Reset);
        self.is_retired |= reset_failure.is_some();

        // After an earlier failure, the server has skipped the reset.
        self.needs_reset = reply.failure.is_some();
    }

    /// The step for a handler's statement. This may ask the server about its placeholders, in the open transaction.
    async fn statement<'a>(&mut self, query: Query<'a>) -> Result<Step<'a>, Error> {
        let types = self.parameter_types(query).await?;
        if !query.parameters.iter().any(values::is_list) {
            return Ok(Step::unnamed(Role::Statement, query.text, query.parameters).typed(types));
        }

        let described =
            Step::unnamed(Role::Described, query.text, query.parameters).typed(types.clone());
        let reply = self.session.fly(&[described], None).await?;
        let resolved = self.accept_statement(reply, query)?.parameter_types;
        let adapted = self
            .types
            .adapt(&mut self.session, query.parameters, &resolved, query.bounds)
            .await?;
        refuse_unsendable(query.text, &adapted)?;

        Ok(Step::unnamed(Role::Statement, query.text, adapted).typed(types))
    }

    /// Like [`Self::accept`]. If a migration has outdated the known types of the statement, a repetition finds new ones.
    fn accept_statement(&mut self, mut reply: Reply, query: Query<'_>) -> Result<Reply, Error> {
        let is_outdated =
            |failure: &mut _| is_type_error(failure) && self.known_types.forget(query);

        match reply.failure.take_if(is_outdated) {
            Some(failure) => Err(Error::Conflict(failure.error)),
            None => self.accept(reply),
        }
    }

    /// Begins a transaction without a statement of a handler.
    async fn open(
        &mut self,
        mode: TransactionAccessMode,
        receipt: Option<Receipt<'_>>,
        limits: Bounds,
    ) -> Result<(), Error> {
        let mut steps = self.opening(mode, Scope::Transaction, limits.deadline);
        steps.extend(receipt.map(|receipt| self.receipt(receipt, limits.deadline)));
        let reply = self.session.fly(&steps, None).await?;
        self.accept(reply).map(drop)
    }

    /// Begins a transaction, inserts the receipt and runs the first statement, if possible in one
    /// round trip.
    async fn first(
        &mut self,
        mode: TransactionAccessMode,
        commit_timing: CommitTiming,
        receipt: Option<Receipt<'_>>,
        query: Query<'_>,
    ) -> Result<Rows, Error> {
        if query.parameters.iter().any(values::is_list) {
            self.open(mode, receipt, query.bounds).await?;
            return self.run(query).await;
        }

        refuse_unsendable(query.text, query.parameters)?;
        let commits = commit_timing == CommitTiming::AsSoonAsPossible
            && (mode == TransactionAccessMode::ReadOnly || returns_nothing(query.text));

        let mut reply = loop {
            let mut steps = self.opening(mode, Scope::Transaction, query.bounds.deadline);
            steps.extend(receipt.map(|receipt| self.receipt(receipt, query.bounds.deadline)));
            // Only here is a handler's statement named, because nothing is lost if the pipeline must be repeated.
            steps.push(
                Step::unnamed(Role::Statement, query.text, query.parameters)
                    .typed(self.known_types.assume(query))
                    .named(&mut self.session.prepared),
            );
            if commits {
                steps.extend(self.closing(None));
            }

            let reply = self.session.fly(&steps, Some(query.bounds)).await?;
            let has_stale_statement = reply
                .failure
                .as_ref()
                .is_some_and(|failure| failure.may_be_stale && failure.role != Role::Reset);
            if !has_stale_statement {
                break reply;
            }
            // This forgets all named statements, so there is no third round.
            self.rollback().await?;
        };

        if reply.failure.as_ref().is_some_and(is_type_error) {
            self.known_types.forget(query);
            self.rollback().await?;
            self.open(mode, receipt, query.bounds).await?;
            return self.run(query).await;
        }

        if commits {
            self.note_reset(&mut reply);
        }
        self.rows(reply, query).await
    }

    /// Checks the reply to a handler's statement, restores settings that the statement has reset,
    /// and returns its rows.
    async fn rows(&mut self, reply: Reply, query: Query<'_>) -> Result<Rows, Error> {
        let reply = self.accept_statement(reply, query)?;

        let expects_transaction = self.needs_reset && !self.is_in_session;
        if reply.command == "COMMIT" || expects_transaction && self.session.status == Status::Idle {
            self.is_retired = true;
            return Err(Error::Invalid(
                "the statement has ended the transaction, which only the runner may do".to_owned(),
            ));
        }

        if self.needs_reset
            && let Some(step) = self.restore(&reply.command, query.text)
        {
            let restored = self.session.fly(&[step], None).await?;
            self.accept(restored)?;
        }
        self.types
            .complete(&mut self.session, reply, query.bounds)
            .await
    }

    /// Runs a statement outside a transaction block, as `VACUUM` and procedures that commit need it. Its settings are
    /// those of the session. A pooler keeps to one server connection until it has answered all that it has received.
    async fn unwrapped(&mut self, query: Query<'_>) -> Result<Rows, Error> {
        refuse_unsendable(query.text, query.parameters)?;
        if !query.parameters.is_empty() {
            self.open(TransactionAccessMode::ReadWrite, None, query.bounds)
                .await?;
        }
        let statement = self.statement(query).await?;
        self.rollback().await?;

        let mut steps = self.opening(
            TransactionAccessMode::ReadWrite,
            Scope::Session,
            query.bounds.deadline,
        );
        steps.push(Step::unnamed(Role::Commit, "commit", &[]));
        steps.push(statement);
        self.session.prepared.forget();
        let reset = self.reset();
        self.session.send(&[&steps, &reset]).await?;

        let rows = async {
            let reply = self.session.receive(&steps, Some(query.bounds)).await?;
            let mut reset_reply = self.session.receive(&reset, None).await?;
            self.note_reset(&mut reset_reply);
            self.rows(reply, query).await
        };
        rows.await.map_err(|error| match error {
            Error::Limit(reason) => {
                Error::Invalid(format!("the statement may have committed, but {reason}"))
            }
            other => other,
        })
    }

    /// Rolls back if `result` is an error. Returns `result`, also if the rollback fails.
    async fn or_roll_back<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        if result.is_err() {
            drop(self.rollback().await);
        }
        result
    }

    /// Applies the settings for the whole session, in which each statement commits by itself.
    async fn open_session(
        &mut self,
        mode: TransactionAccessMode,
        limits: Bounds,
    ) -> Result<(), Error> {
        let mut steps = self.opening(mode, Scope::Session, limits.deadline);
        steps.push(Step::unnamed(Role::Commit, "commit", &[]));

        let reply = self.session.fly(&steps, None).await?;
        let opened = self.accept(reply);
        self.or_roll_back(opened).await?;

        self.session.prepared.forget();
        self.is_in_session = true;
        Ok(())
    }
}

#[async_trait]
impl Connection for Postgres {
    fn is_usable(&mut self) -> bool {
        !self.is_retired && self.session.unanswered == 0 && !self.session.wire.has_ended()
    }

    fn serve(&mut self, caller: &Caller) {
        self.session.listener.clone_from(&caller.listener);
        self.is_one_statement = caller.is_one_statement;
        self.isolation = caller.isolation;
    }

    fn is_pooled(&self) -> bool {
        self.is_pooled
    }

    async fn in_session(&mut self, query: Query<'_>, is_read_only: bool) -> Result<Rows, Error> {
        // Behind a pooler, another client would inherit the session's state. A single statement
        // needs no session, which saves round trips.
        if self.is_pooled || self.is_one_statement && self.is_read_committed {
            return self.alone(query, is_read_only).await;
        }
        refuse_unsendable(query.text, query.parameters)?;

        if !self.is_in_session {
            let mode = TransactionAccessMode::read_only_if(is_read_only);
            self.open_session(mode, query.bounds).await?;
        }

        let mut steps = vec![self.statement(query).await?];
        if is_read_only {
            steps.insert(0, Step::unnamed(Role::Own, "begin read only", &[]));
            steps.push(Step::unnamed(Role::Commit, "commit", &[]));
        }

        let reply = self.session.fly(&steps, Some(query.bounds)).await?;
        if self.session.status != Status::Idle {
            let rollback = Step::unnamed(Role::Reset, "rollback", &[]);
            self.session.fly(&[rollback], None).await?;
        }
        self.rows(reply, query).await
    }

    async fn alone(&mut self, query: Query<'_>, is_read_only: bool) -> Result<Rows, Error> {
        let result = if !is_read_only && starts_with(query.text, UNWRAPPED) {
            self.unwrapped(query).await
        } else {
            let mode = TransactionAccessMode::read_only_if(is_read_only);
            self.first(mode, CommitTiming::AsSoonAsPossible, None, query)
                .await
        };

        let rows = self.or_roll_back(result).await?;
        if self.needs_reset {
            self.commit(None).await?;
        }
        Ok(rows)
    }

    async fn prepare(&mut self, query: Query<'_>, is_read_only: bool) -> Result<(), Error> {
        let described = || Step::unnamed(Role::Described, query.text, query.parameters);
        let mode = TransactionAccessMode::read_only_if(is_read_only);
        let mut steps = self.opening(mode, Scope::Transaction, query.bounds.deadline);
        steps.extend([
            Step::unnamed(Role::Own, "set local lock_timeout = '250ms'", &[]),
            Step::unnamed(Role::Own, "savepoint hourhand", &[]),
            described(),
        ]);
        let Some(failure) = self.session.fly(&steps, None).await?.failure else {
            return self.rollback().await;
        };

        if is_type_error(&failure) {
            let undo = Step::unnamed(Role::Own, "rollback to savepoint hourhand", &[]);
            self.session.fly(&[undo], None).await?;
            // Only the payload decides which parameters have a type.
            let may_parse = self.parses_with_numbers(query).await == Ok(true);
            self.rollback().await?;
            return if may_parse {
                Ok(())
            } else {
                Err(self.classify(failure))
            };
        }

        // A wrong number of columns has the SQLSTATE of a syntax error too. In the failed transaction, only the grammar counts.
        let second_failure = self.session.fly(&[described()], None).await?.failure;
        self.rollback().await?;
        Err(match second_failure {
            Some(second_failure) if second_failure.error.sqlstate == SYNTAX_ERROR => {
                Error::Invalid(second_failure.error.to_string())
            }
            _ => self.classify(failure),
        })
    }

    async fn poll(&mut self, query: Query<'_>) -> Result<Option<i64>, Error> {
        if !self.is_read_committed || self.search_path != Value::Null {
            return Ok(self.alone(query, true).await?.number());
        }

        let step = Step::unnamed(Role::Statement, query.text, &[]);
        let reply = self.session.fly(&[step], Some(query.bounds)).await?;
        Ok(self.accept(reply)?.rows.number())
    }

    async fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: Query<'_>,
    ) -> Result<Rows, Error> {
        let mode = TransactionAccessMode::ReadWrite;
        let result = self.first(mode, CommitTiming::Later, receipt, first).await;
        self.or_roll_back(result).await
    }

    async fn run(&mut self, query: Query<'_>) -> Result<Rows, Error> {
        refuse_unsendable(query.text, query.parameters)?;
        let steps = [self.statement(query).await?];
        let reply = self.session.fly(&steps, Some(query.bounds)).await?;
        self.rows(reply, query).await
    }

    async fn commit(&mut self, outcome: Option<(Receipt<'_>, &[u8])>) -> Result<(), Error> {
        let steps = self.closing(outcome);
        let mut reply = self.session.fly(&steps, None).await?;
        self.note_reset(&mut reply);

        let has_outcome_failed = reply
            .failure
            .as_ref()
            .is_some_and(|failure| failure.role == Role::Outcome);
        let result = self.accept(reply).map(drop);
        let result = self.or_roll_back(result).await;

        // The cause is either the table, or something that the handler has done.
        if has_outcome_failed && let Err(error @ Error::Unavailable(_)) = self.check(true).await {
            return Err(error);
        }
        result
    }

    async fn try_commit(&mut self) -> Result<(), Error> {
        let steps = [
            "savepoint hourhand",
            "set constraints all immediate",
            "rollback to savepoint hourhand",
        ]
        .map(|text| Step::unnamed(Role::Own, text, &[]));

        let reply = self.session.fly(&steps, None).await?;
        self.accept(reply).map(drop)
    }

    async fn rollback(&mut self) -> Result<(), Error> {
        self.is_in_session = false;
        if !self.needs_reset {
            return Ok(());
        }

        self.session.prepared.forget();
        let mut steps = self.reset();
        if self.session.status != Status::Idle {
            steps.insert(0, Step::unnamed(Role::Reset, "rollback", &[]));
        }
        let mut reply = self.session.fly(&steps, None).await?;
        self.note_reset(&mut reply);
        Ok(())
    }

    async fn check(&mut self, receipts: bool) -> Result<(), Error> {
        let mut steps = self.opening(
            TransactionAccessMode::ReadWrite,
            Scope::Transaction,
            own_bounds().deadline,
        );
        if receipts {
            steps.extend(self.receipt_checks());
        }

        let failure = self.session.fly(&steps, None).await?.failure;
        self.rollback().await?;
        let Some(failure) = failure else {
            return if self.session.is_read_only {
                Err(self.read_only())
            } else {
                Ok(())
            };
        };

        let role = failure.role;
        Err(match self.classify(failure) {
            Error::Unavailable(outage) => Error::Unavailable(outage),
            _ if self.session.is_read_only => self.read_only(),
            error if matches!(role, Role::Receipt | Role::Outcome) => {
                Error::Unavailable(receipts::unusable(error))
            }
            error => Error::Unavailable(Trouble::down(error.to_string())),
        })
    }

    async fn close(mut self: Box<Self>) {
        let closing = async {
            if self.session.unanswered > 0 {
                // Cancel before closing: a pooler forwards the request only while the connection
                // exists.
                self.backend.cancel().await;
            } else {
                frontend::terminate(&mut self.session.wire.output);
                drop(self.session.wire.flush().await);
            }
        };
        drop(tokio::time::timeout(CONNECT_TIME_MAX, closing).await);
    }
}
