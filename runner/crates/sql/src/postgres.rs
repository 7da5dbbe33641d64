//! The driver for PostgreSQL, directly or through a pooler in transaction mode.
//!
//! A transaction with one statement takes two pipelines, each one round trip. The first begins the
//! transaction, inserts the receipt and runs the statement. The second writes the outcome, commits
//! and resets the session.

pub(crate) mod binary;
mod errors;
mod literals;
mod login;
mod misread;
mod own_statements;
mod pipeline;
mod prepared;
mod relayed;
mod types;
mod values;
mod wire;

use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::monotonic;
use postgres_protocol::Oid;
use postgres_protocol::message::frontend;

use self::literals::{ParameterTypeCache, is_type_error};
use self::login::BackendCancelHandle;
use self::own_statements::{PROBE, PostgresServerInfo, PostgresSettingScope};
use self::pipeline::{
    PipelineReply, PostgresPipelineClient, SqlPipelineStep, SqlPipelineStepRole, TransactionStatus,
};
use self::relayed::OTHER_DEFAULT_ISOLATION;
pub(crate) use self::relayed::{STATEMENT_SAVEPOINT, Savepoint, TRANSACTION_SAVEPOINT};
use self::types::TypeCatalogCache;
pub(crate) use self::wire::PostgresMessageReader;
use crate::address::ServerConnectOptions;
use crate::driver::{AttemptConnectionOptions, CONNECT_TIMEOUT, DriverConnection, DriverQuery};
use crate::error::SYNTAX_ERROR;
use crate::receipts::{self, Receipt};
use crate::relay::RelayFrame;
use crate::{
    ANSWER_BYTES_MAX, DatabaseOutage, DatabaseSettings, IsolationLevel, OversizeResultPolicy,
    ResultSet, SessionTimeZone, SqlDialect, SqlDriverError, SqlValue, Statement, StatementLimits,
    TransactionAccessMode, local_times,
};

/// The first words of statements that may need to run outside a transaction block.
const NON_TRANSACTIONAL_KEYWORDS: &str = "vacuum analyze call do create drop alter reindex cluster";

struct PostgresConnection {
    session: PostgresPipelineClient,
    backend: BackendCancelHandle,
    type_catalog: TypeCatalogCache,
    parameter_type_cache: ParameterTypeCache,
    is_pooled: bool,
    /// Whether the server can end a statement whose client has gone.
    can_watch_client: bool,
    /// Whether a statement without `begin` is READ COMMITTED. A serializable read can fail the transactions of others.
    is_read_committed: bool,
    is_one_statement: bool,
    isolation: IsolationLevel,
    idle_timeout: Duration,
    /// `Null` keeps the search path of the login.
    search_path: SqlValue,
    application_name: SqlValue,
    /// `Null` keeps the time zone of the login.
    time_zone: SqlValue,
    /// Whether the settings or the login have chosen another zone than UTC.
    is_outside_utc: bool,
    /// Whether `RESET` can make a read-only transaction writable.
    can_reset_read_only: bool,
    /// Whether the open transaction of the handler's own driver has settings that a trigger must see.
    has_relayed_settings: bool,
    /// Whether the reset waits for the rollback, also between transactions.
    is_in_session: bool,
    /// From the beginning of a transaction until the session has been reset.
    needs_reset: bool,
    /// Whether the transaction was begun for writing.
    asks_to_write: bool,
    /// The connection works, but must not be used again.
    is_retired: bool,
}

/// Whether the pipeline that begins a transaction may also commit it.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PipelineCommitTiming {
    /// The transaction has only one statement.
    AsSoonAsPossible,
    Later,
}

