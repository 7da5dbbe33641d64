//! The record of [`KindAliases`]. Runners write it, and every process that enqueues reads it, even while no runner is up.

use std::time::Duration;

use hourhand_core::aliases::KindAliases;
use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;

use super::own::{self, KindAliasesKey};
use crate::{HandlerStateStore, StoreError};

/// How long a [`KindAliasCache`] uses what it has read.
const CACHE_AGE_MAX: Duration = Duration::from_secs(1);

/// Reads the aliases. A damaged record counts as empty, so the runners write it again.
pub async fn read(store: &dyn HandlerStateStore) -> Result<KindAliases, StoreError> {
    let record = own::read_one(store, KindAliasesKey).await?;
    let aliases = record.and_then(|bytes| serde_json::from_slice(&bytes).ok());
    Ok(aliases.unwrap_or_default())
}

/// Replaces the aliases.
pub async fn write(store: &dyn HandlerStateStore, aliases: &KindAliases) -> Result<(), StoreError> {
    if aliases.is_empty() {
        return own::delete(store, KindAliasesKey).await;
    }

    let record = serde_json::to_vec(aliases).expect("names are strings");
    own::write(store, KindAliasesKey, &record).await
}

/// Saves most enqueues a call of the store.
#[derive(Debug, Default)]
pub struct KindAliasCache(Mutex<Option<(KindAliases, Monotonic)>>);

impl KindAliasCache {
    /// The aliases, as they were a second ago at most.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn get(&self, store: &dyn HandlerStateStore) -> Result<KindAliases, StoreError> {
        if let Some((aliases, read_at)) = &*self.0.lock()
            && read_at.elapsed() < CACHE_AGE_MAX
        {
            return Ok(aliases.clone());
        }

        let read_at = monotonic();
        let aliases = read(store).await?;
        *self.0.lock() = Some((aliases.clone(), read_at));
        Ok(aliases)
    }

    /// What [`get`](Self::get) has returned last.
    pub fn last_read(&self) -> KindAliases {
        match &*self.0.lock() {
            Some((aliases, _)) => aliases.clone(),
            None => KindAliases::default(),
        }
    }
}
