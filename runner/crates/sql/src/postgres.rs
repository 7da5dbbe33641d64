//! The driver for PostgreSQL, directly or through a pooler in transaction mode.
//!
//! A transaction with one statement takes two flights: one begins it, inserts the receipt and runs the statement; the
//! other writes the outcome, commits and resets the session.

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
use self::steps::{PROBE, Scope};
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
    /// `Null` for that of the login.
    search_path: Value,
    application_name: Value,
    /// `Null` for that of the login.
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

pub(crate) async fn connect(
    server: &Server,
    settings: &Settings,
) -> Result<Box<dyn Connection>, Trouble> {
    let down = |why: String| Trouble::down(format!("cannot connect to {server}: {why}"));
    let (wire, backend) = login::log_in(server).await.map_err(down)?;
    let mut session = Session::new(wire);
    // This also shows whether a pooler can reach its server.
    let step = Step::unnamed(Role::Statement, PROBE, &[]);
    let reply = session
        .fly(&[step], Some(own_bounds()))
        .await
        .map_err(|error| down(error.to_string()))?;
    if let Some(failure) = reply.failure {
        return Err(down(failure.error.to_string()));
    }
    // Every proxy invents the process id, also one that keeps sessions. So the URL has the last word.
    let is_direct = reply
        .rows
        .values
        .contains(&Value::Integer(backend.process.into()));
    let is_pooled = server.postgres.is_pooled.unwrap_or(!is_direct);
    session.prepared.is_allowed = !is_pooled;
    let is = |index: usize| reply.rows.values.get(index) == Some(&Value::Boolean(true));
    if let Some(why) = server.postgres.target.refusal(is(3), is(4)) {
        frontend::terminate(&mut session.wire.output);
        drop(session.wire.flush().await);
        return Err(down(why.to_owned()));
    }
    let time_zone = match &settings.time_zone {
        None | Some(TimeZone::Server) => Value::Null,
        Some(TimeZone::Named(name)) => Value::Text(name.clone()),
        // As in POSIX, the sign after the name counts to the west.
        Some(TimeZone::Offset(offset)) => Value::Text(format!(
            "<{offset}>{}{}",
            if offset.starts_with('+') { '-' } else { '+' },
            &offset[1..]
        )),
    };
    Ok(Box::new(Postgres {
        session,
        backend,
        types: Types::default(),
        known_types: KnownTypes::default(),
        is_pooled,
        can_watch_client: is(2),
        is_read_committed: reply
            .rows
            .values
            .contains(&Value::Text("read committed".to_owned())),
        is_one_statement: false,
        isolation: Isolation::default(),
        idle_timeout: settings.idle_timeout,
        search_path: server
            .postgres
            .search_path
            .clone()
            .map_or(Value::Null, Value::Text),
        time_zone,
        is_in_session: false,
        application_name: Value::Text(login::application_name(server).to_owned()),
        needs_reset: false,
        asks_to_write: false,
        is_retired: false,
    }))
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
    starts_with(text, "insert update delete merge")
        && !text
            .as_bytes()
            .windows(9)
            .any(|word| word.eq_ignore_ascii_case(b"returning"))
}

