//! The jobs and state that a handler writes. They commit together with its completion, or not at
//! all (rule 12). Pure, no IO.

use bytes::Bytes;

use crate::job::NewJob;
pub use crate::job::StoredProgress;
pub use crate::job::facts::{META_DEPTH, META_PARENT};
use crate::names::Name;

/// Longest key of a state entry, in bytes.
pub const STATE_KEY_BYTES_MAX: usize = 256;
/// Largest value of a state entry, in bytes.
pub const STATE_VALUE_BYTES_MAX: usize = 64 << 10;
/// Entries that one attempt may read or change.
pub const STATE_ENTRIES_MAX: usize = 200;
/// Bytes of values that one attempt may read and write.
pub const STATE_BYTES_MAX: usize = 4 << 20;
/// Largest journal of an attempt, in bytes.
pub const JOURNAL_BYTES_MAX: usize = 1 << 20;
/// Jobs that one attempt may enqueue, whatever its manifest says: they are written in one step.
pub const CHILDREN_MAX: usize = 2_000;
/// Lanes (queue and kind) that the jobs of one attempt may go to.
pub const CHILDREN_LANES_MAX: usize = 64;
/// Bytes of payloads of all jobs that one attempt enqueues.
pub const CHILDREN_BYTES_MAX: usize = 4 << 20;

/// The prefix of the buckets in which runners keep their own records.
pub const RESERVED_PREFIX: &str = "hourhand.";

/// Whether a bucket is for the runners' own records. Handlers and `hourhand state` have no access
/// to such a bucket.
pub fn is_reserved(bucket: &Name) -> bool {
    bucket.as_str().starts_with(RESERVED_PREFIX)
}

/// The jobs and state that a handler has written. They are buffered until the attempt completes.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct HandlerEffects {
    /// Jobs to enqueue, each with an id, in this order; at most [`CHILDREN_MAX`]. If its id is taken, a child's
    /// `on_conflict` decides, and a conflict gets a stand-in. A chain may reuse the id of the job that completes, or of the one that
    /// [enqueued](META_PARENT) it.
    pub children: Vec<NewJob>,
    /// The reads and changes of its state bucket.
    pub state: Option<StateEffects>,
}

impl HandlerEffects {
    /// True when there is nothing to write or to check.
    pub fn is_empty(&self) -> bool {
        self.children.is_empty() && self.state.as_ref().is_none_or(StateEffects::is_empty)
    }
}

/// Reads and changes of one bucket by one attempt. Each key occurs once in each list.
#[derive(Debug, Clone, PartialEq)]
pub struct StateEffects {
    /// The bucket's name.
    pub bucket: Name,
    /// Most entries in the bucket. Changes that would exceed this are a conflict, because the
    /// bucket must have grown since the run read it.
    pub entries_max: u64,
    /// Most bytes of keys and values in the bucket. Exceeding it is a conflict too.
    pub bytes_max: u64,
    /// The keys that this attempt read before changing them, with the versions found (0 for no
    /// entry). A different version at commit is a conflict.
    pub reads: Vec<(String, u64)>,
    /// The changes, by key.
    pub changes: Vec<(String, StateChange)>,
    /// Whether a conflict changes nothing at all, so that the runner can run the job again under its lease.
    /// Otherwise the job goes back to waiting.
    pub keeps_lease_on_conflict: bool,
}

impl StateEffects {
    /// Nothing read and nothing changed, in a bucket without bounds.
    pub fn unbounded(bucket: Name) -> Self {
        Self {
            bucket,
            entries_max: u64::MAX,
            bytes_max: u64::MAX,
            reads: Vec::new(),
            changes: Vec::new(),
            keeps_lease_on_conflict: false,
        }
    }

    /// True when nothing was read or changed.
    pub fn is_empty(&self) -> bool {
        self.reads.is_empty() && self.changes.is_empty()
    }
}

