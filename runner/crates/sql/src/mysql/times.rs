//! Parameters in RFC 3339. The servers reject the offset of a time, or drop it with a warning. Only that shows that a
//! parameter is used as a time and not as text. Then the statement is undone, and repeated with that time in the
//! session's zone.

use mysql_async::{Column, Statement, Value as MysqlValue};

use super::answer::RowsWithMysqlColumns;
use super::state::MysqlTransactionMode;
use super::statement_kind::{MysqlStatementKind, calls_function};
use super::{MysqlConnection, query_strings, values};
use crate::driver::DriverQuery;
use crate::local_times::names_utc;
use crate::{ResultSet, SqlDriverError, SqlValue};

/// The most such parameters in a statement that is repeated. It is repeated at most twice for each.
const TIMES_MAX: usize = 10;
/// The length of a time without its fraction and offset.
const SECONDS_END: usize = 19;
/// The times that one statement converts.
const CONVERSION_BATCH_SIZE: usize = 500;
/// The codes of errors and warnings that quote a time.
const CODES_QUOTING_VALUE: [&str; 3] = ["1292", "1411", "1525"];
/// The codes of warnings that a column got another value, which they do not quote.
const CODES_OF_ALTERED_VALUE: [&str; 2] = ["1264", "1265"];
/// Functions that answer differently in a repetition.
const UNREPEATABLE_FUNCTIONS: [&str; 3] = ["row_count", "found_rows", "str_to_date"];
const REPEATED_HOUR: &str = "a time lies in the hour that the session's zone repeats at the end of summer time, and \
    the server would take it for the other one: write now() in the statement, or use TIMESTAMP columns with time_zone = \"UTC\"";

/// A parameter that may be used as a time.
struct TimestampParameter<'a> {
    index: usize,
    text: &'a str,
    utc: String,
}

/// The direction of a conversion between UTC and the session's time zone.
#[derive(Clone, Copy)]
enum UtcConversionDirection {
    FromUtc,
    ToUtc,
}

impl TimestampParameter<'_> {
    /// The text with a number of trailing spaces that identifies the parameter in a warning.
    fn marked_text(&self, position: usize) -> String {
        self.text.to_owned() + &" ".repeat(position + 1)
    }

    /// Whether a warning quotes [`Self::marked_text`] as an invalid date or time.
    fn is_blamed_by(&self, warnings: &[String], position: usize) -> bool {
        let quoted = format!("'{}'", self.marked_text(position));

        warnings
            .iter()
            .filter_map(|warning| warning.split_once(&quoted))
            .map(|(before_value, _)| before_value.to_lowercase())
            .any(|words| words.contains("date") || words.contains("time"))
    }
}

fn timestamp_parameter(index: usize, value: &SqlValue) -> Option<TimestampParameter<'_>> {
    let SqlValue::Text(text) = value else {
        return None;
    };
    values::rfc3339_to_utc(text).map(|utc| TimestampParameter { index, text, utc })
}

fn dropped_offset_error(reason: &str) -> SqlDriverError {
    SqlDriverError::WrongValue(format!(
        "the server may have dropped the offset of a time, and {reason}: pass times in the session's zone, as \"2026-01-02 03:04:05\""
    ))
}

impl MysqlConnection {
    /// Executes a statement so that parameters in RFC 3339 keep their meaning as timestamps.
    pub(super) async fn execute_with_timestamps(
        &mut self,
        statement: &Statement,
        mut parameters: Vec<MysqlValue>,
        query: DriverQuery<'_>,
        kind: MysqlStatementKind,
    ) -> Result<RowsWithMysqlColumns, SqlDriverError> {
        let mut times: Vec<_> = query
            .parameters
            .iter()
            .enumerate()
            .filter_map(|(index, value)| timestamp_parameter(index, value))
            .collect();

        // MySQL knows which placeholders are times. It takes an offset there, but may drop a `Z` without a warning.
        let is_time = |time: &mut TimestampParameter<'_>| {
            let has_time_type = |column: &Column| {
                matches!(values::type_name(column), "date" | "datetime" | "timestamp")
            };
            !self.session.is_in_utc
                && statement
                    .params()
                    .get(time.index)
                    .is_some_and(has_time_type)
        };
        for time in times.extract_if(.., is_time) {
            parameters[time.index] = format!("{}+00:00", time.utc).into();
        }

