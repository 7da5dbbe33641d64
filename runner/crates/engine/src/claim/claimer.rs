//! Claims due jobs. Sleeps until the next known due time, wakes if an earlier one is signalled, and
//! claims only as many jobs as there is room for.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, StoreClock, monotonic};
use hourhand_core::job::Priority;
use hourhand_core::names::Name;
use hourhand_store::{
    BATCH_MAX, CLAIM_LANES_MAX, ClaimReply, ClaimRequest, ClaimedJob, Lane, LaneClaimRequest,
    StoreError,
};
use hourhand_util::loop_monitor::LoopProgressReporter;

use super::claim_client::{ClaimClient, ClaimError};
use super::reporter::{ClaimReporter, NoClaimReason};
use super::stall_log::ClaimStallCause;
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::session::RunnerSession;
use crate::liveness::store_handle::StoreHandle;
use crate::liveness::store_health::RetryDelay;
use crate::run::executor::JobExecutor;
use crate::shared::batch_linger::{self, BatchLinger};
use crate::shared::claim_limits::{ClaimDemand, ClaimLimits};
use crate::shared::earliest;
use crate::shared::fleet_share::FleetShareLimiter;
use crate::shared::in_flight::{ClaimCapacity, InFlightJobs};
use crate::shared::lane_watcher::DueLaneWatcher;
use crate::shared::runner_state::SharedRunnerState;
use crate::shared::served::databases::WritingJobCounts;
use crate::shared::shutdown::ShutdownSignal;

#[cfg(test)]
mod tests;

/// The bounds of how long before its due time a job is prefetched.
const LOOK_AHEAD_MS_MIN: u64 = 2;
const LOOK_AHEAD_MS_MAX: u64 = 100;
/// Longest wait between checks while due jobs cannot start.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The same while a kind is short of cores. A job can stop computing without ending, and nothing signals that.
const CORE_POLL_INTERVAL: Duration = Duration::from_millis(10);
/// How often the store's list of lanes is reread: heartbeats report only its length.
const LANE_LIST_INTERVAL: Duration = Duration::from_secs(60);
/// After a read of the list, a requested read waits for this multiple of its duration. A periodic
/// read waits a hundred times as long. This bounds the load from a long list.
const LANE_LIST_PAUSE_FACTOR: u32 = 10;

pub(crate) struct JobClaimer {
    store_handle: Arc<StoreHandle>,
    session: Arc<RunnerSession>,
    in_flight: Arc<InFlightJobs>,
    lane_watcher: Arc<DueLaneWatcher>,
    heartbeat: Arc<HeartbeatSender>,
    executor: Arc<JobExecutor>,
    shutdown: Arc<ShutdownSignal>,
    share: Arc<FleetShareLimiter>,
    reporter: ClaimReporter,
    monitored: LoopProgressReporter,
    client: ClaimClient,
    retry_delay: RetryDelay,
    /// The last claim got as many due jobs as it asked for. Nothing is prefetched during a backlog,
    /// because a job that starts on time would delay one that is late.
    has_backlog: bool,
    last_list_read: Option<LaneListReadTiming>,
}

/// A reading of the store's list of lanes.
struct LaneListReadTiming {
    ended_at: Monotonic,
    duration: Duration,
    /// The generation of the handler registry at that time.
    generation: u64,
}

/// What the claimer does after it has checked its lanes and capacity.
enum ClaimerNextStep {
    Claim(Vec<LaneClaimRequest>, Priority),
    Wait(ClaimerWait),
}

/// What the claimer waits for before its next claim.
enum ClaimerWait {
    /// Nothing: there may be more jobs, and room for them.
    NoWait,
    /// The next due time, if there is one. A signal ends the wait early.
    UntilDue(Option<Monotonic>),
    /// Like [`Self::UntilDue`], but a limit holds back due jobs, so the end of a job also ends the wait.
    UntilSlotFree(Option<Monotonic>),
    /// A backoff after a failure. Signals don't shorten it.
    Backoff(Duration),
}

