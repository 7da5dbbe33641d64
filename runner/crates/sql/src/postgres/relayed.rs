//! The steps of a relayed statement, with its savepoint and the settings of its connection.
//!
//! Settings end with the driver's transaction or lone statement, as its other connections must not see them.

use hourhand_core::clock::Monotonic;

use super::PostgresConnection;
use super::own_statements::PostgresSettingScope;
use super::pipeline::{SqlPipelineStep, SqlPipelineStepRole};
use crate::driver::DriverQuery;
use crate::relay::{RelayFrame, RelayedQuery, RelayedSettings};
use crate::{SqlDialect, Statement};

/// The statements for one of the runner's savepoints.
pub(crate) struct Savepoint {
    begin: &'static str,
    pub(crate) roll_back: &'static str,
    pub(crate) release: &'static str,
}

/// Around a statement outside of a transaction of the handler's driver.
pub(crate) const STATEMENT_SAVEPOINT: Savepoint = Savepoint {
    begin: "savepoint hourhand_statement",
    roll_back: "rollback to hourhand_statement",
    release: "release hourhand_statement",
};

/// Around such a transaction.
pub(crate) const TRANSACTION_SAVEPOINT: Savepoint = Savepoint {
    begin: "savepoint hourhand_transaction",
    roll_back: "rollback to hourhand_transaction",
    release: "release hourhand_transaction",
};

const READ_ONLY: &str = "set transaction read only";

/// Divides by zero if the attempt has written to a table with a deferrable trigger. That may run when the attempt commits,
/// with another role and search path than the handler has set.
const NO_DEFERRED_TRIGGER: &str = "select 1 / (not exists (select from pg_catalog.pg_trigger \
    where tgdeferrable and not tgisinternal and tgrelid in \
    (select relation from pg_catalog.pg_locks where pid = pg_backend_pid() and mode = 'RowExclusiveLock')))::int";

/// How often the transaction has scanned the tables that it has written to. Views and functions count too.
macro_rules! scans_of_written_tables {
    () => {
        "(select coalesce(sum(seq_scan + coalesce(idx_scan, 0)), 0)::text from pg_catalog.pg_stat_xact_user_tables \
        where relid = any(array(select relation from pg_catalog.pg_locks \
        where pid = pg_backend_pid() and mode in ('RowExclusiveLock', 'AccessExclusiveLock'))))"
    };
}

/// These surround a read beside a transaction. The second divides by zero if the read may have seen uncommitted rows.
const NOTE_SCANS: &str = concat!(
    "select set_config('hourhand.scans', ",
    scans_of_written_tables!(),
    ", true)"
);
const NO_FURTHER_SCANS: &str = concat!(
    "select 1 / (current_setting('hourhand.scans') = ",
    scans_of_written_tables!(),
    ")::int"
);

const SETTINGS_WITHOUT_EFFECT_ON_TRIGGERS: &str =
    "constraints idle_in_transaction_session_timeout lock_timeout statement_timeout transaction";

/// Code for a handler's own driver may rely on the server's default, which the runner's transactions ignore.
pub(super) const OTHER_DEFAULT_ISOLATION: &str = "expected READ COMMITTED as the server's default isolation level, because \
    a driver's transaction has that level unless it names another: name it in each transaction, run ALTER ROLE ... SET \
    default_transaction_isolation = 'read committed' for the runner's role, and restart the runner";

fn internal(text: &str) -> SqlPipelineStep<'_> {
    SqlPipelineStep::unnamed(SqlPipelineStepRole::Internal, text, &[])
}

fn deferred_trigger_check() -> SqlPipelineStep<'static> {
    SqlPipelineStep::unnamed(
        SqlPipelineStepRole::DeferredTriggerCheck,
        NO_DEFERRED_TRIGGER,
        &[],
    )
}

/// Whether the words of a statement show that it may change a setting.
fn may_change_setting(text: &str) -> bool {
    let statement = Statement::new(text);
    statement.starts_with(SqlDialect::Postgres, "set reset do")
        || statement.has_word(SqlDialect::Postgres, "set_config")
}

/// The same, for a setting that can change what a trigger writes.
fn may_change_triggers(text: &str) -> bool {
    let is_harmless = Statement::new(text)
        .setting_name()
        .is_any_of(SETTINGS_WITHOUT_EFFECT_ON_TRIGGERS);
    may_change_setting(text) && !is_harmless
}

