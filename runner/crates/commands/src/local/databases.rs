//! Runs the SQL statements of a trial: on real databases that are rolled back, or against mocks.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use clap::Args;
use hourhand_admin::operate::exit::{ActionError, flag_error};
use hourhand_core::names::Name;
use hourhand_core::outcome::{FailureReason, SandboxOutcome, capped};
use hourhand_sandbox::JobLog;
use hourhand_sql::rules::{commit_after_failure, statement_after_failure};
use hourhand_sql::{
    DatabaseAccess, DatabaseAttempt, DatabaseAttemptVerdict, DatabaseGrant, DatabaseRegistry,
    DatabaseSettings, DatabaseUrl, ResultSet, SavepointRollbackEffect, SqlCallError, SqlDialect,
    SqlExecutor, Statement, StatementLimits, UrlSource,
};
use parking_lot::Mutex;

use super::load::LoadedHandlers;
use super::sql_answers::{self, SqlMockRule, collapse_whitespace};
use super::truncate_line;
use crate::context::CommandContext;
use crate::print::output::print_note;

const FLAG: &str = "--database";
/// The variable with the values of the flag, one on each line.
pub const DATABASES_VARIABLE: &str = "HOURHAND_TRIAL_DATABASES";
/// Maximum number of bytes that are kept of a statement.
const STATEMENT_BYTES_MAX: usize = 64 << 10;
/// How many statements a trial lists.
const STATEMENTS_KEPT_MAX: usize = 10_000;
/// Maximum number of characters of a statement in an error.
const STATEMENT_SHOWN_MAX: usize = 200;

/// The flag that names real databases.
#[derive(Debug, Args)]
pub struct TrialDatabaseArgs {
    /// Send statements to this database, and roll them back. Without =URL, the URL comes from hourhand.toml. May be given
    /// several times
    #[arg(long, value_name = "NAME[=URL]", env = DATABASES_VARIABLE, hide_env_values = true, value_delimiter = '\n')]
    database: Vec<String>,
}

/// The databases that `--database` names.
pub struct RealDatabases {
    settings: BTreeMap<Name, Arc<DatabaseSettings>>,
    pools: Arc<DatabaseRegistry>,
}

impl TrialDatabaseArgs {
    /// Reads the flag of a command whose argument is `path`. No error quotes a URL.
    ///
    /// # Errors
    /// When a name or a URL is wrong.
    pub fn read(
        &self,
        context: &CommandContext,
        path: &Path,
    ) -> Result<RealDatabases, ActionError> {
        if !self.database.is_empty() && path.to_string_lossy().contains("://") {
            return Err(flag_error(
                FLAG,
                "expected NAME=URL, got a space before the URL",
            ));
        }

        let mut all = BTreeMap::new();
        for text in self.database.iter().filter(|text| !text.is_empty()) {
            let settings = parse_database_flag(text, &context.layers.operator().databases)
                .map_err(|reason| flag_error(FLAG, reason))?;
            if let Some(duplicate) = all.insert(settings.name.clone(), Arc::new(settings)) {
                return Err(flag_error(
                    FLAG,
                    format!("expected each database once, got {} twice", duplicate.name),
                ));
            }
        }

        Ok(RealDatabases {
            settings: all,
            pools: Arc::default(),
        })
    }
}

/// Parses `NAME` or `NAME=URL` into settings without receipts. The URL overrides a configured one.
fn parse_database_flag(
    text: &str,
    configured: &BTreeMap<Name, Arc<DatabaseSettings>>,
) -> Result<DatabaseSettings, String> {
    let (name, url) = match text.split_once('=') {
        Some((name, url)) => (name, Some(url)),
        None => (text, None),
    };
    let name =
        Name::new(name).map_err(|_| "expected NAME or NAME=URL, such as shop=sqlite:shop.db")?;
    let url = url
        .map(DatabaseUrl::parse)
        .transpose()
        .map_err(|reason| format!("{name}: {reason}"))?;
    let url = url.map(|url| UrlSource::Literal(Box::new(url)));

    let settings = match (url, configured.get(&name)) {
        (Some(url), None) => DatabaseSettings::new(name, url),
        (Some(url), Some(known)) => DatabaseSettings {
            url,
            ..DatabaseSettings::clone(known)
        },
        (None, Some(known)) => DatabaseSettings::clone(known),
        (None, None) => {
            return Err(format!(
                "expected {name}=URL, or [databases.{name}] in hourhand.toml"
            ));
        }
    };
    Ok(DatabaseSettings {
        receipts: false,
        ..settings
    })
}

