//! Runs a handler's statement, and reads its answer within its limits.

use std::sync::Arc;

use mysql_async::consts::StatusFlags;
use mysql_async::prelude::{Protocol, Queryable};
use mysql_async::{Column, QueryResult, Row, Statement as PreparedStatement, Value as MysqlValue};

use super::errors::{TABLE_FULL, named_placeholder, transaction_ended};
use super::setup::AutocommitMode;
use super::state::{ConnectionHealth, MysqlTransactionMode, RowCountMode};
use super::statement_kind::{self, MysqlStatementKind, calls_function};
use super::values;
use super::warnings::{MAINTENANCE_COLUMNS, classify_coercion, parse_level};
use super::{MysqlConnection, PACKET_OVERHEAD_BYTES};
use crate::driver::DriverQuery;
use crate::rules::INCOMPLETE_ROLLBACK;
use crate::{
    DatabaseOutage, DbError, OversizeResultPolicy, ResultSet, ServerNoticeLog, SqlDialect,
    SqlDriverError, SqlValue, Statement, StatementLimits, local_times,
};

pub(super) type RowsWithMysqlColumns = (ResultSet, Arc<[Column]>);

/// The code for a statement that the server cannot prepare.
const NOT_PREPARABLE: u32 = 1295;
const PARSE_ERROR: u32 = 1064;
/// The most bytes that a packet needs for the type and length of one parameter.
const PARAMETER_OVERHEAD_BYTES: usize = 12;

impl MysqlConnection {
    /// Runs a statement, and checks that it has neither ended nor begun a transaction.
    pub(super) async fn run_statement(
        &mut self,
        query: DriverQuery<'_>,
    ) -> Result<ResultSet, SqlDriverError> {
        let kind = statement_kind::classify(query.text);
        self.read_warnings(query.text).await?;

        self.session.survives_reset |=
            matches!(kind, MysqlStatementKind::Other | MysqlStatementKind::Use);
        let statement = Statement::new(query.text);
        self.session.has_temporary_table |= statement.starts_with(SqlDialect::Mysql, "create")
            && statement.has_word(SqlDialect::Mysql, "temporary");
        let may_change_zone =
            statement.has_word(SqlDialect::Mysql, "time_zone @@time_zone execute");
        if may_change_zone {
            self.session.is_in_utc = false;
        }

        self.has_sent = true;
        let result = match self.prepare_and_execute(query, kind).await {
            Err(SqlDriverError::Unavailable(outage)) => {
                return Err(self.reclassify_full_table(outage).await);
            }
            Err(SqlDriverError::Conflict(_)) if self.has_deadlock_left_writes().await => {
                return Err(SqlDriverError::WrongValue(INCOMPLETE_ROLLBACK.to_owned()));
            }
            result => result,
        };

        let expects_transaction = self.session.transaction_mode
            == MysqlTransactionMode::Transaction
            && self.health != ConnectionHealth::MustKill
            && matches!(result, Ok(_) | Err(SqlDriverError::Failed(_)));
        if expects_transaction {
            // An error packet lacks the transaction status, so a ping fetches it.
            let has_status = result.is_ok() || self.conn()?.ping().await.is_ok();
            if !(has_status && self.server_reports_transaction()?) {
                self.health.degrade_to(ConnectionHealth::MustClose);
                return result.and(Err(transaction_ended()));
            }
        }

        let (mut rows, columns) = result.map_err(|error| classify_coercion(error, query))?;
        if self.session.is_read_only && rows.changed > 0 {
            return Err(SqlDriverError::Invalid(
                "cannot write with the grant \"read\"".into(),
            ));
        }
        let expects_commit = self.session.transaction_mode == MysqlTransactionMode::Autocommit
            && !self.session.is_read_only;
        if expects_commit && self.server_reports_transaction()? {
            self.health.degrade_to(ConnectionHealth::MustClose);
            return Err(SqlDriverError::Invalid(
                "the statement has left a transaction open, which is rolled back: let it commit"
                    .into(),
            ));
        }

        self.remember_warnings(query);
        self.check_coercion(statement).await?;
        if may_change_zone && statement.starts_with(SqlDialect::Mysql, "set") {
            self.record_chosen_zone().await?;
        }
        if !rows.values.is_empty() {
            self.timestamps_to_utc(&mut rows).await?;
            self.detect_json_columns(&mut rows, &columns).await?;
            if self.session.is_outside_utc {
                local_times::mark(&mut rows);
            }
        }
        Ok(rows)
    }

