//! The latest verdict of a store, which all viewers share. It tells a slow store from a silent one.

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

/// After so long without a reading, a look asks whether the store answers at all.
const READ_WITHIN: Duration = Duration::from_secs(1);
/// How long the store may take for that answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// After so long, a look doesn't rely on the last reading alone.
const CONFIRM_AFTER: Duration = Duration::from_secs(2);
/// How long a verdict may stand in while a store that answers is still being read.
const STANDS_IN_FOR: Duration = Duration::from_secs(60);
/// A runner with a free slot claims every four seconds.
const CLAIMS_FAIL_AFTER: Duration = Duration::from_secs(5);
/// Two failures that are further apart are not taken for one outage.
const SAME_OUTAGE: Duration = Duration::from_secs(300);

/// The verdicts of one store.
#[derive(Clone)]
pub struct Verdicts(Arc<Shared>);

struct Shared {
    view: Arc<StoreView>,
    claims: Option<Arc<ClaimHealth>>,
    /// Allows one reading at a time.
    reader: tokio::sync::Mutex<SnapshotReader>,
    last: Mutex<Option<Last>>,
    /// The first and the latest failure of the last outage.
    outage: Mutex<Option<(Monotonic, Monotonic)>>,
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

    /// The verdict for a command, which waits for the store as long as any other does.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn once(store: Arc<dyn Store>) -> Result<Read, StoreError> {
        Self::new(Arc::new(StoreView::new(store)), None)
            .read()
            .await
    }

    /// The latest verdict. It takes at most three seconds to find that the store doesn't answer.
    pub async fn look(&self) -> Arc<Verdict> {
        let (began, this) = (monotonic(), self.clone());
        // It goes on when this look has ended, so that the next one has it.
        let mut reading = tokio::spawn(async move { this.read().await });
        let error = loop {
            let read = tokio::select! {
                read = &mut reading => read,
                answer = tokio::time::sleep(READ_WITHIN).then(|()| self.probe()) => match (answer, &*self.0.last.lock()) {
                    (Err(error), _) => break error,
                    (Ok(()), Some(Last { verdict, at })) if self.stands_in(*at) => {
                        return Arc::clone(verdict);
                    }
                    (Ok(()), _) => continue,
                },
            };
            match read {
                Ok(Ok((verdict, _)))
                    if self
                        .last_read()
                        .is_some_and(|at| monotonic() < at + CONFIRM_AFTER) =>
                {
                    return verdict;
                }
                // A store that is large or far away is read only every few seconds.
                Ok(Ok((verdict, _))) => match self.probe().await {
                    Ok(()) => return verdict,
                    Err(error) => break error,
                },
                Ok(Err(error)) => break error,
                Err(error) => break StoreError::Refused(error.to_string()),
            }
        };
        let read = self.last_read();
        let (now, mut outage) = (monotonic(), self.0.outage.lock());
        let goes_on = |(since, at): &(_, _)| read < Some(*since) && began < *at + SAME_OUTAGE;
        let since = outage.filter(goes_on).map_or(began, |(since, _)| since);
        *outage = Some((since, now));
        Arc::new(Verdict::without_store(
            &error,
            now.saturating_duration_since(since),
        ))
    }

    fn last_read(&self) -> Option<Monotonic> {
        Some(self.0.last.lock().as_ref()?.at)
    }

    /// Whether a verdict from that time may stand in for a new one.
    fn stands_in(&self, at: Monotonic) -> bool {
        monotonic() < at + STANDS_IN_FOR
            && self.0.outage.lock().is_none_or(|(_, failed)| failed < at)
    }

    /// Makes a call that costs the store next to nothing.
    async fn probe(&self) -> Result<(), StoreError> {
        let silent =
            |_| StoreError::Unreachable(format!("no answer within {} s", ANSWER_WITHIN.as_secs()));
        timeout(ANSWER_WITHIN, self.0.view.store().counts_of(Counted::None))
            .await
            .map_err(silent)??;
        Ok(())
    }

    /// The verdict for the latest reading of the view.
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
                .is_some_and(|known| Arc::ptr_eq(known, &seen))
        {
            return Ok((Arc::clone(verdict), seen));
        }

        let own_claim_error = claims
            .as_ref()
            .filter(|claims| claims.since_good() >= CLAIMS_FAIL_AFTER)
            .and_then(|claims| claims.error());
        let snapshot = reader.read(view, &reading, own_claim_error).await?;

        // A hundred thousand queues take their time.
        let judged = tokio::task::spawn_blocking(move || judge(snapshot)).await;
        let verdict = Arc::new(judged.map_err(|error| StoreError::Refused(error.to_string()))?);
        *last.lock() = Some(Last {
            verdict: Arc::clone(&verdict),
            at: monotonic(),
        });
        Ok((verdict, seen))
    }
}