/// Why kinds were left out of a claim.
#[derive(Default)]
struct SkippedKinds {
    is_any_blocked: Cell<bool>,
    is_any_short_of_cores: Cell<bool>,
}

impl SkippedKinds {
    fn stall_cause(&self, capacity: ClaimCapacity) -> ClaimStallCause {
        if self.is_any_short_of_cores.get() {
            ClaimStallCause::CoresBusy
        } else if capacity.has_only_reserved_slots {
            ClaimStallCause::OnlyReservedSlots
        } else {
            ClaimStallCause::KindLimits
        }
    }
}

impl JobClaimer {
    pub(crate) fn new(
        runner: &SharedRunnerState,
        heartbeat: Arc<HeartbeatSender>,
        executor: Arc<JobExecutor>,
        share: Arc<FleetShareLimiter>,
        reporter: ClaimReporter,
        monitored: LoopProgressReporter,
    ) -> Self {
        Self {
            client: ClaimClient::new(runner, heartbeat.clone()),
            store_handle: runner.store_handle.clone(),
            session: runner.session.clone(),
            in_flight: runner.in_flight.clone(),
            lane_watcher: runner.lane_watcher.clone(),
            shutdown: runner.shutdown.clone(),
            heartbeat,
            executor,
            share,
            reporter,
            monitored,
            retry_delay: RetryDelay::default(),
            has_backlog: false,
            last_list_read: None,
        }
    }

    /// Claims until the runner stops.
    pub(crate) async fn run(mut self) {
        let shutdown = Arc::clone(&self.shutdown);
        while !shutdown.has_begun() {
            self.monitored.step();
            let wait = self.claim_once().await;
            tokio::select! {
                () = self.wait(wait) => {}
                () = shutdown.begun() => {}
            }
        }
    }

    async fn wait(&self, wait: ClaimerWait) {
        match wait {
            ClaimerWait::NoWait => {}
            ClaimerWait::UntilDue(due_at) => {
                let _idle = self.monitored.idle();
                let probe_at = monotonic() + self.reporter.next_probe_in();
                let wake_at = due_at.unwrap_or(probe_at).min(probe_at);

                tokio::select! {
                    () = tokio::time::sleep_until(wake_at.into()) => {}
                    () = self.lane_watcher.changed() => {}
                }
            }
            ClaimerWait::UntilSlotFree(due_at) => {
                let capacity = self.in_flight.claim_capacity();
                let was_full = capacity.due == 0 || capacity.has_only_reserved_slots;
                let poll_at = monotonic() + POLL_INTERVAL;
                let wake_at = due_at.unwrap_or(poll_at).min(poll_at);

                tokio::select! {
                    () = tokio::time::sleep_until(wake_at.into()) => {}
                    () = self.lane_watcher.changed() => {}
                    () = self.in_flight.changed.notified() => {}
                }
                if was_full {
                    self.in_flight.wait_for_free_slots(batch_linger::STEP).await;
                }
            }
            ClaimerWait::Backoff(pause) => tokio::time::sleep(pause).await,
        }

        // During a backlog, let more slots come free, so that the next claim is larger.
        let mut linger = BatchLinger::default();
        while self.has_backlog
            && linger.should_wait(&self.executor, self.in_flight.claim_capacity().due)
        {
            self.in_flight.wait_for_free_slots(batch_linger::STEP).await;
        }
    }

