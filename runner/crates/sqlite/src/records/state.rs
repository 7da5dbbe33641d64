//! State of handlers: the entries of buckets, and the size of each bucket.

use async_trait::async_trait;
use hourhand_core::effects::{
    StateBucketSummary, StateEffects, StateEntry, StateSnapshot, StateValue,
};
use hourhand_core::names::Name;
use hourhand_store::checks::{check_state_entry, check_state_keys};
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::{HandlerStateStore, Page, StoreError};

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::disk::check_free_space;
use crate::file::tx::{Tx, last_of_full_page};
use crate::work::commit::commit_state;

/// Buckets of a page.
const PAGE_BUCKETS: u64 = 500;
/// Entries of a page. Each may be large.
const PAGE_ENTRIES: u64 = 50;
/// Entries that one call deletes.
const DELETIONS_MAX: u64 = 500;

#[async_trait]
impl HandlerStateStore for SqliteStore {
    fn expect_state(&self, _kind: &Name) {
        // The file has all jobs and all state.
    }

    async fn read_state(
        &self,
        bucket: &Name,
        keys: &[String],
    ) -> Result<StateSnapshot, StoreError> {
        check_state_keys(keys)?;
        let bucket = bucket.clone();
        let keys = keys.to_vec();

        self.database
            .read(move |tx| {
                let values = keys
                    .iter()
                    .map(|key| load_state_entry(tx, &bucket, key))
                    .collect::<Result<_, _>>()?;
                let size = StateBucketWriter::load(tx, &bucket)?.size;
                Ok(StateSnapshot {
                    values,
                    entries: size.entries,
                    bytes: size.bytes,
                })
            })
            .await
    }

    async fn buckets(
        &self,
        cursor: Option<String>,
    ) -> Result<Page<StateBucketSummary>, StoreError> {
        let after = match cursor {
            Some(after) => Name::new(&after)
                .map_err(|_| invalid_cursor(&after))?
                .to_string(),
            None => String::new(),
        };
        self.database.read(move |tx| bucket_page(tx, &after)).await
    }

    async fn state_page(
        &self,
        bucket: &Name,
        cursor: Option<String>,
    ) -> Result<Page<StateEntry>, StoreError> {
        let bucket = bucket.clone();
        self.database
            .read(move |tx| {
                let after = cursor.as_deref().unwrap_or_default();
                let items = entries_after(tx, &bucket, after, PAGE_ENTRIES)?;
                let cursor = last_of_full_page(&items, PAGE_ENTRIES).map(|entry| entry.key.clone());
                Ok(Page { items, cursor })
            })
            .await
    }

    async fn set_state(&self, bucket: &Name, key: &str, value: &[u8]) -> Result<u64, StoreError> {
        check_state_entry(key, value)?;
        let bucket = bucket.clone();
        let key = key.to_owned();
        let value = value.to_vec();

        self.database
            .write(NeedsFsync::Yes, move |tx| {
                check_free_space(tx, (key.len() + value.len()) as u64)?;
                let version = tx.next_sequence_number()?;

                let mut writer = StateBucketWriter::load(tx, &bucket)?;
                writer.put(tx, &key, Some(&value), version)?;
                writer.save_size(tx)?;
                Ok(version)
            })
            .await
    }

    async fn change_state(&self, effects: &StateEffects) -> Result<bool, StoreError> {
        effects.validate().map_err(StoreError::Invalid)?;
        let effects = effects.clone();
        self.database
            .write(NeedsFsync::Yes, move |tx| commit_state(tx, &effects))
            .await
    }

    async fn delete_state(&self, bucket: &Name, key: &str) -> Result<bool, StoreError> {
        check_state_keys(&[key])?;
        let bucket = bucket.clone();
        let key = key.to_owned();

        self.database
            .write(NeedsFsync::Yes, move |tx| {
                let mut writer = StateBucketWriter::load(tx, &bucket)?;
                let existed = writer.put(tx, &key, None, 0)?;
                writer.save_size(tx)?;
                Ok(existed)
            })
            .await
    }

