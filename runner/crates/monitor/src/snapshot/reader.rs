//! Reads snapshots from a store. It reads the costly parts less often.

use std::time::Duration;

use hourhand_admin::operate::schedules;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay::{self, *};
use hourhand_fleet::events;
use hourhand_fleet::liveness::is_lane_served;
use hourhand_fleet::report::live;
use hourhand_fleet::schedules::skipping::Skipping;
use hourhand_store::store_view::{SeenWithLanes, StoreView};
use hourhand_store::{Finding, Lane, Store, StoreError};

use super::retry_search::RetrySearch;
use super::{Snapshot, UnreadablePart};

/// Findings and schedules change slowly. The pause after reading them is this multiple of the read's
/// duration, within the bounds below.
const REFRESH_INTERVAL_FACTOR: u32 = 100;
const PAUSE_MIN: Duration = Duration::from_secs(5);
const PAUSE_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct SnapshotReader {
    retry_search: RetrySearch,
    findings: Vec<Finding>,
    schedules: Vec<(Name, Lane)>,
    last_refresh_took: Duration,
    next_refresh: Option<Monotonic>,
}

impl SnapshotReader {
    /// Reads the parts of a snapshot that `reading` lacks. Fails only if the store doesn't answer.
    pub(crate) async fn read(
        &mut self,
        view: &StoreView,
        reading: &SeenWithLanes,
        own_claim_error: Option<StoreError>,
    ) -> Result<Snapshot, StoreError> {
        let store = &**view.store();
        let seen = &reading.seen;
        let counts = &seen.counts;

        let held_keys = async {
            let may_have_held_keys = counts
                .queues
                .iter()
                .any(|queue| queue.blocked > 0 && queue.dead > 0);
            if may_have_held_keys {
                store.held_keys().await
            } else {
                Ok(Vec::new())
            }
        };
        let events = async {
            let events = events::list(store).await?;
            let skipping = Skipping::still(store, &events, counts.now_ms).await?;
            Ok((events, skipping))
        };
        let (hour, held_keys, events, takes_jobs) =
            tokio::join!(view.last_hour(), held_keys, events, store.takes_jobs());

        let enqueue_error = match takes_jobs {
            Err(error @ (StoreError::Full(_) | StoreError::NotReady(_))) => Some(error),
            Err(error @ StoreError::Unreachable(_)) => return Err(error),
            // Other errors are about the rights of this user.
            _ => None,
        };
        if self.next_refresh.is_none_or(|next| next <= monotonic()) {
            self.refresh(store, reading).await;
        }

        let mut unreadable = Vec::new();
        let (events, skipping) = or_empty(
            events,
            "events",
            &[DataLost, LostRunner, SkippedSchedule, RefusedEnqueues],
            &mut unreadable,
        );
        let hour = or_empty(hour, "counts of runs", &[Failing, Expired], &mut unreadable);
        let retries = self.retry_search.read(store, counts, &hour).await;

        Ok(Snapshot {
            seen: seen.clone(),
            waiting: reading.waiting.clone(),
            runners: live(&seen.sessions, &seen.reports, counts.now_ms),
            hour,
            held_keys: or_empty(held_keys, "keys", &[HeldKey], &mut unreadable),
            events,
            skipping,
            retries: or_empty(retries, "retries", &[Retrying], &mut unreadable),
            schedules: self.schedules.clone(),
            findings: self.findings.clone(),
            enqueue_error,
            own_claim_error,
            unreadable,
        })
    }

    /// Reads the findings and the schedules. It ignores errors: the store's user may lack the permission, which the doctor reports.
    async fn refresh(
        &mut self,
        store: &dyn Store,
        SeenWithLanes { seen, waiting }: &SeenWithLanes,
    ) {
        let began = monotonic();
        let now_ms = seen.counts.now_ms;
        self.findings = store.quick_findings().await.unwrap_or_default();

        // The next job of a schedule is in its lane already.
        self.schedules.clear();
        let are_all_lanes_served = waiting
            .0
            .keys()
            .all(|lane| is_lane_served(&lane.kind, &lane.queue, &seen.sessions, now_ms));
        if !are_all_lanes_served {
            let (all, ..) = schedules::all(store).await.unwrap_or_default();
            for (name, record) in all {
                if record.fires_after(now_ms) {
                    self.schedules.push((name, record.lane().served()));
                }
            }
        }

        // One slow reading is no reason for a long pause.
        let took = monotonic().saturating_duration_since(began);
        let pause = took.min(self.last_refresh_took) * REFRESH_INTERVAL_FACTOR;
        self.next_refresh = Some(monotonic() + pause.clamp(PAUSE_MIN, PAUSE_MAX));
        self.last_refresh_took = took;
    }
}

fn or_empty<T: Default>(
    result: Result<T, StoreError>,
    name: &'static str,
    causes: &'static [Delay],
    unreadable: &mut Vec<UnreadablePart>,
) -> T {
    match result {
        Ok(value) => value,
        Err(error) => {
            unreadable.push(UnreadablePart {
                name,
                error,
                causes,
            });
            T::default()
        }
    }
}
