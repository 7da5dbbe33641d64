//! The named statements of a connection without a pooler. They save the server parsing and planning.

use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use postgres_protocol::Oid;

use super::values::{BOOL, INTEGERS, TEXTS};
use crate::SqlValue;

/// The server plans a named statement again after `ALTER TABLE`, but keeps the types of its parameters. So all are
/// dropped after this time, which also makes room for others.
const LIFETIME: Duration = Duration::from_secs(1);
const STATEMENTS_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 8 << 10;

#[derive(Default)]
pub(super) struct PreparedStatementCache {
    pub(super) is_allowed: bool,
    /// When the server's statements were last dropped. `None` if they may differ from `known`, which is then not used.
    valid_since: Option<Monotonic>,
    /// Most texts differ in length, so a search is faster than a hash of the text.
    known: Vec<CachedPreparedStatement>,
    name_counter: u64,
}

struct CachedPreparedStatement {
    text: String,
    name: String,
    /// The types of its parameters, as they were sent.
    declared: Vec<Oid>,
    /// The types of its parameters, as the server has resolved them.
    resolved: Vec<Oid>,
}

/// How a statement is sent.
pub(super) enum PreparedStatementName {
    Unnamed,
    New(String),
    Cached(String),
}

impl PreparedStatementCache {
    pub(super) fn is_in_use(&self) -> bool {
        self.valid_since.is_some()
    }

    /// Stops using named statements until the next transaction.
    pub(super) fn invalidate(&mut self) {
        self.valid_since = None;
    }

    /// Call it when a transaction begins. If it returns true, send `deallocate all`.
    pub(super) fn renew_if_due(&mut self) -> bool {
        let is_due = self.is_allowed
            && self
                .valid_since
                .is_none_or(|since| since.elapsed() >= LIFETIME);
        if is_due {
            self.known.clear();
            self.valid_since = Some(monotonic());
        }
        is_due
    }

    /// Decides whether a statement reuses a name, gets a new one, or has none. A name is reused only
    /// if outdated types cannot change the handler's values, as `date` would cut a time.
    pub(super) fn choose_name(
        &mut self,
        text: &str,
        handler_values: &[SqlValue],
        declared: &[Oid],
    ) -> PreparedStatementName {
        let is_plain = |value: &SqlValue| {
            matches!(
                value,
                SqlValue::Null | SqlValue::Boolean(_) | SqlValue::Integer(_) | SqlValue::Text(_)
            )
        };
        let is_lossless = |(value, oid): (&SqlValue, &Oid)| match value {
            SqlValue::Null => true,
            SqlValue::Boolean(_) => *oid == BOOL,
            SqlValue::Integer(_) if INTEGERS.contains(oid) => true,
            _ => TEXTS.contains(oid),
        };

        if !self.is_in_use() || text.len() > TEXT_BYTES_MAX || !handler_values.iter().all(is_plain)
        {
            return PreparedStatementName::Unnamed;
        }

        match self.known.iter().find(|known| known.text == text) {
            Some(known)
                if known.declared == declared
                    && handler_values.iter().zip(&known.resolved).all(is_lossless) =>
            {
                PreparedStatementName::Cached(known.name.clone())
            }
            None if self.known.len() < STATEMENTS_MAX => {
                self.name_counter += 1;
                PreparedStatementName::New(format!("hourhand {}", self.name_counter))
            }
            _ => PreparedStatementName::Unnamed,
        }
    }

    /// Notes a statement that the server has parsed and described.
    pub(super) fn insert(&mut self, text: &str, name: &str, declared: &[Oid], resolved: &[Oid]) {
        let named = CachedPreparedStatement {
            text: text.to_owned(),
            name: name.to_owned(),
            declared: declared.to_vec(),
            resolved: resolved.to_vec(),
        };
        self.known.retain(|known| known.text != text);
        self.known.push(named);
    }
}
