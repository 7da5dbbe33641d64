//! The *ledger* that the target of a copy keeps: the key and content digest of each item of the
//! source. It is the merge base of the next copy.
//!
//! A copy begins a new ledger with the items that need no write, and adds a page after each write.
//! So an interrupted copy has a ledger too, which lacks at most one write.

use std::collections::HashMap;

use base64::prelude::{BASE64_STANDARD, Engine};

use super::CopyBookkeepingStore;
use super::series::prepend_to_list_note;
use crate::StoreError;
use crate::checks::random_text;

/// Under a series, this note has the ledger's generation and tag. Under the store itself, it lists
/// the series that have a ledger.
const HEADER_NOTE: &str = ":ledger";
/// Most entries of a page.
const PAGE_ENTRIES_MAX: usize = 12_000;
const TAG_CHARS: usize = 8;

/// Reads or appends to the pages of a ledger in a store.
pub struct CopyLedger<'a> {
    store: &'a dyn CopyBookkeepingStore,
    series: String,
    /// How many copies between the two stores have begun a ledger.
    pub(super) generation: u64,
    /// Random text in the page names, so that a new ledger doesn't overwrite the one it replaces.
    tag: String,
    /// The pages that were read or written so far.
    page_count: usize,
}

impl<'a> CopyLedger<'a> {
    /// Reads the header of a series' ledger. `None` if the series has no ledger.
    pub(super) async fn open(
        store: &'a dyn CopyBookkeepingStore,
        series: &str,
    ) -> Result<Option<Self>, StoreError> {
        let header = store
            .copy_note(series, HEADER_NOTE)
            .await?
            .unwrap_or_default();
        let Some((generation, tag)) = header.split_once(' ') else {
            return Ok(None);
        };

        let generation = generation.parse::<u32>().map_or(0, u64::from);
        Ok(Some(Self {
            store,
            series: series.to_owned(),
            generation,
            tag: tag.to_owned(),
            page_count: 0,
        }))
    }

    /// Replaces the series' ledger, and removes those of the oldest series.
    pub(super) async fn begin(
        store: &'a dyn CopyBookkeepingStore,
        series: &str,
        generation: u64,
        entries: &[(u64, u64)],
    ) -> Result<Self, StoreError> {
        let mut obsolete = Vec::from_iter(Self::open(store, series).await?);

        let mut ledger = Self {
            store,
            series: series.to_owned(),
            generation,
            tag: random_text(TAG_CHARS)?,
            page_count: 0,
        };
        ledger.add(entries).await?;
        let header = format!("{generation} {}", ledger.tag);
        store
            .set_copy_note(series, HEADER_NOTE, Some(&header))
            .await?;

        for evicted_series in prepend_to_list_note(store, HEADER_NOTE, series, '\n').await? {
            obsolete.extend(Self::open(store, &evicted_series).await?);
            store
                .set_copy_note(&evicted_series, HEADER_NOTE, None)
                .await?;
        }
        for old_ledger in obsolete {
            old_ledger.delete_pages().await?;
        }
        Ok(ledger)
    }

    async fn delete_pages(mut self) -> Result<(), StoreError> {
        loop {
            let page = self.next_page_name();
            if self.store.copy_note(&self.series, &page).await?.is_none() {
                return Ok(());
            }
            self.store.set_copy_note(&self.series, &page, None).await?;
        }
    }

    fn next_page_name(&mut self) -> String {
        self.page_count += 1;
        format!("{HEADER_NOTE} {} {}", self.tag, self.page_count)
    }

    /// Adds entries, which replace earlier ones of their keys.
    pub async fn add(&mut self, entries: &[(u64, u64)]) -> Result<(), StoreError> {
        for page_entries in entries.chunks(PAGE_ENTRIES_MAX) {
            let mut bytes = Vec::new();
            for (key, value) in page_entries {
                bytes.extend(key.to_be_bytes());
                bytes.extend(value.to_be_bytes());
            }

            let page = self.next_page_name();
            self.store
                .set_copy_note(&self.series, &page, Some(&BASE64_STANDARD.encode(bytes)))
                .await?;
        }
        Ok(())
    }

    pub(super) async fn read_entries(mut self) -> Result<HashMap<u64, u64>, StoreError> {
        let damaged = |_| {
            StoreError::refused(
                "the record of the last copy is damaged: copy into an empty store".to_owned(),
            )
        };

        let mut entries = HashMap::new();
        while let page = self.next_page_name()
            && let Some(text) = self.store.copy_note(&self.series, &page).await?
        {
            let bytes = BASE64_STANDARD.decode(text).map_err(damaged)?;
            let (numbers, _) = bytes.as_chunks::<8>();
            let (pairs, _) = numbers.as_chunks::<2>();
            for [key, value] in pairs {
                entries.insert(u64::from_be_bytes(*key), u64::from_be_bytes(*value));
            }
        }
        Ok(entries)
    }
}