impl RealDatabases {
    /// Checks that a handler may use each database, and that it answers.
    ///
    /// # Errors
    /// When a database is not granted, or is unavailable.
    pub async fn check(&self, loaded: &[LoadedHandlers]) -> Result<(), ActionError> {
        for (name, settings) in &self.settings {
            let handlers = loaded.iter().flat_map(LoadedHandlers::handlers);
            let grants = handlers.flat_map(|handler| &handler.grants.sql);
            let max_access = grants
                .filter(|grant| grant.name == *name)
                .map(|grant| grant.access)
                .max();
            let Some(access) = max_access else {
                return Err(flag_error(
                    FLAG,
                    format!("expected a database that the manifest's allow.sql grants, got {name}"),
                ));
            };

            let unavailable =
                |reason| ActionError::failed(format!("database {name} is unavailable: {reason}"));
            self.pools
                .get(settings)
                .check(access)
                .await
                .map_err(|outage| unavailable(outage.message))?;

            print_note(&format!(
                "using the database {name} at {}, and rolling back",
                settings
                    .read_url()
                    .map_err(|error| unavailable(error.to_string()))?
            ));
        }
        Ok(())
    }
}

/// The databases of one trial.
pub(super) struct TrialSqlExecutor {
    real_databases: BTreeMap<Name, Arc<DatabaseSettings>>,
    pub(super) rehearsal: DatabaseAttempt,
    log: Arc<JobLog>,
    state: Mutex<TrialSqlState>,
}

#[derive(Default)]
struct TrialSqlState {
    /// `None` outside of a test case.
    mocks: Option<Vec<SqlMockRule>>,
    statements: Vec<String>,
    /// The mocked error that has aborted the transaction, and its database.
    aborted_by: Option<(String, Name)>,
    was_ended_by_database: bool,
}

impl TrialSqlExecutor {
    pub(super) fn new(
        real: &RealDatabases,
        mocks: Option<Vec<SqlMockRule>>,
        log: &Arc<JobLog>,
    ) -> Self {
        Self {
            real_databases: real.settings.clone(),
            rehearsal: DatabaseAttempt::rehearsal(Arc::clone(&real.pools), log.sql_listener()),
            log: Arc::clone(log),
            state: Mutex::new(TrialSqlState {
                mocks,
                ..TrialSqlState::default()
            }),
        }
    }

    /// Rolls back, and returns the statements.
    pub(super) async fn roll_back(&self) -> Vec<String> {
        if let Some(DatabaseAttemptVerdict::Permanent(reason)) = self.rehearsal.stop().await {
            self.log.warn(&reason);
        }
        std::mem::take(&mut self.state.lock().statements)
    }

    /// Resets the state of the attempt. Returns `end`, or a failure if the attempt could not have
    /// committed.
    pub(super) async fn finish_attempt(&self, end: SandboxOutcome) -> SandboxOutcome {
        let verdict = self.rehearsal.check_commit().await;

        let state = &mut *self.state.lock();
        let aborted_by = state.aborted_by.take();
        let was_ended = std::mem::take(&mut state.was_ended_by_database);

        let mock_verdict = aborted_by.map(|(error, name)| {
            DatabaseAttemptVerdict::Failed(format!(
                "database {name}: {}",
                commit_after_failure(&error)
            ))
        });
        let verdict_decides = was_ended || matches!(end, SandboxOutcome::Completed(_));
        let reason = FailureReason::Error;
        let scrubbed = |message: String| self.log.scrubber().redacted(&message);

        match verdict.or(mock_verdict).filter(|_| verdict_decides) {
            None | Some(DatabaseAttemptVerdict::AlreadyCommitted(_)) => end,
            Some(DatabaseAttemptVerdict::Permanent(message)) => SandboxOutcome::Permanent {
                reason,
                message: scrubbed(message),
            },
            Some(
                DatabaseAttemptVerdict::Wait(message)
                | DatabaseAttemptVerdict::Retry(message)
                | DatabaseAttemptVerdict::Conflict(message)
                | DatabaseAttemptVerdict::IdleTooLong(message)
                | DatabaseAttemptVerdict::Failed(message),
            ) => SandboxOutcome::Failed {
                reason,
                message: scrubbed(message),
                after_ms: None,
            },
        }
    }