    /// Whether the server's last status shows an open transaction.
    fn server_reports_transaction(&mut self) -> Result<bool, SqlDriverError> {
        let status = self.conn()?.last_ok_packet().map(|ok| ok.status_flags());
        Ok(status.is_some_and(|flags| flags.contains(StatusFlags::SERVER_STATUS_IN_TRANS)))
    }

    /// Turns "table is full" from an outage into a failure if the table has reached its own limit,
    /// which no wait removes. Only InnoDB's tables are full because the disk is.
    async fn reclassify_full_table(&mut self, outage: DatabaseOutage) -> SqlDriverError {
        let Some((server_message, _)) = outage.message.split_once(" (code 1114)") else {
            return SqlDriverError::Unavailable(outage);
        };
        let quoted_name = server_message.split('\'').nth(1);
        let (Some(table), Ok(conn)) = (quoted_name, self.conn()) else {
            return SqlDriverError::Unavailable(outage);
        };

        let text = "select 1 from information_schema.tables where table_name = ? and engine in ('MEMORY', 'MyISAM')";
        match conn.exec_first::<Row, _, _>(text, (table,)).await {
            Ok(Some(_)) => SqlDriverError::Failed(DbError {
                sqlstate: "HY000".into(),
                code: TABLE_FULL.into(),
                message: server_message.into(),
                constraint: None,
            }),
            _ => SqlDriverError::Unavailable(outage),
        }
    }

    /// Runs a statement, as a prepared one where possible: that cannot be several statements.
    async fn prepare_and_execute(
        &mut self,
        query: DriverQuery<'_>,
        kind: MysqlStatementKind,
    ) -> Result<RowsWithMysqlColumns, SqlDriverError> {
        if let Some(function) = self.session.clobbered_function.take()
            && calls_function(query.text, function)
        {
            return Err(SqlDriverError::WrongValue(format!(
                "{}() is not known after a statement whose times or warnings the runner had to look at: use that statement's answer, \
                 or avoid its warnings, as with WHERE NOT EXISTS in place of IGNORE",
                function.to_uppercase()
            )));
        }

        let parameters = query
            .parameters
            .iter()
            .map(values::encode)
            .collect::<Result<Vec<_>, _>>()?;
        self.check_packet_size(query.text, &parameters)?;

        let text = query
            .text
            .trim_end_matches(|c: char| c == ';' || c.is_whitespace());
        if !query.checks.has_parameters && parameters.is_empty() && is_sent_as_text(text, kind) {
            return self.execute_text(text, query, kind).await;
        }
        let statement = match self
            .conn()?
            .prep(query.text)
            .await
            .map_err(SqlDriverError::from)
        {
            Err(SqlDriverError::Failed(error))
                if error.code == NOT_PREPARABLE && parameters.is_empty() =>
            {
                if !self.may_commit_wrong_rows(query, kind) {
                    return self.execute_text(text, query, kind).await;
                }

                self.defer_commit().await?;
                let result = self.execute_text(text, query, kind).await;
                return self.commit_unless_wrong(query, result).await;
            }
            result => result?,
        };

        let count = usize::from(statement.num_params());
        let given = parameters.len();
        if count != given {
            return Err(if given == 0 && !query.text.contains('?') {
                named_placeholder()
            } else {
                SqlDriverError::Invalid(format!(
                    "the statement takes {count} parameters, and got {given}"
                ))
            });
        }

        self.execute_with_timestamps(&statement, parameters, query, kind)
            .await
    }

    /// After a packet that is too large, the server closes the connection as if it had crashed.
    fn check_packet_size(
        &self,
        text: &str,
        parameters: &[MysqlValue],
    ) -> Result<(), SqlDriverError> {
        let parameter_bytes = parameters.iter().map(|value| match value {
            MysqlValue::Bytes(bytes) => bytes.len() + PARAMETER_OVERHEAD_BYTES,
            _ => PARAMETER_OVERHEAD_BYTES,
        });
        let bytes = text.len().max(parameter_bytes.sum());

        if bytes + PACKET_OVERHEAD_BYTES > self.server_info.packet_max {
            return Err(SqlDriverError::Limit(format!(
                "a statement and its parameters may have at most {} bytes, by the server's max_allowed_packet or the \
                 runner's limit, and this one has {bytes}",
                self.server_info
                    .packet_max
                    .saturating_sub(PACKET_OVERHEAD_BYTES)
            )));
        }
        Ok(())
    }