fn refuse_unsendable(text: &str, parameters: &[Value]) -> Result<(), Error> {
    let why = if text.contains('\0') {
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
    Err(Error::Invalid(why))
}

impl Postgres {
    /// Fails with the error of a flight.
    fn accept(&mut self, mut reply: Reply) -> Result<Reply, Error> {
        if matches!(
            reply.command.split(' ').next(),
            Some("DEALLOCATE" | "DO" | "CALL")
        ) {
            self.session.prepared.forget();
        }
        reply
            .failure
            .take()
            .map_or(Ok(reply), |failure| Err(self.classify(failure)))
    }

    /// Call it after a flight that ends with the reset. A failure of the reset only costs the connection.
    fn note_reset(&mut self, reply: &mut Reply) {
        self.is_retired |= reply
            .failure
            .take_if(|failure| failure.role == Role::Reset)
            .is_some();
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
            .adapt(
                &mut self.session,
                (query.parameters, &resolved),
                query.bounds,
            )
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
        is_read_only: bool,
        receipt: Option<Receipt<'_>>,
        bounds: Bounds,
    ) -> Result<(), Error> {
        let mut steps = self.opening(is_read_only, Scope::Transaction, bounds.deadline);
        steps.extend(receipt.map(|receipt| self.receipt(receipt, bounds.deadline)));
        let reply = self.session.fly(&steps, None).await?;
        self.accept(reply).map(drop)
    }

    /// Begins a transaction with its first statement. With `may_commit`, the same flight may also end it.
    async fn first(
        &mut self,
        (is_read_only, may_commit): (bool, bool),
        receipt: Option<Receipt<'_>>,
        query: Query<'_>,
    ) -> Result<Rows, Error> {
        if query.parameters.iter().any(values::is_list) {
            self.open(is_read_only, receipt, query.bounds).await?;
            return self.run(query).await;
        }
        refuse_unsendable(query.text, query.parameters)?;
        let commits = may_commit && (is_read_only || returns_nothing(query.text));
        let mut reply = loop {
            let mut steps = self.opening(is_read_only, Scope::Transaction, query.bounds.deadline);
            steps.extend(receipt.map(|receipt| self.receipt(receipt, query.bounds.deadline)));
            // Only here is a handler's statement named, because nothing is lost if the flight must be repeated.
            steps.push(
                Step::unnamed(Role::Statement, query.text, query.parameters)
                    .typed(self.known_types.assume(query))
                    .named(&mut self.session.prepared),
            );
            if commits {
                steps.extend(self.closing(None));
            }
            let reply = self.session.fly(&steps, Some(query.bounds)).await?;
            if !reply
                .failure
                .as_ref()
                .is_some_and(|failure| failure.may_be_stale && failure.role != Role::Reset)
            {
                break reply;
            }
            // This forgets all named statements, so there is no third round.
            self.rollback().await?;
        };
        if reply.failure.as_ref().is_some_and(is_type_error) {
            self.known_types.forget(query);
            self.rollback().await?;
            self.open(is_read_only, receipt, query.bounds).await?;
            return self.run(query).await;
        }
        if commits {
            self.note_reset(&mut reply);
        }
        self.rows(reply, query).await
    }

    async fn rows(&mut self, reply: Reply, query: Query<'_>) -> Result<Rows, Error> {
        let reply = self.accept_statement(reply, query)?;
        let is_between = self.is_in_session || !self.needs_reset;
        if reply.command == "COMMIT" || !is_between && self.session.status == Status::Idle {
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
            self.open(false, None, query.bounds).await?;
        }
        let statement = self.statement(query).await?;
        self.rollback().await?;
        let mut steps = self.opening(false, Scope::Session, query.bounds.deadline);
        steps.push(Step::unnamed(Role::Commit, "commit", &[]));
        steps.push(statement);
        self.session.prepared.forget();
        let reset = self.reset();
        self.session.send(&[&steps, &reset]).await?;
        let rows = async {
            let reply = self.session.receive(&steps, Some(query.bounds)).await?;
            let mut cleaned = self.session.receive(&reset, None).await?;
            self.note_reset(&mut cleaned);
            self.rows(reply, query).await
        };
        rows.await.map_err(|error| match error {
            Error::Limit(why) => {
                Error::Invalid(format!("the statement may have committed, but {why}"))
            }
            other => other,
        })
    }

    /// Leaves no transaction open after an error. The error stays the one that counts.
    async fn or_roll_back<T>(&mut self, result: Result<T, Error>) -> Result<T, Error> {
        if result.is_err() {
            drop(self.rollback().await);
        }
        result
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
        // Another client of the pooler would get what the statement leaves. And one statement needs only one flight.
        if self.is_pooled || self.is_one_statement && self.is_read_committed {
            return self.alone(query, is_read_only).await;
        }
        refuse_unsendable(query.text, query.parameters)?;
        if !self.is_in_session {
            let mut steps = self.opening(is_read_only, Scope::Session, query.bounds.deadline);
            steps.push(Step::unnamed(Role::Commit, "commit", &[]));
            let reply = self.session.fly(&steps, None).await?;
            let opened = self.accept(reply);
            self.or_roll_back(opened).await?;
            self.session.prepared.forget();
            self.is_in_session = true;
        }
        let mut steps = vec![self.statement(query).await?];
        if is_read_only {
            steps.insert(0, Step::unnamed(Role::Own, "begin read only", &[]));
            steps.push(Step::unnamed(Role::Commit, "commit", &[]));
        }
        let reply = self.session.fly(&steps, Some(query.bounds)).await?;
        if self.session.status != Status::Idle {
            self.session
                .fly(&[Step::unnamed(Role::Reset, "rollback", &[])], None)
                .await?;
        }
        self.rows(reply, query).await
    }

    async fn alone(&mut self, query: Query<'_>, is_read_only: bool) -> Result<Rows, Error> {
        let result = match !is_read_only && starts_with(query.text, UNWRAPPED) {
            true => self.unwrapped(query).await,
            false => self.first((is_read_only, true), None, query).await,
        };
        let rows = self.or_roll_back(result).await?;
        if self.needs_reset {
            self.commit(None).await?;
        }
        Ok(rows)
    }

    async fn prepare(&mut self, query: Query<'_>, is_read_only: bool) -> Result<(), Error> {
        let described = || Step::unnamed(Role::Described, query.text, query.parameters);
        let mut steps = self.opening(is_read_only, Scope::Transaction, query.bounds.deadline);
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
        let again = self.session.fly(&[described()], None).await?.failure;
        self.rollback().await?;
        Err(match again {
            Some(again) if again.error.sqlstate == SYNTAX_ERROR => {
                Error::Invalid(again.error.to_string())
            }
            _ => self.classify(failure),
        })
    }

    async fn poll(&mut self, query: Query<'_>) -> Result<Option<i64>, Error> {
        if !self.is_read_committed || self.search_path != Value::Null {
            return Ok(self.alone(query, true).await?.number());
        }
        let reply = self
            .session
            .fly(
                &[Step::unnamed(Role::Statement, query.text, &[])],
                Some(query.bounds),
            )
            .await?;
        Ok(self.accept(reply)?.rows.number())
    }

    async fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: Query<'_>,
    ) -> Result<Rows, Error> {
        let result = self.first((false, false), receipt, first).await;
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
        let is_outcome = reply
            .failure
            .as_ref()
            .is_some_and(|failure| failure.role == Role::Outcome);
        let result = self.accept(reply).map(drop);
        let result = self.or_roll_back(result).await;
        // The cause is either the table, or something that the handler has done.
        if is_outcome && let Err(error @ Error::Unavailable(_)) = self.check(true).await {
            return Err(error);
        }
        result
    }

    async fn try_commit(&mut self) -> Result<(), Error> {
        let steps = [
            "savepoint hourhand",
            "set constraints all immediate",
            "rollback to savepoint hourhand",
        ];
        let reply = self
            .session
            .fly(&steps.map(|text| Step::unnamed(Role::Own, text, &[])), None)
            .await?;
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
        let mut steps = self.opening(false, Scope::Transaction, own_bounds().deadline);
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
            Error::Unavailable(trouble) => Error::Unavailable(trouble),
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
                // First, because a pooler forwards the request only while the connection exists.
                self.backend.cancel().await;
            } else {
                frontend::terminate(&mut self.session.wire.output);
                drop(self.session.wire.flush().await);
            }
        };
        drop(tokio::time::timeout(CONNECT_TIME_MAX, closing).await);
    }
}