    /// Makes one claim, if there is room, from lanes that have due jobs or are unchecked.
    async fn claim_once(&mut self) -> ClaimerWait {
        if self.session.contact.is_lost() {
            // Jobs claimed now would be released without starting.
            self.reporter.report_no_claim(NoClaimReason::ContactLost);
            self.heartbeat.request();
            return ClaimerWait::Backoff(self.retry_delay.after_failure());
        }
        if let Err(error) = self.refresh_lane_list().await {
            return self.back_off_after_error("lanes", &error);
        }

        let heartbeat = Arc::clone(&self.heartbeat);
        let idle = self.monitored.idle();
        let restore_guard = heartbeat.loss_recovery.block_restores().await;
        drop(idle);

        let mut capacity = self.in_flight.claim_capacity();
        // A recalled job must stay in the store until its change is made.
        let recalled_at = *self.executor.last_recall_at.lock();
        let recall_pause = Duration::from_millis(LOOK_AHEAD_MS_MAX);
        if self.has_backlog || recalled_at.is_some_and(|at| monotonic() < at + recall_pause) {
            capacity.prefetch = 0;
        }

        // If no prefetched job would have a slot, jobs that are not due are left to other runners.
        let look_ahead_ms = if capacity.prefetch > 0 {
            self.look_ahead_ms()
        } else {
            0
        };
        let horizon_ms = match self.store_handle.now_ms() {
            Some(now_ms) => now_ms + look_ahead_ms,
            None => 0,
        };

        let (lanes, lowest_priority) =
            match self.select_lanes(&mut capacity, horizon_ms, look_ahead_ms) {
                ClaimerNextStep::Claim(lanes, lowest_priority) => (lanes, lowest_priority),
                ClaimerNextStep::Wait(ClaimerWait::UntilDue(_)) if self.has_backlog => {
                    // Nothing is due any more: the next jobs can be prefetched.
                    self.has_backlog = false;
                    return ClaimerWait::NoWait;
                }
                ClaimerNextStep::Wait(_)
                    if capacity.due > 0 && self.reporter.next_probe_in().is_zero() =>
                {
                    (vec![self.probe_lane()], Priority::Low)
                }
                ClaimerNextStep::Wait(wait) => return wait,
            };

        let mut request = ClaimRequest {
            session: self.session.id.clone(),
            lowest_priority,
            due_max: capacity.due.min(BATCH_MAX),
            ahead_max: capacity.prefetch.min(BATCH_MAX),
            look_ahead_ms,
            suspect: capacity.allows_suspect,
            first_token: 0,
            beat: 0,
            lanes,
        };

        // Payloads can take long over a slow link.
        let blocked = self.monitored.blocked_on_os();
        let reply = self.client.claim(&mut request).await;
        drop(blocked);

        let (claimed, sent_at) = match reply {
            Ok(reply) => reply,
            Err(claim_error) => {
                self.lane_watcher.lanes().on_claim_failed(&request.lanes);
                drop(restore_guard);
                return match claim_error {
                    ClaimError::NeedsHeartbeat => self.heartbeat_before_claim().await,
                    ClaimError::Store(error) => self.on_claim_error(&error),
                };
            }
        };

        let clock = self.store_handle.sync_clock(claimed.answered_us, sent_at);
        self.reporter
            .report_claim(&request.lanes, &claimed, sent_at);
        self.accept_claimed_jobs(&request, claimed, clock, horizon_ms);
        ClaimerWait::NoWait
    }

