//! The statements and answers in a journal: records them, and finds the answer for a replayed statement.

use hourhand_sql::relay::{RelayedAction, RelayedAnswer, RelayedAnswerHead};
use hourhand_sql::{DbError, ResultSet, SqlCallError, SqlValue, Statement};
use serde::{Deserialize, Serialize};

use crate::journal::{JournalRecorder, RecordedBytes, first_mismatch};
use crate::scrub::HIDDEN_MARK;

/// What a statement counts in a journal in addition to its text and parameters, in bytes.
const STATEMENT_OVERHEAD_BYTES: usize = 256;

/// What a database answers.
pub(super) type StatementResult = Result<ResultSet, SqlCallError>;

/// A statement. Its parameters are never printed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedStatement {
    /// The name of its database.
    pub database: String,
    /// Its text.
    pub text: String,
    pub(crate) parameters: Vec<RecordedSqlValue>,
    /// For a statement of the handler's own driver.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) relayed: Option<RecordedRelayKind>,
}

/// What a handler's own driver has asked for. Each kind has an answer of another form.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RecordedRelayKind {
    Description,
    Text,
    Binary,
}

impl From<RelayedAction<'_>> for RecordedRelayKind {
    fn from(action: RelayedAction<'_>) -> Self {
        match action {
            RelayedAction::Describe(_) => Self::Description,
            RelayedAction::Execute(binding) if binding.binary_columns.contains(&true) => {
                Self::Binary
            }
            RelayedAction::Execute(_) | RelayedAction::Commit | RelayedAction::Rollback => {
                Self::Text
            }
        }
    }
}

impl RecordedStatement {
    /// Whether it was only described. How often a driver asks for that depends on its pool.
    pub(crate) fn is_description(&self) -> bool {
        self.relayed == Some(RecordedRelayKind::Description)
    }

    /// Its database and the beginning of its text, in one line.
    pub fn summary(&self) -> String {
        let words: Vec<&str> = self.text.split_whitespace().collect();
        format!(
            "{}: {}",
            self.database,
            RecordedBytes::Text(words.join(" ")).preview()
        )
    }

    /// Describes the first difference from `other`; `None` if the statements match.
    pub(crate) fn difference(&self, other: &Self) -> Option<String> {
        if self.database != other.database || self.text != other.text {
            let old = self.summary();
            let new = other.summary();
            if old == new {
                return Some(format!(
                    "{old}: the text differs in its spaces, or further on"
                ));
            }
            return Some(format!("{old}, then {new}"));
        }

        let index = first_mismatch(&self.parameters, &other.parameters)?;
        Some(format!(
            "{}: parameter {} differs",
            self.summary(),
            index + 1
        ))
    }
}

/// A parameter, or the value of a column. Numbers are text too, so that a mark can replace them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedSqlValue(SqlValueType, RecordedBytes);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum SqlValueType {
    #[default]
    Null,
    Boolean,
    Integer,
    Real,
    Text,
    Bytes,
    Json,
    Texts,
}

impl RecordedSqlValue {
    fn from_value(value: &SqlValue) -> Self {
        let (ty, text) = match value {
            SqlValue::Null => return Self::default(),
            SqlValue::Bytes(bytes) => {
                return Self(SqlValueType::Bytes, RecordedBytes::from_bytes(bytes));
            }
            SqlValue::Boolean(value) => (SqlValueType::Boolean, value.to_string()),
            SqlValue::Integer(number) => (SqlValueType::Integer, number.to_string()),
            SqlValue::Milliseconds(number) => (SqlValueType::Text, number.to_string()),
            SqlValue::Real(number) => (SqlValueType::Real, format!("{number:?}")),
            SqlValue::Text(text) | SqlValue::Decimal(text) | SqlValue::Time(text) => {
                (SqlValueType::Text, text.clone())
            }
            SqlValue::Json(text) => (SqlValueType::Json, text.clone()),
            SqlValue::Texts(texts) => (
                SqlValueType::Texts,
                serde_json::to_string(texts).unwrap_or_default(),
            ),
        };
        Self(ty, RecordedBytes::Text(text))
    }

    pub(crate) fn is_bytes(&self) -> bool {
        self.0 == SqlValueType::Bytes
    }

    pub(crate) fn blob(&self) -> &RecordedBytes {
        &self.1
    }

    pub(crate) fn blob_mut(&mut self) -> &mut RecordedBytes {
        &mut self.1
    }

    /// Forgets the value. A text, number or boolean becomes the mark, and keeps its type for a replay. The rest becomes null.
    pub(crate) fn hide(&mut self) {
        *self = match self.0 {
            SqlValueType::Text
            | SqlValueType::Integer
            | SqlValueType::Real
            | SqlValueType::Boolean => Self(self.0, RecordedBytes::Text(HIDDEN_MARK.to_owned())),
            _ => Self::default(),
        };
    }

