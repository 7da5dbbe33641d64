//! The tokens of a statement, with the parenthesis and the clause of each. A bulk insert has thousands of placeholders,
//! so none of them may scan the statement again.

use std::ops::Range;

use super::{SqlToken, tokens};
use crate::SqlDialect;

pub(crate) struct TokenizedStatement<'a> {
    pub(crate) tokens: Vec<SqlToken<'a>>,
    /// The context before each token, and after the last one.
    contexts: Vec<EnclosingSqlClauses>,
}

/// The parenthesis and the clauses that are open at a token.
#[derive(Clone, Copy, Default)]
struct EnclosingSqlClauses {
    /// The index of the innermost open parenthesis.
    opening: Option<usize>,
    is_in_result_clause: bool,
    is_in_write: bool,
    is_in_value_clause: bool,
    is_in_when_condition: bool,
}

/// A placeholder or another part of a statement, by the tokens around it.
#[derive(Clone, Copy)]
pub(crate) struct SurroundingTokens<'o, 'a> {
    statement: &'o TokenizedStatement<'a>,
    pub(crate) before: &'o [SqlToken<'a>],
    pub(crate) after: &'o [SqlToken<'a>],
}

impl<'a> TokenizedStatement<'a> {
    pub(crate) fn new(dialect: SqlDialect, text: &'a str) -> Self {
        let tokens: Vec<SqlToken<'a>> = tokens(dialect, text).collect();
        let mut context = EnclosingSqlClauses::default();
        let mut contexts = vec![context];

        for (index, token) in tokens.iter().enumerate() {
            match token.text {
                "(" => context.opening = Some(index),
                ")" => {
                    context.opening = context
                        .opening
                        .and_then(|opening| contexts[opening].opening)
                }
                word if word.starts_with(char::is_alphabetic) => context.apply_keyword(token),
                _ => {}
            }
            contexts.push(context);
        }
        Self { tokens, contexts }
    }

    /// The tokens before and after this range of the text.
    pub(crate) fn surroundings(&self, range: &Range<usize>) -> SurroundingTokens<'_, 'a> {
        let start = self
            .tokens
            .partition_point(|token| token.offset < range.start);
        let end = self
            .tokens
            .partition_point(|token| token.offset < range.end);

        SurroundingTokens {
            statement: self,
            before: &self.tokens[..start],
            after: &self.tokens[end..],
        }
    }
}

impl EnclosingSqlClauses {
    fn apply_keyword(&mut self, word: &SqlToken<'_>) {
        self.is_in_write |= word.is_any_of("insert replace update");

        if word.is_any_of("select returning from where") {
            self.is_in_result_clause = word.is_any_of("select returning");
        }
        if word.is_any_of("set values select where on having from") {
            self.is_in_value_clause = word.is_any_of("set values select");
        }
        if word.is_any_of("when then else end") {
            self.is_in_when_condition = word.is_any_of("when");
        }
    }
}

impl<'o, 'a> SurroundingTokens<'o, 'a> {
    fn context(&self) -> EnclosingSqlClauses {
        self.statement.contexts[self.before.len()]
    }

    /// The tokens before and after the innermost `(` that is open here.
    pub(crate) fn parenthesis(&self) -> Option<Self> {
        let opening = self.context().opening?;

        Some(Self {
            statement: self.statement,
            before: &self.statement.tokens[..opening],
            after: &self.statement.tokens[opening + 1..],
        })
    }

    /// The word before its parenthesis, if it is a whole element there: the name of a function, or `IN`.
    pub(crate) fn enclosing_call(&self) -> Option<SqlToken<'a>> {
        let is_whole_element =
            self.before.last()?.is_any_of("( ,") && self.after.first()?.is_any_of(", )");
        if !is_whole_element {
            return None;
        }

        self.parenthesis()?.before.last().copied()
    }

    /// Whether it is a whole argument of one of these functions, which spaces separate.
    pub(crate) fn is_argument_of(&self, functions: &str) -> bool {
        self.enclosing_call()
            .is_some_and(|name| name.is_any_of(functions))
    }

    /// Whether it follows `SELECT` or `RETURNING`, and no `FROM` or `WHERE`.
    pub(crate) fn is_in_result_clause(&self) -> bool {
        self.context().is_in_result_clause
    }

    /// Whether it is within the values of an `INSERT` or an `UPDATE`, and outside of any condition.
    pub(crate) fn is_in_stored_value(&self) -> bool {
        let context = self.context();
        context.is_in_write && context.is_in_value_clause && !context.is_in_when_condition
    }
}
