//! The host functions of state. Entries are read on demand, changed in memory, and committed when the run completes.
//!
//! An increment is not a read: any number of jobs may add to one entry at the same time. The value that it returns is
//! only approximate.

use std::collections::BTreeMap;

use bytes::Bytes;
use hourhand_core::effects::{
    STATE_BYTES_MAX, STATE_ENTRIES_MAX, STATE_KEY_BYTES_MAX, STATE_VALUE_BYTES_MAX, StateChange,
    StateEffects, StateFound, StateValue, whole_number,
};

use super::grant::StateGrant;
use super::read::ReadEntry;
use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::attempt::guest::GuestState;
use crate::capabilities::Linkers;
use crate::capabilities::outside::Outside;

pub(crate) fn link(linkers: &mut Linkers) -> wasmtime::Result<()> {
    linkers.add("state", "get", get)?;
    linkers.add("state", "set", set)?;
    linkers.add("state", "delete", delete)?;
    linkers.add("state", "increment", increment)
}

async fn get(guest: &mut GuestState, (key,): (String,)) -> Result<Option<Vec<u8>>, Refusal> {
    let (buffer, outside) = granted(guest)?;
    buffer.get(&key, outside).await
}

async fn set(guest: &mut GuestState, (key, value): (String, Vec<u8>)) -> Result<(), Refusal> {
    let (buffer, outside) = granted(guest)?;
    buffer.set(&key, value, outside).await
}

async fn delete(guest: &mut GuestState, (key,): (String,)) -> Result<(), Refusal> {
    let (buffer, outside) = granted(guest)?;
    buffer.delete(&key, outside).await
}

async fn increment(guest: &mut GuestState, (key, by): (String, i64)) -> Result<i64, Refusal> {
    let (buffer, outside) = granted(guest)?;
    buffer.increment(&key, by, outside).await
}

/// The attempt's buffer, if its manifest grants state.
fn granted(guest: &mut GuestState) -> Result<(&mut StateBuffer, &Outside), Refusal> {
    let Some(grant) = &guest.capabilities.outside.grants.state else {
        return Err(Refusal::Denied(format!(
            "state needs {}: [allow] state = true",
            guest.manifest()
        )));
    };
    let buffer = guest
        .capabilities
        .state
        .get_or_insert_with(|| Box::new(StateBuffer::new(grant.clone())));
    Ok((buffer, &guest.capabilities.outside))
}

/// The entries that an attempt has read or changed.
pub(crate) struct StateBuffer {
    pub(super) grant: StateGrant,
    entries: BTreeMap<String, Entry>,
    /// Entries and bytes of the whole bucket at the last read.
    totals: (u64, u64),
    /// The size of all values that are kept here.
    bytes: usize,
    /// Reads from the store so far.
    reads: usize,
}

/// An entry that the run has read or changed.
struct Entry {
    found: Option<StateValue>,
    /// The run has seen the value: it must be unchanged when the run commits.
    read: bool,
    change: Option<StateChange>,
}

impl Entry {
    /// The size of the value after the run, in bytes; `None` for no entry.
    fn left(&self) -> Option<usize> {
        match &self.change {
            None => self.found.as_ref().map(|found| found.value.len()),
            Some(StateChange::Set(value)) => Some(value.len()),
            Some(StateChange::Delete) => None,
            Some(StateChange::Add(by)) => {
                let number = self
                    .found
                    .as_ref()
                    .and_then(|found| whole_number(Some(&found.value)))
                    .unwrap_or(0);
                Some(number.saturating_add(*by).to_string().len())
            }
        }
    }

    /// The size of the values that are kept here.
    fn kept(&self) -> usize {
        let change = match &self.change {
            Some(StateChange::Set(value)) => value.len(),
            _ => 0,
        };
        change + self.found.as_ref().map_or(0, |found| found.value.len())
    }
}

impl StateBuffer {
    pub(super) fn new(grant: StateGrant) -> Self {
        Self {
            grant,
            entries: BTreeMap::new(),
            totals: (0, 0),
            bytes: 0,
            reads: 0,
        }
    }

