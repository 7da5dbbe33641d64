//! The statements and answers in a journal: records them, and finds the answer for a replayed statement.

use hourhand_sql::{CallError, DbError, Rows, Statement, Value};
use serde::{Deserialize, Serialize};

use crate::journal::{Blob, Recorder, first_mismatch};
use crate::scrub::HIDDEN;

/// What a statement counts in a journal in addition to its text and parameters, in bytes.
const STATEMENT_BYTES: usize = 256;

/// What a database answers.
pub(super) type Answer = Result<Rows, CallError>;

/// A statement. Its parameters are never printed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedStatement {
    /// The name of its database.
    pub database: String,
    /// Its text.
    pub text: String,
    pub(crate) parameters: Vec<RecordedValue>,
}

impl RecordedStatement {
    /// Its database and the beginning of its text, in one line.
    pub fn line(&self) -> String {
        let words: Vec<&str> = self.text.split_whitespace().collect();
        format!("{}: {}", self.database, Blob::Text(words.join(" ")).shown())
    }

    /// Describes the first difference from `other`; `None` if the statements match.
    pub(crate) fn difference(&self, other: &Self) -> Option<String> {
        if self.database != other.database || self.text != other.text {
            let old = self.line();
            let new = other.line();
            if old == new {
                return Some(format!(
                    "{old}: the text differs in its spaces, or further on"
                ));
            }
            return Some(format!("{old}, then {new}"));
        }

        let index = first_mismatch(&self.parameters, &other.parameters)?;
        Some(format!("{}: parameter {} differs", self.line(), index + 1))
    }
}

/// A parameter, or the value of a column. Numbers are text too, so that a mark can replace them.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RecordedValue(Type, Blob);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Type {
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

impl RecordedValue {
    fn of(value: &Value) -> Self {
        let (ty, text) = match value {
            Value::Null => return Self::default(),
            Value::Bytes(bytes) => return Self(Type::Bytes, Blob::of(bytes)),
            Value::Boolean(value) => (Type::Boolean, value.to_string()),
            Value::Integer(number) => (Type::Integer, number.to_string()),
            Value::Milliseconds(number) => (Type::Text, number.to_string()),
            Value::Real(number) => (Type::Real, format!("{number:?}")),
            Value::Text(text) | Value::Decimal(text) | Value::Time(text) => {
                (Type::Text, text.clone())
            }
            Value::Json(text) => (Type::Json, text.clone()),
            Value::Texts(texts) => (
                Type::Texts,
                serde_json::to_string(texts).unwrap_or_default(),
            ),
        };
        Self(ty, Blob::Text(text))
    }

    pub(crate) fn blob(&self) -> &Blob {
        &self.1
    }

    pub(crate) fn blob_mut(&mut self) -> &mut Blob {
        &mut self.1
    }

    /// Forgets the value. A text, number or boolean becomes the mark, and keeps its type for a replay. The rest becomes null.
    pub(crate) fn hide(&mut self) {
        *self = match self.0 {
            Type::Text | Type::Integer | Type::Real | Type::Boolean => {
                Self(self.0, Blob::Text(HIDDEN.to_owned()))
            }
            _ => Self::default(),
        };
    }

    /// Makes a hidden number `number`, and a hidden boolean false. Returns whether it was such a number.
    pub(crate) fn fill_in(&mut self, number: u16) -> bool {
        let Self(ty, Blob::Text(text)) = self else {
            return false;
        };

        match ty {
            Type::Integer | Type::Real if text.contains(HIDDEN) => *text = number.to_string(),
            Type::Boolean if text == HIDDEN => *text = false.to_string(),
            _ => return false,
        }
        *ty != Type::Boolean
    }

    /// The value. A number with a mark in it is null.
    fn value(&self) -> Value {
        let value = match self {
            Self(Type::Bytes, blob) => Some(Value::Bytes(blob.bytes().into())),
            Self(Type::Null, _) | Self(_, Blob::Base64 { .. }) => None,
            Self(Type::Boolean, Blob::Text(text)) => text.parse().ok().map(Value::Boolean),
            Self(Type::Integer, Blob::Text(text)) => text.parse().ok().map(Value::Integer),
            Self(Type::Real, Blob::Text(text)) => text.parse().ok().map(Value::Real),
            Self(Type::Text, Blob::Text(text)) => Some(Value::Text(text.clone())),
            Self(Type::Json, Blob::Text(text)) => Some(Value::Json(text.clone())),
            Self(Type::Texts, Blob::Text(text)) => {
                serde_json::from_str(text).ok().map(Value::Texts)
            }
        };
        value.unwrap_or(Value::Null)
    }
}

