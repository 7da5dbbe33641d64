//! Checks that every entry of state can be read, and that each bucket is listed with its size.

use std::collections::{BTreeMap, BTreeSet};

use hourhand_core::names::Name;
use hourhand_store::StoreError;
use redis::Pipeline;
use redis::aio::MultiplexedConnection;

use super::counters::{WATCH_RETRY_DELAY, WATCH_TRIES, warn_not_counted};
use super::{DoctorRun, STEP_ITEMS};
use crate::format::reply::into_text;
use crate::format::scan::{SCAN_START, parse_scan_reply, scan_command};
use crate::records::state::parse_state_value;

/// Entries in one step. Each may be large.
const ENTRIES_PER_STEP: usize = 50;

/// The data about a bucket in the keys `holdings` and `buckets`.
struct StateBucketMetadata {
    /// In the format of [`ScannedStateBucket::size_text`].
    size_text: String,
    is_listed: bool,
}

/// Sizes of a bucket's entries.
#[derive(Default)]
struct ScannedStateBucket {
    /// Bytes of key and value, by key: HSCAN may return one twice.
    sizes: BTreeMap<String, u64>,
    version_max: u64,
    /// Fields and values that cannot be read.
    unreadable: Vec<(Vec<u8>, Vec<u8>)>,
}

impl ScannedStateBucket {
    /// The bucket's size as the store keeps it; empty for an empty bucket.
    fn size_text(&self) -> String {
        match self.sizes.len() {
            0 => String::new(),
            entries => format!("{entries} {}", self.sizes.values().sum::<u64>()),
        }
    }
}

impl DoctorRun<'_> {
    pub(super) async fn check_state(&mut self) -> Result<(), StoreError> {
        let mut connection = self.store.connection.open_dedicated().await?;
        let mut buckets: BTreeSet<String> = self.buckets.iter().map(Name::to_string).collect();

        for (command, name) in [("HSCAN", "holdings"), ("ZSCAN", "buckets")] {
            let mut cursor = Some(SCAN_START.to_owned());
            while let Some(from) = cursor {
                let cmd = scan_command(command, &self.global_key(name), &from, STEP_ITEMS);
                let (next, mut items) =
                    parse_scan_reply(self.run_on(&mut connection, &cmd).await?)?;
                while !items.is_empty() {
                    buckets.insert(items.next_text()?);
                    items.next_value()?;
                }
                cursor = next;
            }
        }

        for bucket in buckets {
            self.check_bucket(&mut connection, &bucket).await?;
        }
        Ok(())
    }

    async fn check_bucket(
        &mut self,
        connection: &mut MultiplexedConnection,
        bucket: &str,
    ) -> Result<(), StoreError> {
        let key = self.store.keys.state_named(bucket);

        for _ in 0..WATCH_TRIES {
            self.run_on(connection, redis::cmd("WATCH").arg(&key))
                .await?;
            let scanned = self.scan_bucket(connection, &key).await?;
            let metadata = self.read_bucket_metadata(connection, bucket).await?;

            let mut changes = redis::pipe();
            if self.repair {
                self.add_bucket_repair_commands(&mut changes, bucket, &scanned, &metadata);
            }
            if self.commit_if_unchanged(connection, changes).await? {
                self.sequence_max = self.sequence_max.max(scanned.version_max);
                return self.report_bucket_faults(bucket, &scanned, &metadata);
            }

            tokio::time::sleep(WATCH_RETRY_DELAY).await;
        }

        warn_not_counted("state");
        Ok(())
    }

    async fn scan_bucket(
        &self,
        connection: &mut MultiplexedConnection,
        key: &str,
    ) -> Result<ScannedStateBucket, StoreError> {
        let mut entries = ScannedStateBucket::default();
        let mut cursor = Some(SCAN_START.to_owned());

        while let Some(from) = cursor {
            let cmd = scan_command("HSCAN", key, &from, ENTRIES_PER_STEP);
            let (next, mut items) = parse_scan_reply(self.run_on(connection, &cmd).await?)?;
            while !items.is_empty() {
                let field = items.next_bytes()?;
                let value = items.next_bytes()?;

                match (std::str::from_utf8(&field), parse_state_value(&value)) {
                    (Ok(field), Some(entry)) => {
                        let bytes = (field.len() + entry.value.len()) as u64;
                        entries.sizes.insert(field.to_owned(), bytes);
                        entries.version_max = entries.version_max.max(entry.version);
                    }
                    _ => entries.unreadable.push((field.to_vec(), value.to_vec())),
                }
            }
            cursor = next;
        }
        Ok(entries)
    }

    async fn read_bucket_metadata(
        &self,
        connection: &mut MultiplexedConnection,
        bucket: &str,
    ) -> Result<StateBucketMetadata, StoreError> {
        let mut get_size = redis::cmd("HGET");
        get_size.arg(self.global_key("holdings")).arg(bucket);
        let size = self.run_on(connection, &get_size).await?;

        let mut get_score = redis::cmd("ZSCORE");
        get_score.arg(self.global_key("buckets")).arg(bucket);
        let score = self.run_on(connection, &get_score).await?;

        Ok(StateBucketMetadata {
            size_text: into_text(size)?,
            is_listed: !into_text(score)?.is_empty(),
        })
    }

    /// Adds the commands that quarantine unreadable entries and correct the bucket's metadata.
    fn add_bucket_repair_commands(
        &self,
        pipe: &mut Pipeline,
        bucket: &str,
        scanned: &ScannedStateBucket,
        metadata: &StateBucketMetadata,
    ) {
        for (field, value) in &scanned.unreadable {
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
            pipe.cmd("HDEL")
                .arg(self.global_key("holdings"))
                .arg(bucket);
            pipe.cmd("ZREM").arg(self.global_key("buckets")).arg(bucket);
        } else if metadata.size_text != scanned.size_text() || !metadata.is_listed {
            pipe.cmd("HSET")
                .arg(self.global_key("holdings"))
                .arg(bucket)
                .arg(scanned.size_text());
            pipe.cmd("ZADD")
                .arg(self.global_key("buckets"))
                .arg(0)
                .arg(bucket);
        }
    }

    fn report_bucket_faults(
        &mut self,
        bucket: &str,
        scanned: &ScannedStateBucket,
        metadata: &StateBucketMetadata,
    ) -> Result<(), StoreError> {
        for (field, _) in &scanned.unreadable {
            let place = format!(
                "entry {:?} of bucket {bucket}",
                String::from_utf8_lossy(field)
            );
            let repaired = self.repair.then(|| "quarantined".to_owned());
            self.report("bad-state", place, "it cannot be read", repaired)?;
        }

        let stored = &metadata.size_text;
        let actual = scanned.size_text();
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
        self.report("counter", format!("holdings {bucket}"), message, repaired)
    }
}
