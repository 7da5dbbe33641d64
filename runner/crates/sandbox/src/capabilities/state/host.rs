//! The host functions of state. Entries are read on demand, changed in memory, and committed when the attempt completes.
//!
//! An increment is not a read: any number of jobs may add to one entry at the same time. The value that it returns is
//! only approximate.

use std::collections::BTreeMap;

use bytes::Bytes;
use hourhand_core::effects::{
    STATE_BYTES_MAX, STATE_ENTRIES_MAX, STATE_KEY_BYTES_MAX, STATE_VALUE_BYTES_MAX, StateChange,
    StateEffects, StateSnapshot, StateValue, whole_number,
};

use super::grant::StateGrant;
use super::read::ReadStateCall;
use crate::attempt::bindings::hourhand::job::types::Refusal;
use crate::attempt::guest::GuestInstanceData;
use crate::capabilities::HostLinkers;
use crate::capabilities::gateway::RecordReplayGateway;

/// How much of an invalid key or value an error message quotes.
const KEY_CHARS_SHOWN: usize = 60;
const VALUE_BYTES_SHOWN: usize = 40;

pub(crate) fn link(linkers: &mut HostLinkers) -> wasmtime::Result<()> {
    linkers.add("state", "get", get)?;
    linkers.add("state", "set", set)?;
    linkers.add("state", "delete", delete)?;
    linkers.add("state", "increment", increment)
}

async fn get(guest: &mut GuestInstanceData, (key,): (String,)) -> Result<Option<Vec<u8>>, Refusal> {
    let (buffer, gateway) = granted_buffer(guest)?;
    buffer.get(&key, gateway).await
}

async fn set(
    guest: &mut GuestInstanceData,
    (key, value): (String, Vec<u8>),
) -> Result<(), Refusal> {
    guest.log.scrubber().learn_hidden_values(&value);

    let (buffer, gateway) = granted_buffer(guest)?;
    buffer.set(&key, value, gateway).await
}

async fn delete(guest: &mut GuestInstanceData, (key,): (String,)) -> Result<(), Refusal> {
    let (buffer, gateway) = granted_buffer(guest)?;
    buffer.delete(&key, gateway).await
}

async fn increment(
    guest: &mut GuestInstanceData,
    (key, amount): (String, i64),
) -> Result<i64, Refusal> {
    let (buffer, gateway) = granted_buffer(guest)?;
    buffer.increment(&key, amount, gateway).await
}

/// The attempt's buffer, if its manifest grants state.
fn granted_buffer(
    guest: &mut GuestInstanceData,
) -> Result<(&mut HandlerStateBuffer, &RecordReplayGateway), Refusal> {
    let Some(grant) = &guest.capabilities.gateway.grants.state else {
        return Err(Refusal::Denied(format!(
            "state needs {}: [allow] state = true",
            guest.manifest_file()
        )));
    };

    let buffer = guest
        .capabilities
        .state
        .get_or_insert_with(|| Box::new(HandlerStateBuffer::new(grant.clone())));
    Ok((buffer, &guest.capabilities.gateway))
}

/// The entries that an attempt has read or changed.
pub(crate) struct HandlerStateBuffer {
    pub(super) grant: StateGrant,
    entries: BTreeMap<String, BufferedStateEntry>,
    /// The size of the whole bucket at the last read.
    bucket_size: StateBucketUsage,
    /// The size of all values that are kept here.
    bytes: usize,
    /// Reads from the store so far.
    reads: usize,
}

#[derive(Clone, Copy, Default)]
struct StateBucketUsage {
    entries: u64,
    bytes: u64,
}

/// An entry that the attempt has read or changed.
struct BufferedStateEntry {
    stored: Option<StateValue>,
    /// The attempt has seen the value: it must be unchanged when the attempt commits.
    was_read: bool,
    change: Option<StateChange>,
}

impl BufferedStateEntry {
    /// The size of the value after the attempt, in bytes; `None` for no entry.
    fn final_value_bytes(&self) -> Option<usize> {
        match &self.change {
            None => self.stored.as_ref().map(|stored| stored.value.len()),
            Some(StateChange::Set(value)) => Some(value.len()),
            Some(StateChange::Delete) => None,
            Some(StateChange::Add(amount)) => {
                let number = self
                    .stored
                    .as_ref()
                    .and_then(|stored| whole_number(Some(&stored.value)))
                    .unwrap_or(0);
                Some(number.saturating_add(*amount).to_string().len())
            }
        }
    }

    /// The size of the values that are kept here.
    fn buffered_bytes(&self) -> usize {
        let change = match &self.change {
            Some(StateChange::Set(value)) => value.len(),
            _ => 0,
        };
        change + self.stored.as_ref().map_or(0, |stored| stored.value.len())
    }
}

