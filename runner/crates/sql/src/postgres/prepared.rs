//! The named statements of a connection without a pooler. They save the server parsing and planning.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use postgres_protocol::Oid;

use super::values::{BOOL, INTEGERS, TEXTS};
use crate::SqlValue;

/// After this time, all named statements are dropped, in case a function has replaced one.
const CACHE_LIFETIME: Duration = Duration::from_secs(60);
/// The lifetime of a statement that depends on a table. The server keeps the types of its
/// parameters after `ALTER TABLE`, and keeps a full scan of a small table while that table grows.
pub(super) const TABLE_STATEMENT_LIFETIME: Duration = Duration::from_secs(1);
const STATEMENTS_MAX: usize = 64;
const TEXT_BYTES_MAX: usize = 8 << 10;

pub(super) struct PreparedStatementCache {
    pub(super) is_allowed: bool,
    /// When the server's statements were last dropped. `None` if they may differ from `known`, which is then not used.
    valid_since: Option<Monotonic>,
    /// Most texts differ in length, so a search is faster than a hash of the text.
    known: Vec<CachedPreparedStatement>,
    /// Begins at a random number, because an undetected pooler can give two connections one session of the server. With
    /// equal names, each would run the other's statements.
    name_counter: u64,
}

pub(super) struct CachedPreparedStatement {
    pub(super) text: String,
    pub(super) name: Arc<str>,
    /// `None` if it lasts until all statements are dropped.
    pub(super) expires_at: Option<Monotonic>,
    /// The types of its parameters, as they were sent.
    pub(super) declared: Vec<Oid>,
    /// The types of its parameters, as the server has resolved them.
    pub(super) resolved: Vec<Oid>,
}

/// How a statement is sent.
pub(super) enum PreparedStatementName {
    Unnamed,
    New(Arc<str>),
    Cached(Arc<str>),
}

impl PreparedStatementCache {
    pub(super) fn new() -> Self {
        Self {
            is_allowed: false,
            valid_since: None,
            known: Vec::new(),
            name_counter: RandomState::new().hash_one(()),
        }
    }

    pub(super) fn is_in_use(&self) -> bool {
        self.valid_since.is_some()
    }

    /// Stops using named statements until the next transaction.
    pub(super) fn invalidate(&mut self) {
        self.valid_since = None;
    }

    /// Call it when a transaction begins. If it returns true, send `deallocate all`.
    pub(super) fn renew_if_due(&mut self, now: Monotonic) -> bool {
        let is_due = self.is_allowed
            && self
                .valid_since
                .is_none_or(|since| since + CACHE_LIFETIME <= now);
        if is_due {
            self.known.clear();
            self.valid_since = Some(now);
        }
        is_due
    }

    /// Forgets the statements that have expired. Returns their names, to be closed.
    pub(super) fn remove_expired(&mut self, now: Monotonic) -> Vec<Arc<str>> {
        self.known
            .extract_if(.., |known| known.expires_at.is_some_and(|at| at <= now))
            .map(|expired| expired.name)
            .collect()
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
                PreparedStatementName::Cached(Arc::clone(&known.name))
            }
            None if self.known.len() < STATEMENTS_MAX && !has_relative_time(text) => {
                self.name_counter = self.name_counter.wrapping_add(1);
                PreparedStatementName::New(format!("hourhand {:x}", self.name_counter).into())
            }
            _ => PreparedStatementName::Unnamed,
        }
    }

    /// Notes a statement that the server has parsed and described.
    pub(super) fn insert(&mut self, statement: CachedPreparedStatement) {
        self.known.retain(|known| known.text != statement.text);
        self.known.push(statement);
    }
}

/// Whether a statement has a literal such as `'now'`, which the server evaluates only once, when it parses the statement.
fn has_relative_time(text: &str) -> bool {
    let text = text.to_ascii_lowercase();
    ["'now", "'today", "'tomorrow", "'yesterday"]
        .iter()
        .any(|start| text.contains(start))
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;

    use super::*;

    const READ: &str = "select * from orders";

    fn cache_with_commit_and_read(now: Monotonic) -> PreparedStatementCache {
        let mut cache = PreparedStatementCache {
            is_allowed: true,
            ..PreparedStatementCache::new()
        };
        assert!(cache.renew_if_due(now));

        for (text, expires_at) in [
            ("commit", None),
            (READ, Some(now + TABLE_STATEMENT_LIFETIME)),
        ] {
            let PreparedStatementName::New(name) = cache.choose_name(text, &[], &[]) else {
                panic!("{text} gets no name");
            };
            cache.insert(CachedPreparedStatement {
                text: text.to_owned(),
                name,
                expires_at,
                declared: Vec::new(),
                resolved: Vec::new(),
            });
        }
        cache
    }

    fn is_reused(cache: &mut PreparedStatementCache, text: &str) -> bool {
        matches!(
            cache.choose_name(text, &[], &[]),
            PreparedStatementName::Cached(_)
        )
    }

    #[test]
    fn a_statement_on_a_table_expires_alone() {
        let start = monotonic();
        let mut cache = cache_with_commit_and_read(start);
        assert!(cache.remove_expired(start).is_empty());
        assert!(is_reused(&mut cache, READ));

        let later = start + TABLE_STATEMENT_LIFETIME;
        assert!(!cache.renew_if_due(later));
        let name = Arc::clone(&cache.known[1].name);
        assert_eq!(cache.remove_expired(later), [name]);
        assert!(!is_reused(&mut cache, READ));
        assert!(is_reused(&mut cache, "commit"));
    }

    #[test]
    fn all_statements_are_dropped_after_a_minute() {
        let start = monotonic();
        let mut cache = cache_with_commit_and_read(start);

        assert!(cache.renew_if_due(start + Duration::from_secs(60)));
        assert!(!is_reused(&mut cache, "commit"));
    }

    #[test]
    fn two_connections_share_no_name() {
        let one = cache_with_commit_and_read(monotonic());
        let other = cache_with_commit_and_read(monotonic());

        for statement in &one.known {
            assert!(other.known.iter().all(|known| known.name != statement.name));
        }
    }

    #[test]
    fn a_statement_with_a_relative_time_is_parsed_each_time() {
        let mut cache = cache_with_commit_and_read(monotonic());
        let name = cache.choose_name("update orders set at = 'NOW'", &[], &[]);

        assert!(matches!(name, PreparedStatementName::Unnamed));
    }
}
