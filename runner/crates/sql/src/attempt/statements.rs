//! Routes a statement into the attempt's transaction, its session, or a transaction of its own.
//!
//! A `.sql` file is one session. A module shares connections between its statements, so that it holds none during an HTTP
//! request. A statement of a module that needs a session fails the job.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use async_trait::async_trait;
use hourhand_core::clock::monotonic;
use hourhand_util::attempt_clock::AttemptClock;

use super::keep_alive::{KeepAliveTask, while_keeping_alive};
use super::{DatabaseAttempt, DatabaseAttemptState};
use crate::database::Database;
use crate::driver::{DriverQuery, ValueChecks};
use crate::mask::mask_parameters;
use crate::mysql::calls_function;
use crate::rules::statement_after_failure;
use crate::statement::{BoundStatement, SavepointRollbackEffect};
use crate::transaction::AttemptTransaction;
use crate::verdict::StatementError;
use crate::{
    DatabaseAccess, DatabaseAttemptVerdict, DatabaseGrant, DbError, IsolationLevel, ResultSet,
    SqlCallError, SqlDialect, SqlDriverError, SqlExecutor, SqlToken, SqlValue, Statement,
    StatementLimits, tokens,
};

/// How often a statement with a transaction of its own is tried, if it has surely changed nothing.
const TRIES_MAX: usize = 5;
/// The SQLSTATEs of a statement that needs to commit: in PostgreSQL, and in an XA transaction of MySQL.
const NEEDS_COMMIT: [&str; 4] = ["25001", "2D000", "55P04", "XAE07"];
const NO_TRIAL_ADVICE: &str = "a trial cannot run this as the job would, and then roll it back: use `hourhand dev` with a copy of the database";

/// A checked statement of a handler, with its database and the query that is sent for it.
#[derive(Clone, Copy)]
pub(super) struct OutgoingStatement<'a> {
    pub(super) database: &'a Arc<Database>,
    pub(super) dialect: SqlDialect,
    pub(super) access: DatabaseAccess,
    pub(super) statement: Statement<'a>,
    pub(super) query: DriverQuery<'a>,
}

/// Checks a statement, and writes it for its dialect. The first one decides the isolation level of the attempt.
fn check_and_bind<'a>(
    statement: Statement<'a>,
    dialect: SqlDialect,
    access: DatabaseAccess,
    state: &mut DatabaseAttemptState,
) -> Result<(SavepointRollbackEffect, BoundStatement<'a>), String> {
    let effect = statement.check(dialect, access)?;

    // A module may use other databases first.
    let is_in_transaction = state.transactions.iter().any(AttemptTransaction::is_open);
    if access == DatabaseAccess::Write && !is_in_transaction {
        let known_statements = match statement.file {
            [] => std::slice::from_ref(&statement),
            file => file,
        };
        state.isolation = IsolationLevel::chosen_by(known_statements, dialect);
    }
    statement.check_isolation(dialect, access, state.isolation)?;

    let mut bound = statement.bind(dialect)?;
    if access != DatabaseAccess::Autocommit
        && let Some(text) = statement.isolation_for_session(dialect)
    {
        bound.text = text.into();
    }
    Ok((effect, bound))
}

/// Rejects a statement that a trial would run differently, or could not roll back.
pub(super) fn check_fit_for_trial(
    statements: &[Statement<'_>],
    dialect: SqlDialect,
    access: DatabaseAccess,
) -> Result<(), StatementError> {
    let is_unfit = |statement: &Statement<'_>| {
        access == DatabaseAccess::Autocommit && !statement.is_same_in_trial(dialect)
            || dialect == SqlDialect::Postgres && statement.has_word(dialect, "setval")
    };
    let Some(index) = statements.iter().position(is_unfit) else {
        return Ok(());
    };

    let unfit = statements[index];
    let keyword = if unfit.has_word(dialect, "setval") {
        "SETVAL".to_owned()
    } else {
        unfit.first_keyword(dialect)
    };
    let reason = format!("{keyword}: {NO_TRIAL_ADVICE}");
    Err(match statements {
        [_] => StatementError::invalid(reason),
        _ => StatementError::invalid_in_file(index, reason),
    })
}