    async fn empty_bucket(&self, bucket: &Name) -> Result<(u64, bool), StoreError> {
        let bucket = bucket.clone();
        self.database
            .write(NeedsFsync::Yes, move |tx| {
                let keys = tx.rows(
                    "SELECT key FROM state WHERE ns = ?1 AND bucket = ?2 ORDER BY key LIMIT ?3",
                    (tx.ns, bucket.as_str(), DELETIONS_MAX),
                    |row| row.get::<_, String>(0),
                )?;

                let mut writer = StateBucketWriter::load(tx, &bucket)?;
                for key in &keys {
                    writer.put(tx, key, None, 0)?;
                }
                writer.save_size(tx)?;

                let has_more = tx.exists(
                    "SELECT 1 FROM state WHERE ns = ?1 AND bucket = ?2 LIMIT 1",
                    (tx.ns, bucket.as_str()),
                )?;
                Ok((keys.len() as u64, has_more))
            })
            .await
    }
}

/// An entry, if it exists.
pub(crate) fn load_state_entry(
    tx: &Tx<'_>,
    bucket: &Name,
    key: &str,
) -> Result<Option<StateValue>, StoreError> {
    tx.row(
        "SELECT value, version FROM state WHERE ns = ?1 AND bucket = ?2 AND key = ?3",
        (tx.ns, bucket.as_str(), key),
        |row| {
            Ok(StateValue {
                value: row.get::<_, Vec<u8>>(0)?.into(),
                version: row.get(1)?,
            })
        },
    )
}

/// The version of an entry; 0 if it does not exist.
pub(crate) fn state_version(tx: &Tx<'_>, bucket: &Name, key: &str) -> Result<u64, StoreError> {
    Ok(load_state_entry(tx, bucket, key)?.map_or(0, |stored| stored.version))
}

/// The buckets after a name, in order.
pub(crate) fn bucket_page(
    tx: &Tx<'_>,
    after: &str,
) -> Result<Page<StateBucketSummary>, StoreError> {
    let rows = tx.rows(
        "SELECT bucket, entries, bytes FROM buckets WHERE ns = ?1 AND bucket > ?2 ORDER BY bucket LIMIT ?3",
        (tx.ns, after, PAGE_BUCKETS),
        |row| Ok((row.get::<_, String>(0)?, row.get(1)?, row.get(2)?)),
    )?;
    let cursor = last_of_full_page(&rows, PAGE_BUCKETS).map(|(bucket, ..)| bucket.clone());

    let mut items = Vec::new();
    for (name, entries, bytes) in rows {
        if let Ok(bucket) = Name::new(&name) {
            items.push(StateBucketSummary {
                bucket,
                entries,
                bytes,
            });
        }
    }
    Ok(Page { items, cursor })
}

/// The entries of a bucket after a key.
pub(crate) fn entries_after(
    tx: &Tx<'_>,
    bucket: &Name,
    after: &str,
    limit: u64,
) -> Result<Vec<StateEntry>, StoreError> {
    tx.rows(
        "SELECT key, value, version FROM state WHERE ns = ?1 AND bucket = ?2 AND key > ?3 ORDER BY key LIMIT ?4",
        (tx.ns, bucket.as_str(), after, limit),
        |row| {
            let value = row.get::<_, Vec<u8>>(1)?.into();
            Ok(StateEntry { key: row.get(0)?, found: StateValue { value, version: row.get(2)? } })
        },
    )
}

/// The number of a bucket's entries, and the bytes of their keys and values.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct StateBucketSize {
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

/// Changes the entries of a bucket, and tracks its size until [`Self::save_size`].
#[derive(Debug)]
pub(crate) struct StateBucketWriter {
    bucket: Name,
    pub(crate) size: StateBucketSize,
}