impl HandlerStateBuffer {
    pub(super) fn new(grant: StateGrant) -> Self {
        Self {
            grant,
            entries: BTreeMap::new(),
            bucket_size: StateBucketUsage::default(),
            bytes: 0,
            reads: 0,
        }
    }

    /// The value of an entry, with the changes of this attempt.
    pub(super) async fn get(
        &mut self,
        key: &str,
        gateway: &RecordReplayGateway,
    ) -> Result<Option<Vec<u8>>, Refusal> {
        let entry = self.load_entry(key, gateway).await?;
        let value = match &entry.change {
            // These don't depend on the stored value, so they don't count as a read.
            Some(StateChange::Set(value)) => return Ok(Some(value.to_vec())),
            Some(StateChange::Delete) => return Ok(None),
            Some(StateChange::Add(amount)) => {
                let number = add_to_stored(key, entry.stored.as_ref(), *amount)?;
                Some(number.to_string().into_bytes())
            }
            None => entry.stored.as_ref().map(|stored| stored.value.to_vec()),
        };

        entry.was_read = true;
        Ok(value)
    }

    pub(super) async fn set(
        &mut self,
        key: &str,
        value: Vec<u8>,
        gateway: &RecordReplayGateway,
    ) -> Result<(), Refusal> {
        if value.len() > STATE_VALUE_BYTES_MAX {
            // The key is not checked yet, and may have megabytes.
            let key = &key[..key.floor_char_boundary(STATE_KEY_BYTES_MAX)];
            return Err(Refusal::Limit(format!(
                "state entry {key:?} of {} bytes: expected at most {STATE_VALUE_BYTES_MAX}",
                value.len()
            )));
        }

        self.load_entry(key, gateway).await?;
        self.apply_change(key, StateChange::Set(Bytes::from(value)))
    }

    pub(super) async fn delete(
        &mut self,
        key: &str,
        gateway: &RecordReplayGateway,
    ) -> Result<(), Refusal> {
        self.load_entry(key, gateway).await?;
        self.apply_change(key, StateChange::Delete)
    }

    /// Adds to an entry, and returns the sum.
    pub(super) async fn increment(
        &mut self,
        key: &str,
        amount: i64,
        gateway: &RecordReplayGateway,
    ) -> Result<i64, Refusal> {
        let entry = self.load_entry(key, gateway).await?;
        let set = |number: i64| StateChange::Set(Bytes::from(number.to_string()));
        let (number, change) = match &entry.change {
            // The guest gets the sum, but the entry isn't marked as read, so concurrent increments don't conflict.
            None => (
                add_to_stored(key, entry.stored.as_ref(), amount)?,
                StateChange::Add(amount),
            ),
            Some(StateChange::Add(before)) => {
                let total_amount = before
                    .checked_add(amount)
                    .ok_or_else(|| overflow_refusal(key))?;
                let number = add_to_stored(key, entry.stored.as_ref(), total_amount)?;
                (number, StateChange::Add(total_amount))
            }
            Some(StateChange::Delete) => (amount, set(amount)),
            Some(StateChange::Set(value)) => {
                let number = add_to_value(key, value, amount)?;
                (number, set(number))
            }
        };

        self.apply_change(key, change)?;
        Ok(number)
    }

    /// Memory of the host that it uses, in bytes.
    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    /// The read versions to check and the changes to write when the attempt completes.
    pub(crate) fn into_effects(self) -> StateEffects {
        let mut reads = Vec::new();
        let mut changes = Vec::new();
        for (key, entry) in self.entries {
            if entry.was_read {
                let version = entry.stored.map_or(0, |stored| stored.version);
                reads.push((key.clone(), version));
            }
            if let Some(change) = entry.change {
                changes.push((key, change));
            }
        }

        StateEffects {
            bucket: self.grant.bucket,
            entries_max: self.grant.entries_max,
            bytes_max: self.grant.bytes_max,
            reads,
            changes,
            keeps_lease_on_conflict: false,
        }
    }

    /// An entry. It is read from the store at the first access.
    async fn load_entry(
        &mut self,
        key: &str,
        gateway: &RecordReplayGateway,
    ) -> Result<&mut BufferedStateEntry, Refusal> {
        if !self.entries.contains_key(key) {
            self.check_key(key)?;
            let stored = self.fetch(key, gateway).await?;
            let entry = BufferedStateEntry {
                stored,
                was_read: false,
                change: None,
            };

            if self.bytes + entry.buffered_bytes() > STATE_BYTES_MAX {
                return Err(buffer_full_refusal());
            }
            self.bytes += entry.buffered_bytes();
            self.entries.insert(key.to_owned(), entry);
        }

        match self.entries.get_mut(key) {
            Some(entry) => Ok(entry),
            None => Err(Refusal::Unavailable("the entry was lost".to_owned())),
        }
    }

