//! Keeps a runner off a store whose jobs `store copy` has moved to another one.

use std::time::Duration;

use hourhand_store::maintain::copy::moved;
use hourhand_store::{Store, StoreError};

/// A copy refuses a source with a live runner. So these reads are only for one that was frozen or cut off meanwhile.
const READ_INTERVAL: Duration = Duration::from_secs(3);

/// Fails if the jobs have moved.
pub(crate) async fn check(store: &dyn Store) -> Result<(), StoreError> {
    match moved::moved_to(store).await? {
        None => Ok(()),
        Some(target) => Err(moved_error(store, &target)),
    }
}

/// Returns the error of [`check`] once the jobs have moved. Heartbeats report a store that fails.
pub(crate) async fn wait_until_moved(store: &dyn Store) -> StoreError {
    loop {
        tokio::time::sleep(READ_INTERVAL).await;
        if let Ok(Some(target)) = moved::moved_to(store).await {
            return moved_error(store, &target);
        }
    }
}

fn moved_error(store: &dyn Store, target: &str) -> StoreError {
    StoreError::Invalid(moved::explanation(&store.address(), target))
}
