//! The way of a statement: into the attempt's transaction, into its session, or into a transaction of its own.
//!
//! A `.sql` file is one session. A module shares connections between its statements, so that it holds none during an HTTP
//! request. Its session begins with the first statement that leaves something for later ones.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use async_trait::async_trait;
use hourhand_core::clock::monotonic;

use super::{Attempt, State};
use crate::database::Database;
use crate::driver::Query;
use crate::mask::masked;
use crate::rules::{STATEMENTS_MAX, after_failure, too_many_statements};
use crate::statement::Control;
use crate::transaction::{Answered, Transaction};
use crate::{
    Access, Bounds, CallError, DbError, Dialect, Error, Grant, Level, Peer, Rows, Statement, Verdict,
};

/// How often a statement with a transaction of its own is tried, if it has surely changed nothing.
const TRIES: usize = 5;
/// The SQLSTATEs of a statement that needs to commit: in PostgreSQL, and in an XA transaction of MySQL.
const NEEDS_COMMIT: [&str; 4] = ["25001", "2D000", "55P04", "XAE07"];
const NO_TRIAL: &str = "a trial cannot run this as the job would, and then roll it back: use `hourhand dev` with a copy of the database";

/// A statement on its way.
#[derive(Clone, Copy)]
struct Sent<'a> {
    database: &'a Arc<Database>,
    dialect: Dialect,
    access: Access,
    statement: Statement<'a>,
    query: Query<'a>,
}

