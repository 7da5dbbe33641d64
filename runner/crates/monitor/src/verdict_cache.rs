//! Caches the latest verdict of a store for all viewers, and distinguishes a slow store from an
//! unavailable one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::store_view::{StoreStatsCache, StoreStatsSnapshot};
use hourhand_store::{QueueSelection, Store, StoreError};
use hourhand_telemetry::status::ClaimHealth;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::snapshot::reader::FleetSnapshotReader;
use crate::verdict::{FleetHealthVerdict, judge};

/// If a reading takes this long, a probe checks whether the store answers at all.
const PROBE_AFTER: Duration = Duration::from_secs(1);
const PROBE_TIMEOUT: Duration = Duration::from_secs(2);
/// An older verdict is returned only after a probe has confirmed that the store still answers.
const CONFIRM_AFTER: Duration = Duration::from_secs(2);
/// How long the cached verdict is served while a slow store is still being read.
const STALE_VERDICT_AGE_MAX: Duration = Duration::from_secs(60);
/// A runner with a free slot claims every four seconds.
const CLAIMS_FAIL_AFTER: Duration = Duration::from_secs(5);
/// Two failures that are further apart are not taken for one outage.
const OUTAGE_GAP_MAX: Duration = Duration::from_secs(300);

/// The latest verdict of one store. Clones share it.
#[derive(Clone)]
pub struct HealthVerdictCache(Arc<VerdictCacheState>);

struct VerdictCacheState {
    stats_cache: Arc<StoreStatsCache>,
    claims: Option<Arc<ClaimHealth>>,
    /// Allows one reading at a time.
    reader: tokio::sync::Mutex<FleetSnapshotReader>,
    last: Mutex<Option<CachedVerdict>>,
    /// The last outage.
    outage: Mutex<Option<StoreOutage>>,
}

#[derive(Clone, Copy)]
struct StoreOutage {
    began: Monotonic,
    last_failure: Monotonic,
}

/// A verdict of a store that has answered, and its reading.
type VerdictWithStoreSnapshot = (Arc<FleetHealthVerdict>, Arc<StoreStatsSnapshot>);

struct CachedVerdict {
    verdict: Arc<FleetHealthVerdict>,
    at: Monotonic,
}

impl HealthVerdictCache {
    /// Reads nothing yet. `claims` are those of the runner in this process.
    pub fn new(stats_cache: Arc<StoreStatsCache>, claims: Option<Arc<ClaimHealth>>) -> Self {
        Self(Arc::new(VerdictCacheState {
            stats_cache,
            claims,
            reader: tokio::sync::Mutex::default(),
            last: Mutex::default(),
            outage: Mutex::default(),
        }))
    }

    /// Reads one verdict for a command, with the store's usual timeouts.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn read_once(store: Arc<dyn Store>) -> Result<VerdictWithStoreSnapshot, StoreError> {
        let stats_cache = Arc::new(StoreStatsCache::new(store));
        Self::new(stats_cache, None).read().await
    }

    /// The latest verdict. It takes at most three seconds to find that the store doesn't answer.
    pub async fn latest(&self) -> Arc<FleetHealthVerdict> {
        let began = monotonic();

        match self.read_while_probing().await {
            Ok(verdict) => verdict,
            Err(error) => {
                let outage_age = self.record_failure(began);
                Arc::new(FleetHealthVerdict::without_store(&error, outage_age))
            }
        }
    }

    /// Reads a verdict, and probes the store if that is slow. Fails as soon as a probe fails. If the
    /// store is only slow, returns the cached verdict as long as that is recent enough.
    async fn read_while_probing(&self) -> Result<Arc<FleetHealthVerdict>, StoreError> {
        // The task outlives this call, so the next call gets its result from the cache.
        let cache = self.clone();
        let mut reading = tokio::spawn(async move { cache.read().await });

        let joined = loop {
            tokio::select! {
                joined = &mut reading => break joined,
                probed = tokio::time::sleep(PROBE_AFTER).then(|()| self.probe_store()) => probed?,
            }

            if let Some(cached) = &*self.0.last.lock()
                && self.may_serve_stale(cached.at)
            {
                return Ok(Arc::clone(&cached.verdict));
            }
        };
        let (verdict, _) = joined.map_err(|error| StoreError::refused(error.to_string()))??;

        // A store that is large or far away is read only every few seconds.
        let is_fresh = self
            .cached_at()
            .is_some_and(|at| monotonic() < at + CONFIRM_AFTER);
        if !is_fresh {
            self.probe_store().await?;
        }
        Ok(verdict)
    }

    /// Starts or extends the outage after a failed read. Returns how long the outage has lasted.
    fn record_failure(&self, read_began: Monotonic) -> Duration {
        let last_success = self.cached_at();
        let now = monotonic();
        let mut outage = self.0.outage.lock();

        let is_ongoing = |outage: StoreOutage| {
            last_success < Some(outage.began) && read_began < outage.last_failure + OUTAGE_GAP_MAX
        };
        let began = match *outage {
            Some(previous) if is_ongoing(previous) => previous.began,
            _ => read_began,
        };

        *outage = Some(StoreOutage {
            began,
            last_failure: now,
        });
        now.saturating_duration_since(began)
    }

    fn cached_at(&self) -> Option<Monotonic> {
        Some(self.0.last.lock().as_ref()?.at)
    }

    /// Whether a verdict from that time is recent enough, and the store has not failed since.
    fn may_serve_stale(&self, at: Monotonic) -> bool {
        if monotonic() >= at + STALE_VERDICT_AGE_MAX {
            return false;
        }

        let outage = *self.0.outage.lock();
        outage.is_none_or(|outage| outage.last_failure < at)
    }

    /// Makes a call that costs the store next to nothing.
    async fn probe_store(&self) -> Result<(), StoreError> {
        let call = self.0.stats_cache.store().counts_of(QueueSelection::None);
        match timeout(PROBE_TIMEOUT, call).await {
            Ok(reply) => reply.map(drop),
            Err(_) => {
                let message = format!("no answer within {} s", PROBE_TIMEOUT.as_secs());
                Err(StoreError::Unreachable(message))
            }
        }
    }

    /// The verdict for the latest store snapshot, from the cache if that snapshot is judged already.
    pub async fn read(&self) -> Result<VerdictWithStoreSnapshot, StoreError> {
        let VerdictCacheState {
            stats_cache,
            claims,
            reader,
            last,
            ..
        } = &*self.0;
        let store_snapshot = stats_cache.look().await?;

        let mut reader = reader.lock().await;
        if let Some(CachedVerdict { verdict, .. }) = &*last.lock()
            && verdict
                .reading
                .as_ref()
                .is_some_and(|judged_reading| Arc::ptr_eq(judged_reading, &store_snapshot))
        {
            return Ok((Arc::clone(verdict), store_snapshot));
        }

        let own_claim_error = match claims {
            Some(claims) if claims.time_since_success() >= CLAIMS_FAIL_AFTER => claims.error(),
            _ => None,
        };
        let snapshot = reader
            .read(stats_cache, &store_snapshot, own_claim_error)
            .await?;

        // With a hundred thousand queues, judging would block the async runtime.
        let judged = tokio::task::spawn_blocking(move || judge(snapshot)).await;
        let verdict = Arc::new(judged.map_err(|error| StoreError::refused(error.to_string()))?);
        *last.lock() = Some(CachedVerdict {
            verdict: Arc::clone(&verdict),
            at: monotonic(),
        });
        Ok((verdict, store_snapshot))
    }
}