    /// Runs a statement without preparing it. `text` is the query's, without final semicolons.
    async fn execute_text(
        &mut self,
        text: &str,
        query: DriverQuery<'_>,
        kind: MysqlStatementKind,
    ) -> Result<RowsWithMysqlColumns, SqlDriverError> {
        let conn = self.conn.as_mut().ok_or_else(super::closed_error)?;
        let stream = conn.query_iter(text).await?;

        let result = read_rows(stream, query.limits, &self.options.notice_log).await;
        self.add_changed_count(result, query.text, kind)
    }

    /// See [`DriverConnection::prepare`](crate::driver::DriverConnection::prepare).
    pub(super) async fn prepare_without_running(
        &mut self,
        query: DriverQuery<'_>,
    ) -> Result<(), SqlDriverError> {
        // A job sends this as text, because of its body or its labels.
        if statement_kind::classify(query.text) == MysqlStatementKind::Other
            && query.parameters.is_empty()
            && query.text.contains([';', ':'])
        {
            return Ok(());
        }

        self.set_up_session(
            query.limits.deadline,
            AutocommitMode::Explicit,
            "; set lock_wait_timeout = 1",
        )
        .await?;

        match self
            .conn()?
            .prep(query.text)
            .await
            .map_err(SqlDriverError::from)
        {
            Err(SqlDriverError::Failed(error))
                if error.code == NOT_PREPARABLE && query.parameters.is_empty() =>
            {
                Ok(())
            }
            Err(SqlDriverError::Failed(error)) if error.code == PARSE_ERROR => {
                Err(SqlDriverError::Invalid(error.to_string()))
            }
            prepared => prepared.map(drop),
        }
    }

    pub(super) async fn execute(
        &mut self,
        statement: &PreparedStatement,
        parameters: Vec<MysqlValue>,
        query: DriverQuery<'_>,
        kind: MysqlStatementKind,
    ) -> Result<RowsWithMysqlColumns, SqlDriverError> {
        self.session.clobbered_function = None;
        let conn = self.conn.as_mut().ok_or_else(super::closed_error)?;
        let stream = conn.exec_iter(statement, parameters).await?;

        let result = read_rows(stream, query.limits, &self.options.notice_log).await;
        self.add_changed_count(result, query.text, kind)
    }

    /// Adds the number of changed rows, which includes those that keep their values.
    fn add_changed_count(
        &mut self,
        result: Result<RowsWithMysqlColumns, SqlDriverError>,
        text: &str,
        kind: MysqlStatementKind,
    ) -> Result<RowsWithMysqlColumns, SqlDriverError> {
        if let Err(SqlDriverError::Limit(_)) = result {
            // The rest of the answer is not read.
            self.health.degrade_to(ConnectionHealth::MustKill);
        }
        let (mut answer, columns) = result?;

        let omits_unchanged_rows = self.row_count_mode == RowCountMode::Changed;
        let conn = self.conn()?;
        match kind {
            MysqlStatementKind::Change | MysqlStatementKind::With if columns.is_empty() => {
                answer.changed = conn.affected_rows();
                answer.last_id = conn.last_insert_id();

                // Takes the first number of "Rows matched: 3  Changed: 2".
                if omits_unchanged_rows
                    && Statement::new(text).starts_with(SqlDialect::Mysql, "update")
                {
                    answer.changed = conn
                        .info()
                        .split(' ')
                        .find_map(|word| word.parse().ok())
                        .unwrap_or(answer.changed);
                }
            }
            // With RETURNING, the server does not count.
            MysqlStatementKind::Change => {}
            _ => answer.changed = 0,
        }
        Ok((answer, columns))
    }

    /// Finds the JSON columns of MariaDB by their constraints: its answers call them text.
    async fn detect_json_columns(
        &mut self,
        answer: &mut ResultSet,
        columns: &[Column],
    ) -> Result<(), SqlDriverError> {
        if !self.server_info.is_mariadb {
            return Ok(());
        }

        for (index, column) in columns.iter().enumerate() {
            let is_json = values::may_be_json(column) && self.has_json_constraint(column).await?;
            if !is_json {
                continue;
            }

            let (_, type_name) = &mut answer.columns[index];
            *type_name = "json".into();

            for value in answer.values.iter_mut().skip(index).step_by(columns.len()) {
                if let SqlValue::Text(text) = value {
                    *value = SqlValue::Json(std::mem::take(text));
                }
            }
        }
        Ok(())
    }

