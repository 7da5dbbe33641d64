//! The state that a handler reads and changes, by a runner's rules (`runner/crates/sandbox/src/capabilities/state`). A test of the runner compares
//! the two.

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
    recorder::with_state()?.state.borrow_mut().get(key)
}

pub(crate) fn set(key: &str, value: &[u8]) -> Result<(), Refused> {
    recorder::with_state()?
        .state
        .borrow_mut()
        .put(key, Some(value))
}

pub(crate) fn delete(key: &str) -> Result<(), Refused> {
    recorder::with_state()?.state.borrow_mut().put(key, None)
}

pub(crate) fn increment(key: &str, by: i64) -> Result<i64, Refused> {
    recorder::with_state()?
        .state
        .borrow_mut()
        .increment(key, by)
}

/// All entries, as the handler has left them so far.
pub(super) struct State {
    values: BTreeMap<String, Vec<u8>>,
    touched: BTreeMap<String, Touched>,
}

/// An entry that the handler has read or changed.
#[derive(Clone, Copy)]
struct Touched {
    /// Bytes of the value that it had before.
    found: usize,
    change: Change,
}

#[derive(Clone, Copy)]
enum Change {
    None,
    /// Only added to: a runner keeps the sum, and no value.
    Added(i64),
    /// Set to a value of so many bytes; none when it is deleted.
    Put(usize),
}

impl Touched {
    fn bytes(self) -> usize {
        self.found
            + if let Change::Put(bytes) = self.change {
                bytes
            } else {
                0
            }
    }
}

impl State {
    pub(super) fn new(values: BTreeMap<String, Vec<u8>>) -> Self {
        Self {
            values,
            touched: BTreeMap::new(),
        }
    }

    /// All entries.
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
        let touched = self.touch(key)?;
        self.keep(
            key,
            Touched {
                change: Change::Put(bytes),
                ..touched
            },
        )?;
        match value {
            Some(value) => self.values.insert(key.to_owned(), value.to_vec()),
            None => self.values.remove(key),
        };
        Ok(())
    }

    fn increment(&mut self, key: &str, by: i64) -> Result<i64, Refused> {
        let touched = self.touch(key)?;
        let too_large = || invalid(format!("state entry {key:?} would not fit into 64 bits"));
        let old = self
            .values
            .get(key)
            .map_or(Some(0), |value| whole_number(value))
            .ok_or_else(|| {
                invalid(format!(
                    "state entry {key:?}: expected a whole number of 64 bits in decimal digits"
                ))
            })?;
        let new = old.checked_add(by).ok_or_else(too_large)?;
        let change = match touched.change {
            Change::None => Change::Added(by),
            Change::Added(before) => Change::Added(before.checked_add(by).ok_or_else(too_large)?),
            Change::Put(_) => Change::Put(new.to_string().len()),
        };
        self.keep(key, Touched { change, ..touched })?;
        self.values
            .insert(key.to_owned(), new.to_string().into_bytes());
        Ok(new)
    }

    /// The entry, which counts as touched from now on.
    fn touch(&mut self, key: &str) -> Result<Touched, Refused> {
        if let Some(touched) = self.touched.get(key) {
            return Ok(*touched);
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
        let found = self.values.get(key).map_or(0, Vec::len);
        self.keep(
            key,
            Touched {
                found,
                change: Change::None,
            },
        )
    }

    /// Notes what the handler did with an entry, unless that is too much.
    fn keep(&mut self, key: &str, touched: Touched) -> Result<Touched, Refused> {
        let others = self.touched.iter().filter(|(other, _)| *other != key);
        if others.map(|(_, other)| other.bytes()).sum::<usize>() + touched.bytes() > BYTES_MAX {
            return Err(Refused::Limit(format!(
                "an attempt may read and change at most {BYTES_MAX} bytes of state"
            )));
        }
        self.touched.insert(key.to_owned(), touched);
        Ok(touched)
    }
}

/// What a runner takes for a whole number: decimal digits, with a minus or without.
fn whole_number(value: &[u8]) -> Option<i64> {
    let digits = value.strip_prefix(b"-").unwrap_or(value);
    let are_digits =
        (1..=DIGITS_MAX).contains(&digits.len()) && digits.iter().all(u8::is_ascii_digit);
    std::str::from_utf8(value)
        .ok()
        .filter(|_| are_digits)?
        .parse()
        .ok()
}

fn invalid(text: String) -> Refused {
    Refused::Invalid(text)
}
