//! Routes the statements and transactions of a handler's own driver.
//!
//! With the grant `write`, and in a trial of `autocommit`, they are savepoints in the attempt's transaction. Otherwise they
//! are real, and only a transaction holds a connection of the pool.

mod refusals;

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use self::refusals::refusal;
use super::statements::{OutgoingStatement, check_fit_for_trial};
use super::{DatabaseAttempt, DatabaseAttemptState};
use crate::database::Database;
use crate::driver::{DriverQuery, ValueChecks};
use crate::mask::mask_parameters;
use crate::postgres::STATEMENT_SAVEPOINT;
use crate::relay::{RelayFrame, RelayedAction, RelayedCall, RelayedPosition, RelayedQuery};
use crate::rules::statement_after_failure;
use crate::transaction::RelayedTransaction;
use crate::verdict::StatementError;
use crate::{DatabaseAccess, IsolationLevel, ResultSet, SqlDialect, Statement, StatementLimits};

const DIALECT: SqlDialect = SqlDialect::Postgres;

impl DatabaseAttempt {
    pub(super) async fn relay(
        &self,
        database: &Arc<Database>,
        access: DatabaseAccess,
        statement: Statement<'_>,
        call: &RelayedCall<'_>,
        limits: StatementLimits,
        state: &mut DatabaseAttemptState,
    ) -> Result<ResultSet, StatementError> {
        if database.dialect() != Ok(DIALECT) {
            return Err(StatementError::invalid(format!(
                "expected PostgreSQL for a driver, and the database {} is of another kind: use ctx.sql()",
                database.name()
            )));
        }

        let transaction = state.transaction_in(database);
        if let Some(error) = transaction
            .as_ref()
            .and_then(|it| it.statement_error.as_ref())
        {
            return Err(StatementError::invalid(statement_after_failure(error)));
        }
        let begun = transaction.and_then(|transaction| transaction.relayed);

        let frame = match (call.action, begun) {
            (RelayedAction::Commit, Some(RelayedTransaction::Savepoint)) => {
                RelayFrame::EndsSavepoint
            }
            (RelayedAction::Commit | RelayedAction::Rollback, _) => {
                self.end_relayed_transaction(database, access, call.action, state)
                    .await?;
                return Ok(ResultSet::default());
            }
            (RelayedAction::Describe(_) | RelayedAction::Execute(_), _) => {
                self.check_relayed(statement, access, call.position)?;
                self.choose_frame(access, call.position, begun.is_some())
            }
        };

        let relayed = RelayedQuery {
            call,
            values: statement.parameters,
            frame,
        };
        let mut outgoing = OutgoingStatement {
            database,
            dialect: DIALECT,
            access,
            statement,
            query: DriverQuery {
                text: statement.text,
                parameters: &[],
                checks: ValueChecks::default(),
                limits,
                relayed: Some(&relayed),
            },
        };

        if frame != RelayFrame::OwnTransaction {
            return self.relay_in_transaction(outgoing, frame, state).await;
        }
        if statement.is_only_described() {
            outgoing.access = DatabaseAccess::Read;
        }
        self.run_with_autocommit(outgoing, state).await
    }

    /// Rejects a statement that would leave its grant, or mean something else than on a connection of its own.
    fn check_relayed(
        &self,
        statement: Statement<'_>,
        access: DatabaseAccess,
        position: RelayedPosition,
    ) -> Result<(), StatementError> {
        // Inside a transaction, each grant allows savepoints, and none allows `VACUUM`.
        let rules = match position {
            RelayedPosition::Inside(_) => DatabaseAccess::Write,
            RelayedPosition::Alone | RelayedPosition::Beside => access,
        };
        statement
            .check(DIALECT, rules)
            .map_err(|error| StatementError::invalid(error.into()))?;
        if self.job.is_none() {
            check_fit_for_trial(&[statement], DIALECT, rules)?;
        }

        match refusal(statement, access, position) {
            Some(reason) => Err(StatementError::invalid(reason)),
            None => Ok(()),
        }
    }

    fn choose_frame(
        &self,
        access: DatabaseAccess,
        position: RelayedPosition,
        has_begun: bool,
    ) -> RelayFrame {
        let is_trial = self.job.is_none();
        let is_nested =
            access == DatabaseAccess::Write || access == DatabaseAccess::Autocommit && is_trial;

        match position {
            RelayedPosition::Inside(_) if has_begun => RelayFrame::Continues,
            RelayedPosition::Inside(modes) if is_nested => RelayFrame::BeginsSavepoint(modes),
            RelayedPosition::Inside(mut modes) => {
                modes.is_read_only |= access == DatabaseAccess::Read;
                RelayFrame::BeginsTransaction(modes)
            }
            RelayedPosition::Beside if has_begun => RelayFrame::ReadOnlySavepoint,
            RelayedPosition::Beside | RelayedPosition::Alone if is_nested => {
                RelayFrame::OwnSavepoint
            }
            RelayedPosition::Beside | RelayedPosition::Alone => RelayFrame::OwnTransaction,
        }
    }

