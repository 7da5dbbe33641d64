//! The statements that the driver sends before and after those of a handler.

use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};

use super::PostgresConnection;
use super::pipeline::{SqlPipelineStep, SqlPipelineStepRole};
use crate::driver::CONNECT_TIMEOUT;
use crate::local_times::names_utc;
use crate::receipts::{self, Receipt};
use crate::{IsolationLevel, SqlDialect, SqlValue, Statement, TransactionAccessMode, tokens};

/// Selects the values for [`PostgresServerInfo`].
pub(super) const PROBE: &str = "select pg_backend_pid(), current_setting('transaction_isolation'), \
    current_setting('client_connection_check_interval', true) is not null and version() like '%linux%', \
    pg_is_in_recovery(), current_setting('transaction_read_only')::bool, current_setting('timezone'), \
    current_setting('server_version_num')::int < 160000";

/// Comes before a handler's first statement. A pooler would drop these settings from a login, or pass them on to its other
/// clients.
const SETUP: &str = "select current_setting('transaction_read_only'), set_config('statement_timeout', $2, $1), \
    set_config('idle_in_transaction_session_timeout', $3, $1), set_config('client_encoding', 'UTF8', $1), \
    set_config('datestyle', 'ISO', $1), set_config('extra_float_digits', '3', $1), set_config('bytea_output', 'hex', $1), \
    case when $4 then set_config('client_connection_check_interval', '1s', $1) end, \
    case when $5::text is not null then set_config('timezone', $5, $1) end";

/// Returns to the role of the login, and to the search path of the URL or of the login. Notes the handler's for [`OUTCOME`].
const IDENTITY: &str = "select set_config('hourhand.role', current_setting('role'), true), \
    set_config('hourhand.path', current_setting('search_path'), true), \
    set_config('role', null, $1), set_config('search_path', $2, $1), \
    set_config('application_name', $3, $1)";

/// The search path of the URL and the time zone of the settings are a handler's defaults, but not the server's.
const RESTORE: &str = "select case when $2::text is not null then set_config('search_path', $2, $1) end, \
    case when $3::text is not null then set_config('timezone', $3, $1) end";

/// The insert may wait for another attempt. That time is taken from the timeout of the first statement.
const RECEIPT: &str = "insert into hourhand_receipts (job_key, job) values ($1, $2) returning \
    set_config('statement_timeout', \
    greatest(1, $3::int4 - 1000 * date_part('epoch', clock_timestamp() - now()))::int4::text, true)";

/// Divides by zero if the receipt is gone, so that the server skips the commit. Deferred triggers then run with the
/// handler's role and search path.
const OUTCOME: &str = "with changed as (update hourhand_receipts set outcome = $2 where job_key = $1 returning 1) \
    select 1 / count(*), set_config('search_path', current_setting('hourhand.path'), true), \
    set_config('role', current_setting('hourhand.role'), true) from changed";

/// The same for SERIALIZABLE. An update reads the table, so each job would conflict with the receipts of all others.
const OUTCOME_WITHOUT_READ: &str = "with changed as (insert into hourhand_receipts (job_key, job) values ($1, '') \
    on conflict (job_key) do update set outcome = $2 returning outcome) \
    select 1 / count(outcome), set_config('search_path', current_setting('hourhand.path'), true), \
    set_config('role', current_setting('hourhand.role'), true) from changed";

/// Divides by zero if the transaction has written, so that the server skips the commit.
const NOTHING_WRITTEN: &str = "select 1 / (pg_catalog.txid_current_if_assigned() is null)::int";

/// After a job's statements on the table, these need the primary key, the other columns and the last right.
const RECEIPT_CHECKS: [&str; 2] = [
    "insert into hourhand_receipts (job_key, job) values ($1, '') on conflict (job_key) do nothing",
    "delete from hourhand_receipts where job_key = $1 returning job, outcome, written_at",
];

/// With [`UNLOCK`] and `deallocate all`, this is `DISCARD ALL`, which cannot share a pipeline with the commit.
///
/// Fewer statements cost the server more: `DISCARD ALL` drops the named statements, a `DO` block is
/// compiled each time, and a query for leftovers takes longer than these six.
///
/// Every transaction needs them, because a trigger or a function can leave a setting, a lock or a cursor for the next job.
const RESETS: [&str; 6] = [
    "reset all",
    "reset session authorization",
    "close all",
    "unlisten *",
    "discard temp",
    "discard sequences",
];
const UNLOCK: &str = "select pg_advisory_unlock_all()";
const UNLOCK_AND_FIND_PREPARED: &str =
    "select exists (select from pg_prepared_statement() where from_sql), pg_advisory_unlock_all()";

