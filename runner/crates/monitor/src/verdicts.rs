//! Caches the latest verdict of a store for all viewers, and distinguishes a slow store from an
//! unavailable one.

use std::sync::Arc;
use std::time::Duration;

use futures_util::FutureExt;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_store::store_view::{Seen, StoreView};
use hourhand_store::{Counted, Store, StoreError};
use hourhand_telemetry::status::ClaimHealth;
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::snapshot::reader::SnapshotReader;
use crate::verdict::{Verdict, judge};

/// If a reading takes this long, a probe checks whether the store answers at all.
const READ_WITHIN: Duration = Duration::from_secs(1);
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// An older verdict is returned only after a probe has confirmed that the store still answers.
const CONFIRM_AFTER: Duration = Duration::from_secs(2);
/// How long the cached verdict is served while a slow store is still being read.
const STANDS_IN_FOR: Duration = Duration::from_secs(60);
/// A runner with a free slot claims every four seconds.
const CLAIMS_FAIL_AFTER: Duration = Duration::from_secs(5);
/// Two failures that are further apart are not taken for one outage.
const SAME_OUTAGE: Duration = Duration::from_secs(300);

/// The latest verdict of one store. Clones share it.
#[derive(Clone)]
pub struct Verdicts(Arc<Shared>);

struct Shared {
    view: Arc<StoreView>,
    claims: Option<Arc<ClaimHealth>>,
    /// Allows one reading at a time.
    reader: tokio::sync::Mutex<SnapshotReader>,
    last: Mutex<Option<Last>>,
    /// The last outage.
    outage: Mutex<Option<StoreOutage>>,
}

#[derive(Clone, Copy)]
struct StoreOutage {
    began: Monotonic,
    last_failure: Monotonic,
}

/// A verdict of a store that has answered, and its reading.
type Read = (Arc<Verdict>, Arc<Seen>);

struct Last {
    verdict: Arc<Verdict>,
    at: Monotonic,
}

impl Verdicts {
    /// Reads nothing yet. `claims` are those of the runner in this process.
    pub fn new(view: Arc<StoreView>, claims: Option<Arc<ClaimHealth>>) -> Self {
        Self(Arc::new(Shared {
            view,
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
    pub async fn once(store: Arc<dyn Store>) -> Result<Read, StoreError> {
        let view = Arc::new(StoreView::new(store));
        Self::new(view, None).read().await
    }

    /// The latest verdict. It takes at most three seconds to find that the store doesn't answer.
    pub async fn look(&self) -> Arc<Verdict> {
        let began = monotonic();

        match self.read_while_probing().await {
            Ok(verdict) => verdict,
            Err(error) => {
                let outage_age = self.record_failure(began);
                Arc::new(Verdict::without_store(&error, outage_age))
            }
        }
    }

    /// Reads a verdict, and probes the store if that is slow. Fails as soon as a probe fails. If the
    /// store is only slow, returns the cached verdict as long as that is recent enough.
    async fn read_while_probing(&self) -> Result<Arc<Verdict>, StoreError> {
        // The task outlives this call, so the next call gets its result from the cache.
        let cache = self.clone();
        let mut reading = tokio::spawn(async move { cache.read().await });

        let joined = loop {
            tokio::select! {
                joined = &mut reading => break joined,
                probed = tokio::time::sleep(READ_WITHIN).then(|()| self.probe()) => probed?,
            }

            if let Some(cached) = &*self.0.last.lock()
                && self.stands_in(cached.at)
            {
                return Ok(Arc::clone(&cached.verdict));
            }
        };
        let (verdict, _) = joined.map_err(|error| StoreError::Refused(error.to_string()))??;

        // A store that is large or far away is read only every few seconds.
        let is_fresh = self
            .last_read()
            .is_some_and(|at| monotonic() < at + CONFIRM_AFTER);
        if !is_fresh {
            self.probe().await?;
        }
        Ok(verdict)
    }

    /// Starts or extends the outage after a failed read. Returns how long the outage has lasted.
    fn record_failure(&self, read_began: Monotonic) -> Duration {
        let last_success = self.last_read();
        let now = monotonic();
        let mut outage = self.0.outage.lock();

        let is_ongoing = |outage: StoreOutage| {
            last_success < Some(outage.began) && read_began < outage.last_failure + SAME_OUTAGE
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

    fn last_read(&self) -> Option<Monotonic> {
        Some(self.0.last.lock().as_ref()?.at)
    }

    /// Whether a verdict from that time is recent enough, and the store has not failed since.
    fn stands_in(&self, at: Monotonic) -> bool {
        if monotonic() >= at + STANDS_IN_FOR {
            return false;
        }

        let outage = *self.0.outage.lock();
        outage.is_none_or(|outage| outage.last_failure < at)
    }

    /// Makes a call that costs the store next to nothing.
    async fn probe(&self) -> Result<(), StoreError> {
        let call = self.0.view.store().counts_of(Counted::None);
        match timeout(ANSWER_WITHIN, call).await {
            Ok(reply) => reply.map(drop),
            Err(_) => {
                let message = format!("no answer within {} s", ANSWER_WITHIN.as_secs());
                Err(StoreError::Unreachable(message))
            }
        }
    }

    /// The verdict for the latest reading of the view, from the cache if that reading is judged already.
    pub async fn read(&self) -> Result<Read, StoreError> {
        let Shared {
            view,
            claims,
            reader,
            last,
            ..
        } = &*self.0;
        let reading = view.look_with_lanes().await?;
        let seen = reading.seen.clone();

        let mut reader = reader.lock().await;
        if let Some(Last { verdict, .. }) = &*last.lock()
            && verdict
                .seen
                .as_ref()
                .is_some_and(|judged_reading| Arc::ptr_eq(judged_reading, &seen))
        {
            return Ok((Arc::clone(verdict), seen));
        }

        let own_claim_error = match claims {
            Some(claims) if claims.since_good() >= CLAIMS_FAIL_AFTER => claims.error(),
            _ => None,
        };
        let snapshot = reader.read(view, &reading, own_claim_error).await?;

        // With a hundred thousand queues, judging would block the async runtime.
        let judged = tokio::task::spawn_blocking(move || judge(snapshot)).await;
        let verdict = Arc::new(judged.map_err(|error| StoreError::Refused(error.to_string()))?);
        *last.lock() = Some(Last {
            verdict: Arc::clone(&verdict),
            at: monotonic(),
        });
        Ok((verdict, seen))
    }
}
