//! Routes a statement into the attempt's transaction, its session, or a transaction of its own.
//!
//! A `.sql` file is one session. A module shares connections between its statements, so that it holds none during an HTTP
//! request. A statement of a module that seems to need a session gets a warning.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use async_trait::async_trait;
use hourhand_core::clock::monotonic;

use super::{Attempt, State};
use crate::database::Database;
use crate::driver::Query;
use crate::mask::masked;
use crate::rules::{STATEMENTS_MAX, after_failure, too_many_statements};
use crate::statement::{Bound, Control};
use crate::transaction::Transaction;
use crate::verdict::StatementError;
use crate::{
    Access, Bounds, CallError, DbError, Dialect, Error, Grant, Isolation, Level, Peer, Rows,
    Statement, Verdict, mysql,
};

/// How often a statement with a transaction of its own is tried, if it has surely changed nothing.
const TRIES: usize = 5;
/// The SQLSTATEs of a statement that needs to commit: in PostgreSQL, and in an XA transaction of MySQL.
const NEEDS_COMMIT: [&str; 4] = ["25001", "2D000", "55P04", "XAE07"];
const NO_TRIAL: &str = "a trial cannot run this as the job would, and then roll it back: use `hourhand dev` with a copy of the database";
const DECIMAL_AS_TEXT: &str = "a decimal such as 2.50 was compared as text, which no computed column of a view equals: \
    add + 0.0 to the parameter for a column of numbers, or cast it to text for a column of text";

/// A checked statement of a handler, with its database and the query that is sent for it.
#[derive(Clone, Copy)]
struct Sent<'a> {
    database: &'a Arc<Database>,
    dialect: Dialect,
    access: Access,
    statement: Statement<'a>,
    query: Query<'a>,
}

/// Checks a statement, and writes it for its dialect. The first one decides the isolation level of the attempt.
fn admit<'a>(
    statement: Statement<'a>,
    dialect: Dialect,
    access: Access,
    state: &mut State,
) -> Result<(Control, Bound<'a>), String> {
    let control = statement.check(dialect, access)?;

    // A module may use other databases first.
    let is_in_transaction = state.transactions.iter().any(Transaction::is_open);
    if access == Access::Write && !is_in_transaction {
        let known = match statement.file {
            [] => std::slice::from_ref(&statement),
            file => file,
        };
        state.isolation = Isolation::chosen_by(known, dialect).unwrap_or_default();
    }
    statement.check_isolation(dialect, access, state.isolation)?;

    let mut bound = statement.bind(dialect)?;
    if access != Access::Autocommit
        && let Some(text) = statement.isolation_for_session(dialect)
    {
        bound.text = text.into();
    }
    Ok((control, bound))
}

/// Rejects a statement that a trial would run differently, or could not roll back.
fn check_fit_for_trial(
    statements: &[Statement<'_>],
    dialect: Dialect,
    access: Access,
) -> Result<(), StatementError> {
    let is_unfit = |statement: &&Statement<'_>| {
        access == Access::Autocommit && !statement.is_same_in_trial(dialect)
            || dialect == Dialect::Postgres && statement.has(dialect, "setval")
    };
    let Some(unfit) = statements.iter().find(is_unfit) else {
        return Ok(());
    };

    let keyword = if unfit.has(dialect, "setval") {
        "SETVAL".to_owned()
    } else {
        unfit.verb(dialect)
    };
    Err(StatementError::invalid(format!("{keyword}: {NO_TRIAL}")))
}

impl Attempt {
    /// Checks a handler's statement, and runs it in the way that its access requires.
    async fn answer(
        &self,
        database: &Arc<Database>,
        access: Access,
        statement: Statement<'_>,
        limits: Bounds,
        state: &mut State,
    ) -> Result<Rows, StatementError> {
        let dialect = database
            .dialect()
            .map_err(|outage| Verdict::unavailable(database, &outage))?;

        state.statements += 1;
        if state.statements > STATEMENTS_MAX {
            return Err(StatementError::ForHandler(Error::Limit(
                too_many_statements(),
            )));
        }

        let (control, bound) =
            admit(statement, dialect, access, state).map_err(StatementError::invalid)?;
        if bound.compares_decimal_as_text {
            self.listener.log(Level::Warning, DECIMAL_AS_TEXT, &[]);
        }
        let query = Query {
            text: &bound.text,
            parameters: &bound.parameters,
            bounds: limits,
        };
        let outgoing = Sent {
            database,
            dialect,
            access,
            statement,
            query,
        };

        let is_first = state.statements == 1;
        let is_file = !statement.file.is_empty();
        if !is_file && access != Access::Write {
            self.warn_of_a_session(statement, dialect, state);
        } else if is_first {
            self.begin_file(outgoing, state).await?;
        }

        let is_trial = self.job.is_none();
        if is_trial {
            // A whole file is checked before its first statement runs.
            let statements = if is_first && is_file {
                statement.file
            } else {
                std::slice::from_ref(&statement)
            };
            check_fit_for_trial(statements, dialect, access)?;
        }

        match access {
            Access::Write => self.in_transaction(outgoing, control, state).await,
            Access::Autocommit if is_trial => self.rehearse(outgoing, state).await,
            Access::Autocommit | Access::Read => self.by_itself(outgoing, state).await,
        }
    }

