//! The *ledger* that the target of a copy keeps: the key of each thing of the source, and what was decided of it.
//!
//! A copy begins a new ledger with all that it need not write, and adds a page after each write. So a copy that is interrupted has a
//! ledger too, which lacks one write at most.

use std::collections::HashMap;

use base64::prelude::{BASE64_STANDARD, Engine};

use super::CopyNotes;
use super::line::note_first;
use crate::StoreError;
use crate::checks::random_text;

/// The note of a line with the generation of its ledger, and the tag of its pages. Without a line, the lines that have a ledger.
const HEAD: &str = ":ledger";
/// Most entries of a page.
const PAGE: usize = 12_000;

/// A ledger in a store.
pub struct Ledger<'a> {
    store: &'a dyn CopyNotes,
    line: String,
    /// How many copies between the two stores have begun one.
    pub(super) generation: u64,
    tag: String,
    /// The pages that were read or written so far.
    pages: usize,
}

impl<'a> Ledger<'a> {
    pub(super) async fn open(
        store: &'a dyn CopyNotes,
        line: &str,
    ) -> Result<Option<Self>, StoreError> {
        let head = store.copy_note(line, HEAD).await?.unwrap_or_default();
        let Some((generation, tag)) = head.split_once(' ') else {
            return Ok(None);
        };
        let generation = generation.parse::<u32>().map_or(0, u64::from);
        Ok(Some(Self {
            store,
            line: line.to_owned(),
            generation,
            tag: tag.to_owned(),
            pages: 0,
        }))
    }

    /// Replaces the line's ledger, and removes those of the oldest lines.
    pub(super) async fn begin(
        store: &'a dyn CopyNotes,
        line: &str,
        generation: u64,
        entries: &[(u64, u64)],
    ) -> Result<Self, StoreError> {
        let mut old = Vec::from_iter(Self::open(store, line).await?);
        let mut ledger = Self {
            store,
            line: line.to_owned(),
            generation,
            tag: random_text(8)?,
            pages: 0,
        };
        ledger.add(entries).await?;
        store
            .set_copy_note(line, HEAD, Some(&format!("{generation} {}", ledger.tag)))
            .await?;
        for oldest in note_first(store, HEAD, line, '\n').await? {
            old.extend(Self::open(store, &oldest).await?);
            store.set_copy_note(&oldest, HEAD, None).await?;
        }
        for mut old in old {
            while let page = old.next_page()
                && store.copy_note(&old.line, &page).await?.is_some()
            {
                store.set_copy_note(&old.line, &page, None).await?;
            }
        }
        Ok(ledger)
    }

    fn next_page(&mut self) -> String {
        self.pages += 1;
        format!("{HEAD} {} {}", self.tag, self.pages)
    }

    /// Adds entries, which replace earlier ones of their keys.
    pub async fn add(&mut self, entries: &[(u64, u64)]) -> Result<(), StoreError> {
        for entries in entries.chunks(PAGE) {
            let bytes = Vec::from_iter(
                entries
                    .iter()
                    .flat_map(|(key, value)| [*key, *value])
                    .flat_map(u64::to_be_bytes),
            );
            let page = self.next_page();
            self.store
                .set_copy_note(&self.line, &page, Some(&BASE64_STANDARD.encode(bytes)))
                .await?;
        }
        Ok(())
    }

    pub(super) async fn entries(mut self) -> Result<HashMap<u64, u64>, StoreError> {
        let damaged = |_| {
            StoreError::Refused(
                "the record of the last copy is damaged: copy into an empty store".to_owned(),
            )
        };
        let mut entries = HashMap::new();
        while let page = self.next_page()
            && let Some(text) = self.store.copy_note(&self.line, &page).await?
        {
            let bytes = BASE64_STANDARD.decode(text).map_err(damaged)?;
            let (pairs, _) = bytes.as_chunks::<8>().0.as_chunks::<2>();
            entries.extend(
                pairs
                    .iter()
                    .map(|[key, value]| (u64::from_be_bytes(*key), u64::from_be_bytes(*value))),
            );
        }
        Ok(entries)
    }
}