    async fn has_json_constraint(&mut self, column: &Column) -> Result<bool, SqlDriverError> {
        self.read_warnings("").await?;

        // Unlike a select, this leaves FOUND_ROWS() as it is.
        let escape = |name: &str| name.replace('`', "``");
        let text = format!(
            "show create table `{}`.`{}`",
            escape(&column.schema_str()),
            escape(&column.org_table_str())
        );
        let row: Row = match self
            .conn()?
            .exec_first(text, ())
            .await
            .map_err(SqlDriverError::from)
        {
            Ok(Some(row)) => row,
            Ok(None) | Err(SqlDriverError::Failed(_)) => return Ok(false),
            Err(error) => return Err(error),
        };
        let Some(Ok(definition)) = row.get_opt::<String, _>(1) else {
            return Ok(false);
        };

        // The quotes depend on the session's settings.
        let unquote = |text: &str| text.replace(['`', '"'], "");
        let constraint = format!(" CHECK (json_valid({}))", column.org_name_str());
        Ok(unquote(&definition).contains(&unquote(&constraint)))
    }
}

/// Whether a statement without parameters is sent without being prepared.
fn is_sent_as_text(text: &str, kind: MysqlStatementKind) -> bool {
    // Without a semicolon, a text cannot be several statements. The body of a routine has
    // semicolons, and labels that the library would take for placeholders.
    let statement = Statement::new(text);
    let is_one_statement = !text.contains(';')
        || kind == MysqlStatementKind::Other && statement.has_word(SqlDialect::Mysql, "begin");

    match kind {
        MysqlStatementKind::Savepoint | MysqlStatementKind::Use | MysqlStatementKind::Other => {
            is_one_statement
        }
        // MySQL fails to prepare these, and that error would replace the warnings.
        MysqlStatementKind::Plain => is_one_statement && reads_warnings(statement),
        MysqlStatementKind::Change | MysqlStatementKind::With => false,
    }
}

fn reads_warnings(statement: Statement<'_>) -> bool {
    statement.has_word(SqlDialect::Mysql, "@@warning_count @@error_count")
        || statement.starts_with(SqlDialect::Mysql, "show")
            && statement.has_word(SqlDialect::Mysql, "warnings errors")
}

/// Reads an answer. Its `changed` is the number of its rows.
async fn read_rows<P: Protocol>(
    mut result: QueryResult<'_, '_, P>,
    limits: StatementLimits,
    notice_log: &ServerNoticeLog,
) -> Result<RowsWithMysqlColumns, SqlDriverError> {
    let columns = result.columns().unwrap_or_default();
    let name_and_type =
        |column: &Column| (column.name_str().into(), values::type_name(column).into());
    let mut answer = ResultSet {
        columns: columns.iter().map(name_and_type).collect(),
        ..ResultSet::default()
    };
    let mut bytes = 0;
    let is_report = answer
        .columns
        .iter()
        .map(|(name, _)| name)
        .eq(MAINTENANCE_COLUMNS);

    while let Some(row) = result.next().await? {
        answer.changed += 1;
        let row: Vec<SqlValue> = row
            .unwrap_raw()
            .into_iter()
            .zip(columns.iter())
            .map(|(value, column)| values::decode(value.unwrap_or(MysqlValue::NULL), column))
            .collect();

        if is_report
            && let [
                SqlValue::Text(table),
                _,
                SqlValue::Text(level),
                SqlValue::Text(text),
            ] = &row[..]
        {
            notice_log.log(
                parse_level(level),
                &format!("{table}: {level}: {text}"),
                &[],
            );
        }

        bytes += row.iter().map(SqlValue::memory_bytes).sum::<usize>();
        let count = answer.changed as usize;
        if limits.enforce(&mut answer, count, bytes)? {
            answer.values.extend(row);
        }
    }

    // A procedure has an answer for each of its selects, and a last one without columns.
    if !result.columns_ref().is_empty() {
        if limits.oversize == OversizeResultPolicy::Fail {
            return Err(SqlDriverError::Limit(
                "a call may return the rows of one select, and this one has more".into(),
            ));
        }
        answer.drop_values();
    }
    result.drop_result().await?;
    Ok((answer, columns))
}
