//! Keeps the batches of bound tokens apart from all others.
//!
//! A store identifies a batch by its name alone. So the batch of a bound token is stored with a
//! suffix, which is a hash of the token's bounds. The token and the handlers see the name without
//! the suffix. Each job of the token passes the suffix on to its follow-up jobs, because any
//! handler can open a batch.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::NewJob;
use super::facts::{META_AFTER_BATCH, META_BATCH, META_BATCHES, ReservedMetadata};
use super::key::BATCH_BYTES_MAX;
use crate::hex;

const SUFFIX_MARKER: &str = "~of-";
/// How many bytes of the hash go into a suffix, as hex digits.
const HASH_BYTES: usize = 8;
const SUFFIX_BYTES: usize = SUFFIX_MARKER.len() + 2 * HASH_BYTES;

/// The suffix that a bound token's batch names have in the store. Tokens with the same bounds
/// have the same suffix, and form one *scope*.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TokenBatchNameSuffix(String);

fn holds_batch_name(key: &str) -> bool {
    key == META_BATCH || key == META_AFTER_BATCH
}

impl TokenBatchNameSuffix {
    /// The scope for a hash of a token's bounds.
    pub fn new(hash: &[u8; 32]) -> Self {
        let digits = hex::encode(&hash[..HASH_BYTES]);
        Self(format!("{SUFFIX_MARKER}{digits}"))
    }

    /// Reads the scope from a stored job's metadata. A job has a scope if it stems from a bound
    /// token, or if an operator has put it into such a token's batch.
    pub fn of(meta: &[(String, String)]) -> Option<Self> {
        meta.iter()
            .filter(|(key, _)| holds_batch_name(key) || key == META_BATCHES)
            .find_map(|(_, name)| Self::from_stored_name(name))
    }

    fn from_stored_name(name: &str) -> Option<Self> {
        let suffix_start = name.len().checked_sub(SUFFIX_BYTES)?;
        let suffix = name.get(suffix_start..)?;
        let digits = suffix.strip_prefix(SUFFIX_MARKER)?;

        let is_hash = digits.bytes().all(|digit| digit.is_ascii_hexdigit());
        is_hash.then(|| Self(suffix.to_owned()))
    }

    /// The suffix of the stored names of this scope's batches.
    pub fn suffix(&self) -> &str {
        &self.0
    }

    /// Puts a new job, and the batches that it names, into this scope.
    ///
    /// # Errors
    /// When a name or the metadata has no room for the suffix.
    pub fn add_to(&self, job: &mut NewJob) -> Result<(), String> {
        for (_, name) in job.meta.iter_mut().filter(|(key, _)| holds_batch_name(key)) {
            let bytes = name.len();
            let max_bytes = BATCH_BYTES_MAX - SUFFIX_BYTES;
            if bytes > max_bytes {
                return Err(format!(
                    "batch of {bytes} bytes: expected at most {max_bytes} for a token with bounds"
                ));
            }
            name.push_str(&self.0);
        }

        self.put(&mut job.meta);
        job.validate()
    }

    /// Records the scope in a job's metadata, so that its follow-up jobs inherit it. The job's own
    /// batch names stay unchanged.
    pub fn put(&self, meta: &mut Vec<(String, String)>) {
        meta.retain(|(key, _)| key != META_BATCHES);
        meta.push((META_BATCHES.to_owned(), self.0.clone()));
    }

    /// Strips the suffix from the batch names in a stored job's metadata, and from the batch's
    /// counts in the payload of a last job.
    pub fn remove_from(&self, meta: &mut Vec<(String, String)>, payload: &mut Bytes) {
        meta.retain(|(key, _)| key != META_BATCHES);

        if let Some(stored) = ReservedMetadata::new(meta).after_batch()
            && let Some(name) = stored.strip_suffix(&self.0)
            && let Ok(counts) = std::str::from_utf8(payload)
            && let Some(rest) = counts.strip_prefix(r#"{"batch":""#)
            // Redis writes a slash as `\/`. A name has no quote.
            && let Some((_, rest)) = rest.split_once('"')
        {
            *payload = format!(r#"{{"batch":"{name}"{rest}"#).into();
        }

        for (_, name) in meta.iter_mut().filter(|(key, _)| holds_batch_name(key)) {
            if let Some(unscoped) = name.strip_suffix(&self.0) {
                name.truncate(unscoped.len());
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::ConcurrencyKey;

    fn job() -> NewJob {
        NewJob::new("report".parse().expect("a name"))
    }

    #[test]
    fn a_batch_name_round_trips_even_if_it_ends_like_a_scope() {
        let own = TokenBatchNameSuffix::new(&[1; 32]);
        let other = TokenBatchNameSuffix::new(&[2; 32]);

        for name in [
            "import".to_owned(),
            "é/1".to_owned(),
            format!("x{}", other.0),
            format!("x{}", own.0),
        ] {
            let given = job()
                .in_batch("next")
                .with_key(ConcurrencyKey::AfterBatch(&name));
            let mut stored = given.clone();
            own.add_to(&mut stored).expect("room");
            assert_eq!(TokenBatchNameSuffix::of(&stored.meta), Some(own.clone()));

            let counts = |name: &str| format!(r#"{{"batch":"{name}","jobs":2}}"#);
            let mut payload =
                counts(&stored.key().expect("a key").as_str().replace('/', "\\/")).into();
            own.remove_from(&mut stored.meta, &mut payload);
            assert_eq!((stored.meta, payload), (given.meta, counts(&name).into()));
        }

        assert_eq!(
            TokenBatchNameSuffix::of(&job().in_batch(&"é".repeat(30)).meta),
            None
        );
    }

    #[test]
    fn a_name_needs_room_for_the_suffix() {
        let add = |bytes| {
            TokenBatchNameSuffix::new(&[1; 32]).add_to(&mut job().in_batch(&"b".repeat(bytes)))
        };
        assert_eq!(add(174), Ok(()));
        assert!(add(175).expect_err("too long").contains("at most 174"));
    }
}