    /// The lanes to claim from now, or what to wait for if there are none. May lower `capacity`.
    fn select_lanes(
        &mut self,
        capacity: &mut ClaimCapacity,
        horizon_ms: u64,
        look_ahead_ms: u64,
    ) -> ClaimerNextStep {
        let lane_watcher = Arc::clone(&self.lane_watcher);
        lane_watcher
            .lanes()
            .mark_due_lanes(horizon_ms, capacity.allows_suspect);

        if capacity.due == 0 {
            self.report_no_capacity();
            return ClaimerNextStep::Wait(ClaimerWait::UntilSlotFree(None));
        }

        let free_slots = capacity.due.min(BATCH_MAX);
        let skipped = SkippedKinds::default();
        let writing_jobs = WritingJobCounts::default();
        let kind_limit =
            |kind: &Name| self.kind_limit(kind, *capacity, horizon_ms, &writing_jobs, &skipped);
        // The most jobs that one claim returns. A kind's limit at or above this need not be sent.
        let claim_max = free_slots + capacity.prefetch.min(BATCH_MAX);

        let mut lanes = lane_watcher.lanes();
        let limits = self.limits_of_start_checks(&ClaimDemand {
            lanes: &lanes,
            kind_limit: &kind_limit,
            snapshot: &lane_watcher.served.registry.snapshot(),
            in_flight: &self.in_flight,
        });
        let max_jobs = |kind: &Name| {
            let limit = match limits.max_jobs.get(kind) {
                Some(limit) => *limit,
                None => kind_limit(kind)?,
            };
            ((limit as usize) < claim_max).then_some(limit)
        };

        let held = self.in_flight.held_slots();
        let woken = lanes.wake_backlogs(free_slots, &held, max_jobs);
        let mut selection = lanes.select_lanes(CLAIM_LANES_MAX, max_jobs);
        if !selection.lanes.is_empty() {
            lanes.sort_by_held_slots(&mut selection.lanes, &held);
            limits.restrict_claim(capacity, &mut selection.lanes);
            let restricted_slots = free_slots.min(capacity.due);
            lanes.assign_quotas(&mut selection.lanes, restricted_slots, &held, &woken);
            return ClaimerNextStep::Claim(selection.lanes, lanes.lowest_claimable_priority());
        }
        drop(lanes);

        let has_suspects = lane_watcher.lanes().has_suspects();
        // With a limited share, due jobs are left to other runners on purpose.
        let is_skip_intended = skipped.is_any_blocked.get() || self.share.is_limited();
        let stall_cause = if selection.has_skipped_due_jobs && !is_skip_intended {
            Some(skipped.stall_cause(*capacity))
        } else {
            has_suspects.then_some(ClaimStallCause::Suspects)
        };
        self.reporter.report_no_claim(match stall_cause {
            Some(cause) => NoClaimReason::NoRoom {
                cause,
                has_due_jobs: true,
            },
            None => NoClaimReason::NothingToClaim,
        });

        let mut wake_at = earliest(self.next_claim_at(look_ahead_ms), limits.pause_ends_at);
        if skipped.is_any_short_of_cores.get() {
            wake_at = earliest(wake_at, Some(monotonic() + CORE_POLL_INTERVAL));
        }

        if selection.has_skipped_kinds || has_suspects {
            ClaimerNextStep::Wait(ClaimerWait::UntilSlotFree(wake_at))
        } else {
            ClaimerNextStep::Wait(ClaimerWait::UntilDue(wake_at))
        }
    }

    fn limits_of_start_checks(&self, demand: &ClaimDemand<'_>) -> ClaimLimits {
        let mut limits = ClaimLimits::default();
        for check in &self.executor.start_checks {
            check.limit_claim(demand, &mut limits);
        }
        limits
    }

    fn report_no_capacity(&mut self) {
        let short_kinds = self.claimable_kinds_short_of_cores();
        for kind in &short_kinds {
            self.reporter.report_kind_short_of_cores(kind);
        }

        let slots = self.in_flight.slots();
        let cause = if !self.in_flight.is_full() {
            ClaimStallCause::UnsettledOutcomes
        } else if short_kinds.is_empty() {
            ClaimStallCause::SlotsBusy(slots)
        } else {
            ClaimStallCause::SlotsAndCoresBusy(slots)
        };

        let has_due_jobs = self.lane_watcher.lanes().has_due();
        self.reporter.report_no_claim(NoClaimReason::NoRoom {
            cause,
            has_due_jobs,
        });
    }

    fn claimable_kinds_short_of_cores(&self) -> Vec<Name> {
        let lanes = self.lane_watcher.lanes();
        lanes
            .claimable_kinds()
            .filter(|kind| self.executor.max_claims_by_cores(kind).is_some())
            .cloned()
            .collect()
    }