/// Whether a statement of MySQL may read a variable, which may hold the parameter of an earlier statement.
fn uses_variable(statement: Statement<'_>) -> bool {
    let is_variable =
        |token: SqlToken<'_>| token.text.starts_with('@') && !token.text.starts_with("@@");
    statement.has_word(SqlDialect::Mysql, "execute")
        || tokens(SqlDialect::Mysql, statement.text).any(is_variable)
}

fn calls_row_count(statement: Statement<'_>) -> bool {
    calls_function(statement.text, "row_count")
}

/// On MySQL, a statement that commits by itself needs a transaction to convert a time, or to undo a wrong choice of rows. Its
/// commit resets `ROW_COUNT()`.
fn check_row_count_survives(
    database: &Database,
    file: &[Statement<'_>],
) -> Result<(), DatabaseAttemptVerdict> {
    let dialect = SqlDialect::Mysql;
    let is_of_payload =
        |value: &SqlValue| !matches!(value, SqlValue::Time(_) | SqlValue::Milliseconds(_));

    let mut has_passed_payload = false;
    for pair in file.windows(2) {
        let parameters = pair[0].parameters;
        let has_payload =
            parameters.iter().any(is_of_payload) || has_passed_payload && uses_variable(pair[0]);
        has_passed_payload |= has_payload;
        if !calls_row_count(pair[1]) {
            continue;
        }

        let has_own_settings =
            pair[0].starts_with(dialect, "set") && pair[0].has_word(dialect, "statement");
        let may_choose_rows = if has_own_settings {
            pair[0].has_word(dialect, "update delete execute")
        } else {
            pair[0].starts_with(dialect, "update delete with execute")
        };

        let reason = if parameters.iter().any(SqlValue::is_instant) {
            "ROW_COUNT() is not known after a time in RFC 3339: pass it as 2026-01-02 03:04:05"
        } else if has_payload && may_choose_rows {
            "with \"autocommit\", ROW_COUNT() is not known after an UPDATE or a DELETE with parameters: grant \"write\""
        } else {
            continue;
        };
        return Err(DatabaseAttemptVerdict::permanent(database, reason));
    }
    Ok(())
}

/// Fails the job if a module's statement, or the one before it, expects a shared session.
fn check_needs_no_session(
    outgoing: OutgoingStatement<'_>,
    state: &mut DatabaseAttemptState,
) -> Result<(), DatabaseAttemptVerdict> {
    let OutgoingStatement {
        database,
        dialect,
        statement,
        ..
    } = outgoing;
    let previous_write = state.session_keyword.take();
    state.session_keyword = statement
        .session_write_keyword(dialect)
        .map(str::to_uppercase);
    let current_read = statement
        .session_read_function(dialect)
        .filter(|_| state.statement_count > 1)
        .map(str::to_uppercase);

    let Some(word) = previous_write.or(current_read) else {
        return Ok(());
    };
    let reason = format!(
        "{word} reaches no other statement, because each has its own session: grant \"write\" for one session"
    );
    Err(DatabaseAttemptVerdict::permanent(database, &reason))
}

impl DatabaseAttempt {
    /// Checks a handler's statement, and runs it in the way that its access requires.
    async fn route_statement(
        &self,
        database: &Arc<Database>,
        access: DatabaseAccess,
        statement: Statement<'_>,
        limits: StatementLimits,
        state: &mut DatabaseAttemptState,
    ) -> Result<ResultSet, StatementError> {
        let dialect = database
            .dialect()
            .map_err(|outage| DatabaseAttemptVerdict::report_outage(database, &outage))?;

        // A driver's commit resets settings and closes cursors, whichever statement has made them.
        let is_relayed = statement.relayed.is_some();
        if access == DatabaseAccess::Write
            && *state.are_writes_relayed.get_or_insert(is_relayed) != is_relayed
        {
            let reason = "with the grant \"write\", a job can't use both ctx.sql() and a driver: send all its statements one way";
            return Err(StatementError::invalid(reason.to_owned()));
        }

        if let Some(call) = statement.relayed {
            // Boxed, so that the future of other statements stays small.
            return Box::pin(self.relay(database, access, statement, call, limits, state)).await;
        }
        if state
            .transaction_in(database)
            .is_some_and(|open| open.relayed.is_some())
        {
            return Err(StatementError::invalid(
                "a transaction of the handler's driver is open in this database: await its commit or rollback first".to_owned(),
            ));
        }

        state.statement_count += 1;

        let (effect, bound) =
            check_and_bind(statement, dialect, access, state).map_err(StatementError::invalid)?;
        let may_use_earlier_parameter =
            dialect == SqlDialect::Mysql && state.has_passed_parameters && uses_variable(statement);
        state.has_passed_parameters |= !statement.parameters.is_empty();

        let next_statement = statement.file.get(state.statement_count as usize);
        let checks = ValueChecks {
            has_parameters: !statement.parameters.is_empty() || may_use_earlier_parameter,
            is_row_count_read_next: next_statement
                .is_some_and(|next| dialect == SqlDialect::Mysql && calls_row_count(*next)),
            compares_decimal_as_text: bound.compares_decimal_as_text,
        };
        let query = DriverQuery {
            text: &bound.text,
            parameters: &bound.parameters,
            checks,
            limits,
            relayed: None,
        };
        let outgoing = OutgoingStatement {
            database,
            dialect,
            access,
            statement,
            query,
        };

        let is_first = state.statement_count == 1;
        let is_file = !statement.file.is_empty();
        if !is_file && access != DatabaseAccess::Write {
            check_needs_no_session(outgoing, state)?;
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
            DatabaseAccess::Write => self.run_in_transaction(outgoing, effect, state).await,
            DatabaseAccess::Autocommit if is_trial => {
                self.rehearse_autocommit(outgoing, state).await
            }
            DatabaseAccess::Autocommit | DatabaseAccess::Read => {
                self.run_with_autocommit(outgoing, state).await
            }
        }
    }

    /// Records which session a `.sql` file needs, and rejects a file that this database cannot run.
    async fn begin_file(
        &self,
        outgoing: OutgoingStatement<'_>,
        state: &mut DatabaseAttemptState,
    ) -> Result<(), StatementError> {
        let OutgoingStatement {
            database,
            dialect,
            access,
            statement: Statement { file, .. },
            ..
        } = outgoing;

        state.counts_only_changed_rows = dialect == SqlDialect::Mysql
            && file
                .iter()
                .any(|statement| statement.has_word(dialect, "row_count call execute"));
        state.is_one_statement = file.len() == 1;

        if dialect == SqlDialect::Mysql && access == DatabaseAccess::Autocommit {
            check_row_count_survives(database, file)?;
        }

        let keeps_one_session = access == DatabaseAccess::Write
            || dialect != SqlDialect::Postgres
            || database.is_pooled() == Some(false);
        if keeps_one_session {
            return Ok(());
        }
        if database.is_pooled().is_none() {
            // The first connection detects a pooler.
            drop(
                self.acquire_connection(database, access, None, state)
                    .await?,
            );
        }

        let session_keyword = file.windows(2).enumerate().find_map(|(index, pair)| {
            match pair[0].session_write_keyword(dialect) {
                Some(keyword) => Some((index, keyword)),
                None => Some((index + 1, pair[1].session_read_function(dialect)?)),
            }
        });
        if let Some((index, keyword)) = session_keyword
            && database.is_pooled() == Some(true)
        {
            return Err(StatementError::invalid_in_file(
                index,
                format!(
                    "{} needs one session for several statements, and a pooler gives each transaction another: grant \
                 \"write\", or give this handler a URL without the pooler. If the proxy keeps sessions, add pgbouncer=false to \
                 the URL",
                    keyword.to_uppercase()
                ),
            ));
        }
        Ok(())
    }

    /// Runs a statement that commits by itself. Retries after a conflict or a lost connection, if the
    /// statement has surely changed nothing.
    pub(super) async fn run_with_autocommit(
        &self,
        outgoing: OutgoingStatement<'_>,
        state: &mut DatabaseAttemptState,
    ) -> Result<ResultSet, StatementError> {
        let OutgoingStatement {
            database,
            dialect,
            access,
            statement,
            mut query,
        } = outgoing;
        let is_read_only = access == DatabaseAccess::Read;
        let had_committed = self.has_committed();
        let may_write = !is_read_only && !statement.surely_writes_nothing(dialect);
        let is_file = !statement.file.is_empty();

        let mut tries = 0;
        loop {
            let is_new_session = state.session.is_none();
            // The connection is kept in `state`, so that it is cleaned up if this future is dropped.
            let slot = match state.session.take() {
                Some(slot) => slot,
                None => {
                    self.acquire_connection(database, access, state.pool_timeout(), state)
                        .await?
                }
            };
            let slot = state.session.insert(slot);
            self.check_lease()?;
            query.limits = self.current_limits(query.limits);
            state.sent_deadline = Some(query.limits.deadline);

            let was_usable = slot.is_usable();
            self.has_committed
                .store(had_committed || may_write, Relaxed);
            let answer = if is_file {
                slot.run_in_session(query, is_read_only).await
            } else {
                let running = slot.run_standalone(query, is_read_only);
                while_keeping_alive(&mut state.transactions, running).await
            };

            let changed_nothing = match &answer {
                Ok(_) => false,
                Err(_) if !may_write || !was_usable || !slot.has_sent() => true,
                Err(error) => {
                    !matches!(error, SqlDriverError::ConnectionLost(_))
                        && !statement.may_commit_midway(dialect)
                }
            };
            self.has_committed
                .store(had_committed || may_write && !changed_nothing, Relaxed);
            if !is_file || is_new_session && changed_nothing && !slot.is_usable() {
                state.session = None;
            }

            tries += 1;
            let may_retry = changed_nothing && tries < TRIES_MAX;
            match answer {
                Ok(rows) => return Ok(rows),
                Err(SqlDriverError::Conflict(_)) if may_retry => {}
                Err(SqlDriverError::ConnectionLost(_)) if may_retry && is_new_session => {}
                Err(error) => return Err(StatementError::classify(database, error)),
            }
        }
    }

    /// The attempt's transaction in the statement's database. The first use acquires a connection.
    pub(super) async fn transaction_for<'a>(
        &self,
        outgoing: OutgoingStatement<'_>,
        state: &'a mut DatabaseAttemptState,
    ) -> Result<&'a mut AttemptTransaction, DatabaseAttemptVerdict> {
        let existing_index = state
            .transactions
            .iter()
            .position(|open| Arc::ptr_eq(&open.database, outgoing.database));

        if existing_index.is_none() {
            let slot = self
                .acquire_connection(
                    outgoing.database,
                    outgoing.access,
                    state.pool_timeout(),
                    state,
                )
                .await?;
            let has_receipt = outgoing.access == DatabaseAccess::Write;
            let job = self.job.clone().filter(|_| has_receipt);
            state.transactions.push(AttemptTransaction::new(
                Arc::clone(outgoing.database),
                slot,
                job,
            ));
            if has_receipt {
                state.unconnected_database = None;
            }
        }

        let index = existing_index.unwrap_or(state.transactions.len() - 1);
        let options = &mut state.transactions[index].slot.options;
        options.counts_only_changed_rows = state.counts_only_changed_rows;
        options.isolation = state.isolation.unwrap_or_default();
        options.keeps_server_isolation = state.isolation.is_none();
        Ok(&mut state.transactions[index])
    }

    async fn run_in_transaction(
        &self,
        outgoing: OutgoingStatement<'_>,
        effect: SavepointRollbackEffect,
        state: &mut DatabaseAttemptState,
    ) -> Result<ResultSet, StatementError> {
        let transaction = self.transaction_for(outgoing, state).await?;
        let recovers =
            effect == SavepointRollbackEffect::RollbackToSavepoint && transaction.is_open();
        if let Some(error) = &transaction.statement_error
            && !recovers
        {
            return Err(StatementError::invalid(statement_after_failure(error)));
        }

        let mut query = outgoing.query;
        query.limits = self.current_limits(query.limits);
        transaction.clock = self.clock.get().cloned();

        let answer = transaction.run(query).await;
        if answer.is_ok() {
            transaction.statement_error = None;
        }
        state.sent_deadline = Some(query.limits.deadline);
        answer
    }

    /// Runs a statement with the grant `autocommit` in a transaction, which is rolled back later.
    async fn rehearse_autocommit(
        &self,
        outgoing: OutgoingStatement<'_>,
        state: &mut DatabaseAttemptState,
    ) -> Result<ResultSet, StatementError> {
        let OutgoingStatement {
            statement, query, ..
        } = outgoing;
        let transaction = self.transaction_for(outgoing, state).await?;

        // A module may continue after an error, which needs a savepoint.
        let is_module = statement.file.is_empty();
        if is_module {
            transaction
                .run_ignoring_rejection("savepoint hourhand_trial", query.limits)
                .await?;
        }

        let answer = match transaction.run(query).await {
            Ok(rows) if query.checks.is_row_count_read_next => Ok(rows),
            Ok(rows) => transaction.slot.check_commit().await.map(|()| rows),
            Err(StatementError::ForHandler(error)) => Err(error),
            Err(error @ StatementError::EndsAttempt(_)) => return Err(error),
        };

        if is_module && answer.is_err() && transaction.is_open() {
            transaction
                .run_ignoring_rejection("rollback to savepoint hourhand_trial", query.limits)
                .await?;
        }
        answer.map_err(|error| match error {
            SqlDriverError::WrongValue(_) => StatementError::classify(outgoing.database, error),
            error => StatementError::ForHandler(error),
        })
    }

    /// A statement's limits after its wait for a connection, which has moved the deadline.
    pub(super) fn current_limits(&self, mut limits: StatementLimits) -> StatementLimits {
        if let Some(clock) = self.clock.get() {
            limits.deadline = clock.deadline();
        }
        limits
    }

    /// Converts a driver's error for the handler: masks the parameters, and adds advice.
    fn handler_error(
        &self,
        error: SqlDriverError,
        access: DatabaseAccess,
        statement: Statement<'_>,
    ) -> SqlCallError {
        let error = match error {
            SqlDriverError::Failed(error) => error,
            SqlDriverError::Limit(message) => return SqlCallError::Limit(message),
            SqlDriverError::InvalidInFile { index, reason } => {
                return SqlCallError::InvalidInFile { index, reason };
            }
            other => return SqlCallError::Invalid(other.to_string()),
        };

        let advice = match access {
            _ if !NEEDS_COMMIT.contains(&&*error.sqlstate) => String::new(),
            DatabaseAccess::Autocommit if self.job.is_none() => format!(": {NO_TRIAL_ADVICE}"),
            DatabaseAccess::Autocommit => String::new(),
            DatabaseAccess::Read | DatabaseAccess::Write => {
                ": grant \"autocommit\" for it".to_owned()
            }
        };
        SqlCallError::Failed(DbError {
            message: mask_parameters(&error.message, statement.parameters) + &advice,
            ..error
        })
    }
}

