//! The way of a statement: into the attempt's transaction, into its session, or into a transaction of its own.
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
use crate::transaction::{Answered, Transaction};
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

/// A statement on its way.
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

impl Attempt {
    async fn answer(
        &self,
        database: &Arc<Database>,
        access: Access,
        (statement, bounds): (Statement<'_>, Bounds),
        state: &mut State,
    ) -> Answered {
        let dialect = database
            .dialect()
            .map_err(|trouble| Verdict::unavailable(database, &trouble))?;
        state.statements += 1;
        if state.statements > STATEMENTS_MAX {
            return Ok(Err(Error::Limit(too_many_statements())));
        }
        let (control, bound) = match admit(statement, dialect, access, state) {
            Ok(admitted) => admitted,
            Err(refusal) => return Ok(Err(Error::Invalid(refusal))),
        };
        if bound.compares_decimal_as_text {
            self.listener.log(Level::Warning, DECIMAL_AS_TEXT, &[]);
        }
        let query = Query {
            text: &bound.text,
            parameters: &bound.parameters,
            bounds,
        };
        let sent = Sent {
            database,
            dialect,
            access,
            statement,
            query,
        };
        if statement.file.is_empty() && access != Access::Write {
            self.warn_of_a_session(sent, state);
        } else if state.statements == 1
            && let Some(refusal) = self.begin_file(sent, state).await?
        {
            return Ok(Err(Error::Invalid(refusal)));
        }
        let is_trial = self.job.is_none();
        // For a file, before its first statement.
        let all = if state.statements == 1 && !statement.file.is_empty() {
            statement.file
        } else {
            std::slice::from_ref(&statement)
        };
        let stays = |it: &&Statement<'_>| {
            access == Access::Autocommit && !it.is_same_in_trial(dialect)
                || dialect == Dialect::Postgres && it.has(dialect, "setval")
        };
        if is_trial && let Some(other) = all.iter().find(stays) {
            return Ok(Err(Error::Invalid(format!(
                "{}: {NO_TRIAL}",
                if other.has(dialect, "setval") {
                    "SETVAL".to_owned()
                } else {
                    other.verb(dialect)
                }
            ))));
        }
        match access {
            Access::Write => self.in_transaction(sent, control, state).await,
            Access::Autocommit if is_trial => self.rehearse(sent, state).await,
            Access::Autocommit | Access::Read => self.by_itself(sent, state).await,
        }
    }

    /// Returns why the file cannot run on this database, if so.
    async fn begin_file(
        &self,
        sent: Sent<'_>,
        state: &mut State,
    ) -> Result<Option<String>, Verdict> {
        let Sent {
            database,
            dialect,
            access,
            statement: Statement { file, .. },
            ..
        } = sent;
        state.counts_as_client = dialect == Dialect::Mysql
            && file
                .iter()
                .any(|it| it.has(dialect, "row_count call execute"));
        state.is_one_statement = file.len() == 1;
        let loses_count = |pair: &[Statement<'_>]| {
            pair[0].parameters.iter().any(mysql::is_in_rfc3339) && pair[1].has(dialect, "row_count")
        };
        if state.counts_as_client
            && access == Access::Autocommit
            && file.windows(2).any(loses_count)
        {
            return Ok(Some(
                "ROW_COUNT() is not known after a time in RFC 3339: pass it as 2026-01-02 03:04:05"
                    .to_owned(),
            ));
        } else if access == Access::Write
            || dialect != Dialect::Postgres
            || database.is_pooled() == Some(false)
        {
            return Ok(None);
        } else if database.is_pooled().is_none() {
            drop(self.connected(database, access, None, state).await?);
        }
        let word = file
            .windows(2)
            .find_map(|pair| pair[0].leaves(dialect).or(pair[1].recalls(dialect)));
        Ok(word.filter(|_| database.is_pooled() == Some(true)).map(|word| {
            format!(
                "{} needs one session for several statements, and a pooler gives each transaction another: grant \
                 \"write\", or give this handler a URL without the pooler. If the proxy keeps sessions, add pgbouncer=false to \
                 the URL",
                word.to_uppercase()
            )
        }))
    }

    /// For a module: the statement, or the one before it, seems to expect that both have one connection.
    fn warn_of_a_session(
        &self,
        Sent {
            dialect, statement, ..
        }: Sent<'_>,
        state: &mut State,
    ) {
        let left = std::mem::replace(
            &mut state.left,
            statement.leaves(dialect).map(str::to_uppercase),
        );
        let recalled = statement
            .recalls(dialect)
            .filter(|_| state.statements > 1)
            .map(str::to_uppercase);
        if let Some(word) = left.or(recalled) {
            let why = format!(
                "{word} reaches no other statement, because each has its own session: grant \"write\" for one session"
            );
            self.listener.log(Level::Warning, &why, &[]);
        }
    }