    /// How many jobs of a kind this runner's limits and its share allow now. `None` if unlimited.
    fn kind_limit(
        &self,
        kind: &Name,
        capacity: ClaimCapacity,
        horizon_ms: u64,
        writing_jobs: &WritingJobCounts,
        skipped: &SkippedKinds,
    ) -> Option<u32> {
        if self.executor.is_kind_blocked(kind, &|| horizon_ms) {
            skipped.is_any_blocked.set(true);
            return Some(0);
        }

        let runner_limit = self.executor.max_starts(kind, writing_jobs);
        if runner_limit == Some(0) {
            self.reporter.report_kind_at_limit(kind);
        }

        let core_limit = self.executor.max_claims_by_cores(kind);
        let share_limit = self.share.max_jobs(kind);
        let reserve_limit = capacity
            .has_only_reserved_slots
            .then(|| self.in_flight.share_of_reserve(kind, capacity.due));

        // A kind that is short of both cores and slots would gain nothing from more slots.
        let lacks_both = core_limit.is_some() && reserve_limit == Some(0);
        if core_limit == Some(0) || lacks_both {
            skipped.is_any_short_of_cores.set(true);
            self.reporter.report_kind_short_of_cores(kind);
        }

        let limits = [runner_limit, core_limit, share_limit, reserve_limit];
        limits.into_iter().flatten().min()
    }

    /// When to claim the next job that is not due yet.
    fn next_claim_at(&self, look_ahead_ms: u64) -> Option<Monotonic> {
        let check_ms = self.lane_watcher.lanes().next_check_ms()?;
        let clock = self.store_handle.clock()?;
        Some(clock.instant_of(check_ms.saturating_sub(look_ahead_ms)))
    }

    /// Handles the reply to a claim: starts the due jobs and prefetches the others.
    fn accept_claimed_jobs(
        &mut self,
        request: &ClaimRequest,
        claimed: ClaimReply,
        clock: StoreClock,
        horizon_ms: u64,
    ) {
        self.share.spend_credit(&claimed.jobs);

        let mut lanes = self.lane_watcher.lanes();
        lanes.count_claimed_jobs(&claimed.jobs);
        lanes.count_short_jobs(&claimed.jobs, |kind| self.in_flight.is_short(kind));
        let allows_suspect = request.suspect && !claimed.jobs.iter().any(ClaimedJob::is_suspect);
        lanes.on_claim_reply(
            &request.lanes,
            &claimed.heads,
            &claimed.jobs,
            horizon_ms,
            allows_suspect,
        );
        drop(lanes);

        let mut due = Vec::with_capacity(claimed.jobs.len());
        let mut later = Vec::new();
        for job in claimed.jobs {
            let is_due = job.due_ms.saturating_mul(1_000) <= claimed.now_us;
            let job = self.executor.activate(job, clock, claimed.now_us / 1_000);
            if self.shutdown.has_begun() {
                // Without a timer: it is released below.
                self.in_flight.prefetch(&job);
            } else if is_due {
                due.push(job);
            } else {
                later.push(job);
            }
        }
        self.has_backlog = request.due_max > 0 && due.len() >= request.due_max;

        // Jobs that are due take slots first: a timer may fire at once.
        self.executor.start_all(due);
        for job in &later {
            self.executor.prefetch(job);
        }
        if self.shutdown.has_begun() {
            self.executor.release_prefetched(|_| true);
        }

        // End the claim last: a lease that is neither being claimed nor in flight is treated as one
        // whose claim reply was lost.
        self.session.end_claim();
        self.retry_delay.reset();
    }

