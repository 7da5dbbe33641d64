//! Runs a handler's statement, and reads its answer within its limits.

use std::sync::Arc;

use mysql_async::consts::StatusFlags;
use mysql_async::prelude::{Protocol, Queryable};
use mysql_async::{Column, QueryResult, Row, Statement as PreparedStatement, Value as MysqlValue};

use super::errors::{TABLE_FULL, ended, named_placeholder};
use super::setup::Commits;
use super::state::{ConnectionHealth, RowCountMode, SessionMode};
use super::values;
use super::warnings::{REPORT, level_of};
use super::words::{self, Verb, calls};
use super::{Mysql, PACKET_BYTES_SPARE};
use crate::driver::Query;
use crate::{Bounds, DbError, Dialect, Error, Excess, Listener, Rows, Statement, Trouble, Value};

pub(super) type Answer = (Rows, Arc<[Column]>);

/// The code for a statement that the server cannot prepare.
const UNPREPARED: u32 = 1295;
const PARSE_ERROR: u32 = 1064;
/// The most bytes that a packet needs for the type and length of one parameter.
const PARAMETER_OVERHEAD_BYTES: usize = 12;

impl Mysql {
    /// Runs a statement, and checks that it has neither ended nor begun a transaction.
    pub(super) async fn answer(&mut self, query: Query<'_>) -> Result<Rows, Error> {
        let kind = words::verb(query.text);
        self.log_warnings(query.text).await?;

        self.session.survives_reset |= matches!(kind, Verb::Other | Verb::Use);
        if Statement::of(query.text).has(Dialect::Mysql, "time_zone @@time_zone execute") {
            self.session.is_in_utc = false;
        }

        self.has_sent = true;
        let result = match self.prepared(query, kind).await {
            Err(Error::Unavailable(outage)) => {
                return Err(self.unless_table_is_full(outage).await);
            }
            result => result,
        };

        let expects_transaction = self.session.mode == SessionMode::Transaction
            && self.health != ConnectionHealth::MustKill
            && matches!(result, Ok(_) | Err(Error::Failed(_)));
        if expects_transaction {
            // An error packet lacks the transaction status, so a ping fetches it.
            let has_status = result.is_ok() || self.conn()?.ping().await.is_ok();
            if !(has_status && self.server_reports_transaction()?) {
                self.health.degrade_to(ConnectionHealth::MustClose);
                return result.and(Err(ended()));
            }
        }

        let (mut rows, columns) = result?;
        if self.session.is_read_only && rows.changed > 0 {
            return Err(Error::Invalid(
                "cannot write with the grant \"read\"".into(),
            ));
        }
        let expects_commit =
            self.session.mode == SessionMode::Autocommit && !self.session.is_read_only;
        if expects_commit && self.server_reports_transaction()? {
            self.health.degrade_to(ConnectionHealth::MustClose);
            return Err(Error::Invalid(
                "the statement has left a transaction open, which is rolled back: let it commit"
                    .into(),
            ));
        }

        self.note_warnings(query.parameters);
        if !rows.values.is_empty() {
            self.timestamps_to_utc(&mut rows).await?;
            self.mark_json(&mut rows, &columns).await?;
        }
        Ok(rows)
    }

    /// Whether the server's last status shows an open transaction.
    fn server_reports_transaction(&mut self) -> Result<bool, Error> {
        let status = self.conn()?.last_ok_packet().map(|ok| ok.status_flags());
        Ok(status.is_some_and(|flags| flags.contains(StatusFlags::SERVER_STATUS_IN_TRANS)))
    }

    /// Turns "table is full" from an outage into a failure if the table has reached its own limit,
    /// which no wait removes. Only InnoDB's tables are full because the disk is.
    async fn unless_table_is_full(&mut self, outage: Trouble) -> Error {
        let Some((server_message, _)) = outage.message.split_once(" (code 1114)") else {
            return Error::Unavailable(outage);
        };
        let quoted_name = server_message.split('\'').nth(1);
        let (Some(table), Ok(conn)) = (quoted_name, self.conn()) else {
            return Error::Unavailable(outage);
        };

        let text = "select 1 from information_schema.tables where table_name = ? and engine in ('MEMORY', 'MyISAM')";
        match conn.exec_first::<Row, _, _>(text, (table,)).await {
            Ok(Some(_)) => Error::Failed(DbError {
                sqlstate: "HY000".into(),
                code: TABLE_FULL.into(),
                message: server_message.into(),
                constraint: None,
            }),
            _ => Error::Unavailable(outage),
        }
    }

