//! The note in the source of a copy that its jobs have moved. Runners refuse such a store, because each job would
//! run in both.

use super::CopyBookkeepingStore;
use crate::StoreError;

const MOVED_NOTE: &str = ":moved";

/// The address of the store that the jobs have moved to.
pub async fn moved_to(store: &dyn CopyBookkeepingStore) -> Result<Option<String>, StoreError> {
    store.copy_note("", MOVED_NOTE).await
}

/// Records that the jobs have moved to the store at this address.
pub async fn mark(store: &dyn CopyBookkeepingStore, address: &str) -> Result<(), StoreError> {
    store.set_copy_note("", MOVED_NOTE, Some(address)).await
}

/// Lets runners use the store again.
pub async fn unmark(store: &dyn CopyBookkeepingStore) -> Result<(), StoreError> {
    store.set_copy_note("", MOVED_NOTE, None).await
}

/// Why runners refuse the store at `address`, and what to do.
pub fn explanation(address: &str, target: &str) -> String {
    format!(
        "runners refuse {address}, because its jobs were copied to {target} and would run twice. Use that store; if the \
         copy failed, repeat it first. To go on with this one instead, as after a rehearsal or a backup, run \
         `hourhand store reopen` on it"
    )
}