    /// Rereads the store's list of lanes if handlers have changed, a signal or heartbeat suggests
    /// unknown lanes, or the periodic read is due.
    async fn refresh_lane_list(&mut self) -> Result<(), StoreError> {
        let generation = self.lane_watcher.served.registry.snapshot().generation;
        if let Some(last_read) = &self.last_list_read
            && last_read.generation == generation
        {
            let requested = self.lane_watcher.requested_refresh();
            let pause = if requested.recheck_all {
                // Signals may have been lost, so only the list shows new lanes: reread it soon.
                last_read.duration
            } else if requested.reread_list {
                last_read.duration * LANE_LIST_PAUSE_FACTOR
            } else {
                LANE_LIST_INTERVAL.max(last_read.duration * LANE_LIST_PAUSE_FACTOR * 100)
            };

            if monotonic().duration_since(last_read.ended_at) < pause {
                return Ok(());
            }
        }

        self.update_reserves();

        let began_at = monotonic();
        self.lane_watcher
            .read_lane_list(&*self.store_handle.store)
            .await?;
        let ended_at = monotonic();
        self.last_list_read = Some(LaneListReadTiming {
            ended_at,
            duration: ended_at.duration_since(began_at),
            generation,
        });
        Ok(())
    }

    /// Sets the reserves of slots and connections, which depend on the served kinds.
    fn update_reserves(&self) {
        let served = &self.executor.served;
        let reserve = served.slot_reserve(self.in_flight.slots());

        self.in_flight.set_reserve(reserve);
        served.mark_shared_databases();
    }

    /// Sends a heartbeat. Nothing is claimed until one has shown that the store has this session
    /// and its jobs.
    async fn heartbeat_before_claim(&mut self) -> ClaimerWait {
        self.monitored.step();
        match self.heartbeat.send(Some(&self.monitored)).await {
            Ok(_) if self.client.trusted_beat().is_some() => ClaimerWait::NoWait,
            Ok(_) => {
                // The lease recovery must first find out which jobs other runners have taken over.
                self.heartbeat.request();
                ClaimerWait::Backoff(self.retry_delay.after_failure())
            }
            Err(error) => self.back_off_after_error("heartbeat", &error),
        }
    }

    /// Four times the measured round trip, within bounds. A runner with a limited share uses the
    /// maximum: otherwise unlimited runners always claim first, and it never gets its share.
    fn look_ahead_ms(&self) -> u64 {
        if self.share.is_limited() {
            return LOOK_AHEAD_MS_MAX;
        }

        let ms = (4.0 * self.client.round_trip_us / 1_000.0).ceil() as u64;
        ms.clamp(LOOK_AHEAD_MS_MIN, LOOK_AHEAD_MS_MAX)
    }

    /// An empty lane, named after this session's random id. Claiming from it is a health probe
    /// while no job is due: the claim takes the normal path and returns nothing.
    fn probe_lane(&self) -> LaneClaimRequest {
        let name = Name::new(&self.session.id.0).expect("hex digits are a name");
        let lane = Lane {
            queue: name.clone(),
            kind: name,
        };
        LaneClaimRequest::new(lane, 1)
    }

    /// Records a claim that may have leased jobs despite its error, and returns the backoff.
    fn on_claim_error(&mut self, error: &StoreError) -> ClaimerWait {
        let had_no_effect = matches!(
            error,
            StoreError::Invalid(_) | StoreError::NotReady { .. } | StoreError::Full(_)
        );
        if !had_no_effect {
            // Record the loss before ending the claim, or a shutdown might see neither a pending
            // nor a lost claim.
            self.session.record_lost_claim();
        }

        self.back_off_after_error("claim", error)
    }

    /// Reports the failed store call `verb`, ends the claim, and returns the backoff.
    fn back_off_after_error(&mut self, verb: &'static str, error: &StoreError) -> ClaimerWait {
        self.reporter
            .report_no_claim(NoClaimReason::CallFailed { verb, error });
        self.session.end_claim();
        ClaimerWait::Backoff(self.retry_delay.after_failure())
    }
}