impl PostgresConnection {
    pub(super) fn relayed_steps<'a>(
        &mut self,
        query: DriverQuery<'a>,
        relayed: &'a RelayedQuery<'a>,
    ) -> Vec<SqlPipelineStep<'a>> {
        let settings = self.settings_steps(relayed.call.settings);
        let has_settings = !relayed.call.settings.statements.is_empty();
        let mut kept_settings = relayed.call.settings.statements.iter();
        let changes_triggers =
            kept_settings.any(|text| may_change_triggers(text)) || may_change_triggers(query.text);
        let statement = SqlPipelineStep::relayed(query.text, relayed);
        let mut steps = Vec::new();

        match relayed.frame {
            RelayFrame::OwnTransaction | RelayFrame::BeginsTransaction(_) => {
                steps.extend(settings);
                steps.push(statement);
            }
            RelayFrame::OwnSavepoint => {
                steps.push(internal(STATEMENT_SAVEPOINT.begin));
                steps.extend(settings);
                steps.push(statement);
                if changes_triggers {
                    steps.push(deferred_trigger_check());
                }
                steps.push(internal(STATEMENT_SAVEPOINT.release));

                if has_settings || may_change_setting(query.text) {
                    steps.extend(
                        self.restore_settings_steps(relayed.call.settings, query.limits.deadline),
                    );
                }
            }
            RelayFrame::ReadOnlySavepoint => {
                steps.push(internal(STATEMENT_SAVEPOINT.begin));
                // The rollback gives the open transaction its own settings and role back.
                steps.extend(
                    self.restore_settings_steps(relayed.call.settings, query.limits.deadline),
                );
                steps.extend(settings);
                steps.push(internal(READ_ONLY));
                steps.push(internal(NOTE_SCANS));
                steps.push(statement);
                steps.push(SqlPipelineStep::unnamed(
                    SqlPipelineStepRole::DirtyReadCheck,
                    NO_FURTHER_SCANS,
                    &[],
                ));
                steps.push(internal(STATEMENT_SAVEPOINT.roll_back));
                steps.push(internal(STATEMENT_SAVEPOINT.release));
            }
            RelayFrame::BeginsSavepoint(modes) => {
                self.has_relayed_settings = changes_triggers;
                steps.push(internal(TRANSACTION_SAVEPOINT.begin));
                steps.extend(settings);
                if modes.is_read_only {
                    steps.push(internal(READ_ONLY));
                }
                steps.push(statement);
            }
            RelayFrame::Continues => {
                self.has_relayed_settings |= changes_triggers;
                steps.push(statement);
            }
            RelayFrame::EndsSavepoint => {
                if self.has_relayed_settings {
                    steps.push(deferred_trigger_check());
                }
                // Cursors and the settings of `SET LOCAL` would outlast a savepoint.
                steps.push(internal("close all"));
                steps.push(internal(TRANSACTION_SAVEPOINT.release));
                steps.extend(
                    self.restore_settings_steps(relayed.call.settings, query.limits.deadline),
                );
            }
        }
        steps
    }

    pub(super) fn settings_steps<'a>(
        &self,
        settings: &'a RelayedSettings,
    ) -> Vec<SqlPipelineStep<'a>> {
        let statements = settings.statements.iter().map(|text| internal(text));
        self.utc_step(settings)
            .into_iter()
            .chain(statements)
            .collect()
    }

    fn utc_step(&self, settings: &RelayedSettings) -> Option<SqlPipelineStep<'static>> {
        (settings.is_utc && self.is_outside_utc).then(|| internal("set time zone 'UTC'"))
    }

    /// Returns to the settings with which the attempt's transaction has begun. The driver's UTC stays for deferred triggers.
    fn restore_settings_steps(
        &mut self,
        settings: &RelayedSettings,
        deadline: Monotonic,
    ) -> Vec<SqlPipelineStep<'static>> {
        let mut steps = vec![
            internal("reset all"),
            self.setup_step(
                SqlPipelineStepRole::Internal,
                PostgresSettingScope::Transaction,
                deadline,
            ),
            self.identity_step(PostgresSettingScope::Transaction),
        ];
        steps.extend(self.utc_step(settings));
        steps
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_timeout_changes_no_trigger() {
        for (text, expected) in [
            ("SET LOCAL lock_timeout = 5", false),
            ("reset statement_timeout", false),
            ("update t set a = 1", false),
            ("set local app.transaction = 1", true),
            ("set role a", true),
            ("do $$ begin set local role a; end $$", true),
            ("select set_config('a.b', $1, true)", true),
        ] {
            assert_eq!(may_change_triggers(text), expected, "{text}");
        }
    }
}
