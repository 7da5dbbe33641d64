//! [Internal records](super::own) that are needed only until a certain time. Adding one deletes expired ones.

use hourhand_core::clock::wall_ms;
use hourhand_core::effects::{StateChange, StateEffects};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::own::{self, InternalRecordKey, full_key};
use crate::{HandlerStateStore, StoreError};

/// Limits the records of one sort, so that no caller can fill the store with them.
const RECORDS_MAX: u64 = 100_000;

/// A value with the end of its life.
#[derive(Debug, Serialize, Deserialize)]
pub struct Expiring<T> {
    /// In milliseconds since 1970, by the clock of the writer.
    pub until_ms: u64,
    /// The content.
    pub value: T,
}

impl<T: Serialize> Expiring<T> {
    fn to_json(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("a record has only strings and numbers")
    }

    /// Writes the record, unless its key has one or there are too many. Of several callers, at most one gets `true`.
    pub async fn add<K: InternalRecordKey>(
        &self,
        store: &dyn HandlerStateStore,
        key: K,
    ) -> Result<bool, StoreError> {
        delete_expired::<K>(store).await?;

        let key = full_key(&key);
        let effects = StateEffects {
            entries_max: RECORDS_MAX,
            reads: vec![(key.clone(), 0)],
            changes: vec![(key, StateChange::Set(self.to_json().into()))],
            ..StateEffects::unbounded(K::BUCKET.name())
        };
        store.change_state(&effects).await
    }

    /// Overwrites the record that this caller has added.
    pub async fn replace(
        &self,
        store: &dyn HandlerStateStore,
        key: impl InternalRecordKey,
    ) -> Result<(), StoreError> {
        own::write(store, key, &self.to_json()).await
    }
}

/// The value of a record. It may have expired.
pub async fn read<T: DeserializeOwned>(
    store: &dyn HandlerStateStore,
    key: impl InternalRecordKey,
) -> Result<Option<T>, StoreError> {
    let json = own::read_one(store, key).await?;
    let record = json.and_then(|json| serde_json::from_slice::<Expiring<T>>(&json).ok());
    Ok(record.map(|record| record.value))
}

/// Looks at one page only. That keeps up, because each call adds just one record.
async fn delete_expired<K: InternalRecordKey>(
    store: &dyn HandlerStateStore,
) -> Result<(), StoreError> {
    let bucket = K::BUCKET.name();
    let now_ms = wall_ms();

    for entry in store.state_page(&bucket, None).await?.items {
        let record = serde_json::from_slice::<Expiring<IgnoredAny>>(&entry.found.value);
        if !record.is_ok_and(|record| record.until_ms > now_ms) {
            store.delete_state(&bucket, &entry.key).await?;
        }
    }
    Ok(())
}