pub(crate) async fn connect(
    server: &ServerConnectOptions,
    settings: &DatabaseSettings,
) -> Result<Box<dyn DriverConnection>, DatabaseOutage> {
    let connect_error =
        |reason: String| DatabaseOutage::total(format!("cannot connect to {server}: {reason}"));
    let (wire, backend) = login::log_in(server).await.map_err(connect_error)?;
    let mut session = PostgresPipelineClient::new(wire);

    // This also shows whether a pooler can reach its server.
    let step = SqlPipelineStep::unnamed(SqlPipelineStepRole::Statement, PROBE, &[]);
    let reply = session
        .run_pipeline(&[step], Some(probe_limits()))
        .await
        .map_err(|error| connect_error(error.to_string()))?;
    if let Some(failure) = reply.failure {
        return Err(connect_error(failure.error.to_string()));
    }
    let probe = PostgresServerInfo::parse(&reply.rows.values, backend.process_id);

    // Every proxy invents the process id, also one that keeps sessions. So the URL overrides this.
    let is_pooled = server
        .postgres
        .is_pooled
        .unwrap_or(!probe.has_login_process_id);
    // The URL may be wrong about its proxy, and named statements only save time.
    session.prepared.is_allowed = !is_pooled && probe.has_login_process_id;

    let target = server.postgres.target;
    if let Some(reason) = target.mismatch_reason(probe.is_standby, probe.is_read_only) {
        frontend::terminate(&mut session.wire.output);
        drop(session.wire.flush().await);
        return Err(connect_error(reason.to_owned()));
    }

    let is_outside_utc = match &settings.time_zone {
        None | Some(SessionTimeZone::Server) => probe.is_outside_utc,
        Some(SessionTimeZone::Named(zone) | SessionTimeZone::Offset(zone)) => {
            !local_times::names_utc(zone)
        }
    };

    let search_path = server.postgres.search_path.clone();
    Ok(Box::new(PostgresConnection {
        session,
        backend,
        type_catalog: TypeCatalogCache::default(),
        parameter_type_cache: ParameterTypeCache::default(),
        is_pooled,
        can_watch_client: probe.can_watch_client,
        is_read_committed: probe.is_read_committed,
        is_one_statement: false,
        isolation: IsolationLevel::default(),
        idle_timeout: settings.idle_timeout,
        search_path: search_path.map_or(SqlValue::Null, SqlValue::Text),
        time_zone: time_zone_parameter(settings),
        is_outside_utc,
        can_reset_read_only: probe.can_reset_read_only,
        has_relayed_settings: false,
        is_in_session: false,
        application_name: SqlValue::Text(login::application_name(server).to_owned()),
        needs_reset: false,
        asks_to_write: false,
        is_retired: false,
    }))
}

/// The value for the server's setting `timezone`, or `Null` to keep that of the login.
fn time_zone_parameter(settings: &DatabaseSettings) -> SqlValue {
    match &settings.time_zone {
        None | Some(SessionTimeZone::Server) => SqlValue::Null,
        Some(SessionTimeZone::Named(name)) => SqlValue::Text(name.clone()),
        Some(SessionTimeZone::Offset(offset)) => {
            // As in POSIX, the offset after the name is positive to the west.
            let posix_sign = if offset.starts_with('+') { '-' } else { '+' };
            SqlValue::Text(format!("<{offset}>{posix_sign}{}", &offset[1..]))
        }
    }
}

fn probe_limits() -> StatementLimits {
    StatementLimits {
        deadline: monotonic() + CONNECT_TIMEOUT,
        bytes_max: ANSWER_BYTES_MAX,
        oversize: OversizeResultPolicy::Fail,
    }
}

fn starts_with(text: &str, words: &str) -> bool {
    Statement::new(text).starts_with(SqlDialect::Postgres, words)
}

/// Whether a statement surely returns no rows. Then no limit can fail it, so the commit need not wait for its answer.
fn returns_nothing(text: &str) -> bool {
    const RETURNING: &[u8] = b"returning";
    let mut windows = text.as_bytes().windows(RETURNING.len());

    starts_with(text, "insert update delete merge")
        && !windows.any(|word| word.eq_ignore_ascii_case(RETURNING))
}

fn check_sendable(text: &str, parameters: &[SqlValue]) -> Result<(), SqlDriverError> {
    let reason = if text.contains('\0') {
        "expected a statement without zero bytes".to_owned()
    } else if parameters.len() > u16::MAX.into() {
        format!(
            "expected at most {} parameters, found {}: pass a list as one array",
            u16::MAX,
            parameters.len()
        )
    } else if let Some(index) = parameters.iter().position(values::has_zero_byte) {
        format!(
            "parameter {} has a zero byte, which PostgreSQL does not allow in text: pass bytes",
            index + 1
        )
    } else {
        return Ok(());
    };
    Err(SqlDriverError::Invalid(reason))
}

