//! The tokens of a statement, with the parenthesis and the clause of each. A bulk insert has thousands of placeholders,
//! so none of them may scan the statement again.

use std::ops::Range;

use super::{Token, tokens};
use crate::Dialect;

pub(crate) struct Outline<'a> {
    pub(crate) tokens: Vec<Token<'a>>,
    /// The context before each token, and after the last one.
    contexts: Vec<Context>,
}

/// The parenthesis and the clauses that are open at a token.
#[derive(Clone, Copy, Default)]
struct Context {
    /// The index of the innermost open parenthesis.
    opening: Option<usize>,
    is_in_result_clause: bool,
    is_in_write: bool,
    is_in_value_clause: bool,
    is_in_when_condition: bool,
}

/// A placeholder or another part of a statement, by the tokens around it.
#[derive(Clone, Copy)]
pub(crate) struct Place<'o, 'a> {
    outline: &'o Outline<'a>,
    pub(crate) before: &'o [Token<'a>],
    pub(crate) after: &'o [Token<'a>],
}

impl<'a> Outline<'a> {
    pub(crate) fn new(dialect: Dialect, text: &'a str) -> Self {
        let tokens: Vec<Token<'a>> = tokens(dialect, text).collect();
        let mut context = Context::default();
        let mut contexts = vec![context];

        for (index, token) in tokens.iter().enumerate() {
            match token.text {
                "(" => context.opening = Some(index),
                ")" => {
                    context.opening = context
                        .opening
                        .and_then(|opening| contexts[opening].opening)
                }
                word if word.starts_with(char::is_alphabetic) => context.follow_word(token),
                _ => {}
            }
            contexts.push(context);
        }
        Self { tokens, contexts }
    }

    /// The tokens before and after this range of the text.
    pub(crate) fn place(&self, range: &Range<usize>) -> Place<'_, 'a> {
        let start = self.tokens.partition_point(|token| token.at < range.start);
        let end = self.tokens.partition_point(|token| token.at < range.end);

        Place {
            outline: self,
            before: &self.tokens[..start],
            after: &self.tokens[end..],
        }
    }
}

impl Context {
    fn follow_word(&mut self, word: &Token<'_>) {
        self.is_in_write |= word.is("insert replace update");

        if word.is("select returning from where") {
            self.is_in_result_clause = word.is("select returning");
        }
        if word.is("set values select where on having from") {
            self.is_in_value_clause = word.is("set values select");
        }
        if word.is("when then else end") {
            self.is_in_when_condition = word.is("when");
        }
    }
}

impl<'o, 'a> Place<'o, 'a> {
    fn context(&self) -> Context {
        self.outline.contexts[self.before.len()]
    }

    /// The tokens before and after the innermost `(` that is open here.
    pub(crate) fn parenthesis(&self) -> Option<Self> {
        let opening = self.context().opening?;

        Some(Self {
            outline: self.outline,
            before: &self.outline.tokens[..opening],
            after: &self.outline.tokens[opening + 1..],
        })
    }

    /// The word before its parenthesis, if it is a whole element there: the name of a function, or `IN`.
    pub(crate) fn receiver(&self) -> Option<Token<'a>> {
        let is_whole_element = self.before.last()?.is("( ,") && self.after.first()?.is(", )");
        if !is_whole_element {
            return None;
        }

        self.parenthesis()?.before.last().copied()
    }

    /// Whether it is a whole argument of one of these functions, which spaces separate.
    pub(crate) fn is_argument_of(&self, functions: &str) -> bool {
        self.receiver().is_some_and(|name| name.is(functions))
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
