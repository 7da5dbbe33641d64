//! Mocks the databases of a handler.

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

/// A mock database's result for a statement, or the statement's error.
#[derive(Debug, Clone)]
pub struct SqlAnswer(Result<Rows, SqlError>);

impl SqlAnswer {
    /// A result without rows, for a statement that has matched `changed` rows.
    pub fn changed(changed: u64) -> Self {
        Self(Ok(Rows {
            changed,
            ..Rows::default()
        }))
    }

    /// Rows with these columns. Each is written like the parameters of a statement, so a decimal is a string.
    ///
    /// # Panics
    /// If a row doesn't have one value for each column.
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
            let values = parameters::serialize(&row)
                .unwrap_or_else(|error| panic!("an answer's row: {error}"))
                .values;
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

/// The test's function that answers statements. Without one, every statement is denied.
#[derive(Clone, Default)]
pub(super) struct SqlMock(Option<Rc<SqlResponderFn>>);

type SqlResponderFn = dyn Fn(&SentStatement) -> SqlAnswer;

impl SqlMock {
    pub(super) fn new(answers: impl Fn(&SentStatement) -> SqlAnswer + 'static) -> Self {
        Self(Some(Rc::new(answers)))
    }

    pub(super) fn answer(&self, statement: &SentStatement) -> Result<Rows, SqlError> {
        let Some(respond) = &self.0 else {
            let message = format!(
                "database {:?}: the test answers nothing, see TestHost::sql",
                statement.database
            );
            return Err(Refused::Denied(message).into());
        };

        let SqlAnswer(result) = respond(statement);
        result
    }
}

impl fmt::Debug for SqlMock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            Some(_) => f.write_str("Answers"),
            None => f.write_str("no answers"),
        }
    }
}