impl PostgresConnection {
    /// Turns the failure in a reply into an error.
    fn check_reply(&mut self, mut reply: PipelineReply) -> Result<PipelineReply, SqlDriverError> {
        let command = reply.command.split(' ').next();
        let may_have_deallocated = matches!(command, Some("DEALLOCATE" | "DO" | "CALL"));
        if may_have_deallocated {
            self.session.prepared.invalidate();
        }

        match reply.failure.take() {
            Some(failure) => Err(self.classify(failure)),
            None => Ok(reply),
        }
    }

    /// Call it after a pipeline that ends with the reset. A failed reset retires the connection, and
    /// is removed from the reply.
    fn record_reset(&mut self, reply: &mut PipelineReply) {
        let reset_failure = reply
            .failure
            .take_if(|failure| failure.role == SqlPipelineStepRole::Reset);
        self.is_retired |= reset_failure.is_some();

        // After an earlier failure, the server has skipped the reset.
        self.needs_reset = reply.failure.is_some();
    }

    /// The step for a handler's statement. This may ask the server about its placeholders, in the open transaction.
    async fn statement_step<'a>(
        &mut self,
        query: DriverQuery<'a>,
    ) -> Result<SqlPipelineStep<'a>, SqlDriverError> {
        let types = self.parameter_types(query).await?;
        if !query.parameters.iter().any(values::is_list) {
            return Ok(SqlPipelineStep::unnamed(
                SqlPipelineStepRole::Statement,
                query.text,
                query.parameters,
            )
            .with_types(types));
        }

        let resolved = self.resolve_types(query, types.clone()).await?;
        let adapted = self
            .type_catalog
            .adapt_lists(&mut self.session, query.parameters, &resolved, query.limits)
            .await?;
        check_sendable(query.text, &adapted)?;

        Ok(
            SqlPipelineStep::unnamed(SqlPipelineStepRole::Statement, query.text, adapted)
                .with_types(types),
        )
    }

    /// Asks the server for the types of a statement's placeholders, and checks the parameters against them.
    async fn resolve_types(
        &mut self,
        query: DriverQuery<'_>,
        declared: Vec<Oid>,
    ) -> Result<Vec<Oid>, SqlDriverError> {
        let described = SqlPipelineStep::unnamed(
            SqlPipelineStepRole::DescribeOnly,
            query.text,
            query.parameters,
        )
        .with_types(declared);
        let reply = self.session.run_pipeline(&[described], None).await?;
        Ok(self.check_statement_reply(reply, query)?.parameter_types)
    }

    /// Like [`Self::statement_step`], for a statement that commits before its reply shows a misread parameter.
    async fn committing_statement_step<'a>(
        &mut self,
        query: DriverQuery<'a>,
    ) -> Result<SqlPipelineStep<'a>, SqlDriverError> {
        if misread::is_possible(query.parameters, self.is_outside_utc) {
            let types = self.parameter_types(query).await?;
            self.resolve_types(query, types).await?;
        }
        self.statement_step(query).await
    }

    /// Like [`Self::check_reply`], and checks that no parameter is misread. If a migration has outdated the known types of the statement, a repetition finds new ones.
    fn check_statement_reply(
        &mut self,
        mut reply: PipelineReply,
        query: DriverQuery<'_>,
    ) -> Result<PipelineReply, SqlDriverError> {
        let is_outdated =
            |failure: &mut _| is_type_error(failure) && self.parameter_type_cache.forget(query);

        if let Some(failure) = reply.failure.take_if(is_outdated) {
            return Err(SqlDriverError::Conflict(failure.error));
        }

        let reply = self.check_reply(reply)?;
        misread::check(
            query.parameters,
            &reply.parameter_types,
            self.is_outside_utc,
        )?;
        Ok(reply)
    }

    /// Begins a transaction without a statement of a handler.
    async fn open_transaction(
        &mut self,
        mode: TransactionAccessMode,
        receipt: Option<Receipt<'_>>,
        limits: StatementLimits,
    ) -> Result<(), SqlDriverError> {
        let mut steps = self.begin_steps(mode, PostgresSettingScope::Transaction, limits.deadline);
        steps.extend(receipt.map(|receipt| self.insert_receipt_step(receipt, limits.deadline)));
        let reply = self.session.run_pipeline(&steps, None).await?;
        self.check_reply(reply).map(drop)
    }

    /// Begins a transaction, inserts the receipt and runs the first statement, if possible in one
    /// round trip.
    async fn begin_with_statement(
        &mut self,
        mode: TransactionAccessMode,
        commit_timing: PipelineCommitTiming,
        receipt: Option<Receipt<'_>>,
        query: DriverQuery<'_>,
    ) -> Result<ResultSet, SqlDriverError> {
        if query.parameters.iter().any(values::is_list) {
            self.open_transaction(mode, receipt, query.limits).await?;
            return self.run(query).await;
        }

        check_sendable(query.text, query.parameters)?;
        if query.relayed.is_some() && !self.is_read_committed {
            return Err(SqlDriverError::Invalid(OTHER_DEFAULT_ISOLATION.to_owned()));
        }

        let commits = commit_timing == PipelineCommitTiming::AsSoonAsPossible
            && (mode == TransactionAccessMode::ReadOnly
                || returns_nothing(query.text)
                    && !misread::is_possible(query.parameters, self.is_outside_utc));

        let mut reply = loop {
            let mut steps = self.begin_steps(
                mode,
                PostgresSettingScope::Transaction,
                query.limits.deadline,
            );
            steps.extend(
                receipt.map(|receipt| self.insert_receipt_step(receipt, query.limits.deadline)),
            );
            match query.relayed {
                Some(relayed) => steps.extend(self.relayed_steps(query, relayed)),
                // Only here is a handler's statement named, because nothing is lost if the pipeline must be repeated.
                None => steps.push(
                    SqlPipelineStep::unnamed(
                        SqlPipelineStepRole::Statement,
                        query.text,
                        query.parameters,
                    )
                    .with_types(self.parameter_type_cache.get_or_guess(query))
                    .named_if_possible(&mut self.session.prepared),
                ),
            }
            if commits {
                steps.extend(self.commit_steps(None));
            }

            let reply = self
                .session
                .run_pipeline(&steps, Some(query.limits))
                .await?;
            let has_stale_statement = reply.failure.as_ref().is_some_and(|failure| {
                failure.may_be_stale && failure.role != SqlPipelineStepRole::Reset
            });
            if !has_stale_statement {
                break reply;
            }
            // This forgets all named statements, so there is no third round.
            self.rollback().await?;
        };

        if reply.failure.as_ref().is_some_and(is_type_error) {
            self.parameter_type_cache.forget(query);
            self.rollback().await?;
            self.open_transaction(mode, receipt, query.limits).await?;
            return self.run(query).await;
        }

        if commits {
            self.record_reset(&mut reply);
        }
        self.finish_statement(reply, query).await
    }

    /// Checks the reply to a handler's statement, restores settings that the statement has reset,
    /// and returns its rows.
    async fn finish_statement(
        &mut self,
        reply: PipelineReply,
        query: DriverQuery<'_>,
    ) -> Result<ResultSet, SqlDriverError> {
        let reply = self.check_statement_reply(reply, query)?;

        let expects_transaction = self.needs_reset && !self.is_in_session;
        if reply.command == "COMMIT"
            || expects_transaction && self.session.status == TransactionStatus::Idle
        {
            self.is_retired = true;
            return Err(SqlDriverError::Invalid(
                "the statement has ended the transaction, which only the runner may do".to_owned(),
            ));
        }

        if self.needs_reset
            && let Some(step) = self.restore_defaults_step(&reply.command, query.text)
        {
            let restored = self.session.run_pipeline(&[step], None).await?;
            self.check_reply(restored)?;
        }

        let mut rows = self
            .type_catalog
            .resolve_column_types(&mut self.session, reply, query.limits)
            .await?;
        if self.is_outside_utc {
            local_times::mark(&mut rows);
        }
        Ok(rows)
    }

    /// Runs a statement outside a transaction block, as `VACUUM` and procedures that commit need it. Its settings are
    /// those of the session. A pooler keeps to one server connection until it has answered all that it has received.
    async fn run_outside_transaction(
        &mut self,
        query: DriverQuery<'_>,
    ) -> Result<ResultSet, SqlDriverError> {
        check_sendable(query.text, query.parameters)?;
        if !query.parameters.is_empty() {
            self.open_transaction(TransactionAccessMode::ReadWrite, None, query.limits)
                .await?;
        }
        let statement = match query.relayed {
            Some(relayed) => SqlPipelineStep::relayed(query.text, relayed),
            None => self.committing_statement_step(query).await?,
        };
        self.rollback().await?;

        let mut steps = self.begin_steps(
            TransactionAccessMode::ReadWrite,
            PostgresSettingScope::Session,
            query.limits.deadline,
        );
        if let Some(relayed) = query.relayed {
            steps.extend(self.settings_steps(relayed.call.settings));
        }
        steps.push(SqlPipelineStep::unnamed(
            SqlPipelineStepRole::Commit,
            "commit",
            &[],
        ));
        steps.push(statement);
        self.session.prepared.invalidate();
        let reset = self.reset_steps();
        self.session.send(&[&steps, &reset]).await?;

        let rows = async {
            let reply = self.session.receive(&steps, Some(query.limits)).await?;
            let mut reset_reply = self.session.receive(&reset, None).await?;
            self.record_reset(&mut reset_reply);
            self.finish_statement(reply, query).await
        };
        rows.await.map_err(|error| match error {
            SqlDriverError::Limit(reason) => {
                SqlDriverError::Invalid(format!("the statement may have committed, but {reason}"))
            }
            other => other,
        })
    }

    /// Rolls back if `result` is an error. Returns `result`, also if the rollback fails.
    async fn roll_back_on_error<T>(
        &mut self,
        result: Result<T, SqlDriverError>,
    ) -> Result<T, SqlDriverError> {
        if result.is_err() {
            drop(self.rollback().await);
        }
        result
    }

    /// Applies the settings for the whole session, in which each statement commits by itself.
    async fn open_session(
        &mut self,
        mode: TransactionAccessMode,
        limits: StatementLimits,
    ) -> Result<(), SqlDriverError> {
        let mut steps = self.begin_steps(mode, PostgresSettingScope::Session, limits.deadline);
        steps.push(SqlPipelineStep::unnamed(
            SqlPipelineStepRole::Commit,
            "commit",
            &[],
        ));

        let reply = self.session.run_pipeline(&steps, None).await?;
        let opened = self.check_reply(reply);
        self.roll_back_on_error(opened).await?;

        self.session.prepared.invalidate();
        self.is_in_session = true;
        Ok(())
    }
}