    /// Records which session a `.sql` file needs, and rejects a file that this database cannot run.
    async fn begin_file(
        &self,
        outgoing: Sent<'_>,
        state: &mut State,
    ) -> Result<(), StatementError> {
        let Sent {
            database,
            dialect,
            access,
            statement: Statement { file, .. },
            ..
        } = outgoing;

        state.counts_as_client = dialect == Dialect::Mysql
            && file
                .iter()
                .any(|statement| statement.has(dialect, "row_count call execute"));
        state.is_one_statement = file.len() == 1;

        let loses_count = |pair: &[Statement<'_>]| {
            pair[0].parameters.iter().any(mysql::is_in_rfc3339) && pair[1].has(dialect, "row_count")
        };
        if state.counts_as_client
            && access == Access::Autocommit
            && file.windows(2).any(loses_count)
        {
            return Err(StatementError::invalid(
                "ROW_COUNT() is not known after a time in RFC 3339: pass it as 2026-01-02 03:04:05"
                    .to_owned(),
            ));
        }

        let keeps_one_session = access == Access::Write
            || dialect != Dialect::Postgres
            || database.is_pooled() == Some(false);
        if keeps_one_session {
            return Ok(());
        }
        if database.is_pooled().is_none() {
            // The first connection detects a pooler.
            drop(self.connected(database, access, None, state).await?);
        }

        let session_keyword = file
            .windows(2)
            .find_map(|pair| pair[0].leaves(dialect).or(pair[1].recalls(dialect)));
        if let Some(keyword) = session_keyword
            && database.is_pooled() == Some(true)
        {
            return Err(StatementError::invalid(format!(
                "{} needs one session for several statements, and a pooler gives each transaction another: grant \
                 \"write\", or give this handler a URL without the pooler. If the proxy keeps sessions, add pgbouncer=false to \
                 the URL",
                keyword.to_uppercase()
            )));
        }
        Ok(())
    }

    /// Warns if a module's statement, or the one before it, seems to expect a shared session.
    fn warn_of_a_session(&self, statement: Statement<'_>, dialect: Dialect, state: &mut State) {
        let previous_write = state.left.take();
        state.left = statement.leaves(dialect).map(str::to_uppercase);
        let current_read = statement
            .recalls(dialect)
            .filter(|_| state.statements > 1)
            .map(str::to_uppercase);

        if let Some(word) = previous_write.or(current_read) {
            let warning = format!(
                "{word} reaches no other statement, because each has its own session: grant \"write\" for one session"
            );
            self.listener.log(Level::Warning, &warning, &[]);
        }
    }

    /// Runs a statement that commits by itself. Retries after a conflict or a lost connection, if the
    /// statement has surely changed nothing.
    async fn by_itself(
        &self,
        outgoing: Sent<'_>,
        state: &mut State,
    ) -> Result<Rows, StatementError> {
        let Sent {
            database,
            dialect,
            access,
            statement,
            query,
        } = outgoing;
        let is_read_only = access == Access::Read;
        let had_committed = self.has_committed();
        let may_write = !is_read_only && !statement.is_harmless(dialect);
        let is_file = !statement.file.is_empty();

        let mut tries = 0;
        loop {
            let is_new_session = state.session.is_none();
            // The connection is kept in `state`, so that it is cleaned up if this future is dropped.
            let slot = match state.session.take() {
                Some(slot) => slot,
                None => {
                    self.connected(database, access, state.patience(), state)
                        .await?
                }
            };
            let slot = state.session.insert(slot);
            self.check_lease()?;

            let was_usable = slot.is_usable();
            self.has_committed
                .store(had_committed || may_write, Relaxed);
            let answer = if is_file {
                slot.in_session(query, is_read_only).await
            } else {
                slot.alone(query, is_read_only).await
            };

            let changed_nothing = match &answer {
                Ok(_) => false,
                Err(_) if !may_write || !was_usable || !slot.has_sent() => true,
                Err(error) => {
                    !matches!(error, Error::Broken(_)) && !statement.may_commit_midway(dialect)
                }
            };
            self.has_committed
                .store(had_committed || may_write && !changed_nothing, Relaxed);
            if !is_file || is_new_session && changed_nothing && !slot.is_usable() {
                state.session = None;
            }

            tries += 1;
            let may_retry = changed_nothing && tries < TRIES;
            match answer {
                Ok(rows) => return Ok(rows),
                Err(Error::Conflict(_)) if may_retry => {}
                Err(Error::Broken(_)) if may_retry && is_new_session => {}
                Err(error) => return Err(StatementError::classify(database, error)),
            }
        }
    }

