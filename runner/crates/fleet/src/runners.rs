//! The live runners of a store, with the versions that they serve.

use hourhand_store::{OperatorStore, QueueSelection, StoreError};

use crate::report::{self, LiveRunner};

/// The live runners, by name.
///
/// # Errors
/// When the store is unavailable.
pub async fn read_live(store: &dyn OperatorStore) -> Result<Vec<LiveRunner>, StoreError> {
    // The clock is read first, so that a slow answer makes no runner seem silent.
    let now_ms = store.counts_of(QueueSelection::None).await?.now_ms;
    let registered = store.registered().await?;
    Ok(report::live_runners(
        &registered.sessions,
        &registered.reports,
        now_ms,
    ))
}
