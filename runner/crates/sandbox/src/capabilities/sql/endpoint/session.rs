//! The transaction and the settings of one connection, and the calls that its statements become.

use bytes::Bytes;
use hourhand_sql::relay::{
    ONLY_READS_BESIDE_TRANSACTION, Oid, RelayedAction, RelayedCall, RelayedPosition,
    RelayedSettings, TransactionModes, WireBinding, WireColumn,
};
use hourhand_sql::{DbError, ResultSet};

use super::control::{Control, ModeChanges, is_session_setting, starts_with};
use super::replies::TransactionStatus;
use super::{FEATURE_NOT_SUPPORTED, PROGRAM_LIMIT_EXCEEDED};

const READ_ONLY_TRANSACTION: &str = "25006";
const IN_FAILED_TRANSACTION: &str = "25P02";
const NO_TRANSACTION: &str = "25P01";

const OTHER_TRANSACTION_FAILED: &str = "the transaction of another connection has failed, and a job has only one connection to the database: roll it back first";

/// The most `SET` statements that a connection keeps. They are sent again with each of its transactions.
const SETTINGS_MAX: usize = 100;
const SETTING_BYTES_MAX: usize = 4_096;
/// The startup parameters that change no result, as all values are binary or in the runner's own formats.
const IGNORED_PARAMETERS: [&str; 5] = [
    "user",
    "application_name",
    "client_encoding",
    "DateStyle",
    "extra_float_digits",
];

/// Runs the statements of a connection. The protocol reaches nothing else.
pub(super) trait StatementRunner {
    fn check_grant(&mut self, database: &str) -> Result<(), EndpointError>;

    /// Counts a statement or a transaction, which a workflow may have only inside a step.
    fn admit(&mut self) -> Result<(), EndpointError>;

    /// Lets other jobs run, and stops a guest that is past its deadline. One message can have a million statements.
    async fn checkpoint(&mut self) -> Result<(), EndpointError>;

    async fn run(
        &mut self,
        database: &str,
        text: &str,
        call: &RelayedCall<'_>,
    ) -> Result<ResultSet, EndpointError>;
}

#[derive(Debug)]
pub(super) enum EndpointError {
    /// The driver gets it as an error of the server.
    ForDriver(DbError),
    /// It ends the guest.
    Trap(wasmtime::Error),
}

impl EndpointError {
    pub(super) fn new(sqlstate: &str, message: impl Into<String>) -> Self {
        Self::ForDriver(DbError {
            sqlstate: sqlstate.to_owned(),
            code: 0,
            message: message.into(),
            constraint: None,
        })
    }
}

/// The description or the result of a statement.
#[derive(Default)]
pub(super) struct Answer {
    pub(super) parameter_types: Vec<Oid>,
    pub(super) columns: Vec<(String, WireColumn)>,
    pub(super) rows: Vec<Bytes>,
    pub(super) command: String,
}

impl From<ResultSet> for Answer {
    fn from(result: ResultSet) -> Self {
        let answer = result.relayed.unwrap_or_default();
        let names = result.columns.into_iter().map(|(name, _)| name);

        Self {
            parameter_types: answer.head.parameter_types,
            columns: names.zip(answer.head.columns).collect(),
            rows: answer.rows,
            command: answer.head.command,
        }
    }
}

#[derive(Default)]
pub(super) struct Session {
    pub(super) database: String,
    settings: RelayedSettings,
    transaction: Option<Transaction>,
    /// Whether another connection to the database has a transaction. It is set before each message.
    pub(super) is_beside_transaction: bool,
}

struct Transaction {
    modes: TransactionModes,
    /// The server begins it with its first statement, so that `SET TRANSACTION` can still choose its modes.
    has_statements: bool,
    has_savepoints: bool,
    has_failed: bool,
    /// A rollback returns to these.
    settings_before: RelayedSettings,
}

