//! Keeps a runner off a store whose jobs `store copy` has moved to another one.

use std::time::Duration;

use hourhand_store::maintain::copy::moved;
use hourhand_store::{Store, StoreError};

/// A copy refuses a source with a live runner. So these reads are only for one that was frozen or cut off meanwhile.
const READ_INTERVAL: Duration = Duration::from_secs(3);

/// Fails with [`StoreError::Invalid`] if the jobs have moved.
pub(crate) async fn check(store: &dyn Store) -> Result<(), StoreError> {
    match moved::moved_to(store).await? {
        None => Ok(()),
        Some(target) => Err(StoreError::Invalid(format!(
            "the jobs of {} were copied to {target}, and would run twice: name that store instead. If the copy was only a \
             rehearsal or a backup, run `hourhand store reopen` on this store",
            store.address()
        ))),
    }
}

/// Returns the error of [`check`] once the jobs have moved. Heartbeats report the store's other errors.
pub(crate) async fn wait_until_moved(store: &dyn Store) -> StoreError {
    loop {
        tokio::time::sleep(READ_INTERVAL).await;
        if let Err(error @ StoreError::Invalid(_)) = check(store).await {
            return error;
        }
    }
}
