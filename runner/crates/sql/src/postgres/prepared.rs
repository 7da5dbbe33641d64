//! The named statements of a connection without a pooler. They save the server parsing and planning.

use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use postgres_protocol::Oid;

use super::values::{BOOL, INTEGERS, TEXTS};
use crate::Value;

/// The server plans a named statement again after `ALTER TABLE`, but keeps the types of its parameters. So all are
/// dropped after this time, which also makes room for others.
const LIFETIME: Duration = Duration::from_secs(1);
const STATEMENTS_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 8 << 10;

#[derive(Default)]
pub(super) struct Prepared {
    pub(super) is_allowed: bool,
    /// When the server's statements were last dropped. `None` if they may differ from `known`, which is then not used.
    since: Option<Monotonic>,
    /// Most texts differ in length, so a search is faster than a hash of the text.
    known: Vec<Named>,
    count: u64,
}

struct Named {
    text: String,
    name: String,
    /// The types of its parameters, as they were sent.
    declared: Vec<Oid>,
    /// The types of its parameters, as the server has resolved them.
    resolved: Vec<Oid>,
}

/// How a statement is sent.
pub(super) enum Naming {
    Unnamed,
    New(String),
    Known(String),
}

impl Prepared {
    pub(super) fn is_in_use(&self) -> bool {
        self.since.is_some()
    }

    /// Stops using named statements until the next transaction.
    pub(super) fn forget(&mut self) {
        self.since = None;
    }

    /// Call it when a transaction begins. If it returns true, send `deallocate all`.
    pub(super) fn renew(&mut self) -> bool {
        let is_due = self.is_allowed && self.since.is_none_or(|since| since.elapsed() >= LIFETIME);
        if is_due {
            self.known.clear();
            self.since = Some(monotonic());
        }
        is_due
    }

    /// Decides whether a statement reuses a name, gets a new one, or has none. A name is reused only
    /// if outdated types cannot change the handler's values, as `date` would cut a time.
    pub(super) fn naming(
        &mut self,
        text: &str,
        handler_values: &[Value],
        declared: &[Oid],
    ) -> Naming {
        let is_plain = |value: &Value| {
            matches!(
                value,
                Value::Null | Value::Boolean(_) | Value::Integer(_) | Value::Text(_)
            )
        };
        let is_lossless = |(value, oid): (&Value, &Oid)| match value {
            Value::Null => true,
            Value::Boolean(_) => *oid == BOOL,
            Value::Integer(_) if INTEGERS.contains(oid) => true,
            _ => TEXTS.contains(oid),
        };

        if !self.is_in_use() || text.len() > TEXT_BYTES_MAX || !handler_values.iter().all(is_plain)
        {
            return Naming::Unnamed;
        }

        match self.known.iter().find(|known| known.text == text) {
            Some(known)
                if known.declared == declared
                    && handler_values.iter().zip(&known.resolved).all(is_lossless) =>
            {
                Naming::Known(known.name.clone())
            }
            None if self.known.len() < STATEMENTS_MAX => {
                self.count += 1;
                Naming::New(format!("hourhand {}", self.count))
            }
            _ => Naming::Unnamed,
        }
    }

    /// Notes a statement that the server has parsed and described.
    pub(super) fn insert(&mut self, text: &str, name: &str, declared: &[Oid], resolved: &[Oid]) {
        let named = Named {
            text: text.to_owned(),
            name: name.to_owned(),
            declared: declared.to_vec(),
            resolved: resolved.to_vec(),
        };
        self.known.retain(|known| known.text != text);
        self.known.push(named);
    }
}