/// A change of one entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StateChange {
    /// Sets the entry to this value.
    Set(Bytes),
    /// Deletes the entry.
    Delete,
    /// Adds to a decimal integer. A missing entry counts as 0. It is a conflict if the value is not
    /// a 64-bit integer at commit, or if the sum overflows.
    Add(i64),
}

/// The stored value of a state entry, with its version.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateValue {
    /// Its value.
    pub value: Bytes,
    /// Grows with each change, and is never 0. An entry that is deleted and recreated gets a
    /// version that it never had.
    pub version: u64,
}

/// Some entries of a bucket and the bucket's size, read at one moment.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct StateSnapshot {
    /// The entries asked for, in that order.
    pub values: Vec<Option<StateValue>>,
    /// Entries of the whole bucket.
    pub entries: u64,
    /// Bytes of keys and values of the whole bucket.
    pub bytes: u64,
}

/// An entry of a bucket, as operators see it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateEntry {
    /// Its key.
    pub key: String,
    /// Its value and version.
    pub found: StateValue,
}

/// The name and size of a state bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StateBucketSummary {
    /// Its name.
    pub bucket: Name,
    /// Its entries.
    pub entries: u64,
    /// Bytes of their keys and values.
    pub bytes: u64,
}

/// How far a running job has come.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobProgress {
    /// 0 to 100.
    pub percent: u8,
    /// What the job is doing, for people. At most [`PROGRESS_BYTES_MAX`] bytes.
    pub message: String,
}

/// Longest message of a [`JobProgress`], in bytes.
pub const PROGRESS_BYTES_MAX: usize = 500;

impl HandlerEffects {
    /// Checks every limit that needs no clock.
    ///
    /// # Errors
    /// A message that says what was expected and what was found.
    pub fn validate(&self) -> Result<(), String> {
        let job_count = self.children.len();
        if job_count > CHILDREN_MAX {
            return Err(format!(
                "{job_count} jobs to enqueue: expected at most {CHILDREN_MAX}"
            ));
        }

        let bytes: usize = self.children.iter().map(|child| child.payload.len()).sum();
        if bytes > CHILDREN_BYTES_MAX {
            return Err(format!(
                "jobs to enqueue with {bytes} bytes of payload: expected at most {CHILDREN_BYTES_MAX}"
            ));
        }

        for (index, child) in self.children.iter().enumerate() {
            child
                .validate()
                .map_err(|text| format!("job {index} to enqueue: {text}"))?;
            if child.id.is_none() || child.age_ms != 0 {
                return Err(format!(
                    "job {index} to enqueue: expected an id, and no age"
                ));
            }
        }

        match &self.state {
            Some(state) => state.validate(),
            None => Ok(()),
        }
    }
}

impl StateEffects {
    /// Checks the keys and values.
    ///
    /// # Errors
    /// A message that says what was expected and what was found.
    pub fn validate(&self) -> Result<(), String> {
        let mut reads: Vec<&str> = self.reads.iter().map(|(key, _)| key.as_str()).collect();
        let mut changes: Vec<&str> = self.changes.iter().map(|(key, _)| key.as_str()).collect();

        for keys in [&mut reads, &mut changes] {
            keys.sort_unstable();
            if let Some(duplicate) = keys.windows(2).find(|pair| pair[0] == pair[1]) {
                return Err(format!(
                    "state key {:?} twice: expected each once",
                    duplicate[0]
                ));
            }
            check_keys(keys)?;
        }

        for (key, change) in &self.changes {
            if let StateChange::Set(value) = change {
                check_value(key, value)?;
            }
        }
        Ok(())
    }
}

/// Checks the number and the lengths of the state keys in one call.
///
/// # Errors
/// A message that says what was expected and what was found.
pub fn check_keys(keys: &[impl AsRef<str>]) -> Result<(), String> {
    if keys.len() > STATE_ENTRIES_MAX {
        return Err(format!(
            "{} state entries: expected at most {STATE_ENTRIES_MAX}",
            keys.len()
        ));
    }

    for key in keys {
        let bytes = key.as_ref().len();
        if !(1..=STATE_KEY_BYTES_MAX).contains(&bytes) {
            return Err(format!(
                "state key of {bytes} bytes: expected 1 to {STATE_KEY_BYTES_MAX}"
            ));
        }
    }
    Ok(())
}

