//! The model's effects: the child jobs and the changes of state that are committed with a settlement.

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use hourhand_core::effects::{
    HandlerEffects, StateBucketSummary, StateChange, StateEffects, StateSnapshot, whole_number,
};
use hourhand_core::names::Name;
use hourhand_core::outcome::Outcome;
use hourhand_store::Settlement;

use super::coverage::StoreRule;
use super::enqueue::first_due;
use super::state::StoreModel;
use super::window::TimeWindow;

/// An entry of a bucket.
#[derive(Debug, Clone)]
pub(super) struct ModelStateEntry {
    pub(super) value: Bytes,
    /// `None` until it was read.
    pub(super) version: Option<u64>,
}

/// The effects that are written with a settlement.
pub(super) fn effects_to_commit(settlement: &Settlement) -> Option<&HandlerEffects> {
    let effects = settlement.effects.as_deref()?;
    let can_commit = matches!(
        settlement.outcome,
        Outcome::Completed { .. } | Outcome::Step { .. }
    );

    (can_commit && !effects.is_empty()).then_some(effects)
}

/// The entries of a bucket, and the bytes of their keys and values.
fn size(entries: &BTreeMap<String, ModelStateEntry>) -> (u64, u64) {
    let bytes: usize = entries
        .iter()
        .map(|(key, entry)| key.len() + entry.value.len())
        .sum();
    (entries.len() as u64, bytes as u64)
}

impl StoreModel {
    /// Writes the effects of the job with the record `parent`. Returns the skipped jobs; `None` after a conflict.
    pub(super) fn commit(
        &mut self,
        parent: u64,
        effects: &HandlerEffects,
        now: TimeWindow,
    ) -> Option<Vec<String>> {
        let values = match &effects.state {
            Some(state) => self.new_values(state)?,
            None => Vec::new(),
        };

        let mut skipped = Vec::new();
        for child in &effects.children {
            let Some(id) = &child.id else { continue };
            let key = (child.queue.clone(), id.clone());

            // No child has the id of a finished job: whether that is remembered depends on the exact moment.
            if self.jobs.contains_key(&key) && !self.has_freed_id(child, &key, now) {
                skipped.push(format!("{}/{id}", child.queue));
                continue;
            }

            self.coverage
                .add_if(self.jobs.contains_key(&key), StoreRule::ChildTakesId);
            self.create(child, id, first_due(child, now), now);
            self.jobs
                .entry(key)
                .and_modify(|job| job.follows.retain(|record| *record != parent));
        }

        if let Some(state) = &effects.state {
            for ((key, _), value) in state.changes.iter().zip(values) {
                self.write_entry(&state.bucket, key, value, None);
            }
        }
        Some(skipped)
    }

    /// The new values, in the order of the changes; `None` for a conflict.
    fn new_values(&self, state: &StateEffects) -> Option<Vec<Option<Bytes>>> {
        let found = |key: &String| {
            self.buckets
                .get(&state.bucket)
                .and_then(|bucket| bucket.get(key))
        };

        for (key, version) in &state.reads {
            let is_unchanged = match found(key) {
                None => *version == 0,
                // An entry that was never read is newer than any known version.
                Some(entry) => entry.version == Some(*version),
            };
            if !is_unchanged {
                return None;
            }
        }

        let mut values = Vec::new();
        for (key, change) in &state.changes {
            let value = match change {
                StateChange::Set(value) => Some(value.clone()),
                StateChange::Delete => None,
                StateChange::Add(amount) => {
                    let before = whole_number(found(key).map(|entry| &entry.value[..]))?;
                    let sum = before.checked_add(*amount)?;
                    Some(sum.to_string().into())
                }
            };
            values.push(value);
        }

        self.fits_in_bucket(state, &values).then_some(values)
    }

    /// A bucket that is over its limits need not shrink, but may not grow.
    fn fits_in_bucket(&self, state: &StateEffects, values: &[Option<Bytes>]) -> bool {
        let mut bucket = self.buckets.get(&state.bucket).cloned().unwrap_or_default();
        let (entries_before, bytes_before) = size(&bucket);

        for ((key, _), value) in state.changes.iter().zip(values) {
            match value.clone() {
                Some(value) => bucket.insert(
                    key.clone(),
                    ModelStateEntry {
                        value,
                        version: None,
                    },
                ),
                None => bucket.remove(key),
            };
        }

        let (entries, bytes) = size(&bucket);
        entries <= entries_before.max(state.entries_max)
            && bytes <= bytes_before.max(state.bytes_max)
    }