    fn check_key(&self, key: &str) -> Result<(), Refusal> {
        if key.is_empty() || key.len() > STATE_KEY_BYTES_MAX || key.chars().any(char::is_control) {
            let shown: String = key.chars().take(KEY_CHARS_SHOWN).collect();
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

    async fn fetch(
        &mut self,
        key: &str,
        gateway: &RecordReplayGateway,
    ) -> Result<Option<StateValue>, Refusal> {
        let mut read = ReadStateCall {
            bucket: &self.grant.bucket,
            key: [key.to_owned()],
            reads: &mut self.reads,
        };
        let StateSnapshot {
            mut values,
            entries,
            bytes,
        } = gateway.call(&mut read, ()).await?;

        self.bucket_size = StateBucketUsage { entries, bytes };
        Ok(values.pop().flatten())
    }

    /// Keeps a change, unless the buffer or the bucket would exceed its limit.
    fn apply_change(&mut self, key: &str, change: StateChange) -> Result<(), Refusal> {
        let size_before = self.final_bucket_size();
        let bytes_before = self.bytes;
        let previous = self.replace_change(key, Some(change));

        let checked = if self.bytes > STATE_BYTES_MAX {
            Err(buffer_full_refusal())
        } else {
            self.check_growth(size_before)
        };

        if checked.is_err() {
            self.replace_change(key, previous);
            debug_assert_eq!(self.bytes, bytes_before);
        }
        checked
    }

    /// Replaces the change of a loaded entry, and returns its previous change.
    fn replace_change(&mut self, key: &str, change: Option<StateChange>) -> Option<StateChange> {
        let entry = self.entries.get_mut(key)?;
        let bytes_before = entry.buffered_bytes();
        let previous = std::mem::replace(&mut entry.change, change);
        self.bytes = self.bytes - bytes_before + entry.buffered_bytes();
        previous
    }

    /// Refuses a bucket that has grown from `before` and exceeds a limit. A bucket over its limit may
    /// still shrink.
    fn check_growth(&self, before: StateBucketUsage) -> Result<(), Refusal> {
        let bucket = &self.grant.bucket;
        let check = |unit: &str, before: u64, after: u64, max: u64| {
            if after > before && after > max {
                return Err(Refusal::Limit(format!(
                    "the state {bucket} would have {after} {unit}, and may have at most {max} (`{unit}` in [allow.state])"
                )));
            }
            Ok(())
        };

        let after = self.final_bucket_size();
        check(
            "entries",
            before.entries,
            after.entries,
            self.grant.entries_max,
        )?;
        check("bytes", before.bytes, after.bytes, self.grant.bytes_max)
    }

    /// The size of the whole bucket after this attempt, as far as that is known.
    fn final_bucket_size(&self) -> StateBucketUsage {
        let mut entries = self.bucket_size.entries as i64;
        let mut bytes = self.bucket_size.bytes as i64;

        for (key, entry) in &self.entries {
            if entry.change.is_none() {
                continue;
            }

            let with_key =
                |value: Option<usize>| value.map_or(0, |value| (key.len() + value) as i64);
            let old_bytes = entry.stored.as_ref().map(|stored| stored.value.len());
            let new_bytes = entry.final_value_bytes();
            entries += i64::from(new_bytes.is_some()) - i64::from(old_bytes.is_some());
            bytes += with_key(new_bytes) - with_key(old_bytes);
        }

        StateBucketUsage {
            entries: entries.max(0) as u64,
            bytes: bytes.max(0) as u64,
        }
    }
}

fn add_to_stored(key: &str, stored: Option<&StateValue>, amount: i64) -> Result<i64, Refusal> {
    match stored {
        Some(stored) => add_to_value(key, &stored.value, amount),
        None => Ok(amount),
    }
}

fn add_to_value(key: &str, value: &[u8], amount: i64) -> Result<i64, Refusal> {
    let Some(number) = whole_number(Some(value)) else {
        let head = String::from_utf8_lossy(&value[..value.len().min(VALUE_BYTES_SHOWN)]);
        return Err(Refusal::Invalid(format!(
            "state entry {key:?} is {head:?}: expected a whole number of 64 bits in decimal digits"
        )));
    };
    number
        .checked_add(amount)
        .ok_or_else(|| overflow_refusal(key))
}

fn overflow_refusal(key: &str) -> Refusal {
    Refusal::Invalid(format!("state entry {key:?} would not fit into 64 bits"))
}

fn buffer_full_refusal() -> Refusal {
    Refusal::Limit(format!(
        "an attempt may read and change at most {STATE_BYTES_MAX} bytes of state"
    ))
}