    /// Runs a statement that commits by itself.
    async fn by_itself(&self, sent: Sent<'_>, state: &mut State) -> Answered {
        let Sent {
            database,
            dialect,
            access,
            statement,
            query,
        } = sent;
        let (is_read_only, had_committed, mut tries) =
            (access == Access::Read, self.has_committed(), 0);
        let (may_write, is_file) = (
            !is_read_only && !statement.is_harmless(dialect),
            !statement.file.is_empty(),
        );
        loop {
            let is_first = state.session.is_none();
            // In the state, so that the end of the attempt finds it if this future is dropped.
            let seat = match state.session.take() {
                Some(seat) => seat,
                None => {
                    self.connected(database, access, state.patience(), state)
                        .await?
                }
            };
            let seat = state.session.insert(seat);
            self.check_lease()?;
            let was_usable = seat.is_usable();
            self.has_committed
                .store(had_committed || may_write, Relaxed);
            let answer = match is_file {
                true => seat.in_session(query, is_read_only).await,
                false => seat.alone(query, is_read_only).await,
            };
            let is_undone = match &answer {
                Ok(_) => false,
                Err(_) if !may_write || !was_usable || !seat.has_sent() => true,
                Err(error) => {
                    !matches!(error, Error::Broken(_)) && !statement.may_commit_midway(dialect)
                }
            };
            self.has_committed
                .store(had_committed || may_write && !is_undone, Relaxed);
            if !is_file || is_first && is_undone && !seat.is_usable() {
                state.session = None;
            }
            tries += 1;
            match answer {
                Err(Error::Conflict(_)) if is_undone && tries < TRIES => {}
                Err(Error::Broken(_)) if is_undone && tries < TRIES && is_first => {}
                answer => return Verdict::unless_own(database, answer),
            }
        }
    }

    /// The attempt's transaction in this database.
    async fn transaction<'a>(
        &self,
        sent: Sent<'_>,
        state: &'a mut State,
    ) -> Result<&'a mut Transaction, Verdict> {
        let known = state
            .transactions
            .iter()
            .position(|it| Arc::ptr_eq(&it.database, sent.database));
        if known.is_none() {
            let seat = self
                .connected(sent.database, sent.access, state.patience(), state)
                .await?;
            let transaction = Transaction::new(Arc::clone(sent.database), seat, self.job.clone());
            state.transactions.push(transaction);
            state.unconnected = None;
        }
        let index = known.unwrap_or(state.transactions.len() - 1);
        let caller = &mut state.transactions[index].seat.caller;
        caller.counts_as_client = state.counts_as_client;
        caller.isolation = state.isolation;
        Ok(&mut state.transactions[index])
    }

    async fn in_transaction(
        &self,
        sent: Sent<'_>,
        control: Control,
        state: &mut State,
    ) -> Answered {
        let transaction = self.transaction(sent, state).await?;
        if let Some(error) = &transaction.spoiled_by
            && !(control == Control::RollbackToSavepoint && transaction.is_open())
        {
            return Ok(Err(Error::Invalid(after_failure(error))));
        }
        let answer = transaction.run(sent.query).await?;
        if answer.is_ok() {
            transaction.spoiled_by = None;
        }
        Ok(answer)
    }

    /// Runs a statement with the grant `autocommit` in a transaction, which is rolled back later.
    async fn rehearse(&self, sent: Sent<'_>, state: &mut State) -> Answered {
        let Sent {
            statement, query, ..
        } = sent;
        let transaction = self.transaction(sent, state).await?;
        // A module may go on after an error.
        let (own, goes_on) = (
            |text| Query {
                text,
                parameters: &[],
                ..query
            },
            statement.file.is_empty(),
        );
        if goes_on {
            drop(transaction.run(own("savepoint hourhand_trial")).await?);
        }
        let mut answer = transaction.run(query).await?;
        if answer.is_ok() {
            answer = transaction.seat.try_commit().await.and(answer);
        }
        if goes_on && answer.is_err() && transaction.is_open() {
            drop(
                transaction
                    .run(own("rollback to savepoint hourhand_trial"))
                    .await?,
            );
        }
        Ok(answer)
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
        bounds: Bounds,
    ) -> Result<Rows, CallError> {
        let Some(database) = grant
            .settings
            .as_ref()
            .map(|settings| self.databases.get(settings))
        else {
            return Err(CallError::Invalid(format!(
                "there is no database {} here",
                grant.name
            )));
        };
        let state = &mut *self.state.lock().await;
        state.unanswered = Some((Arc::clone(&database), grant.access));
        let answer = self
            .answer(&database, grant.access, (statement, bounds), state)
            .await;
        (state.unanswered, state.has_answers) = (None, true);
        let error = match answer {
            Ok(Ok(rows)) => return Ok(rows),
            // The server has ended the statement at the job's deadline. The job's timeout follows.
            Ok(Err(_)) | Err(Verdict::Again(_)) if monotonic() >= bounds.deadline => {
                std::future::pending().await
            }
            Ok(Err(Error::Failed(error))) => {
                let advice = match grant.access {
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
            Ok(Err(Error::Limit(message))) => CallError::Limit(message),
            Ok(Err(error)) => CallError::Invalid(error.to_string()),
            Err(verdict) => {
                state.verdict = Some(verdict);
                return Err(CallError::Ends);
            }
        };
        // Whatever the error is: the handler's other writes would be incomplete without this one.
        let transaction = state
            .transactions
            .iter_mut()
            .find(|it| Arc::ptr_eq(&it.database, &database));
        if let Some(transaction) = transaction.filter(|_| grant.access == Access::Write) {
            transaction
                .spoiled_by
                .get_or_insert_with(|| error.to_string());
        }
        Err(error)
    }
}