impl Session {
    pub(super) fn start(
        &mut self,
        parameters: Vec<(String, String)>,
        runner: &mut impl StatementRunner,
    ) -> Result<(), EndpointError> {
        for (name, value) in parameters {
            match name.as_str() {
                "database" => self.database = value,
                "TimeZone" if value == "UTC" => self.settings.is_utc = true,
                name if IGNORED_PARAMETERS.contains(&name) => {}
                name => {
                    return Err(EndpointError::new(
                        FEATURE_NOT_SUPPORTED,
                        format!(
                            "the connection parameter {name:?} is not supported: run SET after connecting, or add it to the \
                             database's URL in the runner's settings"
                        ),
                    ));
                }
            }
        }
        runner.check_grant(&self.database)
    }

    pub(super) fn is_in_transaction(&self) -> bool {
        self.transaction.is_some()
    }

    pub(super) fn status(&self) -> TransactionStatus {
        match &self.transaction {
            None => TransactionStatus::Idle,
            Some(transaction) if transaction.has_failed => TransactionStatus::Failed,
            Some(_) => TransactionStatus::Open,
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        // A transaction has a copy of the settings.
        2 * self
            .settings
            .statements
            .iter()
            .map(String::len)
            .sum::<usize>()
    }

    /// After any error, a transaction can only be rolled back.
    pub(super) fn record_error(&mut self) {
        if let Some(transaction) = &mut self.transaction {
            transaction.has_failed = true;
        }
    }

    pub(super) async fn describe(
        &mut self,
        text: &str,
        types: &[Oid],
        runner: &mut impl StatementRunner,
    ) -> Result<Answer, EndpointError> {
        if Control::parse(text).is_some() {
            return Ok(Answer::default());
        }
        self.relay(text, RelayedAction::Describe(types), runner)
            .await
    }

    pub(super) async fn execute(
        &mut self,
        text: &str,
        binding: &WireBinding,
        runner: &mut impl StatementRunner,
    ) -> Result<Answer, EndpointError> {
        let is_before_first_statement = self
            .transaction
            .as_ref()
            .is_none_or(|it| !it.has_statements && !it.has_failed);

        let command = match Control::parse(text) {
            Some(Control::Empty) => "",
            Some(Control::Begin(changes)) => self.begin(changes, runner).map(|()| "BEGIN")?,
            Some(Control::Commit) => self.commit(runner).await?,
            Some(Control::Rollback) => self.roll_back(runner).await?,
            Some(Control::SetTransaction(changes)) if is_before_first_statement => {
                if let Some(transaction) = &mut self.transaction {
                    transaction.modes = changes.apply_to(transaction.modes);
                }
                "SET"
            }
            Some(Control::UseUtc)
                if is_before_first_statement && self.settings.statements.is_empty() =>
            {
                self.settings.is_utc = true;
                "SET"
            }
            Some(Control::UseUtf8) if is_before_first_statement => "SET",
            _ => return self.execute_on_server(text, binding, runner).await,
        };

        Ok(Answer {
            command: command.to_owned(),
            ..Answer::default()
        })
    }

    async fn execute_on_server(
        &mut self,
        text: &str,
        binding: &WireBinding,
        runner: &mut impl StatementRunner,
    ) -> Result<Answer, EndpointError> {
        let is_setting = is_session_setting(text);
        if is_setting
            && (self.settings.statements.len() >= SETTINGS_MAX || text.len() > SETTING_BYTES_MAX)
        {
            return Err(EndpointError::new(
                PROGRAM_LIMIT_EXCEEDED,
                format!(
                    "a connection may have at most {SETTINGS_MAX} different SET statements, each of {SETTING_BYTES_MAX} bytes: \
                     use SET LOCAL in a transaction"
                ),
            ));
        }

        if is_setting
            && self
                .transaction
                .as_ref()
                .is_some_and(|it| it.has_savepoints)
        {
            let reason = "a rollback to a savepoint couldn't undo this SET: use SET LOCAL";
            return Err(EndpointError::new(FEATURE_NOT_SUPPORTED, reason));
        }

        let answer = self
            .relay(text, RelayedAction::Execute(binding), runner)
            .await?;
        if let Some(transaction) = &mut self.transaction {
            // Only a rollback to a savepoint succeeds in a failed transaction.
            transaction.has_failed = false;
            transaction.has_savepoints |= starts_with(text, "savepoint");
        }
        if is_setting {
            self.settings.statements.retain(|earlier| earlier != text);
            self.settings.statements.push(text.to_owned());
        }
        Ok(answer)
    }

    /// Does nothing in an open transaction, as on the server.
    pub(super) fn begin(
        &mut self,
        changes: ModeChanges,
        runner: &mut impl StatementRunner,
    ) -> Result<(), EndpointError> {
        runner.admit()?;
        if self.status() == TransactionStatus::Failed {
            return Err(failed_transaction_error());
        }
        if self.is_beside_transaction {
            return Err(EndpointError::new(
                FEATURE_NOT_SUPPORTED,
                "another connection of this job has an open transaction, and a job has only one connection to the \
                 database: use that transaction, or end it first",
            ));
        }

        self.transaction.get_or_insert_with(|| Transaction {
            modes: changes.apply_to(TransactionModes::default()),
            has_statements: false,
            has_savepoints: false,
            has_failed: false,
            settings_before: self.settings.clone(),
        });
        Ok(())
    }

    /// Returns the command tag. A failed transaction is rolled back.
    pub(super) async fn commit(
        &mut self,
        runner: &mut impl StatementRunner,
    ) -> Result<&'static str, EndpointError> {
        if self.status() == TransactionStatus::Failed {
            return self.roll_back(runner).await;
        }

        if let Some(transaction) = self.transaction.take().filter(|it| it.has_statements)
            && let Err(error) = self.relay("COMMIT", RelayedAction::Commit, runner).await
        {
            self.settings = transaction.settings_before;
            return Err(error);
        }
        Ok("COMMIT")
    }