/// What [`PROBE`] shows about a new connection.
pub(super) struct PostgresServerInfo {
    /// Whether the server's process has the id that the login reported. Behind a proxy, it has not.
    pub(super) has_login_process_id: bool,
    pub(super) is_read_committed: bool,
    /// Whether the server can notice during a statement that the runner has crashed.
    pub(super) can_watch_client: bool,
    pub(super) is_standby: bool,
    pub(super) is_read_only: bool,
    /// Whether the time zone of the login is another than UTC.
    pub(super) is_outside_utc: bool,
    /// Whether `RESET` can make a read-only transaction writable, as before PostgreSQL 16.
    pub(super) can_reset_read_only: bool,
}

impl PostgresServerInfo {
    pub(super) fn parse(row: &[SqlValue], login_process_id: i32) -> Self {
        let is_true = |column: usize| row.get(column) == Some(&SqlValue::Boolean(true));

        Self {
            has_login_process_id: row.contains(&SqlValue::Integer(login_process_id.into())),
            is_read_committed: row.contains(&SqlValue::Text("read committed".to_owned())),
            can_watch_client: is_true(2),
            is_standby: is_true(3),
            is_read_only: is_true(4),
            is_outside_utc: matches!(row.get(5), Some(SqlValue::Text(zone)) if !names_utc(zone)),
            can_reset_read_only: is_true(6),
        }
    }
}

/// How long the driver's settings last.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum PostgresSettingScope {
    Transaction,
    Session,
}

/// A timeout in milliseconds. It is rounded up, so that the runner's timeout comes before the
/// server's, and because 0 would mean no timeout.
fn timeout_parameter(duration: Duration) -> SqlValue {
    let ms = i32::try_from(duration.as_millis() + 1).unwrap_or(i32::MAX);
    SqlValue::Integer(ms.into())
}

fn time_left(deadline: Monotonic) -> SqlValue {
    timeout_parameter(deadline.saturating_duration_since(monotonic()))
}