#[async_trait]
impl DriverConnection for PostgresConnection {
    fn is_usable(&mut self) -> bool {
        !self.is_retired
            && self.session.pending_replies == 0
            && !self.session.wire.is_closed_by_server()
    }

    fn set_options(&mut self, options: &AttemptConnectionOptions) {
        self.session.notice_log.clone_from(&options.notice_log);
        self.is_one_statement = options.is_one_statement;
        self.isolation = options.isolation;
    }

    fn is_pooled(&self) -> bool {
        self.is_pooled
    }

    async fn run_in_session(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError> {
        // Behind a pooler, another client would inherit the session's state. A single statement
        // needs no session, which saves round trips.
        if self.is_pooled || self.is_one_statement && self.is_read_committed {
            return self.run_standalone(query, is_read_only).await;
        }
        check_sendable(query.text, query.parameters)?;

        if !self.is_in_session {
            let mode = TransactionAccessMode::read_only_if(is_read_only);
            self.open_session(mode, query.limits).await?;
        }

        let mut steps = vec![self.committing_statement_step(query).await?];
        if is_read_only {
            steps.insert(
                0,
                SqlPipelineStep::unnamed(SqlPipelineStepRole::Internal, "begin read only", &[]),
            );
            steps.extend(self.read_only_check_step());
            steps.push(SqlPipelineStep::unnamed(
                SqlPipelineStepRole::Commit,
                "commit",
                &[],
            ));
        }

        let reply = self
            .session
            .run_pipeline(&steps, Some(query.limits))
            .await?;
        if self.session.status != TransactionStatus::Idle {
            let rollback = SqlPipelineStep::unnamed(SqlPipelineStepRole::Reset, "rollback", &[]);
            self.session.run_pipeline(&[rollback], None).await?;
        }
        self.finish_statement(reply, query).await
    }

    async fn run_standalone(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<ResultSet, SqlDriverError> {
        let result = if !is_read_only && starts_with(query.text, NON_TRANSACTIONAL_KEYWORDS) {
            self.run_outside_transaction(query).await
        } else {
            let mode = TransactionAccessMode::read_only_if(is_read_only);
            self.begin_with_statement(mode, PipelineCommitTiming::AsSoonAsPossible, None, query)
                .await
        };

        let rows = self.roll_back_on_error(result).await?;
        if self.needs_reset {
            self.commit(None).await?;
        }
        Ok(rows)
    }

    async fn prepare(
        &mut self,
        query: DriverQuery<'_>,
        is_read_only: bool,
    ) -> Result<(), SqlDriverError> {
        let described = || {
            SqlPipelineStep::unnamed(
                SqlPipelineStepRole::DescribeOnly,
                query.text,
                query.parameters,
            )
        };
        let mode = TransactionAccessMode::read_only_if(is_read_only);
        let mut steps = self.begin_steps(
            mode,
            PostgresSettingScope::Transaction,
            query.limits.deadline,
        );
        steps.extend([
            SqlPipelineStep::unnamed(
                SqlPipelineStepRole::Internal,
                "set local lock_timeout = '250ms'",
                &[],
            ),
            SqlPipelineStep::unnamed(SqlPipelineStepRole::Internal, "savepoint hourhand", &[]),
            described(),
        ]);
        let Some(failure) = self.session.run_pipeline(&steps, None).await?.failure else {
            return self.rollback().await;
        };

        if is_type_error(&failure) {
            let undo = SqlPipelineStep::unnamed(
                SqlPipelineStepRole::Internal,
                "rollback to savepoint hourhand",
                &[],
            );
            self.session.run_pipeline(&[undo], None).await?;
            // Only the payload decides which parameters have a type.
            let may_parse = self.parses_with_numbers(query).await == Ok(true);
            self.rollback().await?;
            return if may_parse {
                Ok(())
            } else {
                Err(self.classify(failure))
            };
        }

        // A wrong number of columns has the SQLSTATE of a syntax error too. In the failed transaction, only the grammar counts.
        let second_failure = self
            .session
            .run_pipeline(&[described()], None)
            .await?
            .failure;
        self.rollback().await?;
        Err(match second_failure {
            Some(second_failure) if second_failure.error.sqlstate == SYNTAX_ERROR => {
                SqlDriverError::Invalid(second_failure.error.to_string())
            }
            _ => self.classify(failure),
        })
    }

    async fn poll(&mut self, query: DriverQuery<'_>) -> Result<Option<i64>, SqlDriverError> {
        if !self.is_read_committed || self.search_path != SqlValue::Null {
            let is_read_only = true;
            let rows = self.run_standalone(query, is_read_only).await?;
            return Ok(rows.first_integer());
        }

        let step = SqlPipelineStep::unnamed(SqlPipelineStepRole::Statement, query.text, &[]);
        let reply = self
            .session
            .run_pipeline(&[step], Some(query.limits))
            .await?;
        Ok(self.check_reply(reply)?.rows.first_integer())
    }

    async fn begin(
        &mut self,
        receipt: Option<Receipt<'_>>,
        first: DriverQuery<'_>,
    ) -> Result<ResultSet, SqlDriverError> {
        let mode = match first.relayed.map(|relayed| relayed.frame) {
            Some(RelayFrame::BeginsTransaction(modes)) => {
                TransactionAccessMode::read_only_if(modes.is_read_only)
            }
            _ => TransactionAccessMode::ReadWrite,
        };
        let result = self
            .begin_with_statement(mode, PipelineCommitTiming::Later, receipt, first)
            .await;
        self.roll_back_on_error(result).await
    }

    async fn run(&mut self, query: DriverQuery<'_>) -> Result<ResultSet, SqlDriverError> {
        check_sendable(query.text, query.parameters)?;
        let steps = match query.relayed {
            Some(relayed) => self.relayed_steps(query, relayed),
            None => vec![self.statement_step(query).await?],
        };
        let reply = self
            .session
            .run_pipeline(&steps, Some(query.limits))
            .await?;
        self.finish_statement(reply, query).await
    }

    async fn commit(
        &mut self,
        outcome: Option<(Receipt<'_>, &[u8])>,
    ) -> Result<(), SqlDriverError> {
        let steps = self.commit_steps(outcome);
        let mut reply = self.session.run_pipeline(&steps, None).await?;
        self.record_reset(&mut reply);

        let has_outcome_failed = reply
            .failure
            .as_ref()
            .is_some_and(|failure| failure.role == SqlPipelineStepRole::Outcome);
        let result = self.check_reply(reply).map(drop);
        let result = self.roll_back_on_error(result).await;

        // The cause is either the table, or something that the handler has done.
        let checks_receipts = true;
        if has_outcome_failed
            && let Err(error @ SqlDriverError::Unavailable(_)) = self.check(checks_receipts).await
        {
            return Err(error);
        }
        result
    }

    async fn keep_alive(&mut self) -> Result<(), SqlDriverError> {
        // An aborted transaction rejects even an empty statement, which restarts the timer all the same.
        let steps = [SqlPipelineStep::unnamed(
            SqlPipelineStepRole::Internal,
            "",
            &[],
        )];
        self.session.run_pipeline(&steps, None).await.map(drop)
    }

    async fn check_commit(&mut self) -> Result<(), SqlDriverError> {
        let steps = [
            "savepoint hourhand",
            "set constraints all immediate",
            "rollback to savepoint hourhand",
        ]
        .map(|text| SqlPipelineStep::unnamed(SqlPipelineStepRole::Internal, text, &[]));

        let reply = self.session.run_pipeline(&steps, None).await?;
        self.check_reply(reply).map(drop)
    }

    async fn rollback(&mut self) -> Result<(), SqlDriverError> {
        self.is_in_session = false;
        if !self.needs_reset {
            return Ok(());
        }

        self.session.prepared.invalidate();
        let mut steps = self.reset_steps();
        if self.session.status != TransactionStatus::Idle {
            steps.insert(
                0,
                SqlPipelineStep::unnamed(SqlPipelineStepRole::Reset, "rollback", &[]),
            );
        }
        let mut reply = self.session.run_pipeline(&steps, None).await?;
        self.record_reset(&mut reply);
        Ok(())
    }

    async fn check(&mut self, receipts: bool) -> Result<(), SqlDriverError> {
        let mut steps = self.begin_steps(
            TransactionAccessMode::ReadWrite,
            PostgresSettingScope::Transaction,
            probe_limits().deadline,
        );
        if receipts {
            steps.extend(self.receipt_check_steps());
        }

        let failure = self.session.run_pipeline(&steps, None).await?.failure;
        self.rollback().await?;
        let Some(failure) = failure else {
            return if self.session.is_read_only {
                Err(self.retire_as_read_only())
            } else {
                Ok(())
            };
        };

        let role = failure.role;
        Err(match self.classify(failure) {
            SqlDriverError::Unavailable(outage) => SqlDriverError::Unavailable(outage),
            _ if self.session.is_read_only => self.retire_as_read_only(),
            error
                if matches!(
                    role,
                    SqlPipelineStepRole::Receipt | SqlPipelineStepRole::Outcome
                ) =>
            {
                SqlDriverError::Unavailable(receipts::unusable_table(error))
            }
            error => SqlDriverError::Unavailable(DatabaseOutage::total(error.to_string())),
        })
    }

    async fn close(mut self: Box<Self>) {
        let closing = async {
            if self.session.pending_replies > 0 {
                // Cancel before closing: a pooler forwards the request only while the connection
                // exists.
                self.backend.cancel().await;
            } else {
                frontend::terminate(&mut self.session.wire.output);
                drop(self.session.wire.flush().await);
            }
        };
        drop(tokio::time::timeout(CONNECT_TIMEOUT, closing).await);
    }
}
