//! Sessions that have ended early. A cookie is valid by its signature, so the store lists those that no longer count.

use std::time::Duration;

use hourhand_core::hex;
use hourhand_store::records::expiring::{self, Expiring};
use hourhand_store::records::own::SignOutKey;
use hourhand_store::{HandlerStateStore, StoreError};
use sha2::{Digest, Sha256};
use tokio::time::timeout;

use super::BrowserSession;
use crate::api::{ApiError, StoreWithCaches};

/// How long a page waits for a store that is known to be unavailable.
const OUTAGE_TIMEOUT: Duration = Duration::from_millis(200);
const UNCHECKED: &str = "the store is unavailable, so this sign-in can't be checked: try again";

impl BrowserSession {
    /// Ends the session on every runner.
    ///
    /// # Errors
    /// When the store doesn't take the record.
    pub(crate) async fn sign_out(&self, store: &dyn HandlerStateStore) -> Result<(), ApiError> {
        let record = Expiring {
            until_ms: self.until_ms,
            value: (),
        };

        let is_added = record.add(store, SignOutKey(&self.public_id())).await?;
        if is_added || self.is_listed(store).await? {
            return Ok(());
        }
        Err(ApiError::unavailable(
            "the store lists too many ended sessions",
        ))
    }

    /// `None` during a known outage, which an operator needs to see.
    ///
    /// # Errors
    /// When the store fails otherwise.
    pub(super) async fn has_signed_out(
        &self,
        backend: &StoreWithCaches,
    ) -> Result<Option<bool>, ApiError> {
        let is_listed = self.is_listed(&*backend.store);
        if backend.health_cache.latest().await.reading.is_none() {
            return Ok(timeout(OUTAGE_TIMEOUT, is_listed)
                .await
                .ok()
                .and_then(Result::ok));
        }

        // The error can contain the address of the store.
        is_listed
            .await
            .map(Some)
            .map_err(|_| ApiError::unavailable(UNCHECKED))
    }

    /// # Errors
    /// When the session may have ended. It may then see only the overview, which shows the outage.
    pub(crate) fn require_checked(&self) -> Result<(), ApiError> {
        if self.is_checked {
            Ok(())
        } else {
            Err(ApiError::unavailable(UNCHECKED))
        }
    }

    async fn is_listed(&self, store: &dyn HandlerStateStore) -> Result<bool, StoreError> {
        let record = expiring::read::<()>(store, SignOutKey(&self.public_id())).await?;
        Ok(record.is_some())
    }

    /// A name of the session that a reader of the store can't sign with.
    fn public_id(&self) -> String {
        hex::encode(Sha256::digest(&self.secret))
    }
}
