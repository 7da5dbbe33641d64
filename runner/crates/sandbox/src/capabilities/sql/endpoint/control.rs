//! Recognises the statements that the endpoint answers itself, and splits a text into its statements.

use hourhand_sql::relay::TransactionModes;
use hourhand_sql::{IsolationLevel, SqlDialect, SqlToken, Statement, tokens};

const DIALECT: SqlDialect = SqlDialect::Postgres;
/// No statement of [`Control`] has more tokens, unless it repeats itself.
const TOKENS_MAX: usize = 16;

/// A statement that changes only the state of its connection.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Control {
    Empty,
    Begin(ModeChanges),
    SetTransaction(ModeChanges),
    Commit,
    Rollback,
    /// diesel sends these two when it connects. They must not begin the job's transaction, which fixes its isolation level.
    UseUtc,
    UseUtf8,
}

/// The modes that a statement names.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct ModeChanges {
    isolation: Option<IsolationLevel>,
    is_read_only: Option<bool>,
}

impl ModeChanges {
    pub(super) fn apply_to(self, modes: TransactionModes) -> TransactionModes {
        TransactionModes {
            isolation: self.isolation.unwrap_or(modes.isolation),
            is_read_only: self.is_read_only.unwrap_or(modes.is_read_only),
        }
    }

    fn parse(mut words: &[&str]) -> Option<Self> {
        let mut changes = Self::default();
        while !words.is_empty() {
            words = match words {
                ["isolation", "level", level @ ..] => {
                    let (level, rest) = match level {
                        ["serializable", rest @ ..] => (IsolationLevel::Serializable, rest),
                        ["repeatable", "read", rest @ ..] => (IsolationLevel::RepeatableRead, rest),
                        // PostgreSQL treats both alike.
                        ["read", "committed" | "uncommitted", rest @ ..] => {
                            (IsolationLevel::ReadCommitted, rest)
                        }
                        _ => return None,
                    };
                    changes.isolation = Some(level);
                    rest
                }
                ["read", mode @ ("only" | "write"), rest @ ..] => {
                    changes.is_read_only = Some(*mode == "only");
                    rest
                }
                // `DEFERRABLE` only avoids conflicts, after which the runner repeats the job.
                ["," | "deferrable", rest @ ..] | ["not", "deferrable", rest @ ..] => rest,
                _ => return None,
            };
        }
        Some(changes)
    }
}

impl Control {
    /// `None` for all other statements. The runner refuses those of them that would end a transaction.
    pub(super) fn parse(text: &str) -> Option<Self> {
        let mut all = tokens(DIALECT, text)
            .filter(|token| token.text != ";")
            .peekable();
        if all
            .peek()
            .is_some_and(|first| !first.is_any_of("begin start set commit end rollback abort"))
        {
            return None;
        }

        let words: Vec<String> = all
            .by_ref()
            .take(TOKENS_MAX)
            .map(|token| token.text.to_ascii_lowercase())
            .collect();
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        if all.next().is_some() {
            return None;
        }

        Some(match words[..] {
            [] => Self::Empty,
            ["begin", "work" | "transaction", ref modes @ ..]
            | ["start", "transaction", ref modes @ ..]
            | ["begin", ref modes @ ..] => Self::Begin(ModeChanges::parse(modes)?),
            ["set", "transaction", ref modes @ ..] => {
                Self::SetTransaction(ModeChanges::parse(modes)?)
            }
            ["commit" | "end"] | ["commit" | "end", "work" | "transaction"] => Self::Commit,
            ["rollback" | "abort"] | ["rollback" | "abort", "work" | "transaction"] => {
                Self::Rollback
            }
            ["set", "time", "zone", "'utc'"] => Self::UseUtc,
            ["set", "client_encoding", "to" | "=", "'utf8'"] => Self::UseUtf8,
            _ => return None,
        })
    }
}

pub(super) fn starts_with(text: &str, words: &str) -> bool {
    Statement::new(text).starts_with(DIALECT, words)
}

/// Whether a statement changes a setting for the rest of its session.
pub(super) fn is_session_setting(text: &str) -> bool {
    let mut words = tokens(DIALECT, text).filter(|token| token.text != ";");
    let first = words.next().unwrap_or_default();
    let second = words.next().unwrap_or_default();

    first.is_any_of("reset")
        || first.is_any_of("set") && !second.is_any_of("local transaction constraints")
}

/// The statements of a simple query, without empty ones. The server rejects a piece that still has several.
pub(super) fn split(text: &str) -> impl Iterator<Item = &str> {
    let mut all = tokens(DIALECT, text).peekable();
    let is_separator = |token: &SqlToken<'_>| token.text == ";";

    std::iter::from_fn(move || {
        let first = all.find(|token| !is_separator(token))?;
        let mut end = first.end();
        while let Some(token) = all.next_if(|token| !is_separator(token)) {
            end = token.end();
        }
        Some(&text[first.offset..end])
    })
}
