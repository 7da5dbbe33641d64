//! How many replicas the primary has, which decides the default of `wait_replicas`.

use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::StoreError;
use parking_lot::Mutex;

use super::connect::info_command;
use super::{ResendPolicy, SharedConnection};
use crate::format::reply::into_text;

/// Replicas come and go while a connection lasts.
const VALID_FOR: Duration = Duration::from_secs(5);

/// The last count, and its time. Each new connection brings one.
#[derive(Default)]
pub(super) struct ReplicaCount(Mutex<Option<(usize, Monotonic)>>);

impl ReplicaCount {
    /// Counts the replicas in a reply to INFO that have finished their first copy.
    pub(super) fn record(&self, info: &str) -> usize {
        let replicas = info.matches("state=online").count();
        *self.0.lock() = Some((replicas, monotonic()));
        replicas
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
        let info = match reply {
            Ok(info) => into_text(info)?,
            Err(StoreError::Refused { .. }) => String::new(),
            // The caller has sent nothing yet, even if this reply was lost.
            Err(error) => return Err(StoreError::not_ready(error.text().to_owned())),
        };

        Ok(self.replica_count.record(&info))
    }
}