impl StateBucketWriter {
    pub(crate) fn load(tx: &Tx<'_>, bucket: &Name) -> Result<Self, StoreError> {
        let sql = "SELECT entries, bytes FROM buckets WHERE ns = ?1 AND bucket = ?2";
        let size = tx.row(sql, (tx.ns, bucket.as_str()), |row| {
            Ok(StateBucketSize {
                entries: row.get(0)?,
                bytes: row.get(1)?,
            })
        })?;

        Ok(Self {
            bucket: bucket.clone(),
            size: size.unwrap_or_default(),
        })
    }

    /// Sets or deletes an entry. Returns whether there was one.
    pub(crate) fn put(
        &mut self,
        tx: &Tx<'_>,
        key: &str,
        value: Option<&[u8]>,
        version: u64,
    ) -> Result<bool, StoreError> {
        let existed = self.adjust_size(tx, key, value)?;
        self.write_entry(tx, key, value, version)?;
        Ok(existed)
    }

    /// Updates the size as if an entry was set or deleted. Returns whether there is one.
    pub(crate) fn adjust_size(
        &mut self,
        tx: &Tx<'_>,
        key: &str,
        value: Option<&[u8]>,
    ) -> Result<bool, StoreError> {
        let old_bytes = tx.row(
            "SELECT length(value) FROM state WHERE ns = ?1 AND bucket = ?2 AND key = ?3",
            (tx.ns, self.bucket.as_str(), key),
            |row| row.get::<_, u64>(0),
        )?;

        if let Some(bytes) = old_bytes {
            self.size.entries = self.size.entries.saturating_sub(1);
            self.size.bytes = self.size.bytes.saturating_sub(key.len() as u64 + bytes);
        }
        if let Some(value) = value {
            self.size.entries += 1;
            self.size.bytes += (key.len() + value.len()) as u64;
        }
        Ok(old_bytes.is_some())
    }

    /// Writes or deletes an entry. The caller has already called [`Self::adjust_size`].
    pub(crate) fn write_entry(
        &self,
        tx: &Tx<'_>,
        key: &str,
        value: Option<&[u8]>,
        version: u64,
    ) -> Result<(), StoreError> {
        let bucket = self.bucket.as_str();
        match value {
            Some(value) => tx.exec(
                "INSERT OR REPLACE INTO state (ns, bucket, key, value, version) VALUES (?1, ?2, ?3, ?4, ?5)",
                (tx.ns, bucket, key, value, version),
            ),
            None => {
                tx.exec("DELETE FROM state WHERE ns = ?1 AND bucket = ?2 AND key = ?3", (tx.ns, bucket, key))
            }
        }
        .map(drop)
    }

    /// An error message if the bucket has grown from `before` to over its limits. A bucket over its limits may shrink
    /// or stay as it is.
    pub(crate) fn limit_violation(
        &self,
        before: StateBucketSize,
        max: StateBucketSize,
    ) -> Option<String> {
        let bucket = &self.bucket;
        let violation = |unit: &str, before: u64, now: u64, max: u64| {
            let has_outgrown = now > before && now > max;
            has_outgrown
                .then(|| format!("bucket {bucket} would have {now} {unit}, and may have {max}"))
        };

        violation("entries", before.entries, self.size.entries, max.entries)
            .or_else(|| violation("bytes", before.bytes, self.size.bytes, max.bytes))
    }

    /// Writes the bucket's size. An empty bucket has no row.
    pub(crate) fn save_size(self, tx: &Tx<'_>) -> Result<(), StoreError> {
        if self.size.entries == 0 {
            return tx
                .exec(
                    "DELETE FROM buckets WHERE ns = ?1 AND bucket = ?2",
                    (tx.ns, self.bucket.as_str()),
                )
                .map(drop);
        }

        tx.exec(
            "INSERT OR REPLACE INTO buckets (ns, bucket, entries, bytes) VALUES (?1, ?2, ?3, ?4)",
            (
                tx.ns,
                self.bucket.as_str(),
                self.size.entries,
                self.size.bytes,
            ),
        )
        .map(drop)
    }
}