/// Checks the size of a state value.
///
/// # Errors
/// A message that says what was expected and what was found.
pub fn check_value(key: &str, value: &[u8]) -> Result<(), String> {
    let bytes = value.len();
    if bytes > STATE_VALUE_BYTES_MAX {
        return Err(format!(
            "state value of {bytes} bytes for {key:?}: expected at most {STATE_VALUE_BYTES_MAX}"
        ));
    }
    Ok(())
}

/// Parses a state value as an integer: an optional minus, then at most 19 decimal digits. A
/// missing entry counts as 0. Keep in sync with lua/includes/state.lua.
pub fn whole_number(value: Option<&[u8]>) -> Option<i64> {
    const DIGITS_MAX: usize = 19;

    let Some(value) = value else { return Some(0) };
    let digits = value.strip_prefix(b"-").unwrap_or(value);
    if !(1..=DIGITS_MAX).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }

    std::str::from_utf8(value).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_whole_number_is_digits_and_fits_64_bits() {
        for (text, number) in [
            ("0", Some(0)),
            ("-0", Some(0)),
            ("007", Some(7)),
            ("9223372036854775807", Some(i64::MAX)),
            ("-9223372036854775808", Some(i64::MIN)),
            ("9223372036854775808", None),
            ("-9223372036854775809", None),
            ("00000000000000000001", None),
            ("", None),
            ("-", None),
            ("+1", None),
            ("1.0", None),
            (" 1", None),
            ("1\n", None),
        ] {
            assert_eq!(whole_number(Some(text.as_bytes())), number, "{text:?}");
        }
        assert_eq!(whole_number(None), Some(0));
    }

    #[test]
    fn invalid_effects_are_rejected_with_the_broken_rule() {
        let name = |text: &str| Name::new(text).expect("a name");
        let child = NewJob {
            id: "x".parse().ok(),
            ..NewJob::new(name("k"))
        };
        let state = |reads: &[&str], changes: Vec<(String, StateChange)>| HandlerEffects {
            state: Some(StateEffects {
                reads: reads.iter().map(|key| ((*key).to_owned(), 0)).collect(),
                changes,
                ..StateEffects::unbounded(name("b"))
            }),
            ..HandlerEffects::default()
        };
        let children = |children: Vec<NewJob>| HandlerEffects {
            children,
            state: None,
        };

        for (effects, part) in [
            (children(vec![child.clone(); CHILDREN_MAX + 1]), "2001 jobs"),
            (
                children(vec![NewJob {
                    id: None,
                    ..child.clone()
                }]),
                "expected an id",
            ),
            (
                children(vec![NewJob {
                    age_ms: 1,
                    ..child.clone()
                }]),
                "expected an id",
            ),
            (
                children(vec![NewJob {
                    max_attempts: Some(0),
                    ..child.clone()
                }]),
                "max_attempts of 0",
            ),
            (
                children(vec![
                    NewJob {
                        payload: vec![0; 1 << 20].into(),
                        ..child.clone()
                    };
                    5
                ]),
                "5242880 bytes of payload",
            ),
            (state(&["a", "b", "a"], Vec::new()), "\"a\" twice"),
            (state(&[""], Vec::new()), "key of 0 bytes"),
            (
                state(&["x".repeat(257).as_str()], Vec::new()),
                "key of 257 bytes",
            ),
            (
                state(
                    &[],
                    vec![(
                        "k".to_owned(),
                        StateChange::Set(vec![0; (64 << 10) + 1].into()),
                    )],
                ),
                "value of 65537 bytes",
            ),
        ] {
            let error = effects.validate().expect_err(part);
            assert!(error.contains(part), "{error}");
        }

        assert_eq!(children(vec![child; CHILDREN_MAX]).validate(), Ok(()));
    }
}