    /// The value of an entry, with the changes of this run.
    pub(super) async fn get(
        &mut self,
        key: &str,
        outside: &Outside,
    ) -> Result<Option<Vec<u8>>, Refusal> {
        let entry = self.entry(key, outside).await?;
        match &entry.change {
            Some(StateChange::Set(value)) => return Ok(Some(value.to_vec())),
            Some(StateChange::Delete) => return Ok(None),
            Some(StateChange::Add(_)) | None => {}
        }
        let sum = match &entry.change {
            Some(StateChange::Add(by)) => Some(sum(key, entry.found.as_ref(), *by)?),
            _ => None,
        };
        entry.read = true;
        Ok(match sum {
            Some(sum) => Some(sum.to_string().into_bytes()),
            None => entry.found.as_ref().map(|found| found.value.to_vec()),
        })
    }

    pub(super) async fn set(
        &mut self,
        key: &str,
        value: Vec<u8>,
        outside: &Outside,
    ) -> Result<(), Refusal> {
        if value.len() > STATE_VALUE_BYTES_MAX {
            // The key is not checked yet, and may have megabytes.
            let key = &key[..key.floor_char_boundary(STATE_KEY_BYTES_MAX)];
            return Err(Refusal::Limit(format!(
                "state entry {key:?} of {} bytes: expected at most {STATE_VALUE_BYTES_MAX}",
                value.len()
            )));
        }
        self.entry(key, outside).await?;
        self.change(key, StateChange::Set(Bytes::from(value)))
    }

    pub(super) async fn delete(&mut self, key: &str, outside: &Outside) -> Result<(), Refusal> {
        self.entry(key, outside).await?;
        self.change(key, StateChange::Delete)
    }

    /// Adds to an entry, and returns the sum.
    pub(super) async fn increment(
        &mut self,
        key: &str,
        by: i64,
        outside: &Outside,
    ) -> Result<i64, Refusal> {
        let entry = self.entry(key, outside).await?;
        let set = |number: i64| StateChange::Set(Bytes::from(number.to_string()));
        let (number, change) = match &entry.change {
            // The guest gets the sum, but the entry isn't marked as read, so concurrent increments don't conflict.
            None => (sum(key, entry.found.as_ref(), by)?, StateChange::Add(by)),
            Some(StateChange::Add(before)) => {
                let together = before.checked_add(by).ok_or_else(|| too_large(key))?;
                (
                    sum(key, entry.found.as_ref(), together)?,
                    StateChange::Add(together),
                )
            }
            Some(StateChange::Delete) => (by, set(by)),
            Some(StateChange::Set(value)) => {
                let number = added(key, value, by)?;
                (number, set(number))
            }
        };
        self.change(key, change)?;
        Ok(number)
    }

    /// Memory of the host that it uses, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The read versions to check and the changes to write when the run completes.
    pub(crate) fn into_effects(self) -> StateEffects {
        let StateGrant {
            bucket,
            entries_max,
            bytes_max,
        } = self.grant;
        let (reads, changes) = (Vec::new(), Vec::new());
        let mut effects = StateEffects {
            bucket,
            entries_max,
            bytes_max,
            reads,
            changes,
        };
        for (key, entry) in self.entries {
            if entry.read {
                effects
                    .reads
                    .push((key.clone(), entry.found.map_or(0, |found| found.version)));
            }
            if let Some(change) = entry.change {
                effects.changes.push((key, change));
            }
        }
        effects
    }

    /// An entry. It is read from the store at the first access.
    async fn entry(&mut self, key: &str, outside: &Outside) -> Result<&mut Entry, Refusal> {
        if !self.entries.contains_key(key) {
            self.check_key(key)?;
            let found = self.fetch(key, outside).await?;
            let entry = Entry {
                found,
                read: false,
                change: None,
            };
            if self.bytes + entry.kept() > STATE_BYTES_MAX {
                return Err(too_much());
            }
            self.bytes += entry.kept();
            self.entries.insert(key.to_owned(), entry);
        }
        match self.entries.get_mut(key) {
            Some(entry) => Ok(entry),
            None => Err(Refusal::Unavailable("the entry was lost".to_owned())),
        }
    }