    pub(super) async fn roll_back(
        &mut self,
        runner: &mut impl StatementRunner,
    ) -> Result<&'static str, EndpointError> {
        if let Some(transaction) = self.transaction.take() {
            self.settings = transaction.settings_before;
            if transaction.has_statements {
                self.relay("ROLLBACK", RelayedAction::Rollback, runner)
                    .await?;
            }
        }
        Ok("ROLLBACK")
    }

    async fn relay(
        &mut self,
        text: &str,
        action: RelayedAction<'_>,
        runner: &mut impl StatementRunner,
    ) -> Result<Answer, EndpointError> {
        let position = match &mut self.transaction {
            Some(transaction) if transaction.has_failed && !starts_with(text, "rollback") => {
                return Err(failed_transaction_error());
            }
            Some(transaction) => {
                transaction.has_statements = true;
                RelayedPosition::Inside(transaction.modes)
            }
            // The job's own transaction would accept these.
            None if matches!(action, RelayedAction::Execute(_))
                && starts_with(text, "savepoint release rollback") =>
            {
                return Err(EndpointError::new(
                    NO_TRANSACTION,
                    "savepoints can only be used in transaction blocks",
                ));
            }
            None if self.is_beside_transaction => RelayedPosition::Beside,
            None => RelayedPosition::Alone,
        };

        runner.admit()?;
        let call = RelayedCall {
            action,
            position,
            settings: &self.settings,
        };
        match runner.run(&self.database, text, &call).await {
            Ok(result) => Ok(result.into()),
            Err(EndpointError::ForDriver(mut error)) if position == RelayedPosition::Beside => {
                match error.sqlstate.as_str() {
                    READ_ONLY_TRANSACTION => {
                        error.message += &format!(": {ONLY_READS_BESIDE_TRANSACTION}")
                    }
                    IN_FAILED_TRANSACTION => error.message = OTHER_TRANSACTION_FAILED.to_owned(),
                    _ => {}
                }
                Err(EndpointError::ForDriver(error))
            }
            Err(error) => Err(error),
        }
    }
}

fn failed_transaction_error() -> EndpointError {
    EndpointError::new(
        IN_FAILED_TRANSACTION,
        "current transaction is aborted, commands ignored until end of transaction block",
    )
}