/// The recorded answer to a statement.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum RecordedAnswer {
    Rows {
        columns: Vec<(String, String)>,
        values: Vec<RecordedValue>,
        changed: u64,
        last_id: Option<u64>,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        is_dropped: bool,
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

impl RecordedAnswer {
    fn of(answer: &Answer) -> Self {
        match answer.as_ref().map_err(CallError::clone) {
            Ok(Rows {
                columns,
                values,
                changed,
                last_id,
                is_dropped,
            }) => Self::Rows {
                columns: columns.clone(),
                values: values.iter().map(RecordedValue::of).collect(),
                changed: *changed,
                last_id: *last_id,
                is_dropped: *is_dropped,
            },
            Err(CallError::Failed(DbError {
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
            Err(CallError::Limit(reason)) => Self::Limit(reason),
            Err(CallError::Invalid(reason)) => Self::Invalid(reason),
            Err(CallError::Ends) => Self::Ends,
        }
    }

    fn into_answer(self) -> Option<Answer> {
        Some(match self {
            Self::Rows {
                columns,
                values,
                changed,
                last_id,
                is_dropped,
            } => Ok(Rows {
                columns,
                values: values.iter().map(RecordedValue::value).collect(),
                changed,
                last_id,
                is_dropped,
            }),
            Self::Failed {
                sqlstate,
                code,
                message,
                constraint,
            } => Err(CallError::Failed(DbError {
                sqlstate,
                code,
                message,
                constraint,
            })),
            Self::Limit(reason) => Err(CallError::Limit(reason)),
            Self::Invalid(reason) => Err(CallError::Invalid(reason)),
            Self::Ends => Err(CallError::Ends),
            Self::Unfinished => return None,
        })
    }
}

/// The statements of a run, and their answers.
#[derive(Debug, Default)]
pub(crate) struct SqlLog {
    pub(crate) statements: Vec<RecordedStatement>,
    pub(crate) answers: Vec<RecordedAnswer>,
    /// The journal's statements and answers. Each is taken out when it is replayed.
    known: Vec<(RecordedStatement, RecordedAnswer)>,
}

impl SqlLog {
    /// The log of a replay, which answers these statements.
    pub(crate) fn replay(statements: &[RecordedStatement], answers: Vec<RecordedAnswer>) -> Self {
        Self {
            known: statements.iter().cloned().zip(answers).collect(),
            ..Self::default()
        }
    }
}

/// The memory that a statement uses, in bytes.
pub(super) fn statement_bytes(statement: Statement<'_>) -> usize {
    statement.text.len() + statement.parameters.iter().map(Value::bytes).sum::<usize>()
}

/// The memory that an answer uses, in bytes.
pub(super) fn rows_bytes(rows: &Rows) -> usize {
    let columns = rows
        .columns
        .iter()
        .map(|column @ (name, ty)| size_of_val(column) + name.len() + ty.len());
    columns.chain(rows.values.iter().map(Value::bytes)).sum()
}

/// Records a statement, and returns its index; `None` if the journal is full.
pub(super) fn record_statement(
    recorder: &Recorder,
    database: &str,
    statement: Statement<'_>,
) -> Option<usize> {
    if !recorder.count(STATEMENT_BYTES + statement_bytes(statement)) {
        return None;
    }

    let parameters = statement.parameters.iter().map(RecordedValue::of).collect();
    let statement = RecordedStatement {
        database: database.to_owned(),
        text: statement.text.to_owned(),
        parameters,
    };
    recorder.scrub().learn_parameters(&statement);

    let mut log = recorder.sql.lock();
    log.statements.push(statement);
    log.answers.push(RecordedAnswer::Unfinished);
    Some(log.answers.len() - 1)
}

/// Records the answer to the statement at `index`, if the journal has room for it.
pub(super) fn record_answer(recorder: &Recorder, index: usize, answer: &Answer) {
    let bytes = match answer {
        Ok(rows) => rows_bytes(rows),
        Err(error) => error.to_string().len(),
    };

    if recorder.count(bytes) {
        let answer = RecordedAnswer::of(answer);
        recorder.scrub().learn_rows(&answer);
        recorder.sql.lock().answers[index] = answer;
    }
}

/// The recorded answer to the statement at `index`; `None` if the recorded run ended before it came.
///
/// Another version may send its statements in another order. So this takes the first unused answer with the same
/// database, text and parameters, or else with the same database and text.
pub(super) fn replay(recorder: &Recorder, index: Option<usize>) -> Result<Option<Answer>, String> {
    let index = index.ok_or("this run has sent more than a journal can have")?;
    let mut log = recorder.sql.lock();
    let scrub = recorder.scrub();
    let statement = scrub.statement(log.statements[index].clone());

    // The recorded text may lack marks, if the manifest hides more by now.
    let has_same_text = |(recorded, _): &(RecordedStatement, _)| {
        recorded.database == statement.database && scrub.marked(&recorded.text) == statement.text
    };
    let exact_match = log.known.iter().position(|entry @ (recorded, _)| {
        recorded.parameters == statement.parameters && has_same_text(entry)
    });
    let Some(found) = exact_match.or_else(|| log.known.iter().position(has_same_text)) else {
        let reason = format!(
            "the recorded attempt got no answer to the statement {}",
            statement.line()
        );
        recorder.note_missing(reason.clone());
        return Err(reason);
    };

    let (_, answer) = log.known.remove(found);
    log.answers[index] = answer.clone();
    Ok(answer.into_answer())
}