    /// Makes a hidden number `number`, and a hidden boolean false. Returns whether it was such a number.
    pub(crate) fn fill_in_placeholder(&mut self, number: u16) -> bool {
        let Self(ty, RecordedBytes::Text(text)) = self else {
            return false;
        };

        match ty {
            SqlValueType::Integer | SqlValueType::Real if text.contains(HIDDEN_MARK) => {
                *text = number.to_string()
            }
            SqlValueType::Boolean if text == HIDDEN_MARK => *text = false.to_string(),
            _ => return false,
        }
        *ty != SqlValueType::Boolean
    }

    /// The value. A number with a mark in it is null.
    fn to_value(&self) -> SqlValue {
        let value = match self {
            Self(SqlValueType::Bytes, blob) => Some(SqlValue::Bytes(blob.bytes().into())),
            Self(SqlValueType::Null, _) | Self(_, RecordedBytes::Base64 { .. }) => None,
            Self(SqlValueType::Boolean, RecordedBytes::Text(text)) => {
                text.parse().ok().map(SqlValue::Boolean)
            }
            Self(SqlValueType::Integer, RecordedBytes::Text(text)) => {
                text.parse().ok().map(SqlValue::Integer)
            }
            Self(SqlValueType::Real, RecordedBytes::Text(text)) => {
                text.parse().ok().map(SqlValue::Real)
            }
            Self(SqlValueType::Text, RecordedBytes::Text(text)) => {
                Some(SqlValue::Text(text.clone()))
            }
            Self(SqlValueType::Json, RecordedBytes::Text(text)) => {
                Some(SqlValue::Json(text.clone()))
            }
            Self(SqlValueType::Texts, RecordedBytes::Text(text)) => {
                serde_json::from_str(text).ok().map(SqlValue::Texts)
            }
        };
        value.unwrap_or(SqlValue::Null)
    }
}

/// The recorded answer to a statement.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RecordedSqlResult {
    Rows {
        columns: Vec<(String, String)>,
        values: Vec<RecordedSqlValue>,
        changed: u64,
        last_id: Option<u64>,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_dropped: bool,
        #[serde(default, skip_serializing_if = "Option::is_none")]
        relayed: Option<RelayedAnswerHead>,
    },
    Failed {
        sqlstate: String,
        code: u32,
        message: String,
        constraint: Option<String>,
    },
    Limit(String),
    Invalid(String),
    /// The database ended the attempt.
    Ends,
    /// The run ended before the answer came.
    Unfinished,
}

impl RecordedSqlResult {
    fn from_result(answer: &StatementResult) -> Self {
        match answer.as_ref().map_err(SqlCallError::clone) {
            Ok(rows) => {
                let relayed_values = rows.relayed.as_ref().map(|answer| answer.values());
                let values = relayed_values.as_ref().unwrap_or(&rows.values);

                Self::Rows {
                    columns: rows.columns.clone(),
                    values: values.iter().map(RecordedSqlValue::from_value).collect(),
                    changed: rows.changed,
                    last_id: rows.last_id,
                    is_dropped: rows.is_dropped,
                    relayed: rows.relayed.as_ref().map(|answer| answer.head.clone()),
                }
            }
            Err(SqlCallError::Failed(DbError {
                sqlstate,
                code,
                message,
                constraint,
            })) => Self::Failed {
                sqlstate,
                code,
                message,
                constraint,
            },
            Err(SqlCallError::Limit(reason)) => Self::Limit(reason),
            Err(SqlCallError::Invalid(reason) | SqlCallError::InvalidInFile { reason, .. }) => {
                Self::Invalid(reason)
            }
            Err(SqlCallError::AttemptEnded) => Self::Ends,
        }
    }

    fn into_result(self) -> Option<StatementResult> {
        Some(match self {
            Self::Rows {
                columns,
                values,
                changed,
                last_id,
                is_dropped,
                relayed,
            } => {
                let mut values: Vec<SqlValue> =
                    values.iter().map(RecordedSqlValue::to_value).collect();
                let relayed = relayed
                    .map(|head| RelayedAnswer::from_values(head, &std::mem::take(&mut values)));

                Ok(ResultSet {
                    columns,
                    values,
                    changed,
                    last_id,
                    is_dropped,
                    relayed: relayed.map(Box::new),
                })
            }
            Self::Failed {
                sqlstate,
                code,
                message,
                constraint,
            } => Err(SqlCallError::Failed(DbError {
                sqlstate,
                code,
                message,
                constraint,
            })),
            Self::Limit(reason) => Err(SqlCallError::Limit(reason)),
            Self::Invalid(reason) => Err(SqlCallError::Invalid(reason)),
            Self::Ends => Err(SqlCallError::AttemptEnded),
            Self::Unfinished => return None,
        })
    }
}