    /// Runs a statement, as a prepared one where possible: that cannot be several statements.
    async fn prepared(&mut self, query: Query<'_>, kind: Verb) -> Result<Answer, Error> {
        if let Some(function) = self.session.clobbered_function.take()
            && calls(query.text, function)
        {
            return Err(Error::Invalid(format!(
                "{}() is not known after a statement whose times the runner has converted: use that statement's answer",
                function.to_uppercase()
            )));
        }

        let parameters = query
            .parameters
            .iter()
            .map(values::parameter)
            .collect::<Result<Vec<_>, _>>()?;
        self.check_packet_size(query.text, &parameters)?;

        let text = query
            .text
            .trim_end_matches(|c: char| c == ';' || c.is_whitespace());
        if parameters.is_empty() && is_sent_as_text(text, kind) {
            return self.execute_text(text, query, kind).await;
        }
        let statement = match self.conn()?.prep(query.text).await.map_err(Error::from) {
            Err(Error::Failed(error)) if error.code == UNPREPARED && parameters.is_empty() => {
                return self.execute_text(text, query, kind).await;
            }
            result => result?,
        };

        let count = usize::from(statement.num_params());
        let given = parameters.len();
        if count != given {
            return Err(if given == 0 && !query.text.contains('?') {
                named_placeholder()
            } else {
                Error::Invalid(format!(
                    "the statement takes {count} parameters, and got {given}"
                ))
            });
        }

        self.execute_in_utc(&statement, parameters, query, kind)
            .await
    }

    /// After a packet that is too large, the server closes the connection as if it had crashed.
    fn check_packet_size(&self, text: &str, parameters: &[MysqlValue]) -> Result<(), Error> {
        let parameter_bytes = parameters.iter().map(|value| match value {
            MysqlValue::Bytes(bytes) => bytes.len() + PARAMETER_OVERHEAD_BYTES,
            _ => PARAMETER_OVERHEAD_BYTES,
        });
        let bytes = text.len().max(parameter_bytes.sum());

        if bytes + PACKET_BYTES_SPARE > self.facts.packet_max {
            return Err(Error::Limit(format!(
                "a statement and its parameters may have at most {} bytes, by the server's max_allowed_packet or the \
                 runner's limit, and this one has {bytes}",
                self.facts.packet_max.saturating_sub(PACKET_BYTES_SPARE)
            )));
        }
        Ok(())
    }

    /// Runs a statement without preparing it. `text` is the query's, without final semicolons.
    async fn execute_text(
        &mut self,
        text: &str,
        query: Query<'_>,
        kind: Verb,
    ) -> Result<Answer, Error> {
        let conn = self.conn.as_mut().ok_or_else(super::closed)?;
        let stream = conn.query_iter(text).await?;

        let result = read(stream, query.bounds, &self.caller.listener).await;
        self.counted(result, query.text, kind)
    }

    /// See [`Connection::prepare`](crate::driver::Connection::prepare).
    pub(super) async fn only_prepare(&mut self, query: Query<'_>) -> Result<(), Error> {
        // A job sends this as text, because of its body or its labels.
        if words::verb(query.text) == Verb::Other
            && query.parameters.is_empty()
            && query.text.contains([';', ':'])
        {
            return Ok(());
        }

        self.set_up(
            query.bounds.deadline,
            Commits::Together,
            "; set lock_wait_timeout = 1",
        )
        .await?;

        match self.conn()?.prep(query.text).await.map_err(Error::from) {
            Err(Error::Failed(error))
                if error.code == UNPREPARED && query.parameters.is_empty() =>
            {
                Ok(())
            }
            Err(Error::Failed(error)) if error.code == PARSE_ERROR => {
                Err(Error::Invalid(error.to_string()))
            }
            prepared => prepared.map(drop),
        }
    }

    pub(super) async fn execute(
        &mut self,
        statement: &PreparedStatement,
        parameters: Vec<MysqlValue>,
        query: Query<'_>,
        kind: Verb,
    ) -> Result<Answer, Error> {
        self.session.clobbered_function = None;
        let conn = self.conn.as_mut().ok_or_else(super::closed)?;
        let stream = conn.exec_iter(statement, parameters).await?;

        let result = read(stream, query.bounds, &self.caller.listener).await;
        self.counted(result, query.text, kind)
    }