    fn check_key(&self, key: &str) -> Result<(), Refusal> {
        if key.is_empty() || key.len() > STATE_KEY_BYTES_MAX || key.chars().any(char::is_control) {
            let shown: String = key.chars().take(60).collect();
            return Err(Refusal::Invalid(format!(
                "invalid state key {shown:?} of {} bytes: expected 1 to {STATE_KEY_BYTES_MAX} bytes of UTF-8 without control \
                 characters",
                key.len()
            )));
        }
        if self.entries.len() >= STATE_ENTRIES_MAX {
            return Err(Refusal::Limit(format!(
                "an attempt may read or change at most {STATE_ENTRIES_MAX} entries of state"
            )));
        }
        Ok(())
    }

    async fn fetch(&mut self, key: &str, outside: &Outside) -> Result<Option<StateValue>, Refusal> {
        let mut read = ReadEntry {
            bucket: &self.grant.bucket,
            key: [key.to_owned()],
            reads: &mut self.reads,
        };
        let StateFound {
            mut values,
            entries,
            bytes,
        } = outside.call(&mut read, ()).await?;
        self.totals = (entries, bytes);
        Ok(values.pop().flatten())
    }

    /// Keeps a change, unless the buffer or the bucket would exceed its limit.
    fn change(&mut self, key: &str, change: StateChange) -> Result<(), Refusal> {
        let (before, held) = (self.left(), self.bytes);
        let Some(former) = self.put(key, Some(change)) else {
            return Ok(());
        };
        let refusal = if self.bytes > STATE_BYTES_MAX {
            Some(too_much())
        } else {
            self.grown(before)
        };
        let Some(refusal) = refusal else {
            return Ok(());
        };
        self.put(key, former);
        debug_assert_eq!(self.bytes, held);
        Err(refusal)
    }

    /// Replaces the change of an entry and returns the one before; `None` when there is no such entry.
    fn put(&mut self, key: &str, change: Option<StateChange>) -> Option<Option<StateChange>> {
        let entry = self.entries.get_mut(key)?;
        let kept = entry.kept();
        let former = std::mem::replace(&mut entry.change, change);
        self.bytes = self.bytes - kept + entry.kept();
        Some(former)
    }

    /// A refusal if the bucket has grown from `before` and exceeds a limit. A bucket over its limit may still shrink.
    fn grown(&self, before: (u64, u64)) -> Option<Refusal> {
        let (now, bucket) = (self.left(), &self.grant.bucket);
        let over = |what: &str, before: u64, now: u64, max: u64| {
            (now > before && now > max).then(|| {
                Refusal::Limit(format!(
                    "the state {bucket} would have {now} {what}, and may have at most {max}"
                ))
            })
        };
        over("entries", before.0, now.0, self.grant.entries_max)
            .or_else(|| over("bytes", before.1, now.1, self.grant.bytes_max))
    }

    /// Entries and bytes of the whole bucket after this run, as far as that is known.
    fn left(&self) -> (u64, u64) {
        let (mut entries, mut bytes) = (self.totals.0 as i64, self.totals.1 as i64);
        for (key, entry) in self
            .entries
            .iter()
            .filter(|(_, entry)| entry.change.is_some())
        {
            let size = |value: Option<usize>| value.map_or(0, |value| (key.len() + value) as i64);
            let found = entry.found.as_ref().map(|found| found.value.len());
            let left = entry.left();
            entries += i64::from(left.is_some()) - i64::from(found.is_some());
            bytes += size(left) - size(found);
        }
        (entries.max(0) as u64, bytes.max(0) as u64)
    }
}

fn sum(key: &str, found: Option<&StateValue>, by: i64) -> Result<i64, Refusal> {
    match found {
        Some(found) => added(key, &found.value, by),
        None => Ok(by),
    }
}

fn added(key: &str, value: &[u8], by: i64) -> Result<i64, Refusal> {
    let Some(number) = whole_number(Some(value)) else {
        let head = String::from_utf8_lossy(&value[..value.len().min(40)]).into_owned();
        return Err(Refusal::Invalid(format!(
            "state entry {key:?} is {head:?}: expected a whole number of 64 bits in decimal digits"
        )));
    };
    number.checked_add(by).ok_or_else(|| too_large(key))
}

fn too_large(key: &str) -> Refusal {
    Refusal::Invalid(format!("state entry {key:?} would not fit into 64 bits"))
}

fn too_much() -> Refusal {
    Refusal::Limit(format!(
        "an attempt may read and change at most {STATE_BYTES_MAX} bytes of state"
    ))
}
