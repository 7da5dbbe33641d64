//! Answers to a handler's statements, in place of a database.

use std::fmt;
use std::rc::Rc;

use serde::Serialize;

use crate::Refused;
use crate::sql::{Column, Rows, SqlError, Value, parameters};

/// A statement that a handler sent.
#[derive(Debug, Clone, PartialEq)]
#[non_exhaustive]
pub struct SentStatement {
    /// The name of the database.
    pub database: String,
    /// The text, as the handler wrote it.
    pub text: String,
    /// The values for its placeholders.
    pub parameters: Vec<Value>,
}

/// What a database answers in a test.
#[derive(Debug, Clone)]
pub struct SqlAnswer(Result<Rows, SqlError>);

impl SqlAnswer {
    /// No rows are returned, and so many were matched.
    pub fn changed(changed: u64) -> Self {
        Self(Ok(Rows {
            changed,
            ..Rows::default()
        }))
    }

    /// Rows with these columns. Each is written like the parameters of a statement, so a decimal is a string.
    ///
    /// # Panics
    /// When a row has not one value for each column: the test has failed.
    pub fn rows<R: Serialize>(
        columns: impl IntoIterator<Item: Into<String>>,
        rows: impl IntoIterator<Item = R>,
    ) -> Self {
        let columns = columns.into_iter().map(|name| Column {
            name: name.into(),
            type_name: String::new(),
        });
        let mut answer = Rows {
            columns: columns.collect(),
            ..Rows::default()
        };
        for row in rows {
            let values =
                parameters::all(&row).unwrap_or_else(|error| panic!("an answer's row: {error}"));
            assert_eq!(
                values.len(),
                answer.columns.len(),
                "an answer's row has one value for each column"
            );
            answer.values.extend(values);
        }
        Self(Ok(answer))
    }

    /// No answer: the statement failed.
    pub fn failed(error: SqlError) -> Self {
        Self(Err(error))
    }

    /// Sets the id that the database generated.
    #[must_use]
    pub fn last_id(self, id: u64) -> Self {
        Self(self.0.map(|rows| Rows {
            last_id: Some(id),
            ..rows
        }))
    }
}

/// Who answers.
#[derive(Clone, Default)]
pub(super) struct Answers(Option<Rc<Answering>>);

type Answering = dyn Fn(&SentStatement) -> SqlAnswer;

impl Answers {
    pub(super) fn new(answers: impl Fn(&SentStatement) -> SqlAnswer + 'static) -> Self {
        Self(Some(Rc::new(answers)))
    }

    pub(super) fn answer(&self, sent: &SentStatement) -> Result<Rows, SqlError> {
        let denied = || {
            format!(
                "database {:?}: the test answers nothing, see TestHost::sql",
                sent.database
            )
        };
        self.0.as_ref().ok_or_else(|| Refused::Denied(denied()))?(sent).0
    }
}

impl fmt::Debug for Answers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(if self.0.is_some() {
            "Answers"
        } else {
            "no answers"
        })
    }
}
