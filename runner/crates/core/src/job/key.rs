//! Job keys, which group jobs that must run in order or share a limit.

use super::facts::{
    META_AFTER_BATCH, META_BATCH, META_LIMIT_KEY, META_ORDERING_KEY, PREFIX, set, value,
};
use super::{Job, NewJob};
use crate::names::{JobId, NAME_BYTES_MAX, quote_truncated};

/// The metadata names under which a job's key can be stored.
const META_NAMES: [&str; 3] = [META_ORDERING_KEY, META_LIMIT_KEY, META_AFTER_BATCH];
/// Longest key, in bytes.
pub const KEY_BYTES_MAX: usize = 200;
/// Longest name of a batch, in bytes.
pub const BATCH_BYTES_MAX: usize = 194;
/// Longest kind of a job with a key, in bytes: its lane has a longer name.
const KIND_BYTES_MAX: usize = NAME_BYTES_MAX - 2;

/// The key of a job. A job has one at most.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConcurrencyKey<'a> {
    /// Jobs with this key run one at a time, in order.
    Ordering(&'a str),
    /// Jobs with this key share the limits that the kind's manifest sets for each key.
    Limit(&'a str),
    /// The job starts once all jobs of this batch have ended. Its payload has the batch's job
    /// counts.
    AfterBatch(&'a str),
}

impl<'a> ConcurrencyKey<'a> {
    /// The key's text.
    pub fn as_str(self) -> &'a str {
        match self {
            Self::Ordering(key) | Self::Limit(key) | Self::AfterBatch(key) => key,
        }
    }

    /// The metadata name under which this sort of key is stored.
    fn meta_name(self) -> &'static str {
        match self {
            Self::Ordering(_) => META_ORDERING_KEY,
            Self::Limit(_) => META_LIMIT_KEY,
            Self::AfterBatch(_) => META_AFTER_BATCH,
        }
    }

    /// Writes the key into a job's metadata, replacing a key of any sort.
    pub fn put(self, meta: &mut Vec<(String, String)>) {
        meta.retain(|(name, _)| !META_NAMES.contains(&name.as_str()));
        meta.push((self.meta_name().to_owned(), self.as_str().to_owned()));
    }
}

fn find_key(meta: &[(String, String)]) -> Option<ConcurrencyKey<'_>> {
    meta.iter().find_map(|(name, key)| match name.as_str() {
        META_ORDERING_KEY => Some(ConcurrencyKey::Ordering(key)),
        META_LIMIT_KEY => Some(ConcurrencyKey::Limit(key)),
        META_AFTER_BATCH => Some(ConcurrencyKey::AfterBatch(key)),
        _ => None,
    })
}

impl NewJob {
    /// The same job with this key instead of any other.
    pub fn with_key(mut self, key: ConcurrencyKey<'_>) -> Self {
        key.put(&mut self.meta);
        self
    }

    /// The same job with this key, which replaces only one of the same sort.
    ///
    /// # Errors
    /// When its metadata has a key of another sort.
    pub fn with_only_key(self, key: ConcurrencyKey<'_>) -> Result<Self, String> {
        let other = META_NAMES
            .into_iter()
            .find(|name| *name != key.meta_name() && value(&self.meta, name).is_some());
        if let Some(other) = other {
            let setting = key.meta_name().trim_start_matches(PREFIX);
            return Err(format!(
                "{setting}: expected no other key beside it, got {other} in the metadata"
            ));
        }

        Ok(self.with_key(key))
    }

    /// The job's ordering key, its limit key, or the batch that it waits for.
    pub fn key(&self) -> Option<ConcurrencyKey<'_>> {
        find_key(&self.meta)
    }

    /// The same job in a batch.
    pub fn in_batch(mut self, batch: &str) -> Self {
        set(&mut self.meta, META_BATCH, batch.to_owned());
        self
    }

    /// Its batch.
    pub fn batch(&self) -> Option<&str> {
        self.facts().batch()
    }

    pub(super) fn check_key_and_batch(&self) -> Result<(), String> {
        if let Some(batch) = self.batch() {
            check_batch(batch)?;
        }

        let mut keys = self
            .meta
            .iter()
            .filter(|(name, _)| META_NAMES.contains(&name.as_str()));
        let Some((_, key)) = keys.next() else {
            return Ok(());
        };
        if keys.next().is_some() {
            return Err(
                "ordering key, limit key and after_batch: expected one of them, got more"
                    .to_owned(),
            );
        }
        check(key)?;

        if let Some(ConcurrencyKey::AfterBatch(batch)) = self.key() {
            check_batch(batch)?;
            if self.batch() == Some(batch) {
                return Err("a job cannot come after its own batch".to_owned());
            }
            if !self.payload.is_empty() {
                return Err("payload of a job that comes after a batch: expected none, because it gets the numbers of the batch".to_owned());
            }
        }

        let kind_bytes = self.kind.as_str().len();
        if kind_bytes > KIND_BYTES_MAX {
            return Err(format!(
                "kind of {kind_bytes} bytes: expected at most {KIND_BYTES_MAX} for a job with a key"
            ));
        }
        Ok(())
    }
}

pub(super) fn check(key: &str) -> Result<(), String> {
    if key.is_empty() || key.len() > KEY_BYTES_MAX || key.contains(char::is_control) {
        return Err(format!(
            "invalid key of {} bytes: expected 1 to {KEY_BYTES_MAX} bytes without control characters",
            key.len()
        ));
    }
    Ok(())
}

/// Validates a batch name. The name becomes part of the id of the job that the command line
/// enqueues after the batch. Quotes and backslashes are rejected because they would need escaping
/// in the batch's counts.
pub(super) fn check_batch(name: &str) -> Result<(), String> {
    if name.len() > BATCH_BYTES_MAX || name.contains(['"', '\\']) || JobId::new(name).is_err() {
        return Err(format!(
            "invalid batch {}: expected 1 to {BATCH_BYTES_MAX} bytes without control characters, quotes and backslashes, \
             and no white space at either end",
            quote_truncated(name)
        ));
    }
    Ok(())
}

impl Job {
    /// Its batch.
    pub fn batch(&self) -> Option<&str> {
        self.facts().batch()
    }

    /// The job's ordering key, its limit key, or the batch that it waits for.
    pub fn key(&self) -> Option<ConcurrencyKey<'_>> {
        find_key(&self.meta)
    }

    /// Whether a manifest's `key_from` applies: the job has no key, and is no event for a workflow.
    #[doc(hidden)]
    pub fn takes_key_from_payload(&self) -> bool {
        self.key().is_none() && self.event().is_none()
    }
}