#[async_trait]
impl SqlExecutor for DatabaseAttempt {
    fn dialect(&self, grant: &DatabaseGrant) -> Option<SqlDialect> {
        self.databases.get(grant.settings.as_ref()?).dialect().ok()
    }

    fn use_clock(&self, clock: &AttemptClock) {
        self.clock.get_or_init(|| clock.clone());
    }

    async fn run(
        &self,
        grant: &DatabaseGrant,
        statement: Statement<'_>,
        limits: StatementLimits,
    ) -> Result<ResultSet, SqlCallError> {
        let Some(settings) = &grant.settings else {
            return Err(SqlCallError::Invalid(format!(
                "there is no database {} here",
                grant.name
            )));
        };
        let database = self.databases.get(settings);

        let state = &mut *self.state.lock().await;
        state.unanswered = Some((Arc::clone(&database), grant.access));
        let answer = self
            .route_statement(&database, grant.access, statement, limits, state)
            .await;
        state.unanswered = None;

        if state.transactions.iter().any(AttemptTransaction::is_open) {
            self.keep_alive.get_or_init(|| {
                KeepAliveTask::start(Arc::clone(&self.state), settings.idle_timeout)
            });
        }

        let deadline = match state.sent_deadline.take() {
            Some(deadline) => deadline,
            None => self.current_limits(limits).deadline,
        };
        let error = match answer {
            Ok(rows) => return Ok(rows),
            // The server has ended the statement at the job's deadline. The job's timeout follows.
            Err(
                StatementError::ForHandler(_)
                | StatementError::EndsAttempt(
                    DatabaseAttemptVerdict::Retry(_) | DatabaseAttemptVerdict::Conflict(_),
                ),
            ) if monotonic() >= deadline => std::future::pending().await,
            Err(StatementError::ForHandler(error)) => {
                self.handler_error(error, grant.access, statement)
            }
            Err(StatementError::EndsAttempt(verdict)) => {
                state.verdict = Some(verdict);
                return Err(SqlCallError::AttemptEnded);
            }
        };

        // Any error blocks the commit: the handler's other writes would be incomplete. A relayed statement has a savepoint.
        if grant.access == DatabaseAccess::Write
            && statement.relayed.is_none()
            && let Some(transaction) = state.transaction_in(&database)
        {
            transaction
                .statement_error
                .get_or_insert_with(|| error.to_string());
        }
        Err(error)
    }
}
