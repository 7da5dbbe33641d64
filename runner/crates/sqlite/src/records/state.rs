//! State of handlers: the entries of buckets, and the size of each bucket.

use async_trait::async_trait;
use hourhand_core::effects::{BucketSeen, StateEffects, StateEntry, StateFound, StateValue};
use hourhand_core::names::Name;
use hourhand_store::checks::{check_state_entry, check_state_keys};
use hourhand_store::operate::listing::invalid_cursor;
use hourhand_store::{HandlerState, Page, StoreError};

use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::disk::check_room;
use crate::file::tx::Tx;
use crate::work::commit::commit_state;

/// Buckets of a page.
const PAGE_BUCKETS: u64 = 500;
/// Entries of a page. Each may be large.
const PAGE_ENTRIES: u64 = 50;
/// Entries that one call deletes.
const DELETE_STEP: u64 = 500;

#[async_trait]
impl HandlerState for SqliteStore {
    async fn read_state(&self, bucket: &Name, keys: &[String]) -> Result<StateFound, StoreError> {
        check_state_keys(keys)?;
        let (bucket, keys) = (bucket.clone(), keys.to_vec());
        self.database
            .read(move |tx| {
                let values = keys
                    .iter()
                    .map(|key| entry(tx, &bucket, key))
                    .collect::<Result<_, _>>()?;
                let held = Held::load(tx, &bucket)?;
                Ok(StateFound {
                    values,
                    entries: held.entries,
                    bytes: held.bytes,
                })
            })
            .await
    }

    async fn buckets(&self, cursor: Option<String>) -> Result<Page<BucketSeen>, StoreError> {
        let after = match cursor {
            Some(after) => Name::new(&after)
                .map_err(|_| invalid_cursor(&after))?
                .to_string(),
            None => String::new(),
        };
        self.database.read(move |tx| buckets(tx, &after)).await
    }

    async fn state_page(
        &self,
        bucket: &Name,
        cursor: Option<String>,
    ) -> Result<Page<StateEntry>, StoreError> {
        let bucket = bucket.clone();
        self.database
            .read(move |tx| {
                let items = entries(
                    tx,
                    &bucket,
                    cursor.as_deref().unwrap_or_default(),
                    PAGE_ENTRIES,
                )?;
                let full = items.len() as u64 == PAGE_ENTRIES;
                let cursor = items.last().filter(|_| full).map(|entry| entry.key.clone());
                Ok(Page { items, cursor })
            })
            .await
    }

    async fn set_state(&self, bucket: &Name, key: &str, value: &[u8]) -> Result<u64, StoreError> {
        check_state_entry(key, value)?;
        let (bucket, key, value) = (bucket.clone(), key.to_owned(), value.to_vec());
        self.database
            .write(Durable::Yes, move |tx| {
                check_room(tx, (key.len() + value.len()) as u64)?;
                let version = tx.next_number()?;
                let mut held = Held::load(tx, &bucket)?;
                held.put(tx, &key, Some(&value), version)?;
                held.save(tx)?;
                Ok(version)
            })
            .await
    }

    async fn change_state(&self, effects: &StateEffects) -> Result<bool, StoreError> {
        effects.validate().map_err(StoreError::Invalid)?;
        let effects = effects.clone();
        self.database
            .write(Durable::Yes, move |tx| commit_state(tx, &effects))
            .await
    }

    async fn delete_state(&self, bucket: &Name, key: &str) -> Result<bool, StoreError> {
        check_state_keys(&[key])?;
        let (bucket, key) = (bucket.clone(), key.to_owned());
        self.database
            .write(Durable::Yes, move |tx| {
                let mut held = Held::load(tx, &bucket)?;
                let there = held.put(tx, &key, None, 0)?;
                held.save(tx)?;
                Ok(there)
            })
            .await
    }

    async fn empty_bucket(&self, bucket: &Name) -> Result<(u64, bool), StoreError> {
        let bucket = bucket.clone();
        self.database
            .write(Durable::Yes, move |tx| {
                let keys = tx.rows(
                    "SELECT key FROM state WHERE ns = ?1 AND bucket = ?2 ORDER BY key LIMIT ?3",
                    (tx.ns, bucket.as_str(), DELETE_STEP),
                    |row| row.get::<_, String>(0),
                )?;
                let mut held = Held::load(tx, &bucket)?;
                for key in &keys {
                    held.put(tx, key, None, 0)?;
                }
                held.save(tx)?;
                let left = tx.row(
                    "SELECT 1 FROM state WHERE ns = ?1 AND bucket = ?2 LIMIT 1",
                    (tx.ns, bucket.as_str()),
                    |_| Ok(()),
                )?;
                Ok((keys.len() as u64, left.is_some()))
            })
            .await
    }
}