    /// Adds the number of changed rows, which includes those that keep their values.
    fn counted(
        &mut self,
        result: Result<Answer, Error>,
        text: &str,
        kind: Verb,
    ) -> Result<Answer, Error> {
        if let Err(Error::Limit(_)) = result {
            // The rest of the answer is not read.
            self.health.degrade_to(ConnectionHealth::MustKill);
        }
        let (mut answer, columns) = result?;

        let omits_unchanged_rows = self.row_count_mode == RowCountMode::Changed;
        let conn = self.conn()?;
        match kind {
            Verb::Change | Verb::With if columns.is_empty() => {
                answer.changed = conn.affected_rows();
                answer.last_id = conn.last_insert_id();

                // Takes the first number of "Rows matched: 3  Changed: 2".
                if omits_unchanged_rows && Statement::of(text).starts_with(Dialect::Mysql, "update")
                {
                    answer.changed = conn
                        .info()
                        .split(' ')
                        .find_map(|word| word.parse().ok())
                        .unwrap_or(answer.changed);
                }
            }
            // With RETURNING, the server does not count.
            Verb::Change => {}
            _ => answer.changed = 0,
        }
        Ok((answer, columns))
    }

    /// Finds the JSON columns of MariaDB by their constraints: its answers call them text.
    async fn mark_json(&mut self, answer: &mut Rows, columns: &[Column]) -> Result<(), Error> {
        if !self.facts.is_mariadb {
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
                if let Value::Text(text) = value {
                    *value = Value::Json(std::mem::take(text));
                }
            }
        }
        Ok(())
    }

    async fn has_json_constraint(&mut self, column: &Column) -> Result<bool, Error> {
        self.log_warnings("").await?;

        // Unlike a select, this leaves FOUND_ROWS() as it is.
        let escape = |name: &str| name.replace('`', "``");
        let text = format!(
            "show create table `{}`.`{}`",
            escape(&column.schema_str()),
            escape(&column.org_table_str())
        );
        let row: Row = match self.conn()?.exec_first(text, ()).await.map_err(Error::from) {
            Ok(Some(row)) => row,
            Ok(None) | Err(Error::Failed(_)) => return Ok(false),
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
fn is_sent_as_text(text: &str, kind: Verb) -> bool {
    // Without a semicolon, a text cannot be several statements. The body of a routine has
    // semicolons, and labels that the library would take for placeholders.
    let statement = Statement::of(text);
    let is_one_statement =
        !text.contains(';') || kind == Verb::Other && statement.has(Dialect::Mysql, "begin");

    match kind {
        Verb::Savepoint | Verb::Use | Verb::Other => is_one_statement,
        // MySQL fails to prepare these, and that error would replace the warnings.
        Verb::Plain => is_one_statement && reads_warnings(statement),
        Verb::Change | Verb::With => false,
    }
}

fn reads_warnings(statement: Statement<'_>) -> bool {
    statement.has(Dialect::Mysql, "@@warning_count @@error_count")
        || statement.starts_with(Dialect::Mysql, "show")
            && statement.has(Dialect::Mysql, "warnings errors")
}

/// Reads an answer. Its `changed` is the number of its rows.
async fn read<P: Protocol>(
    mut result: QueryResult<'_, '_, P>,
    limits: Bounds,
    listener: &Listener,
) -> Result<Answer, Error> {
    let columns = result.columns().unwrap_or_default();
    let name_and_type =
        |column: &Column| (column.name_str().into(), values::type_name(column).into());
    let mut answer = Rows {
        columns: columns.iter().map(name_and_type).collect(),
        ..Rows::default()
    };
    let mut bytes = 0;
    let is_report = answer.columns.iter().map(|(name, _)| name).eq(REPORT);

    while let Some(row) = result.next().await? {
        answer.changed += 1;
        let row: Vec<Value> = row
            .unwrap_raw()
            .into_iter()
            .zip(columns.iter())
            .map(|(value, column)| values::read(value.unwrap_or(MysqlValue::NULL), column))
            .collect();

        if is_report
            && let [Value::Text(table), _, Value::Text(level), Value::Text(text)] = &row[..]
        {
            listener.log(level_of(level), &format!("{table}: {level}: {text}"), &[]);
        }

        bytes += row.iter().map(Value::bytes).sum::<usize>();
        let count = answer.changed as usize;
        if limits.keeps(&mut answer, count, bytes)? {
            answer.values.extend(row);
        }
    }

    // A procedure has an answer for each of its selects, and a last one without columns.
    if !result.columns_ref().is_empty() {
        if limits.excess == Excess::Refused {
            return Err(Error::Limit(
                "a call may return the rows of one select, and this one has more".into(),
            ));
        }
        answer.drop_values();
    }
    result.drop_result().await?;
    Ok((answer, columns))
}
