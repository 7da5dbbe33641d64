//! Parameters in RFC 3339. The servers reject the offset of a time, or drop it with a warning. Only that shows that a
//! parameter is used as a time and not as text. Then the statement is undone, and repeated with that time in the
//! session's zone.

use mysql_async::{Column, Statement, Value as MysqlValue};

use super::answer::Answer;
use super::state::{ConnectionHealth, SessionMode};
use super::words::{Verb, calls};
use super::{Mysql, strings, values};
use crate::driver::Query;
use crate::{Error, Rows, Value};

/// The most such parameters in a statement that is repeated. It is repeated at most twice for each.
const TIMES_MAX: usize = 10;
/// The length of a time without its fraction and offset.
const SECONDS_END: usize = 19;
/// The times that one statement converts.
const CONVERTED_AT_ONCE: usize = 500;
/// The codes of errors and warnings that quote a time.
const QUOTING: [&str; 3] = ["1292", "1411", "1525"];
/// The codes of warnings that a column got another value, which they do not quote.
const ALTERED: [&str; 2] = ["1264", "1265"];
/// Functions that answer differently in a repetition.
const UNREPEATABLE: [&str; 3] = ["row_count", "found_rows", "str_to_date"];

/// A parameter that may be used as a time.
struct Time<'a> {
    index: usize,
    text: &'a str,
    utc: String,
}

/// The direction of a conversion between UTC and the session's time zone.
#[derive(Clone, Copy)]
enum ZoneConversion {
    FromUtc,
    ToUtc,
}

impl Time<'_> {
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

fn time(index: usize, value: &Value) -> Option<Time<'_>> {
    let Value::Text(text) = value else {
        return None;
    };
    values::in_utc(text).map(|utc| Time { index, text, utc })
}

pub(crate) fn is_in_rfc3339(value: &Value) -> bool {
    time(0, value).is_some()
}

fn refused(reason: &str) -> Error {
    Error::Invalid(format!(
        "the server may have dropped the offset of a time, and {reason}: pass times in the session's zone, as \"2026-01-02 03:04:05\""
    ))
}

impl Mysql {
    /// Executes a statement so that parameters in RFC 3339 keep their meaning as timestamps.
    pub(super) async fn execute_in_utc(
        &mut self,
        statement: &Statement,
        mut parameters: Vec<MysqlValue>,
        query: Query<'_>,
        kind: Verb,
    ) -> Result<Answer, Error> {
        let mut times: Vec<_> = query
            .parameters
            .iter()
            .enumerate()
            .filter_map(|(index, value)| time(index, value))
            .collect();

        // MySQL knows which placeholders are times. It takes an offset there, but may drop a `Z` without a warning.
        let is_time = |time: &mut Time<'_>| {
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

        if times.is_empty() {
            return self.execute(statement, parameters, query, kind).await;
        }
        if self.session.mode != SessionMode::Autocommit {
            return self.repeat(statement, parameters, query, kind, times).await;
        }

        // Undoing needs a transaction. Unlike START TRANSACTION, this keeps the locks of LOCK TABLES.
        self.send("set autocommit = 0").await?;
        let result = self.repeat(statement, parameters, query, kind, times).await;
        if result.is_ok() {
            self.note_warnings(query.parameters);
            self.log_warnings("").await?;
        }

        if self.health != ConnectionHealth::MustKill {
            let end_transaction = match result {
                Ok(_) => "set autocommit = 1",
                Err(_) => "rollback; set autocommit = 1",
            };
            self.send(end_transaction).await?;
        }
        self.session.clobbered_function = Some("row_count");
        result
    }

