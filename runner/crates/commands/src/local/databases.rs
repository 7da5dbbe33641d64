//! Runs the SQL statements of a trial: on real databases that are rolled back, or against mocks.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use async_trait::async_trait;
use clap::Args;
use hourhand_admin::operate::exit::{ActionError, flag};
use hourhand_core::names::Name;
use hourhand_core::outcome::{Reason, RunEnd, capped};
use hourhand_sandbox::JobLog;
use hourhand_sql::rules::{STATEMENTS_MAX, after_failure, ignored_failure, too_many_statements};
use hourhand_sql::{
    Access, Address, Attempt, Bounds, CallError, Control, Databases, Dialect, Grant, Peer, Rows,
    Settings, Statement, UrlSource,
};
use parking_lot::Mutex;

use super::brief;
use super::load::LoadedHandlers;
use super::sql_answers::{self, SqlAnswer, one_line};
use crate::context::Context;
use crate::print::output::note;

const FLAG: &str = "--database";
/// The variable with the values of the flag, one on each line.
pub const DATABASES_VARIABLE: &str = "HOURHAND_TRIAL_DATABASES";
/// Maximum number of bytes that are kept of a statement.
const STATEMENT_BYTES_MAX: usize = 64 << 10;
/// Maximum number of characters of a statement in an error.
const STATEMENT_SHOWN_MAX: usize = 200;

/// The flag that names real databases.
#[derive(Debug, Args)]
pub struct DatabaseArgs {
    /// Send statements to this database, and roll them back. Without =URL, the URL comes from hourhand.toml. May be given
    /// several times
    #[arg(long, value_name = "NAME[=URL]", env = DATABASES_VARIABLE, hide_env_values = true, value_delimiter = '\n')]
    database: Vec<String>,
}

/// The databases that `--database` names.
pub struct RealDatabases {
    settings: BTreeMap<Name, Arc<Settings>>,
    pools: Arc<Databases>,
}