    fn write_entry(
        &mut self,
        bucket: &Name,
        key: &str,
        value: Option<Bytes>,
        version: Option<u64>,
    ) {
        let entries = self.buckets.entry(bucket.clone()).or_default();
        match value {
            Some(value) => entries.insert(key.to_owned(), ModelStateEntry { value, version }),
            None => entries.remove(key),
        };

        if entries.is_empty() {
            self.buckets.remove(bucket);
        }
    }

    pub(super) fn read_state(
        &mut self,
        bucket: &Name,
        keys: &[String],
        found: &StateSnapshot,
    ) -> Result<()> {
        let (entries, bytes) = self.bucket_size(bucket);
        ensure!(
            (found.entries, found.bytes) == (entries, bytes),
            "{found:?}, expected {entries}, {bytes}"
        );
        ensure!(
            found.values.len() == keys.len(),
            "{} values",
            found.values.len()
        );

        for (key, found) in keys.iter().zip(&found.values) {
            let entry = self
                .buckets
                .get(bucket)
                .and_then(|entries| entries.get(key));

            match (entry.cloned(), found) {
                (None, None) => {}
                (Some(entry), Some(found)) if entry.value == found.value => match entry.version {
                    Some(version) => {
                        ensure!(
                            version == found.version,
                            "{key} has version {}",
                            found.version
                        );
                    }
                    None => {
                        self.record_version(bucket, key, found.version)?;
                        self.write_entry(bucket, key, Some(entry.value), Some(found.version));
                    }
                },
                (entry, found) => anyhow::bail!("{key} is {found:?}, expected {entry:?}"),
            }
        }
        Ok(())
    }

    /// Records an entry's version, which must be higher than all earlier versions of its key.
    fn record_version(&mut self, bucket: &Name, key: &str, version: u64) -> Result<()> {
        let last = self
            .versions
            .entry((bucket.clone(), key.to_owned()))
            .or_default();
        ensure!(
            version > *last,
            "version {version} of {key} came after {last}"
        );

        *last = version;
        Ok(())
    }

    pub(super) fn set_state(
        &mut self,
        bucket: &Name,
        key: &str,
        value: &Bytes,
        version: u64,
    ) -> Result<()> {
        self.record_version(bucket, key, version)
            .context("a change")?;
        self.write_entry(bucket, key, Some(value.clone()), Some(version));
        Ok(())
    }

    pub(super) fn delete_state(&mut self, bucket: &Name, key: &str, deleted: bool) -> Result<()> {
        let exists = self
            .buckets
            .get(bucket)
            .is_some_and(|entries| entries.contains_key(key));
        ensure!(deleted == exists, "deleted is {deleted}");
        self.write_entry(bucket, key, None, None);
        Ok(())
    }

    pub(super) fn empty_bucket(&mut self, bucket: &Name, deleted: u64, more: bool) -> Result<()> {
        let (entries, _) = self.bucket_size(bucket);
        ensure!(
            (deleted, more) == (entries, false),
            "{deleted} and {more}, expected {entries}"
        );
        self.buckets.remove(bucket);
        Ok(())
    }

    fn bucket_size(&self, bucket: &Name) -> (u64, u64) {
        self.buckets.get(bucket).map_or((0, 0), size)
    }

    /// Compares the buckets with entries.
    pub(super) fn check_buckets(&self, observed: &[StateBucketSummary]) -> Result<()> {
        let actual: Vec<_> = observed
            .iter()
            .map(|observed| (&observed.bucket, (observed.entries, observed.bytes)))
            .collect();
        let expected: Vec<_> = self
            .buckets
            .keys()
            .map(|bucket| (bucket, self.bucket_size(bucket)))
            .collect();

        ensure!(
            actual == expected,
            "the buckets are {actual:?}, expected {expected:?}"
        );
        Ok(())
    }
}