    /// Converts times such as `2026-01-02 03:04:05` between UTC and the session's zone, which only the server knows.
    async fn convert(
        &mut self,
        times: &[&str],
        direction: ZoneConversion,
    ) -> Result<Vec<String>, Error> {
        let zones = match direction {
            ZoneConversion::FromUtc => "'+00:00', @@time_zone",
            ZoneConversion::ToUtc => "@@time_zone, '+00:00'",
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
        for page in times.chunks(CONVERTED_AT_ONCE) {
            let columns: Vec<String> = page.iter().map(conversion_sql).collect();
            let select = format!("select {}", columns.join(", "));
            results.extend(strings(self.conn()?, &select).await?);
        }
        Ok(results)
    }

    /// Converts the values of `TIMESTAMP` columns, which arrive in the session's zone.
    pub(super) async fn timestamps_to_utc(&mut self, rows: &mut Rows) -> Result<(), Error> {
        if self.session.is_in_utc {
            return Ok(());
        }

        let mut texts = Vec::new();
        for (value, (_, type_name)) in rows.values.iter_mut().zip(rows.columns.iter().cycle()) {
            if let Value::Text(text) = value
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

        self.log_warnings("").await?;
        let local_times: Vec<_> = texts.iter().map(|text| &text[..SECONDS_END]).collect();
        let utc_times = self.convert(&local_times, ZoneConversion::ToUtc).await?;
        for (text, utc) in texts.into_iter().zip(utc_times) {
            text.replace_range(..SECONDS_END, &utc.replace(' ', "T"));
        }

        self.session.clobbered_function = Some("found_rows");
        Ok(())
    }

    /// Executes the statement. While the server warns about one of `times`, undoes the statement,
    /// converts that parameter to the session's zone, and executes it again.
    async fn repeat(
        &mut self,
        statement: &Statement,
        mut parameters: Vec<MysqlValue>,
        query: Query<'_>,
        kind: Verb,
        mut times: Vec<Time<'_>>,
    ) -> Result<Answer, Error> {
        let unrepeatable_function = UNREPEATABLE
            .into_iter()
            .find(|name| calls(query.text, name));
        // The savepoint would set ROW_COUNT() to 0.
        if unrepeatable_function.is_none() {
            self.send("savepoint hourhand_statement").await?;
        }

        loop {
            let result = self
                .execute(statement, parameters.clone(), query, kind)
                .await;
            if self.complaints(&result, &times).await?.is_empty() {
                return result;
            }

            // After an error, the caller rolls back.
            if let Some(name) = unrepeatable_function {
                return Err(refused(&format!(
                    "a statement with {name}() cannot be repeated"
                )));
            }
            self.undo().await?;
            if times.len() > TIMES_MAX {
                return Err(refused(&format!(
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
                && !matches!(error, Error::Failed(_))
            {
                return result;
            }

            let warnings = self.complaints(&result, &times).await?;
            self.undo().await?;

            let (blamed, others): (Vec<_>, Vec<_>) = times
                .into_iter()
                .enumerate()
                .partition(|(position, time)| time.is_blamed_by(&warnings, *position));
            times = others.into_iter().map(|(_, time)| time).collect();
            if blamed.is_empty() {
                return Err(refused("its warnings do not say of which parameter"));
            }

            for (_, time) in blamed {
                let local = if self.session.is_in_utc {
                    None
                } else {
                    self.convert(&[&time.utc], ZoneConversion::FromUtc)
                        .await?
                        .pop()
                };
                parameters[time.index] = local.unwrap_or(time.utc).into();
            }
        }
    }

    /// The errors and warnings of the last statement that may concern one of these times.
    async fn complaints(
        &mut self,
        result: &Result<Answer, Error>,
        times: &[Time<'_>],
    ) -> Result<Vec<String>, Error> {
        let count = usize::from(self.conn()?.get_warnings());
        let has_messages = result.is_ok() && count > 0 || matches!(result, Err(Error::Failed(_)));
        if times.is_empty() || !has_messages {
            return Ok(Vec::new());
        }

        let shown = strings(self.conn()?, "show warnings").await?;
        self.session.clobbered_function = Some("row_count");
        let (shown, _) = shown.as_chunks();
        let may_concern_a_time = |[level, code, message]: &&[String; 3]| {
            QUOTING.contains(&&**code) && times.iter().any(|time| message.contains(time.text))
                || ALTERED.contains(&&**code) && level == "Warning"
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

    async fn undo(&mut self) -> Result<(), Error> {
        self.send("rollback to hourhand_statement").await?;
        match self.conn()?.get_warnings() {
            0 => Ok(()),
            _ => Err(refused(
                "it cannot undo what was written to a table without transactions",
            )),
        }
    }
}
