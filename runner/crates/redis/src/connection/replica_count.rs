//! How many replicas the primary has, which decides the default of `wait_replicas`.

use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::StoreError;
use parking_lot::Mutex;

use super::connect::{count_online_replicas, info_command};
use super::{ResendPolicy, SharedConnection};
use crate::format::reply::into_text;

/// Replicas come and go while a connection lasts.
const VALID_FOR: Duration = Duration::from_secs(5);

/// The last count, and its time. Each new connection brings one.
#[derive(Default)]
pub(super) struct ReplicaCount(Mutex<Option<(usize, Monotonic)>>);

impl ReplicaCount {
    pub(super) fn record(&self, replicas: usize) {
        *self.0.lock() = Some((replicas, monotonic()));
    }

    fn recent(&self) -> Option<usize> {
        let (replicas, counted_at) = (*self.0.lock())?;
        let age = monotonic().saturating_duration_since(counted_at);
        (age < VALID_FOR).then_some(replicas)
    }
}

impl SharedConnection {
    /// The number of replicas that are online. 0 if the server doesn't answer that question.
    pub(super) async fn online_replicas(&self) -> Result<usize, StoreError> {
        match self.replica_count.recent() {
            Some(replicas) => Ok(replicas),
            None => Box::pin(self.count_replicas()).await,
        }
    }

    async fn count_replicas(&self) -> Result<usize, StoreError> {
        self.ensure_connected(self.deadline()).await?;
        if let Some(replicas) = self.replica_count.recent() {
            return Ok(replicas);
        }

        let reply = self
            .run_command(&info_command("replication"), ResendPolicy::Once)
            .await;
        let replicas = match reply {
            Ok(info) => count_online_replicas(&into_text(info)?),
            Err(StoreError::Refused { .. }) => 0,
            // The caller has sent nothing yet, even if this reply was lost.
            Err(error) => return Err(StoreError::not_ready(error.text().to_owned())),
        };

        self.replica_count.record(replicas);
        Ok(replicas)
    }
}