impl PostgresConnection {
    fn cached_step(
        &mut self,
        role: SqlPipelineStepRole,
        text: &'static str,
        parameters: Vec<SqlValue>,
    ) -> SqlPipelineStep<'static> {
        SqlPipelineStep::unnamed(role, text, parameters)
            .named_if_possible(&mut self.session.prepared)
    }

    pub(super) fn setup_step(
        &mut self,
        role: SqlPipelineStepRole,
        scope: PostgresSettingScope,
        deadline: Monotonic,
    ) -> SqlPipelineStep<'static> {
        let is_local = SqlValue::Boolean(scope == PostgresSettingScope::Transaction);
        let parameters = vec![
            is_local,
            time_left(deadline),
            timeout_parameter(self.idle_timeout),
            SqlValue::Boolean(self.can_watch_client),
            self.time_zone.clone(),
        ];

        self.cached_step(role, SETUP, parameters)
    }

    /// The step that sets the role, the search path and the application name.
    pub(super) fn identity_step(
        &mut self,
        scope: PostgresSettingScope,
    ) -> SqlPipelineStep<'static> {
        let is_local = SqlValue::Boolean(scope == PostgresSettingScope::Transaction);
        let parameters = vec![
            is_local,
            self.search_path.clone(),
            self.application_name.clone(),
        ];

        self.cached_step(SqlPipelineStepRole::Internal, IDENTITY, parameters)
    }

    /// The step that sets the configured search path or time zone again, if a handler's statement
    /// has reset it to the server's default. `command` is the statement's command tag.
    pub(super) fn restore_defaults_step(
        &self,
        command: &str,
        text: &str,
    ) -> Option<SqlPipelineStep<'static>> {
        let is_reset = match command {
            "RESET" | "DISCARD ALL" => true,
            "SET" => tokens(SqlDialect::Postgres, text)
                .last()
                .is_some_and(|last| last.is_any_of("default local")),
            _ => false,
        };
        if !is_reset {
            return None;
        }

        let if_mentioned = |value: &SqlValue, words| {
            if Statement::new(text).has_word(SqlDialect::Postgres, words) {
                value.clone()
            } else {
                SqlValue::Null
            }
        };
        let search_path = if_mentioned(&self.search_path, "all search_path");
        let time_zone = if_mentioned(&self.time_zone, "all timezone zone");
        if search_path == SqlValue::Null && time_zone == SqlValue::Null {
            return None;
        }

        let is_local = SqlValue::Boolean(!self.is_in_session);
        let parameters = vec![is_local, search_path, time_zone];
        Some(SqlPipelineStep::unnamed(
            SqlPipelineStepRole::Internal,
            RESTORE,
            parameters,
        ))
    }

    /// Begins a transaction. While that is open, also after an error, a pooler keeps to one server connection.
    ///
    /// Even a statement with `autocommit` gets a transaction. That fixes its isolation level, and undoes a write
    /// whose rows exceed a limit.
    pub(super) fn begin_steps(
        &mut self,
        mode: TransactionAccessMode,
        scope: PostgresSettingScope,
        deadline: Monotonic,
    ) -> Vec<SqlPipelineStep<'static>> {
        let is_read_only = mode == TransactionAccessMode::ReadOnly;
        let begin = match self.isolation {
            IsolationLevel::RepeatableRead if is_read_only => {
                "begin isolation level repeatable read read only"
            }
            IsolationLevel::Serializable if is_read_only => {
                "begin isolation level serializable read only"
            }
            _ if is_read_only => "begin isolation level read committed read only",
            IsolationLevel::ReadUncommitted => "begin isolation level read uncommitted",
            IsolationLevel::ReadCommitted => "begin isolation level read committed",
            IsolationLevel::RepeatableRead => "begin isolation level repeatable read",
            IsolationLevel::Serializable => "begin isolation level serializable",
        };
        self.needs_reset = true;
        self.asks_to_write = !is_read_only;

        let now = monotonic();
        let mut steps = if self.session.prepared.renew_if_due(now) {
            vec![
                SqlPipelineStep::unnamed(SqlPipelineStepRole::Internal, begin, &[]),
                SqlPipelineStep::unnamed(SqlPipelineStepRole::Internal, "deallocate all", &[]),
            ]
        } else {
            self.session.close_expired_statements(now);
            vec![self.cached_step(SqlPipelineStepRole::Internal, begin, vec![])]
        };
        steps.push(self.setup_step(SqlPipelineStepRole::Setup, scope, deadline));
        if self.is_pooled || self.search_path != SqlValue::Null {
            steps.push(self.identity_step(scope));
        }
        steps
    }

    pub(super) fn insert_receipt_step(
        &mut self,
        receipt: Receipt<'_>,
        deadline: Monotonic,
    ) -> SqlPipelineStep<'static> {
        let key = SqlValue::Bytes(receipt.key.to_vec());
        let job = SqlValue::Text(receipt.job.replace('\0', ""));
        self.cached_step(
            SqlPipelineStepRole::Receipt,
            RECEIPT,
            vec![key, job, time_left(deadline)],
        )
    }

    fn write_outcome_steps(
        &mut self,
        receipt: Receipt<'_>,
        outcome: &[u8],
    ) -> [SqlPipelineStep<'static>; 2] {
        let parameters = vec![
            SqlValue::Bytes(receipt.key.to_vec()),
            SqlValue::Bytes(outcome.to_vec()),
        ];
        let text = match self.isolation {
            IsolationLevel::Serializable => OUTCOME_WITHOUT_READ,
            _ => OUTCOME,
        };

        [
            self.identity_step(PostgresSettingScope::Transaction),
            self.cached_step(SqlPipelineStepRole::Outcome, text, parameters),
        ]
    }

    /// Uses the table of receipts as a job and a sweep do.
    pub(super) fn receipt_check_steps(&mut self) -> Vec<SqlPipelineStep<'static>> {
        let key = receipts::random_key();
        let receipt = Receipt { key: &key, job: "" };

        let mut steps = vec![self.insert_receipt_step(receipt, monotonic() + CONNECT_TIMEOUT)];
        steps.extend(self.write_outcome_steps(receipt, &[]));
        for text in RECEIPT_CHECKS {
            let parameters = vec![SqlValue::Bytes(key.to_vec())];
            steps.push(SqlPipelineStep::unnamed(
                SqlPipelineStepRole::Outcome,
                text,
                parameters,
            ));
        }
        steps
    }

    /// The step that keeps a read-only transaction from committing writes, if the server doesn't.
    pub(super) fn read_only_check_step(&mut self) -> Option<SqlPipelineStep<'static>> {
        let is_needed = self.can_reset_read_only && !self.asks_to_write;
        is_needed
            .then(|| self.cached_step(SqlPipelineStepRole::ReadOnlyCheck, NOTHING_WRITTEN, vec![]))
    }

    /// Commits, and resets the session.
    pub(super) fn commit_steps(
        &mut self,
        outcome: Option<(Receipt<'_>, &[u8])>,
    ) -> Vec<SqlPipelineStep<'static>> {
        let mut steps = Vec::new();

        // A pooler must not see the commit itself fail: it would pass the server connection on before the reset.
        if self.is_pooled {
            steps.push(self.cached_step(
                SqlPipelineStepRole::Internal,
                "set constraints all immediate",
                vec![],
            ));
            steps.push(self.cached_step(SqlPipelineStepRole::Internal, "close all", vec![]));
        }
        if let Some((receipt, outcome)) = outcome {
            steps.extend(self.write_outcome_steps(receipt, outcome));
        }

        steps.extend(self.read_only_check_step());
        steps.push(self.cached_step(SqlPipelineStepRole::Commit, "commit", vec![]));
        steps.extend(self.reset_steps());
        steps
    }

    /// Clears the session, except for named statements. If a handler has added one, the next
    /// transaction begins by dropping them all.
    pub(super) fn reset_steps(&mut self) -> Vec<SqlPipelineStep<'static>> {
        let last: &[_] = if self.session.prepared.is_in_use() {
            &[UNLOCK_AND_FIND_PREPARED]
        } else {
            &[UNLOCK, "deallocate all"]
        };

        RESETS
            .iter()
            .chain(last)
            .map(|text| self.cached_step(SqlPipelineStepRole::Reset, text, vec![]))
            .collect()
    }
}
