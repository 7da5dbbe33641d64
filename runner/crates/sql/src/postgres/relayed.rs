//! The steps of a relayed statement, with its savepoint and the settings of its connection.
//!
//! Settings end with the driver's transaction or lone statement, as its other connections must not see them.

use hourhand_core::clock::Monotonic;

use super::PostgresConnection;
use super::own_statements::PostgresSettingScope;
use super::pipeline::{SqlPipelineStep, SqlPipelineStepRole};
use crate::driver::{DriverQuery, RelayFrame, RelayedQuery};
use crate::relay::RelayedSettings;
use crate::{SqlDialect, Statement};

/// The savepoint of a lone statement, and that of a transaction of the handler's driver.
pub(crate) const STATEMENT_SAVEPOINT: &str = "hourhand_statement";
pub(crate) const TRANSACTION_SAVEPOINT: &str = "hourhand_transaction";

const READ_ONLY: &str = "set transaction read only";

fn internal(text: &str) -> SqlPipelineStep<'_> {
    SqlPipelineStep::unnamed(SqlPipelineStepRole::Internal, text, &[])
}

impl PostgresConnection {
    pub(super) fn relayed_steps<'a>(
        &mut self,
        query: DriverQuery<'a>,
        relayed: &'a RelayedQuery<'a>,
    ) -> Vec<SqlPipelineStep<'a>> {
        let settings = self.settings_steps(relayed.call.settings);
        let has_settings = !settings.is_empty();
        let statement = SqlPipelineStep::relayed(query.text, relayed);
        let mut steps = Vec::new();

        match relayed.frame {
            RelayFrame::OwnTransaction | RelayFrame::BeginsTransaction(_) => {
                steps.extend(settings);
                steps.push(statement);
            }
            RelayFrame::OwnSavepoint => {
                steps.push(internal("savepoint hourhand_statement"));
                steps.extend(settings);
                steps.push(statement);
                steps.push(internal("release hourhand_statement"));

                let statement = Statement::new(query.text);
                let may_set = statement.starts_with(SqlDialect::Postgres, "set reset do")
                    || statement.has_word(SqlDialect::Postgres, "set_config");
                if has_settings || may_set {
                    steps.extend(self.restore_settings_steps(query.limits.deadline));
                }
            }
            RelayFrame::ReadOnlySavepoint => {
                steps.push(internal("savepoint hourhand_statement"));
                steps.extend(settings);
                steps.push(internal(READ_ONLY));
                steps.push(statement);
                steps.push(internal("rollback to hourhand_statement"));
                steps.push(internal("release hourhand_statement"));
            }
            RelayFrame::BeginsSavepoint(modes) => {
                steps.push(internal("savepoint hourhand_transaction"));
                steps.extend(settings);
                if modes.is_read_only {
                    steps.push(internal(READ_ONLY));
                }
                steps.push(statement);
            }
            RelayFrame::Continues => steps.push(statement),
            RelayFrame::EndsSavepoint => {
                steps.push(internal("release hourhand_transaction"));
                // What `SET LOCAL` has set would outlast a savepoint.
                steps.extend(self.restore_settings_steps(query.limits.deadline));
            }
        }
        steps
    }

    pub(super) fn settings_steps<'a>(
        &self,
        settings: &'a RelayedSettings,
    ) -> Vec<SqlPipelineStep<'a>> {
        let mut steps = Vec::new();
        if settings.is_utc && self.is_outside_utc {
            steps.push(internal("set time zone 'UTC'"));
        }
        steps.extend(settings.statements.iter().map(|text| internal(text)));
        steps
    }

    /// Returns to the settings with which the attempt's transaction has begun.
    fn restore_settings_steps(&mut self, deadline: Monotonic) -> [SqlPipelineStep<'static>; 3] {
        [
            internal("reset all"),
            self.setup_step(PostgresSettingScope::Transaction, deadline),
            self.identity_step(PostgresSettingScope::Transaction),
        ]
    }
}
