//! Runs a handler's statement, and reads its answer within its bounds.

use std::sync::Arc;

use mysql_async::consts::StatusFlags;
use mysql_async::prelude::{Protocol, Queryable};
use mysql_async::{Column, OkPacket, QueryResult, Row, Statement, Value as Wire};

use super::errors::{ended, named_placeholder};
use super::setup::Commits;
use super::values;
use super::warnings::{REPORT, level_of};
use super::words::{self, Verb, calls};
use super::{Mysql, PACKET_BYTES_SPARE};
use crate::driver::Query;
use crate::{
    Bounds, DbError, Dialect, Error, Excess, Listener, Rows, Statement as Text, Trouble, Value,
};

pub(super) type Answer = (Rows, Arc<[Column]>);

/// The code for a statement that the server cannot prepare.
const UNPREPARED: u32 = 1295;
const PARSE_ERROR: u32 = 1064;

impl Mysql {
    /// Runs a statement, and checks that it has neither ended nor begun a transaction.
    pub(super) async fn answer(&mut self, query: Query<'_>) -> Result<Rows, Error> {
        let verb = words::verb(query.text);
        self.log_warnings(query.text).await?;
        self.has_traces |= matches!(verb, Verb::Other | Verb::Use);
        self.is_in_utc &=
            !Text::of(query.text).has(Dialect::Mysql, "time_zone @@time_zone execute");
        self.has_sent = true;
        let result = match self.prepared(query, verb).await {
            Err(Error::Unavailable(trouble)) => {
                return Err(self.unless_table_is_full(trouble).await);
            }
            result => result,
        };
        let is_open = |ok: &OkPacket<'_>| {
            ok.status_flags()
                .contains(StatusFlags::SERVER_STATUS_IN_TRANS)
        };
        if self.is_open && !self.is_running && matches!(result, Ok(_) | Err(Error::Failed(_))) {
            // An error does not have the status.
            let has_status = result.is_ok() || self.conn()?.ping().await.is_ok();
            if !(has_status && self.conn()?.last_ok_packet().is_some_and(is_open)) {
                self.is_spent = true;
                return result.and(Err(ended()));
            }
        }
        let (mut rows, columns) = result?;
        if self.is_read_only && rows.changed > 0 {
            return Err(Error::Invalid(
                "cannot write with the grant \"read\"".into(),
            ));
        } else if self.is_in_session
            && !self.is_read_only
            && self.conn()?.last_ok_packet().is_some_and(is_open)
        {
            self.is_spent = true;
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

    /// Only InnoDB's tables are full because the disk is. Others have a limit of their own, which no wait removes.
    async fn unless_table_is_full(&mut self, trouble: Trouble) -> Error {
        let full = trouble
            .message
            .split_once(" (code 1114)")
            .and_then(|(said, _)| Some((said, said.split('\'').nth(1)?)));
        let (Some((said, table)), Ok(conn)) = (full, self.conn()) else {
            return Error::Unavailable(trouble);
        };
        let text = "select 1 from information_schema.tables where table_name = ? and engine in ('MEMORY', 'MyISAM')";
        match conn.exec_first::<Row, _, _>(text, (table,)).await {
            Ok(Some(_)) => Error::Failed(DbError {
                sqlstate: "HY000".into(),
                code: 1114,
                message: said.into(),
                constraint: None,
            }),
            _ => Error::Unavailable(trouble),
        }
    }

    /// A prepared statement cannot be several.
    async fn prepared(&mut self, query: Query<'_>, verb: Verb) -> Result<Answer, Error> {
        if let Some(function) = self
            .lost
            .take()
            .filter(|function| calls(query.text, function))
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
        let length = |value: &Wire| {
            if let Wire::Bytes(bytes) = value {
                bytes.len()
            } else {
                0
            }
        };
        let bytes = parameters
            .iter()
            .map(|value| length(value) + 12)
            .sum::<usize>()
            .max(query.text.len());
        // The server would close the connection, like one that has crashed.
        if bytes + PACKET_BYTES_SPARE > self.facts.packet_max {
            return Err(Error::Limit(format!(
                "a statement and its parameters may have at most {} bytes, by the server's max_allowed_packet or the \
                 runner's limit, and this one has {bytes}",
                self.facts.packet_max.saturating_sub(PACKET_BYTES_SPARE)
            )));
        }
        // Without a semicolon, a text cannot be several statements either. The body of a routine has semicolons, and labels
        // that the library would take for placeholders.
        let text = query
            .text
            .trim_end_matches(|c: char| c == ';' || c.is_whitespace());
        let may_be_text = parameters.is_empty()
            && (!text.contains(';')
                || verb == Verb::Other && Text::of(text).has(Dialect::Mysql, "begin"));
        let statement = match verb {
            Verb::Savepoint | Verb::Use | Verb::Other if may_be_text => None,
            // MySQL fails to prepare these, and that error would replace the warnings.
            Verb::Plain if may_be_text && reads_warnings(Text::of(text)) => None,
            _ => match self.conn()?.prep(query.text).await.map_err(Error::from) {
                Err(Error::Failed(error)) if error.code == UNPREPARED && parameters.is_empty() => {
                    None
                }
                statement => Some(statement?),
            },
        };
        let Some(statement) = statement else {
            let conn = self.conn.as_mut().ok_or_else(super::closed)?;
            let read = read(
                conn.query_iter(text).await?,
                query.bounds,
                &self.caller.listener,
            )
            .await;
            return self.counted(read, query.text, verb);
        };
        let (count, given) = (usize::from(statement.num_params()), parameters.len());
        if count != given {
            return Err(if given == 0 && !query.text.contains('?') {
                named_placeholder()
            } else {
                Error::Invalid(format!(
                    "the statement takes {count} parameters, and got {given}"
                ))
            });
        }
        self.execute_in_utc(&statement, parameters, query, verb)
            .await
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
        statement: &Statement,
        parameters: Vec<Wire>,
        query: Query<'_>,
        verb: Verb,
    ) -> Result<Answer, Error> {
        self.lost = None;
        let conn = self.conn.as_mut().ok_or_else(super::closed)?;
        let read = read(
            conn.exec_iter(statement, parameters).await?,
            query.bounds,
            &self.caller.listener,
        )
        .await;
        self.counted(read, query.text, verb)
    }

    /// Adds the number of changed rows, which includes those that keep their values.
    fn counted(
        &mut self,
        read: Result<Answer, Error>,
        text: &str,
        verb: Verb,
    ) -> Result<Answer, Error> {
        let (mut answer, columns) =
            read.inspect_err(|error| self.is_running |= matches!(error, Error::Limit(_)))?;
        let (counts_as_client, conn) = (self.counts_as_client, self.conn()?);
        match verb {
            Verb::Change | Verb::With if columns.is_empty() => {
                (answer.changed, answer.last_id) = (conn.affected_rows(), conn.last_insert_id());
                // As in "Rows matched: 3  Changed: 2".
                if counts_as_client && Text::of(text).starts_with(Dialect::Mysql, "update") {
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
        let is_mariadb = self.facts.is_mariadb;
        for (index, column) in columns
            .iter()
            .enumerate()
            .filter(|(_, column)| is_mariadb && values::may_be_json(column))
        {
            self.log_warnings("").await?;
            let name = |name: &str| name.replace('`', "``");
            // Unlike a select, this leaves FOUND_ROWS() as it is.
            let text = format!(
                "show create table `{}`.`{}`",
                name(&column.schema_str()),
                name(&column.org_table_str())
            );
            // The quotes depend on the session's settings.
            let bare = |text: &str| text.replace(['`', '"'], "");
            let check = bare(&format!(" CHECK (json_valid({}))", column.org_name_str()));
            let has_check = |row: &Row| matches!(row.get_opt::<String, _>(1), Some(Ok(table)) if bare(&table).contains(&check));
            match self.conn()?.exec_first(text, ()).await.map_err(Error::from) {
                Ok(Some(row)) if has_check(&row) => answer.columns[index].1 = "json".into(),
                Ok(_) | Err(Error::Failed(_)) => continue,
                Err(error) => return Err(error),
            }
            for value in answer.values.iter_mut().skip(index).step_by(columns.len()) {
                if let Value::Text(text) = value {
                    *value = Value::Json(std::mem::take(text));
                }
            }
        }
        Ok(())
    }
}

fn reads_warnings(text: Text<'_>) -> bool {
    text.has(Dialect::Mysql, "@@warning_count @@error_count")
        || text.starts_with(Dialect::Mysql, "show") && text.has(Dialect::Mysql, "warnings errors")
}

/// Reads an answer. Its `changed` is the number of its rows.
async fn read<P: Protocol>(
    mut result: QueryResult<'_, '_, P>,
    bounds: Bounds,
    listener: &Listener,
) -> Result<Answer, Error> {
    let columns = result.columns().unwrap_or_default();
    let named = |column: &Column| (column.name_str().into(), values::type_name(column).into());
    let (mut answer, mut bytes) = (
        Rows {
            columns: columns.iter().map(named).collect(),
            ..Rows::default()
        },
        0,
    );
    let is_report = answer.columns.iter().map(|(name, _)| name).eq(REPORT);
    while let Some(row) = result.next().await? {
        answer.changed += 1;
        let read =
            |(value, column): (Option<Wire>, _)| values::read(value.unwrap_or(Wire::NULL), column);
        let row: Vec<Value> = row
            .unwrap_raw()
            .into_iter()
            .zip(columns.iter())
            .map(read)
            .collect();
        if let (true, [Value::Text(table), _, Value::Text(level), Value::Text(text)]) =
            (is_report, &row[..])
        {
            listener.log(level_of(level), &format!("{table}: {level}: {text}"), &[]);
        }
        bytes += row.iter().map(Value::bytes).sum::<usize>();
        let count = answer.changed as usize;
        if bounds.keeps(&mut answer, count, bytes)? {
            answer.values.extend(row);
        }
    }
    // A procedure has an answer for each of its selects, and a last one without columns.
    if !result.columns_ref().is_empty() {
        if bounds.excess == Excess::Refused {
            return Err(Error::Limit(
                "a call may return the rows of one select, and this one has more".into(),
            ));
        }
        (answer.values, answer.is_dropped) = (Vec::new(), true);
    }
    result.drop_result().await?;
    Ok((answer, columns))
}