impl DatabaseArgs {
    /// Reads the flag of a command whose argument is `path`. No error quotes a URL.
    ///
    /// # Errors
    /// When a name or a URL is wrong.
    pub fn read(&self, context: &Context, path: &Path) -> Result<RealDatabases, ActionError> {
        if !self.database.is_empty() && path.to_string_lossy().contains("://") {
            return Err(flag(FLAG, "expected NAME=URL, got a space before the URL"));
        }

        let mut all = BTreeMap::new();
        for text in self.database.iter().filter(|text| !text.is_empty()) {
            let settings = parse_database_flag(text, &context.layers.operator().databases)
                .map_err(|reason| flag(FLAG, &reason))?;
            if let Some(duplicate) = all.insert(settings.name.clone(), Arc::new(settings)) {
                return Err(flag(
                    FLAG,
                    &format!("expected each database once, got {} twice", duplicate.name),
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
    configured: &BTreeMap<Name, Arc<Settings>>,
) -> Result<Settings, String> {
    let (name, url) = match text.split_once('=') {
        Some((name, url)) => (name, Some(url)),
        None => (text, None),
    };
    let name =
        Name::new(name).map_err(|_| "expected NAME or NAME=URL, such as shop=sqlite:shop.db")?;
    let url = url
        .map(Address::parse)
        .transpose()
        .map_err(|reason| format!("{name}: {reason}"))?;
    let url = url.map(|url| UrlSource::Given(Box::new(url)));

    let settings = match (url, configured.get(&name)) {
        (Some(url), None) => Settings::new(name, url),
        (Some(url), Some(known)) => Settings {
            url,
            ..Settings::clone(known)
        },
        (None, Some(known)) => Settings::clone(known),
        (None, None) => {
            return Err(format!(
                "expected {name}=URL, or [databases.{name}] in hourhand.toml"
            ));
        }
    };
    Ok(Settings {
        receipts: false,
        ..settings
    })
}

impl RealDatabases {
    /// Checks that a handler may use each database, and that it answers.
    ///
    /// # Errors
    /// When a database is not granted, or is unavailable.
    pub async fn check(&self, loaded: &LoadedHandlers) -> Result<(), ActionError> {
        for (name, settings) in &self.settings {
            let grants = loaded.handlers().flat_map(|handler| &handler.grants.sql);
            let max_access = grants
                .filter(|grant| grant.name == *name)
                .map(|grant| grant.access)
                .max();
            let Some(access) = max_access else {
                return Err(flag(
                    FLAG,
                    &format!(
                        "expected a database that the manifest's allow.sql grants, got {name}"
                    ),
                ));
            };

            let unavailable =
                |reason| ActionError::failed(format!("database {name} is unavailable: {reason}"));
            self.pools
                .get(settings)
                .check(access)
                .await
                .map_err(|trouble| unavailable(trouble.message))?;

            note(&format!(
                "using the database {name} at {}, and rolling back",
                settings.address().map_err(unavailable)?
            ));
            if let Some(caveat) = self.pools.get(settings).caveat() {
                note(&format!("warning: database {name}: {caveat}"));
            }
        }
        Ok(())
    }
}

/// The databases of one trial.
pub(super) struct TrialDatabases {
    real: BTreeMap<Name, Arc<Settings>>,
    pub(super) rehearsal: Attempt,
    log: Arc<JobLog>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// `None` outside of a test case.
    answers: Option<Vec<SqlAnswer>>,
    statements: Vec<String>,
    count: u32,
    /// The mocked error that has aborted the transaction, and its database.
    spoiled_by: Option<(String, Name)>,
    is_ended: bool,
}

impl TrialDatabases {
    pub(super) fn new(
        real: &RealDatabases,
        answers: Option<Vec<SqlAnswer>>,
        log: &Arc<JobLog>,
    ) -> Self {
        Self {
            real: real.settings.clone(),
            rehearsal: Attempt::rehearsal(Arc::clone(&real.pools), log.listener()),
            log: Arc::clone(log),
            state: Mutex::new(State {
                answers,
                ..State::default()
            }),
        }
    }

    /// Rolls back, and returns the statements.
    pub(super) async fn roll_back(&self) -> Vec<String> {
        self.rehearsal.stop().await;
        std::mem::take(&mut self.state.lock().statements)
    }

    /// Resets the state of the attempt. Returns `end`, or a failure if the attempt could not have
    /// committed.
    pub(super) async fn end(&self, end: RunEnd) -> RunEnd {
        let commit_error = self.rehearsal.try_commit().await;

        let state = &mut *self.state.lock();
        state.count = 0;
        let aborted_by = state.spoiled_by.take();
        let was_ended = std::mem::take(&mut state.is_ended);

        let mock_error =
            aborted_by.map(|(error, name)| format!("database {name}: {}", ignored_failure(&error)));
        let error_decides = was_ended || matches!(end, RunEnd::Completed(_));
        match commit_error.or(mock_error) {
            Some(error) if error_decides => RunEnd::Failed {
                reason: Reason::Error,
                message: self.log.scrub().marked(&error),
                after_ms: None,
            },
            _ => end,
        }
    }

    /// Answers without a database, by the rules of a real attempt.
    fn answer(
        &self,
        grant: &Grant,
        statement: Statement<'_>,
        state: &mut State,
    ) -> Result<Rows, CallError> {
        if state.count > STATEMENTS_MAX {
            return Err(CallError::Limit(too_many_statements()));
        }

        // The dialects differ only in rare forms of comments.
        statement
            .check_lists(Dialect::Sqlite)
            .map_err(CallError::Invalid)?;
        let control = statement
            .control(Dialect::Postgres, grant.access)
            .map_err(CallError::Invalid)?;

        let is_write = grant.access == Access::Write;
        if let Some((error, _)) = &state.spoiled_by
            && is_write
            && control != Control::RollbackToSavepoint
        {
            return Err(CallError::Invalid(after_failure(error)));
        }

        let mock = match &mut state.answers {
            Some(answers) => sql_answers::take(answers, grant, statement),
            None => Err(format!("add {FLAG} {}=URL", grant.name)),
        };
        let mock = mock.map_err(|reason| self.log_unmocked(statement, &reason))?;
        let rows = mock.reply.clone().map_err(CallError::Failed)?;

        if is_write {
            state.spoiled_by = None;
        }
        Ok(rows)
    }

    /// Notes in the job's log that no mock matches a statement. Returns the error for the handler.
    fn log_unmocked(&self, statement: Statement<'_>, reason: &str) -> CallError {
        let scrubbed = self.log.scrub().marked(&one_line(statement.text));
        let text = brief(&scrubbed, STATEMENT_SHOWN_MAX);
        let message = format!("nothing answers the statement \"{text}\": {reason}");

        self.log.note(&message);
        CallError::Invalid(message)
    }
}

#[async_trait]
impl Peer for TrialDatabases {
    fn dialect(&self, grant: &Grant) -> Option<Dialect> {
        self.rehearsal.dialect(&Grant {
            settings: self.real.get(&grant.name).cloned(),
            ..grant.clone()
        })
    }

    async fn run(
        &self,
        grant: &Grant,
        statement: Statement<'_>,
        bounds: Bounds,
    ) -> Result<Rows, CallError> {
        let settings = {
            let state = &mut *self.state.lock();
            state.count += 1;
            if state.count <= STATEMENTS_MAX {
                state
                    .statements
                    .push(capped(statement.text.to_owned(), STATEMENT_BYTES_MAX));
            }

            let Some(settings) = self.real.get(&grant.name) else {
                let answer = self.answer(grant, statement, state);
                if let (Err(error), Access::Write) = (&answer, grant.access) {
                    state
                        .spoiled_by
                        .get_or_insert_with(|| (error.to_string(), grant.name.clone()));
                }
                return answer;
            };
            Some(Arc::clone(settings))
        };

        let real_grant = Grant {
            settings,
            ..grant.clone()
        };
        let answer = self.rehearsal.run(&real_grant, statement, bounds).await;
        self.state.lock().is_ended = answer == Err(CallError::Ends);
        answer
    }
}