    /// The attempt's transaction in the statement's database. The first use acquires a connection.
    async fn transaction<'a>(
        &self,
        outgoing: Sent<'_>,
        state: &'a mut State,
    ) -> Result<&'a mut Transaction, Verdict> {
        let existing_index = state
            .transactions
            .iter()
            .position(|open| Arc::ptr_eq(&open.database, outgoing.database));

        if existing_index.is_none() {
            let slot = self
                .connected(outgoing.database, outgoing.access, state.patience(), state)
                .await?;
            let transaction =
                Transaction::new(Arc::clone(outgoing.database), slot, self.job.clone());
            state.transactions.push(transaction);
            state.unconnected = None;
        }

        let index = existing_index.unwrap_or(state.transactions.len() - 1);
        let caller = &mut state.transactions[index].seat.caller;
        caller.counts_as_client = state.counts_as_client;
        caller.isolation = state.isolation;
        Ok(&mut state.transactions[index])
    }

    async fn in_transaction(
        &self,
        outgoing: Sent<'_>,
        control: Control,
        state: &mut State,
    ) -> Result<Rows, StatementError> {
        let transaction = self.transaction(outgoing, state).await?;
        let recovers = control == Control::RollbackToSavepoint && transaction.is_open();
        if let Some(error) = &transaction.spoiled_by
            && !recovers
        {
            return Err(StatementError::invalid(after_failure(error)));
        }

        let rows = transaction.run(outgoing.query).await?;
        transaction.spoiled_by = None;
        Ok(rows)
    }

    /// Runs a statement with the grant `autocommit` in a transaction, which is rolled back later.
    async fn rehearse(
        &self,
        outgoing: Sent<'_>,
        state: &mut State,
    ) -> Result<Rows, StatementError> {
        let Sent {
            statement, query, ..
        } = outgoing;
        let transaction = self.transaction(outgoing, state).await?;

        // A module may continue after an error, which needs a savepoint.
        let is_module = statement.file.is_empty();
        if is_module {
            transaction
                .run_ignoring_rejection("savepoint hourhand_trial", query.bounds)
                .await?;
        }

        let answer = match transaction.run(query).await {
            Ok(rows) => transaction.seat.try_commit().await.map(|()| rows),
            Err(StatementError::ForHandler(error)) => Err(error),
            Err(error @ StatementError::EndsAttempt(_)) => return Err(error),
        };

        if is_module && answer.is_err() && transaction.is_open() {
            transaction
                .run_ignoring_rejection("rollback to savepoint hourhand_trial", query.bounds)
                .await?;
        }
        answer.map_err(StatementError::ForHandler)
    }

    /// Converts a driver's error for the handler: masks the parameters, and adds advice.
    fn handler_error(&self, error: Error, access: Access, statement: Statement<'_>) -> CallError {
        let error = match error {
            Error::Failed(error) => error,
            Error::Limit(message) => return CallError::Limit(message),
            other => return CallError::Invalid(other.to_string()),
        };

        let advice = match access {
            _ if !NEEDS_COMMIT.contains(&&*error.sqlstate) => String::new(),
            Access::Autocommit if self.job.is_none() => format!(": {NO_TRIAL}"),
            Access::Autocommit => String::new(),
            Access::Read | Access::Write => ": grant \"autocommit\" for it".to_owned(),
        };
        CallError::Failed(DbError {
            message: masked(&error.message, statement.parameters) + &advice,
            ..error
        })
    }
}

#[async_trait]
impl Peer for Attempt {
    fn dialect(&self, grant: &Grant) -> Option<Dialect> {
        self.databases.get(grant.settings.as_ref()?).dialect().ok()
    }

    async fn run(
        &self,
        grant: &Grant,
        statement: Statement<'_>,
        limits: Bounds,
    ) -> Result<Rows, CallError> {
        let Some(settings) = &grant.settings else {
            return Err(CallError::Invalid(format!(
                "there is no database {} here",
                grant.name
            )));
        };
        let database = self.databases.get(settings);

        let state = &mut *self.state.lock().await;
        state.unanswered = Some((Arc::clone(&database), grant.access));
        let answer = self
            .answer(&database, grant.access, statement, limits, state)
            .await;
        state.unanswered = None;
        state.has_answers = true;

        let error =
            match answer {
                Ok(rows) => return Ok(rows),
                // The server has ended the statement at the job's deadline. The job's timeout follows.
                Err(
                    StatementError::ForHandler(_) | StatementError::EndsAttempt(Verdict::Again(_)),
                ) if monotonic() >= limits.deadline => std::future::pending().await,
                Err(StatementError::ForHandler(error)) => {
                    self.handler_error(error, grant.access, statement)
                }
                Err(StatementError::EndsAttempt(verdict)) => {
                    state.verdict = Some(verdict);
                    return Err(CallError::Ends);
                }
            };

        // Any error blocks the commit: the handler's other writes would be incomplete.
        let transaction = state
            .transactions
            .iter_mut()
            .find(|open| Arc::ptr_eq(&open.database, &database));
        if grant.access == Access::Write
            && let Some(transaction) = transaction
        {
            transaction
                .spoiled_by
                .get_or_insert_with(|| error.to_string());
        }
        Err(error)
    }
}
