//! Parameters in RFC 3339. The servers reject the offset of a time, or drop it with a warning. Only that shows that a
//! parameter is used as a time and not as text. Then the statement is undone, and repeated with that time in the
//! session's zone.

use mysql_async::{Column, Statement, Value as Wire};

use super::answer::Answer;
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
/// The codes of complaints that quote a time.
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

fn time((index, value): (usize, &Value)) -> Option<Time<'_>> {
    let Value::Text(text) = value else {
        return None;
    };
    values::in_utc(text).map(|utc| Time { index, text, utc })
}

pub(crate) fn is_in_rfc3339(value: &Value) -> bool {
    time((0, value)).is_some()
}

fn refused(why: &str) -> Error {
    Error::Invalid(format!(
        "the server may have dropped the offset of a time, and {why}: pass times in the session's zone, as \"2026-01-02 03:04:05\""
    ))
}

impl Mysql {
    pub(super) async fn execute_in_utc(
        &mut self,
        statement: &Statement,
        mut parameters: Vec<Wire>,
        query: Query<'_>,
        verb: Verb,
    ) -> Result<Answer, Error> {
        let mut times: Vec<_> = query
            .parameters
            .iter()
            .enumerate()
            .filter_map(time)
            .collect();
        // MySQL knows which placeholders are times. It takes an offset there, but may drop a `Z` without a warning.
        let is_time = |time: &mut Time<'_>| {
            let of = |column: &Column| {
                matches!(values::type_name(column), "date" | "datetime" | "timestamp")
            };
            !self.is_in_utc && statement.params().get(time.index).is_some_and(of)
        };
        for time in times.extract_if(.., is_time) {
            parameters[time.index] = format!("{}+00:00", time.utc).into();
        }
        if times.is_empty() {
            return self.execute(statement, parameters, query, verb).await;
        } else if !self.is_in_session {
            return self
                .repeat(statement, parameters, (query, verb), times)
                .await;
        }
        // Undoing needs a transaction. Unlike START TRANSACTION, this keeps the locks of LOCK TABLES.
        self.send("set autocommit = 0").await?;
        let result = self
            .repeat(statement, parameters, (query, verb), times)
            .await;
        if result.is_ok() {
            self.note_warnings(query.parameters);
            self.log_warnings("").await?;
        }
        if !self.is_running {
            self.send(if result.is_ok() {
                "set autocommit = 1"
            } else {
                "rollback; set autocommit = 1"
            })
            .await?;
        }
        self.lost = Some("row_count");
        result
    }

    /// Converts times such as `2026-01-02 03:04:05` between UTC and the session's zone, which only the server knows.
    async fn convert(&mut self, times: &[&str], is_from_utc: bool) -> Result<Vec<String>, Error> {
        let zones = if is_from_utc {
            "'+00:00', @@time_zone"
        } else {
            "@@time_zone, '+00:00'"
        };
        let converted = |time: &&str| {
            let time: String = time
                .chars()
                .filter(|c| c.is_ascii_digit() || "-:. T".contains(*c))
                .collect();
            // Outside these years, the server converts nothing.
            let near = format!("least(greatest('{time}', '1970-01-03'), '2038-01-17')");
            format!(
                "'{time}' + interval timestampdiff(second, {near}, convert_tz({near}, {zones})) second"
            )
        };
        let mut all = Vec::new();
        for page in times.chunks(CONVERTED_AT_ONCE) {
            let columns: Vec<String> = page.iter().map(converted).collect();
            all.extend(strings(self.conn()?, &format!("select {}", columns.join(", "))).await?);
        }
        Ok(all)
    }

    /// The values of `TIMESTAMP` columns come in the session's zone.
    pub(super) async fn timestamps_to_utc(&mut self, rows: &mut Rows) -> Result<(), Error> {
        let is_shifted = |name: &str| name == "timestamp" && !self.is_in_utc;
        let values = rows.values.iter_mut().zip(rows.columns.iter().cycle());
        let texts: Vec<&mut String> = values
            .filter_map(|(value, (_, name))| match value {
                Value::Text(text)
                    if is_shifted(name)
                        && text.len() > SECONDS_END
                        && !text.starts_with("0000") =>
                {
                    Some(text)
                }
                _ => None,
            })
            .collect();
        if texts.is_empty() {
            return Ok(());
        }
        self.log_warnings("").await?;
        let in_utc = self
            .convert(
                &texts
                    .iter()
                    .map(|text| &text[..SECONDS_END])
                    .collect::<Vec<_>>(),
                false,
            )
            .await?;
        texts
            .into_iter()
            .zip(in_utc)
            .for_each(|(text, utc)| text.replace_range(..SECONDS_END, &utc.replace(' ', "T")));
        self.lost = Some("found_rows");
        Ok(())
    }

    async fn repeat(
        &mut self,
        statement: &Statement,
        mut parameters: Vec<Wire>,
        (query, verb): (Query<'_>, Verb),
        mut times: Vec<Time<'_>>,
    ) -> Result<Answer, Error> {
        let function = UNREPEATABLE
            .into_iter()
            .find(|name| calls(query.text, name));
        // It would set ROW_COUNT() to 0.
        if function.is_none() {
            self.send("savepoint hourhand_statement").await?;
        }
        loop {
            let result = self
                .execute(statement, parameters.clone(), query, verb)
                .await;
            if self.complaints(&result, &times).await?.is_empty() {
                return result;
            }
            // After an error, the caller rolls back.
            if let Some(name) = function {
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
            // In a trial, each ends with its own number of spaces. That tells it from equal parameters, and from rows.
            let marked =
                |place: usize, time: &Time<'_>| time.text.to_owned() + &" ".repeat(place + 1);
            let mut trial = parameters.clone();
            for (place, time) in times.iter().enumerate() {
                trial[time.index] = marked(place, time).into();
            }
            let result = self.execute(statement, trial, query, verb).await;
            if let Err(error) = &result
                && !matches!(error, Error::Failed(_))
            {
                return result;
            }
            let complaints = self.complaints(&result, &times).await?;
            self.undo().await?;
            let (found, rest): (Vec<_>, Vec<_>) =
                times.into_iter().enumerate().partition(|(place, time)| {
                    let quoted = format!("'{}'", marked(*place, time));
                    let kinds = complaints
                        .iter()
                        .filter_map(|complaint| complaint.split_once(&quoted));
                    kinds
                        .map(|(kind, _)| kind.to_lowercase())
                        .any(|kind| kind.contains("date") || kind.contains("time"))
                });
            times = rest.into_iter().map(|(_, time)| time).collect();
            if found.is_empty() {
                return Err(refused("its warnings do not say of which parameter"));
            }
            for (_, time) in found {
                let local = if self.is_in_utc {
                    None
                } else {
                    self.convert(&[&time.utc], true).await?.pop()
                };
                parameters[time.index] = local.unwrap_or(time.utc).into();
            }
        }
    }

    /// The server's messages about the last statement that may mean one of these times.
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
        self.lost = Some("row_count");
        let (shown, _) = shown.as_chunks();
        let may_mean_one = |[level, code, message]: &&[String; 3]| {
            QUOTING.contains(&&**code) && times.iter().any(|time| message.contains(time.text))
                || ALTERED.contains(&&**code) && level == "Warning"
        };
        let mut complaints: Vec<_> = shown
            .iter()
            .filter(may_mean_one)
            .map(|[.., text]| text.clone())
            .collect();
        // The server keeps only the first ones.
        if result.is_ok() && shown.len() < count {
            complaints.push(String::new());
        }
        Ok(complaints)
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
