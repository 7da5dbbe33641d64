//! Checks that every entry of state can be read, and that each bucket is listed with its size.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::names::Name;
use hourhand_store::StoreError;
use redis::Pipeline;
use redis::aio::MultiplexedConnection;

use super::counters::{PAUSE, TRIES, uncounted};
use super::{Doctor, STEP};
use crate::format::reply::text;
use crate::format::scan::{SCAN_START, scan_command, step_of};
use crate::records::state::read_value;

/// Entries in one step. Each may be large.
const ENTRIES: usize = 50;

/// The data about a bucket in the keys `holdings` and `buckets`.
struct StateBucketMetadata {
    /// In the format of [`Entries::holding`].
    size_text: String,
    is_listed: bool,
}

/// Sizes of a bucket's entries.
#[derive(Default)]
struct Entries {
    /// Bytes of key and value, by key: HSCAN may return one twice.
    sizes: BTreeMap<String, u64>,
    version_max: u64,
    /// Fields and values that cannot be read.
    bad: Vec<(Vec<u8>, Vec<u8>)>,
}

impl Entries {
    /// The bucket's size as the store keeps it; empty for an empty bucket.
    fn holding(&self) -> String {
        match self.sizes.len() {
            0 => String::new(),
            entries => format!("{entries} {}", self.sizes.values().sum::<u64>()),
        }
    }
}

impl Doctor<'_> {
    pub(super) async fn look_at_state(&mut self) -> Result<(), StoreError> {
        let mut connection = self.store.connection.apart().await?;
        let mut buckets: BTreeSet<String> = self.buckets.iter().map(Name::to_string).collect();

        for (command, name) in [("HSCAN", "holdings"), ("ZSCAN", "buckets")] {
            let mut cursor = Some(SCAN_START.to_owned());
            while let Some(from) = cursor {
                let cmd = scan_command(command, &self.key(name), &from, STEP);
                let (next, mut items) = step_of(self.call(&mut connection, &cmd).await?)?;
                while !items.is_empty() {
                    buckets.insert(items.text()?);
                    items.value()?;
                }
                cursor = next;
            }
        }

        for bucket in buckets {
            self.look_at_bucket(&mut connection, &bucket).await?;
        }
        Ok(())
    }

    async fn look_at_bucket(
        &mut self,
        connection: &mut MultiplexedConnection,
        bucket: &str,
    ) -> Result<(), StoreError> {
        let key = self.store.keys.state_named(bucket);

        for _ in 0..TRIES {
            self.call(connection, redis::cmd("WATCH").arg(&key)).await?;
            let scanned = self.entries_of(connection, &key).await?;
            let metadata = self.told_of(connection, bucket).await?;

            let mut changes = redis::pipe();
            if self.repair {
                self.mend_bucket(&mut changes, bucket, &scanned, &metadata);
            }
            if self.commit(connection, changes).await? {
                self.order_max = self.order_max.max(scanned.version_max);
                return self.tell_of_bucket(bucket, &scanned, &metadata);
            }

            tokio::time::sleep(PAUSE).await;
        }

        uncounted("state");
        Ok(())
    }

    async fn entries_of(
        &self,
        connection: &mut MultiplexedConnection,
        key: &str,
    ) -> Result<Entries, StoreError> {
        let mut entries = Entries::default();
        let mut cursor = Some(SCAN_START.to_owned());

        while let Some(from) = cursor {
            let cmd = scan_command("HSCAN", key, &from, ENTRIES);
            let (next, mut items) = step_of(self.call(connection, &cmd).await?)?;
            while !items.is_empty() {
                let field = items.bytes()?;
                let value = items.bytes()?;

                match (std::str::from_utf8(&field), read_value(&value)) {
                    (Ok(field), Some(entry)) => {
                        let bytes = (field.len() + entry.value.len()) as u64;
                        entries.sizes.insert(field.to_owned(), bytes);
                        entries.version_max = entries.version_max.max(entry.version);
                    }
                    _ => entries.bad.push((field.to_vec(), value.to_vec())),
                }
            }
            cursor = next;
        }
        Ok(entries)
    }

    async fn told_of(
        &self,
        connection: &mut MultiplexedConnection,
        bucket: &str,
    ) -> Result<StateBucketMetadata, StoreError> {
        let mut get_size = redis::cmd("HGET");
        get_size.arg(self.key("holdings")).arg(bucket);
        let size = self.call(connection, &get_size).await?;

        let mut get_score = redis::cmd("ZSCORE");
        get_score.arg(self.key("buckets")).arg(bucket);
        let score = self.call(connection, &get_score).await?;

        Ok(StateBucketMetadata {
            size_text: text(size)?,
            is_listed: !text(score)?.is_empty(),
        })
    }

    /// Adds the commands that quarantine unreadable entries and correct the bucket's metadata.
    fn mend_bucket(
        &self,
        pipe: &mut Pipeline,
        bucket: &str,
        scanned: &Entries,
        metadata: &StateBucketMetadata,
    ) {
        for (field, value) in &scanned.bad {
            let mut quarantine_field = format!("state {bucket} ").into_bytes();
            quarantine_field.extend_from_slice(field);
            pipe.cmd("HSET")
                .arg(self.store.keys.quarantine())
                .arg(quarantine_field)
                .arg(value);
            pipe.cmd("HDEL")
                .arg(self.store.keys.state_named(bucket))
                .arg(field);
        }

        if scanned.sizes.is_empty() {
            pipe.cmd("HDEL").arg(self.key("holdings")).arg(bucket);
            pipe.cmd("ZREM").arg(self.key("buckets")).arg(bucket);
        } else if metadata.size_text != scanned.holding() || !metadata.is_listed {
            pipe.cmd("HSET")
                .arg(self.key("holdings"))
                .arg(bucket)
                .arg(scanned.holding());
            pipe.cmd("ZADD").arg(self.key("buckets")).arg(0).arg(bucket);
        }
    }

    fn tell_of_bucket(
        &mut self,
        bucket: &str,
        scanned: &Entries,
        metadata: &StateBucketMetadata,
    ) -> Result<(), StoreError> {
        for (field, _) in &scanned.bad {
            let place = format!(
                "entry {:?} of bucket {bucket}",
                String::from_utf8_lossy(field)
            );
            let repaired = self.repair.then(|| "quarantined".to_owned());
            self.add("bad-state", place, "it cannot be read", repaired)?;
        }

        let stored = &metadata.size_text;
        let actual = scanned.holding();
        let should_be_listed = !actual.is_empty();
        if *stored == actual && metadata.is_listed == should_be_listed {
            return Ok(());
        }

        let listed = if metadata.is_listed {
            "listed"
        } else {
            "not listed"
        };
        let message =
            format!("{stored:?} (entries, bytes), and {listed}: the correct value is {actual:?}");
        let repaired = self.repair.then(|| format!("set to {actual:?}"));
        self.add("counter", format!("holdings {bucket}"), message, repaired)
    }
}