/// The statements of a run, and their answers.
#[derive(Debug, Default)]
pub(crate) struct SqlStatementJournal {
    pub(crate) statements: Vec<RecordedStatement>,
    pub(crate) answers: Vec<RecordedSqlResult>,
    /// The journal's statements and answers. Each is taken out when it is replayed, except for descriptions.
    recorded: Vec<(RecordedStatement, RecordedSqlResult)>,
}

impl SqlStatementJournal {
    /// The log of a replay, which answers these statements.
    pub(crate) fn replay(
        statements: &[RecordedStatement],
        answers: Vec<RecordedSqlResult>,
    ) -> Self {
        Self {
            recorded: statements.iter().cloned().zip(answers).collect(),
            ..Self::default()
        }
    }
}

/// The memory that a statement uses, in bytes.
pub(super) fn statement_bytes(statement: Statement<'_>) -> usize {
    statement.text.len()
        + statement
            .parameters
            .iter()
            .map(SqlValue::memory_bytes)
            .sum::<usize>()
}

/// The memory that an answer uses, in bytes.
pub(super) fn rows_bytes(rows: &ResultSet) -> usize {
    let columns = rows
        .columns
        .iter()
        .map(|column @ (name, ty)| size_of_val(column) + name.len() + ty.len());
    let relayed_rows = rows.relayed.iter().flat_map(|answer| &answer.rows);

    columns
        .chain(rows.values.iter().map(SqlValue::memory_bytes))
        .chain(relayed_rows.map(|row| size_of_val(row) + row.len()))
        .sum()
}

/// Records a statement, and returns its index; `None` if the journal is full.
pub(super) fn record_statement(
    recorder: &JournalRecorder,
    database: &str,
    statement: Statement<'_>,
) -> Option<usize> {
    if !recorder.count_bytes(STATEMENT_OVERHEAD_BYTES + statement_bytes(statement)) {
        return None;
    }

    let parameters = statement
        .parameters
        .iter()
        .map(RecordedSqlValue::from_value)
        .collect();
    let statement = RecordedStatement {
        database: database.to_owned(),
        text: statement.text.to_owned(),
        parameters,
        relayed: statement.relayed.map(|call| call.action.into()),
    };
    recorder.scrubber().learn_parameters(&statement);

    let mut log = recorder.sql.lock();
    log.statements.push(statement);
    log.answers.push(RecordedSqlResult::Unfinished);
    Some(log.answers.len() - 1)
}

/// Records the answer to the statement at `index`, if the journal has room for it.
pub(super) fn record_answer(recorder: &JournalRecorder, index: usize, answer: &StatementResult) {
    let bytes = match answer {
        Ok(rows) => rows_bytes(rows),
        Err(error) => error.to_string().len(),
    };

    if recorder.count_bytes(bytes) {
        let answer = RecordedSqlResult::from_result(answer);
        recorder.scrubber().learn_rows(&answer);
        recorder.sql.lock().answers[index] = answer;
    }
}

/// The recorded answer to the statement at `index`; `None` if the recorded run ended before it came.
///
/// Another version may send its statements in another order. So this takes the first unused answer with the same
/// database, text and parameters, or else with the same database and text.
pub(super) fn replay(
    recorder: &JournalRecorder,
    index: Option<usize>,
) -> Result<Option<StatementResult>, String> {
    let index = index.ok_or("this attempt has sent more than a recording can hold")?;
    let mut log = recorder.sql.lock();
    let scrubber = recorder.scrubber();
    let statement = scrubber.redacted_statement(log.statements[index].clone());

    // The recorded text may lack marks, if the manifest hides more by now.
    let has_same_text = |(recorded, _): &(RecordedStatement, _)| {
        recorded.database == statement.database
            && recorded.relayed == statement.relayed
            && scrubber.redacted(&recorded.text) == statement.text
    };
    let exact_match = log.recorded.iter().position(|entry @ (recorded, _)| {
        recorded.parameters == statement.parameters && has_same_text(entry)
    });
    let Some(found) = exact_match.or_else(|| log.recorded.iter().position(has_same_text)) else {
        let reason = format!(
            "the recorded attempt got no answer to the statement {}",
            statement.summary()
        );
        recorder.note_missing(reason.clone());
        return Err(reason);
    };

    let (recorded, answer) = log.recorded.remove(found);
    if recorded.is_description() {
        log.recorded.push((recorded, answer.clone()));
    }
    log.answers[index] = answer.clone();
    Ok(answer.into_result())
}