impl Attempt {
    async fn answer(
        &self,
        database: &Arc<Database>,
        access: Access,
        (statement, bounds): (Statement<'_>, Bounds),
        state: &mut State,
    ) -> Answered {
        let dialect = database.dialect().map_err(|trouble| Verdict::unavailable(database, &trouble))?;
        state.statements += 1;
        if state.statements > STATEMENTS_MAX {
            return Ok(Err(Error::Limit(too_many_statements())));
        }
        let control = match statement.check(dialect, access) {
            Ok(control) => control,
            Err(refusal) => return Ok(Err(Error::Invalid(refusal))),
        };
        let text = statement.text_for(dialect);
        let query = Query { text: &text, parameters: statement.parameters, bounds };
        let sent = Sent { database, dialect, access, statement, query };
        if state.statements == 1 && dialect == Dialect::Mysql {
            let may_count = |it: &Statement<'_>| it.has(dialect, "row_count call execute");
            state.counts_as_client = statement.file.iter().any(may_count);
        }
        if access == Access::Write {
            return self.in_transaction(sent, control, state).await;
        }
        match self.needs_session(sent, state).await? {
            Err(refusal) => Ok(Err(Error::Invalid(refusal))),
            Ok(_) if access == Access::Autocommit && self.job.is_none() => self.rehearse(sent, state).await,
            Ok(needs_session) => self.by_itself(sent, needs_session, state).await,
        }
    }

    /// Whether a statement without the grant `write` runs in a session. An error if it needs one that it cannot have.
    async fn needs_session(
        &self,
        sent: Sent<'_>,
        state: &mut State,
    ) -> Result<Result<bool, String>, Verdict> {
        let Sent { database, dialect, statement, .. } = sent;
        let word = match statement.file {
            _ if state.with_session.contains(database.name()) => return Ok(Ok(true)),
            [] => statement.leaves(dialect),
            // One flight does the same.
            [_] if dialect == Dialect::Postgres => return Ok(Ok(false)),
            file => file.windows(2).find_map(|pair| pair[0].leaves(dialect).or(pair[1].recalls(dialect))),
        };
        if word.is_some() && database.is_pooled().is_none() {
            drop(self.connected(database, sent.access, state.patience(), state).await?);
        }
        Ok(match word {
            Some(word) if database.is_pooled() == Some(true) => {
                let why = format!(
                    "{} needs one session for several statements, and a pooler gives each transaction another: grant \
                     \"write\", or give this handler a URL without the pooler",
                    word.to_uppercase()
                );
                // A module may not depend on it.
                if statement.file.is_empty() {
                    self.listener.log(Level::Warning, &why, &[]);
                    return Ok(Ok(false));
                }
                Err(why)
            }
            None if statement.file.is_empty() => {
                match statement.recalls(dialect).filter(|_| state.statements > 1) {
                    None => Ok(false),
                    Some(function) => Err(format!(
                        "{function}() would not see an earlier statement, which had another connection: use that \
                     statement's answer, or grant \"write\""
                    )),
                }
            }
            _ => {
                state.with_session.push(database.name().clone());
                Ok(true)
            }
        })
    }

    /// Runs a statement that commits by itself.
    async fn by_itself(&self, sent: Sent<'_>, in_session: bool, state: &mut State) -> Answered {
        let Sent { database, dialect, access, statement, query } = sent;
        let (is_read_only, had_committed) = (access == Access::Read, self.has_committed());
        let may_write = !is_read_only && !statement.is_harmless(dialect);
        for tries in 1.. {
            let held = state.sessions.iter().position(|(held, _)| Arc::ptr_eq(held, database));
            // In the state, so that the end of the attempt finds it if this future is dropped.
            let index = match held {
                Some(index) => index,
                None => {
                    let seat = self.connected(database, access, state.patience(), state).await?;
                    state.sessions.push((Arc::clone(database), seat));
                    state.sessions.len() - 1
                }
            };
            self.check_lease()?;
            let seat = &mut state.sessions[index].1;
            let was_usable = seat.is_usable();
            self.has_committed.store(had_committed || may_write, Relaxed);
            let answer = match in_session {
                true => seat.in_session(query, is_read_only).await,
                false => seat.alone(query, is_read_only).await,
            };
            let is_undone = match &answer {
                Ok(_) => false,
                Err(_) if !may_write || !was_usable || !seat.has_sent() => true,
                Err(error) => !matches!(error, Error::Broken(_)) && !statement.may_commit_midway(dialect),
            };
            self.has_committed.store(had_committed || may_write && !is_undone, Relaxed);
            let is_lost = !seat.is_usable();
            if !in_session || is_lost && held.is_none() && is_undone {
                state.sessions.swap_remove(index);
            }
            match answer {
                Err(Error::Conflict(_)) if is_undone && tries < TRIES => {}
                Err(Error::Broken(_)) if is_undone && tries < TRIES && held.is_none() => {}
                answer => return Verdict::unless_own(database, answer),
            }
        }
        unreachable!("the last try returns")
    }

    /// The attempt's transaction in this database.
    async fn transaction<'a>(
        &self,
        sent: Sent<'_>,
        state: &'a mut State,
    ) -> Result<&'a mut Transaction, Verdict> {
        let known = state.transactions.iter().position(|it| Arc::ptr_eq(&it.database, sent.database));
        if known.is_none() {
            let seat = self.connected(sent.database, sent.access, state.patience(), state).await?;
            state.transactions.push(Transaction::new(Arc::clone(sent.database), seat, None));
        }
        let index = known.unwrap_or(state.transactions.len() - 1);
        state.transactions[index].seat.caller.counts_as_client = state.counts_as_client;
        Ok(&mut state.transactions[index])
    }

    async fn in_transaction(&self, sent: Sent<'_>, control: Control, state: &mut State) -> Answered {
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
        let Sent { dialect, statement, query, .. } = sent;
        let mut all = statement.file.iter().filter(|_| state.statements == 1).chain([&statement]);
        if let Some(other) = all.find(|it| !it.is_same_in_trial(dialect)) {
            return Ok(Err(Error::Invalid(format!("{}: {NO_TRIAL}", other.verb(dialect)))));
        }
        let transaction = self.transaction(sent, state).await?;
        // A module may go on after an error.
        let (own, goes_on) = (|text| Query { text, parameters: &[], ..query }, statement.file.is_empty());
        if goes_on {
            drop(transaction.run(own("savepoint hourhand_trial")).await?);
        }
        let mut answer = transaction.run(query).await?;
        if answer.is_ok() {
            answer = transaction.seat.try_commit().await.and(answer);
        }
        if goes_on && answer.is_err() && transaction.is_open() {
            drop(transaction.run(own("rollback to savepoint hourhand_trial")).await?);
        }
        Ok(answer)
    }
}

#[async_trait]
impl Peer for Attempt {
    fn dialect(&self, grant: &Grant) -> Option<Dialect> {
        self.databases.get(grant.settings.as_ref()?).dialect().ok()
    }

    async fn run(&self, grant: &Grant, statement: Statement<'_>, bounds: Bounds) -> Result<Rows, CallError> {
        let Some(database) = grant.settings.as_ref().map(|settings| self.databases.get(settings)) else {
            return Err(CallError::Invalid(format!("there is no database {} here", grant.name)));
        };
        let state = &mut *self.state.lock().await;
        state.unanswered = Some((Arc::clone(&database), grant.access));
        let answer = self.answer(&database, grant.access, (statement, bounds), state).await;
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
        let transaction = state.transactions.iter_mut().find(|it| Arc::ptr_eq(&it.database, &database));
        if let Some(transaction) = transaction.filter(|_| grant.access == Access::Write) {
            transaction.spoiled_by.get_or_insert_with(|| error.to_string());
        }
        Err(error)
    }
}