    /// Answers without a database, by the rules of a real attempt.
    fn mock_statement(
        &self,
        grant: &DatabaseGrant,
        statement: Statement<'_>,
        state: &mut TrialSqlState,
    ) -> Result<ResultSet, SqlCallError> {
        if statement.relayed.is_some() {
            let reason = format!(
                "a driver needs a real database: add {FLAG} {}=URL",
                grant.name
            );
            return Err(self.log_unmocked(statement, &reason));
        }

        // The dialects differ only in rare forms of comments.
        statement
            .check_lists(SqlDialect::Sqlite)
            .map_err(|error| SqlCallError::Invalid(error.to_string()))?;
        let control = statement
            .check_transaction_control(SqlDialect::Postgres, grant.access)
            .map_err(|error| SqlCallError::Invalid(error.to_string()))?;

        let is_write = grant.access == DatabaseAccess::Write;
        if let Some((error, _)) = &state.aborted_by
            && is_write
            && control != SavepointRollbackEffect::RollbackToSavepoint
        {
            return Err(SqlCallError::Invalid(statement_after_failure(error)));
        }

        let mock = match &mut state.mocks {
            Some(mocks) => sql_answers::use_matching_mock(mocks, grant, statement),
            None => Err(format!("add {FLAG} {}=URL", grant.name)),
        };
        let mock = mock.map_err(|reason| self.log_unmocked(statement, &reason))?;
        let rows = mock.reply.clone().map_err(SqlCallError::Failed)?;

        if is_write {
            state.aborted_by = None;
        }
        Ok(rows)
    }

    /// Notes in the job's log that no mock matches a statement. Returns the error for the handler.
    fn log_unmocked(&self, statement: Statement<'_>, reason: &str) -> SqlCallError {
        let scrubbed = self
            .log
            .scrubber()
            .redacted(&collapse_whitespace(statement.text));
        let text = truncate_line(&scrubbed, STATEMENT_SHOWN_MAX);
        let message = format!("nothing answers the statement \"{text}\": {reason}");

        self.log.warn(&message);
        SqlCallError::Invalid(message)
    }
}

#[async_trait]
impl SqlExecutor for TrialSqlExecutor {
    fn dialect(&self, grant: &DatabaseGrant) -> Option<SqlDialect> {
        self.rehearsal.dialect(&DatabaseGrant {
            settings: self.real_databases.get(&grant.name).cloned(),
            ..grant.clone()
        })
    }

    async fn run(
        &self,
        grant: &DatabaseGrant,
        statement: Statement<'_>,
        limits: StatementLimits,
    ) -> Result<ResultSet, SqlCallError> {
        let settings = {
            let state = &mut *self.state.lock();
            if state.statements.len() < STATEMENTS_KEPT_MAX && !statement.is_only_described() {
                state
                    .statements
                    .push(capped(statement.text.to_owned(), STATEMENT_BYTES_MAX));
            }

            let Some(settings) = self.real_databases.get(&grant.name) else {
                let answer = self.mock_statement(grant, statement, state);
                if let (Err(error), DatabaseAccess::Write) = (&answer, grant.access) {
                    state
                        .aborted_by
                        .get_or_insert_with(|| (error.to_string(), grant.name.clone()));
                }
                return answer;
            };
            Some(Arc::clone(settings))
        };

        let real_grant = DatabaseGrant {
            settings,
            ..grant.clone()
        };
        let answer = self.rehearsal.run(&real_grant, statement, limits).await;
        self.state.lock().was_ended_by_database = answer == Err(SqlCallError::AttemptEnded);
        answer
    }
}