/// An entry, if it exists.
pub(crate) fn entry(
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

/// The buckets after a name, in order.
pub(crate) fn buckets(tx: &Tx<'_>, after: &str) -> Result<Page<BucketSeen>, StoreError> {
    let rows = tx.rows(
        "SELECT bucket, entries, bytes FROM buckets WHERE ns = ?1 AND bucket > ?2 ORDER BY bucket LIMIT ?3",
        (tx.ns, after, PAGE_BUCKETS),
        |row| Ok((row.get::<_, String>(0)?, row.get(1)?, row.get(2)?)),
    )?;
    let full = rows.len() as u64 == PAGE_BUCKETS;
    let cursor = rows
        .last()
        .filter(|_| full)
        .map(|(bucket, ..)| bucket.clone());
    let seen = |(bucket, entries, bytes): (String, u64, u64)| {
        Some(BucketSeen {
            bucket: Name::new(&bucket).ok()?,
            entries,
            bytes,
        })
    };
    Ok(Page {
        items: rows.into_iter().filter_map(seen).collect(),
        cursor,
    })
}

/// The entries of a bucket after a key.
pub(crate) fn entries(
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

/// The size of a bucket while a call changes it.
#[derive(Debug)]
pub(crate) struct Held {
    bucket: Name,
    pub(crate) entries: u64,
    pub(crate) bytes: u64,
}

impl Held {
    pub(crate) fn load(tx: &Tx<'_>, bucket: &Name) -> Result<Self, StoreError> {
        let held = tx.row(
            "SELECT entries, bytes FROM buckets WHERE ns = ?1 AND bucket = ?2",
            (tx.ns, bucket.as_str()),
            |row| Ok((row.get(0)?, row.get(1)?)),
        )?;
        let (entries, bytes) = held.unwrap_or_default();
        Ok(Self {
            bucket: bucket.clone(),
            entries,
            bytes,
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
        let there = self.count(tx, key, value)?;
        self.write(tx, key, value, version)?;
        Ok(there)
    }

    /// Updates the size as if an entry was set or deleted. Returns whether there is one.
    pub(crate) fn count(
        &mut self,
        tx: &Tx<'_>,
        key: &str,
        value: Option<&[u8]>,
    ) -> Result<bool, StoreError> {
        let old = tx.row(
            "SELECT length(value) FROM state WHERE ns = ?1 AND bucket = ?2 AND key = ?3",
            (tx.ns, self.bucket.as_str(), key),
            |row| row.get::<_, u64>(0),
        )?;
        if let Some(bytes) = old {
            self.entries = self.entries.saturating_sub(1);
            self.bytes = self.bytes.saturating_sub(key.len() as u64 + bytes);
        }
        if let Some(value) = value {
            self.entries += 1;
            self.bytes += (key.len() + value.len()) as u64;
        }
        Ok(old.is_some())
    }

    /// Writes or deletes an entry. The caller has already updated the size with `count`.
    pub(crate) fn write(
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
    pub(crate) fn outgrown(&self, before: (u64, u64), max: (u64, u64)) -> Option<String> {
        let over = |what: &str, before: u64, now: u64, max: u64| {
            (now > before && now > max).then(|| {
                let bucket = &self.bucket;
                format!("bucket {bucket} would have {now} {what}, and may have {max}")
            })
        };
        over("entries", before.0, self.entries, max.0)
            .or_else(|| over("bytes", before.1, self.bytes, max.1))
    }

    pub(crate) fn save(self, tx: &Tx<'_>) -> Result<(), StoreError> {
        if self.entries == 0 {
            return tx
                .exec(
                    "DELETE FROM buckets WHERE ns = ?1 AND bucket = ?2",
                    (tx.ns, self.bucket.as_str()),
                )
                .map(drop);
        }
        tx.exec(
            "INSERT OR REPLACE INTO buckets (ns, bucket, entries, bytes) VALUES (?1, ?2, ?3, ?4)",
            (tx.ns, self.bucket.as_str(), self.entries, self.bytes),
        )
        .map(drop)
    }
}
