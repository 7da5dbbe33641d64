//! Keeps a handler's state in memory, and checks each access by the runner's rules
//! (`runner/crates/sandbox/src/capabilities/state`). A test of the runner compares the two.

use std::collections::BTreeMap;

use super::recorder;
use crate::Refused;

const KEY_BYTES_MAX: usize = 256;
const VALUE_BYTES_MAX: usize = 64 << 10;
/// Entries that an attempt may read or change.
const ENTRIES_MAX: usize = 200;
/// Bytes of values that an attempt has read and written.
const BYTES_MAX: usize = 4 << 20;
const DIGITS_MAX: usize = 19;

pub(crate) fn get(key: &str) -> Result<Option<Vec<u8>>, Refused> {
    recorder::require_host_for_state()?
        .state
        .borrow_mut()
        .get(key)
}

pub(crate) fn set(key: &str, value: &[u8]) -> Result<(), Refused> {
    recorder::require_host_for_state()?
        .state
        .borrow_mut()
        .put(key, Some(value))
}

pub(crate) fn delete(key: &str) -> Result<(), Refused> {
    recorder::require_host_for_state()?
        .state
        .borrow_mut()
        .put(key, None)
}

pub(crate) fn increment(key: &str, by: i64) -> Result<i64, Refused> {
    recorder::require_host_for_state()?
        .state
        .borrow_mut()
        .increment(key, by)
}

/// All entries of state, including the handler's changes so far.
pub(super) struct InMemoryState {
    values: BTreeMap<String, Vec<u8>>,
    touched: BTreeMap<String, StateEntryAccess>,
}

/// An entry that the handler has read or changed.
#[derive(Clone, Copy)]
struct StateEntryAccess {
    /// The size of the value before the attempt.
    original_bytes: usize,
    change: StateEntryChange,
}

#[derive(Clone, Copy)]
enum StateEntryChange {
    None,
    /// The entry was only incremented, by this sum. A runner keeps the sum, and no value.
    Added(i64),
    /// The entry was set to a value of this many bytes. A deletion has 0 bytes.
    Put(usize),
}

impl StateEntryAccess {
    /// The bytes that count towards the attempt's limit: the original value and the written one.
    fn counted_bytes(self) -> usize {
        match self.change {
            StateEntryChange::Put(written_bytes) => self.original_bytes + written_bytes,
            StateEntryChange::None | StateEntryChange::Added(_) => self.original_bytes,
        }
    }
}

impl InMemoryState {
    pub(super) fn new(values: BTreeMap<String, Vec<u8>>) -> Self {
        Self {
            values,
            touched: BTreeMap::new(),
        }
    }

    /// Removes and returns all entries.
    pub(super) fn take(&mut self) -> BTreeMap<String, Vec<u8>> {
        std::mem::take(&mut self.values)
    }

    fn get(&mut self, key: &str) -> Result<Option<Vec<u8>>, Refused> {
        self.touch(key)?;
        Ok(self.values.get(key).cloned())
    }

    /// Sets an entry, or removes it.
    fn put(&mut self, key: &str, value: Option<&[u8]>) -> Result<(), Refused> {
        let bytes = value.map_or(0, <[u8]>::len);
        if bytes > VALUE_BYTES_MAX {
            return Err(Refused::Limit(format!(
                "state entry {key:?} of {bytes} bytes: expected at most {VALUE_BYTES_MAX}"
            )));
        }

        let access = self.touch(key)?;
        let change = StateEntryChange::Put(bytes);
        self.record_access(key, StateEntryAccess { change, ..access })?;

        match value {
            Some(value) => self.values.insert(key.to_owned(), value.to_vec()),
            None => self.values.remove(key),
        };
        Ok(())
    }

    fn increment(&mut self, key: &str, by: i64) -> Result<i64, Refused> {
        let access = self.touch(key)?;
        let too_large = || invalid(format!("state entry {key:?} would not fit into 64 bits"));

        let old = match self.values.get(key) {
            Some(value) => parse_integer(value).ok_or_else(|| {
                invalid(format!(
                    "state entry {key:?}: expected a whole number of 64 bits in decimal digits"
                ))
            })?,
            None => 0,
        };
        let new = old.checked_add(by).ok_or_else(too_large)?;

        let change = match access.change {
            StateEntryChange::None => StateEntryChange::Added(by),
            StateEntryChange::Added(before) => {
                StateEntryChange::Added(before.checked_add(by).ok_or_else(too_large)?)
            }
            StateEntryChange::Put(_) => StateEntryChange::Put(new.to_string().len()),
        };
        self.record_access(key, StateEntryAccess { change, ..access })?;

        self.values
            .insert(key.to_owned(), new.to_string().into_bytes());
        Ok(new)
    }

    /// Returns the record of the attempt's access to `key`. The first access checks the key and
    /// the limits.
    fn touch(&mut self, key: &str) -> Result<StateEntryAccess, Refused> {
        if let Some(access) = self.touched.get(key) {
            return Ok(*access);
        }

        if key.is_empty() || key.len() > KEY_BYTES_MAX || key.chars().any(char::is_control) {
            return Err(invalid(format!(
                "invalid state key {key:?}: expected 1 to {KEY_BYTES_MAX} bytes of UTF-8 without control characters"
            )));
        }
        if self.touched.len() >= ENTRIES_MAX {
            return Err(Refused::Limit(format!(
                "an attempt may read or change at most {ENTRIES_MAX} entries of state"
            )));
        }

        let access = StateEntryAccess {
            original_bytes: self.values.get(key).map_or(0, Vec::len),
            change: StateEntryChange::None,
        };
        self.record_access(key, access)
    }

    /// Records the access to an entry, unless the attempt would exceed its limit on bytes.
    fn record_access(
        &mut self,
        key: &str,
        access: StateEntryAccess,
    ) -> Result<StateEntryAccess, Refused> {
        let others = self.touched.iter().filter(|(other, _)| *other != key);
        let other_bytes: usize = others.map(|(_, other)| other.counted_bytes()).sum();
        if other_bytes + access.counted_bytes() > BYTES_MAX {
            return Err(Refused::Limit(format!(
                "an attempt may read and change at most {BYTES_MAX} bytes of state"
            )));
        }

        self.touched.insert(key.to_owned(), access);
        Ok(access)
    }
}

/// Parses an integer as the runner does: decimal digits with an optional minus.
fn parse_integer(value: &[u8]) -> Option<i64> {
    let digits = value.strip_prefix(b"-").unwrap_or(value);
    let are_digits =
        (1..=DIGITS_MAX).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    if !are_digits {
        return None;
    }

    str::from_utf8(value).ok()?.parse().ok()
}

fn invalid(text: String) -> Refused {
    Refused::Invalid(text)
}