        if times.is_empty() && !self.may_commit_wrong_rows(query, kind) {
            return self.execute(statement, parameters, query, kind).await;
        }
        if self.session.transaction_mode != MysqlTransactionMode::Autocommit {
            return self
                .retry_until_timestamps_fit(statement, parameters, query, kind, times)
                .await;
        }

        self.defer_commit().await?;
        let result = self
            .retry_until_timestamps_fit(statement, parameters, query, kind, times)
            .await;
        self.commit_unless_wrong(query, result).await
    }

    /// Converts times such as `2026-01-02 03:04:05` between UTC and the session's zone, which only the server knows.
    async fn convert_zone(
        &mut self,
        times: &[&str],
        direction: UtcConversionDirection,
    ) -> Result<Vec<String>, SqlDriverError> {
        let zones = match direction {
            UtcConversionDirection::FromUtc => "'+00:00', @@time_zone",
            UtcConversionDirection::ToUtc => "@@time_zone, '+00:00'",
        };
        let conversion_sql = |time: &&str| {
            let time: String = time
                .chars()
                .filter(|c| c.is_ascii_digit() || "-:. T".contains(*c))
                .collect();
            // Outside these years, the server converts nothing.
            let clamped = format!("least(greatest('{time}', '1970-01-03'), '2038-01-17')");
            format!(
                "'{time}' + interval timestampdiff(second, {clamped}, convert_tz({clamped}, {zones})) second"
            )
        };

        let mut results = Vec::new();
        for page in times.chunks(CONVERSION_BATCH_SIZE) {
            let columns: Vec<String> = page.iter().map(conversion_sql).collect();
            let select = format!("select {}", columns.join(", "));
            results.extend(query_strings(self.conn()?, &select).await?);
        }
        Ok(results)
    }

    /// Converts a parameter to the session's zone. Fails if the server takes the result for another instant.
    async fn parameter_in_session_zone(&mut self, utc: String) -> Result<String, SqlDriverError> {
        if self.session.is_in_utc {
            return Ok(utc);
        }

        let local = self
            .convert_zone(&[&utc], UtcConversionDirection::FromUtc)
            .await?
            .pop();
        let Some(local) = local else {
            return Ok(utc);
        };

        let read_back = self
            .convert_zone(&[&local], UtcConversionDirection::ToUtc)
            .await?
            .pop();
        if read_back.is_some_and(|time| time.get(..SECONDS_END) != utc.get(..SECONDS_END)) {
            return Err(SqlDriverError::WrongValue(REPEATED_HOUR.to_owned()));
        }
        Ok(local)
    }

    /// Call it after a handler's statement that has set the time zone.
    pub(super) async fn record_chosen_zone(&mut self) -> Result<(), SqlDriverError> {
        let select = "select if(@@time_zone = 'SYSTEM', @@system_time_zone, @@time_zone)";
        self.read_warnings("").await?;
        let zone = query_strings(self.conn()?, select).await?.pop();

        self.session.is_outside_utc = zone.is_some_and(|zone| !names_utc(&zone));
        self.session.clobbered_function = Some("found_rows");
        Ok(())
    }

    /// Converts the values of `TIMESTAMP` columns, which arrive in the session's zone.
    pub(super) async fn timestamps_to_utc(
        &mut self,
        rows: &mut ResultSet,
    ) -> Result<(), SqlDriverError> {
        if self.session.is_in_utc {
            return Ok(());
        }

        let mut texts = Vec::new();
        for (value, (_, type_name)) in rows.values.iter_mut().zip(rows.columns.iter().cycle()) {
            if let SqlValue::Text(text) = value
                && type_name == "timestamp"
                && text.len() > SECONDS_END
                && !text.starts_with("0000")
            {
                texts.push(text);
            }
        }
        if texts.is_empty() {
            return Ok(());
        }

        self.read_warnings("").await?;
        let local_times: Vec<_> = texts.iter().map(|text| &text[..SECONDS_END]).collect();
        let utc_times = self
            .convert_zone(&local_times, UtcConversionDirection::ToUtc)
            .await?;
        for (text, utc) in texts.into_iter().zip(utc_times) {
            text.replace_range(..SECONDS_END, &utc.replace(' ', "T"));
        }

        self.session.clobbered_function = Some("found_rows");
        Ok(())
    }

    /// Executes the statement. While the server warns about one of `times`, undoes the statement,
    /// converts that parameter to the session's zone, and executes it again.
    async fn retry_until_timestamps_fit(
        &mut self,
        statement: &Statement,
        mut parameters: Vec<MysqlValue>,
        query: DriverQuery<'_>,
        kind: MysqlStatementKind,
        mut times: Vec<TimestampParameter<'_>>,
    ) -> Result<RowsWithMysqlColumns, SqlDriverError> {
        let unrepeatable_function = UNREPEATABLE_FUNCTIONS
            .into_iter()
            .find(|name| calls_function(query.text, name));
        // The savepoint would set ROW_COUNT() to 0.
        if unrepeatable_function.is_none() {
            self.send("savepoint hourhand_statement").await?;
        }

        loop {
            let result = self
                .execute(statement, parameters.clone(), query, kind)
                .await;
            if self.timestamp_warnings(&result, &times).await?.is_empty() {
                return result;
            }

            // After an error, the caller rolls back.
            if let Some(name) = unrepeatable_function {
                return Err(dropped_offset_error(&format!(
                    "a statement with {name}() cannot be repeated"
                )));
            }
            self.undo_statement().await?;
            if times.len() > TIMES_MAX {
                return Err(dropped_offset_error(&format!(
                    "the statement has more than {TIMES_MAX} in RFC 3339"
                )));
            }

            // In a probe, each time ends with its own number of spaces. That distinguishes it from
            // equal parameters, and from the values of rows.
            let mut marked = parameters.clone();
            for (position, time) in times.iter().enumerate() {
                marked[time.index] = time.marked_text(position).into();
            }
            let result = self.execute(statement, marked, query, kind).await;
            if let Err(error) = &result
                && !matches!(error, SqlDriverError::Failed(_))
            {
                return result;
            }

            let warnings = self.timestamp_warnings(&result, &times).await?;
            self.undo_statement().await?;

            let (blamed, others): (Vec<_>, Vec<_>) = times
                .into_iter()
                .enumerate()
                .partition(|(position, time)| time.is_blamed_by(&warnings, *position));
            times = others.into_iter().map(|(_, time)| time).collect();
            if blamed.is_empty() {
                return Err(dropped_offset_error(
                    "its warnings do not say of which parameter",
                ));
            }

            for (_, time) in blamed {
                parameters[time.index] = self.parameter_in_session_zone(time.utc).await?.into();
            }
        }
    }

    /// The errors and warnings of the last statement that may concern one of these times.
    async fn timestamp_warnings(
        &mut self,
        result: &Result<RowsWithMysqlColumns, SqlDriverError>,
        times: &[TimestampParameter<'_>],
    ) -> Result<Vec<String>, SqlDriverError> {
        let count = usize::from(self.conn()?.get_warnings());
        let has_messages =
            result.is_ok() && count > 0 || matches!(result, Err(SqlDriverError::Failed(_)));
        if times.is_empty() || !has_messages {
            return Ok(Vec::new());
        }

        let shown = query_strings(self.conn()?, "show warnings").await?;
        self.session.clobbered_function = Some("row_count");
        let (shown, _) = shown.as_chunks();
        let may_concern_a_time = |[level, code, message]: &&[String; 3]| {
            CODES_QUOTING_VALUE.contains(&&**code)
                && times.iter().any(|time| message.contains(time.text))
                || CODES_OF_ALTERED_VALUE.contains(&&**code) && level == "Warning"
        };

        let mut messages: Vec<_> = shown
            .iter()
            .filter(may_concern_a_time)
            .map(|[.., text]| text.clone())
            .collect();
        // The server keeps only the first warnings. An empty message stands for the others.
        if result.is_ok() && shown.len() < count {
            messages.push(String::new());
        }
        Ok(messages)
    }

    async fn undo_statement(&mut self) -> Result<(), SqlDriverError> {
        self.send("rollback to hourhand_statement").await?;
        match self.conn()?.get_warnings() {
            0 => Ok(()),
            _ => Err(dropped_offset_error(
                "it cannot undo what was written to a table without transactions",
            )),
        }
    }
}
