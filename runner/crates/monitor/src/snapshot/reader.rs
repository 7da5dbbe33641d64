//! Reads snapshots from a store. It reads the costly parts less often.

use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::schedules;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause::{self, *};
use hourhand_fleet::events;
use hourhand_fleet::liveness::is_lane_served;
use hourhand_fleet::report::live_runners;
use hourhand_fleet::schedules::skipping::ScheduleBlockedByOverlap;
use hourhand_store::store_view::{StoreStatsCache, StoreStatsSnapshot};
use hourhand_store::{DoctorFinding, Lane, Store, StoreError};

use super::dead_letters::DeadLetterErrorReader;
use super::retry_search::RetryingJobScanner;
use super::snoozes::SnoozingJobScanner;
use super::{FleetSnapshot, UnreadableSnapshotPart};

/// Findings and schedules change slowly. The pause after reading them is this multiple of the read's
/// duration, within the bounds below.
const REFRESH_INTERVAL_FACTOR: u32 = 100;
const REFRESH_INTERVAL_MIN: Duration = Duration::from_secs(5);
const REFRESH_INTERVAL_MAX: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct FleetSnapshotReader {
    retry_scanner: RetryingJobScanner,
    snooze_scanner: SnoozingJobScanner,
    dead_letter_reader: DeadLetterErrorReader,
    findings: Vec<DoctorFinding>,
    schedules: Vec<(Name, Lane)>,
    last_refresh_took: Duration,
    next_refresh: Option<Monotonic>,
}

impl FleetSnapshotReader {
    /// Reads the parts of a snapshot that `reading` lacks. Fails only if the store doesn't answer.
    pub(crate) async fn read(
        &mut self,
        stats_cache: &StoreStatsCache,
        reading: &Arc<StoreStatsSnapshot>,
        own_claim_error: Option<StoreError>,
    ) -> Result<FleetSnapshot, StoreError> {
        let store = &**stats_cache.store();
        let counts = &reading.counts;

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
            let skipping_schedules =
                ScheduleBlockedByOverlap::still_blocked(store, &events, counts.now_ms).await?;
            Ok((events, skipping_schedules))
        };
        let (last_hour, held_keys, events, takes_jobs) = tokio::join!(
            stats_cache.last_hour(),
            held_keys,
            events,
            store.takes_jobs()
        );

        let enqueue_error = match takes_jobs {
            Err(error @ (StoreError::Full(_) | StoreError::NotReady { .. })) => Some(error),
            Err(error @ StoreError::Unreachable(_)) => return Err(error),
            // Other errors are about the rights of this user.
            _ => None,
        };
        if self.next_refresh.is_none_or(|next| next <= monotonic()) {
            self.refresh_findings_and_schedules(store, reading).await;
        }

        let mut unreadable = Vec::new();
        let (events, skipping_schedules) = or_note_unreadable(
            events,
            "events",
            &[DataLost, LostRunner, SkippedSchedule, RefusedEnqueues],
            &mut unreadable,
        );
        let last_hour = or_note_unreadable(
            last_hour,
            "counts of attempts",
            &[Failing, Expired],
            &mut unreadable,
        );
        let retries = self.retry_scanner.read(store, counts, &last_hour).await;
        let snoozes = self.snooze_scanner.read(store, &last_hour).await;
        let dead_letter_errors = self.dead_letter_reader.read(store, &reading.backlogs).await;

        Ok(FleetSnapshot {
            reading: Arc::clone(reading),
            runners: live_runners(&reading.sessions, &reading.reports, counts.now_ms),
            last_hour,
            held_keys: or_note_unreadable(held_keys, "keys", &[HeldKey], &mut unreadable),
            events,
            skipping_schedules,
            retries: or_note_unreadable(retries, "retries", &[Retrying], &mut unreadable),
            snoozes: or_note_unreadable(snoozes, "snoozes", &[Snoozing], &mut unreadable),
            // Their problem is reported without them too.
            dead_letter_errors: dead_letter_errors.unwrap_or_default(),
            schedules: self.schedules.clone(),
            findings: self.findings.clone(),
            enqueue_error,
            own_claim_error,
            unreadable,
        })
    }

    /// Reads the findings and the schedules. It ignores errors: the store's user may lack the permission, which the doctor reports.
    async fn refresh_findings_and_schedules(
        &mut self,
        store: &dyn Store,
        snapshot: &StoreStatsSnapshot,
    ) {
        let began = monotonic();
        let now_ms = snapshot.counts.now_ms;
        self.findings = store.quick_findings().await.unwrap_or_default();

        // The next job of a schedule is in its lane already.
        self.schedules.clear();
        let are_all_lanes_served = snapshot
            .waiting
            .0
            .keys()
            .all(|lane| is_lane_served(&lane.kind, &lane.queue, &snapshot.sessions, now_ms));
        if !are_all_lanes_served {
            let all = schedules::read_all(store).await.unwrap_or_default();
            for (name, record) in all.schedules {
                if record.fires_after(now_ms) {
                    self.schedules.push((name, record.lane().served()));
                }
            }
        }

        // One slow reading is no reason for a long pause.
        let took = monotonic().saturating_duration_since(began);
        let pause = took.min(self.last_refresh_took) * REFRESH_INTERVAL_FACTOR;
        self.next_refresh =
            Some(monotonic() + pause.clamp(REFRESH_INTERVAL_MIN, REFRESH_INTERVAL_MAX));
        self.last_refresh_took = took;
    }
}

fn or_note_unreadable<T: Default>(
    result: Result<T, StoreError>,
    name: &'static str,
    causes: &'static [ProblemCause],
    unreadable: &mut Vec<UnreadableSnapshotPart>,
) -> T {
    match result {
        Ok(value) => value,
        Err(error) => {
            unreadable.push(UnreadableSnapshotPart {
                name,
                error,
                causes,
            });
            T::default()
        }
    }
}