    async fn relay_in_transaction(
        &self,
        outgoing: OutgoingStatement<'_>,
        frame: RelayFrame,
        state: &mut DatabaseAttemptState,
    ) -> Result<ResultSet, StatementError> {
        let was_open = state
            .transaction_in(outgoing.database)
            .is_some_and(|it| it.is_open());
        choose_isolation(outgoing, frame, was_open, state)?;

        let transaction = self.transaction_for(outgoing, state).await?;
        if let RelayFrame::BeginsTransaction(modes) = frame {
            transaction.slot.options.isolation = modes.isolation;
        }
        let mut query = outgoing.query;
        query.limits = self.current_limits(query.limits);
        transaction.clock = self.clock.get().cloned();

        let is_real = matches!(frame, RelayFrame::BeginsTransaction(_))
            || transaction.relayed == Some(RelayedTransaction::Real);
        let answer = transaction.run(query).await;

        if transaction.is_open() {
            match frame {
                RelayFrame::BeginsTransaction(_) => {
                    transaction.relayed = Some(RelayedTransaction::Real)
                }
                RelayFrame::BeginsSavepoint(_) => {
                    transaction.relayed = Some(RelayedTransaction::Savepoint)
                }
                RelayFrame::EndsSavepoint if answer.is_ok() => transaction.relayed = None,
                RelayFrame::EndsSavepoint => transaction.roll_back_relayed().await?,
                RelayFrame::OwnSavepoint | RelayFrame::ReadOnlySavepoint if answer.is_err() => {
                    transaction.undo_savepoint(&STATEMENT_SAVEPOINT).await?
                }
                _ => {}
            }
        } else if let Err(StatementError::ForHandler(error)) = &answer {
            // An answer over the limits ends the connection, and with it the writes of earlier statements.
            let has_lost_others = was_open && (!is_real || frame == RelayFrame::ReadOnlySavepoint);
            transaction.roll_back().await;
            if has_lost_others {
                transaction.statement_error = Some(mask_parameters(
                    &error.to_string(),
                    outgoing.statement.parameters,
                ));
            } else if is_real {
                state.release_connection(outgoing.database);
            }
        }

        state.sent_deadline = Some(query.limits.deadline);
        answer
    }

    /// Rolls back a transaction of the handler's driver, or commits a real one.
    async fn end_relayed_transaction(
        &self,
        database: &Arc<Database>,
        access: DatabaseAccess,
        action: RelayedAction<'_>,
        state: &mut DatabaseAttemptState,
    ) -> Result<(), StatementError> {
        let Some(transaction) = state.transaction_in(database) else {
            return Ok(());
        };
        if transaction.relayed != Some(RelayedTransaction::Real) {
            return Ok(transaction.roll_back_relayed().await?);
        }

        let ended = if matches!(action, RelayedAction::Commit) {
            self.check_lease()?;
            self.has_committed
                .fetch_or(access == DatabaseAccess::Autocommit, Relaxed);
            transaction.commit_relayed().await
        } else {
            transaction.roll_back().await;
            Ok(())
        };

        state.release_connection(database);
        ended
    }
}

impl DatabaseAttemptState {
    /// Returns the connection of a transaction that has ended to the pool.
    fn release_connection(&mut self, database: &Arc<Database>) {
        self.transactions
            .retain(|transaction| !Arc::ptr_eq(&transaction.database, database));
    }
}

/// The first statement decides the isolation level of the attempt's transaction. A later one can't have a stricter level,
/// which a trial of `autocommit` ignores.
fn choose_isolation(
    outgoing: OutgoingStatement<'_>,
    frame: RelayFrame,
    is_open: bool,
    state: &mut DatabaseAttemptState,
) -> Result<(), StatementError> {
    let wanted = match frame {
        RelayFrame::BeginsSavepoint(modes) => modes.isolation,
        RelayFrame::OwnSavepoint => IsolationLevel::default(),
        _ => return Ok(()),
    };

    if !is_open {
        state.isolation = Some(wanted);
    } else if outgoing.access == DatabaseAccess::Write
        && wanted > state.isolation.unwrap_or_default()
    {
        return Err(StatementError::invalid(format!(
            "the job is one transaction, and an earlier statement has begun it at a lower isolation level than {}: begin this \
             transaction first, or grant \"autocommit\" for {}",
            wanted.as_sql().to_uppercase(),
            outgoing.database.name()
        )));
    }
    Ok(())
}
