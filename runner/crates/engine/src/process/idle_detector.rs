//! Detects that no work is left, for `run --until-idle`.

use std::collections::HashSet;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use hourhand_core::clock::monotonic;
use hourhand_core::job::{JobState, JobView, Priority};
use hourhand_handlers::schedule::ScheduleSlot;
use hourhand_store::{
    CLAIM_LANES_MAX, ClaimRequest, JobListQuery, Lane, LaneClaimRequest, LaneNextDue,
    QueueSelection, StoreError,
};

use crate::liveness::session::RunnerSession;
use crate::liveness::store_handle::StoreHandle;
use crate::schedules::last_runs::ScheduleLastRunRecorder;
use crate::shared::in_flight::InFlightJobs;
use crate::shared::lane_watcher::DueLaneWatcher;
use crate::upkeep::leases;

/// How often the jobs in flight are checked.
const POLL_INTERVAL: Duration = Duration::from_millis(20);
/// How often all lanes are rechecked: no signal reports jobs that were cancelled, deleted or paused.
const FULL_CHECK_INTERVAL: Duration = Duration::from_secs(3);

pub(crate) struct IdleDetector {
    pub(crate) store_handle: Arc<StoreHandle>,
    pub(crate) session: Arc<RunnerSession>,
    pub(crate) in_flight: Arc<InFlightJobs>,
    pub(crate) lane_watcher: Arc<DueLaneWatcher>,
    pub(crate) schedule_runs: Arc<ScheduleLastRunRecorder>,
    /// For the spool and each outbox table that this runner drains: whether jobs may still come from there.
    pub(crate) sources_have_jobs: Vec<Arc<AtomicBool>>,
}

impl IdleDetector {
    /// Resolves once no job that this runner serves is scheduled, ready or running anywhere, nor waits in a
    /// spool or an outbox table that it drains.
    pub(crate) async fn wait_until_idle(self) {
        self.lane_watcher.served.registry.wait_for_startup().await;

        let mut last_full_check = monotonic();
        loop {
            tokio::time::sleep(POLL_INTERVAL).await;

            let is_full_check = monotonic().duration_since(last_full_check) >= FULL_CHECK_INTERVAL;
            let may_get_jobs = self
                .sources_have_jobs
                .iter()
                .any(|has_jobs| has_jobs.load(SeqCst))
                || !self.schedule_runs.has_caught_up.load(SeqCst);
            if !may_get_jobs && matches!(self.has_nothing_left(is_full_check).await, Ok(true)) {
                tracing::info!("no jobs left");
                return;
            }

            if is_full_check {
                self.lane_watcher.recheck_all_lanes();
                last_full_check = monotonic();
            }
        }
    }

    /// Whether no work is left. With `ignores_schedules`, the upcoming jobs of schedules don't
    /// count as work.
    ///
    /// Jobs move between runners and lanes during the check. So leases are checked both before and
    /// after the lanes, and this runner must claim nothing meanwhile.
    async fn has_nothing_left(&self, ignores_schedules: bool) -> Result<bool, StoreError> {
        let store = &*self.store_handle.store;
        let served = &self.lane_watcher.served;
        let token_at_start = self.session.next_token();
        let is_at_rest = || {
            !self.session.is_claiming()
                && self.in_flight.is_empty()
                && self.session.next_token() == token_at_start
        };

        let only_schedules = ignores_schedules
            && is_at_rest()
            && !leases::any_in_served_lanes(store, served).await?
            && !self.has_startable_jobs().await?;
        let has_work = || !only_schedules && !self.lane_watcher.lanes().are_empty();
        if !is_at_rest() || has_work() || leases::any_in_served_lanes(store, served).await? {
            return Ok(false);
        }
        if only_schedules {
            return Ok(is_at_rest());
        }

        if self.has_jobs_waiting().await? {
            // The claimer is unaware of these jobs: a signal is on its way, or was lost.
            self.lane_watcher.recheck_all_lanes();
            return Ok(false);
        }
        Ok(!leases::any_in_served_lanes(store, served).await? && is_at_rest())
    }

    /// Whether a queue that is not paused has a job that [counts as work](Self::counts_as_work).
    async fn has_startable_jobs(&self) -> Result<bool, StoreError> {
        let Some(now_ms) = self.store_handle.now_ms() else {
            return Ok(true);
        };

        let states = vec![JobState::Scheduled, JobState::Ready];
        let mut query = JobListQuery {
            states,
            limit: 1_000,
            ..JobListQuery::default()
        };
        let mut paused = HashSet::new();

        loop {
            let page = self.store_handle.store.list(&query).await?;
            for view in &page.items {
                let queue = &view.job.queue;
                if !self.counts_as_work(view, now_ms) || paused.contains(queue) {
                    continue;
                }

                let counts = self
                    .store_handle
                    .store
                    .counts_of(QueueSelection::One(queue))
                    .await?;
                let is_paused = counts.queues.iter().any(|counts| counts.paused);
                if !is_paused {
                    return Ok(true);
                }
                paused.insert(queue.clone());
            }

            query.cursor = page.cursor;
            if query.cursor.is_none() {
                return Ok(false);
            }
        }
    }

    /// Whether a waiting job is served here, is not blocked, and is no upcoming job of a schedule.
    fn counts_as_work(&self, view: &JobView, now_ms: u64) -> bool {
        let job = &view.job;
        let is_upcoming_slot =
            view.due_ms > now_ms && ScheduleSlot::from_job(&job.id, &job.meta).is_some();
        // The blocking job counts by itself, unless it is dead or waits for another runner.
        let is_blocked_by_job = view
            .blocked
            .as_ref()
            .is_some_and(|blocked| blocked.by.is_some());
        if is_upcoming_slot || is_blocked_by_job {
            return false;
        }

        self.lane_watcher.served.serves_lane(&Lane {
            queue: job.queue.clone(),
            kind: job.kind.clone(),
        })
    }

    /// Whether any job waits in the served lanes. Checks with claims that take nothing.
    async fn has_jobs_waiting(&self) -> Result<bool, StoreError> {
        let mut lanes: Vec<Lane> = self.store_handle.store.lanes().await?;
        lanes.retain(|lane| self.lane_watcher.served.serves_lane(lane));

        for chunk in lanes.chunks(CLAIM_LANES_MAX) {
            let empty_claim = ClaimRequest {
                session: self.session.id.clone(),
                lanes: chunk
                    .iter()
                    .map(|lane| LaneClaimRequest::new(lane.clone(), 1))
                    .collect(),
                lowest_priority: Priority::Low,
                due_max: 0,
                ahead_max: 0,
                look_ahead_ms: 0,
                suspect: false,
                first_token: 0,
                beat: 0,
            };

            let heads = self.store_handle.store.claim(&empty_claim).await?.heads;
            if heads.iter().any(|head| *head != LaneNextDue::default()) {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
