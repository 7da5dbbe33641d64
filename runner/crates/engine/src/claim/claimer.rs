//! Claims due jobs. Sleeps until the next known due time, wakes if an earlier one is signalled, and
//! claims only as many jobs as there is room for.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, StoreClock, monotonic};
use hourhand_core::names::Name;
use hourhand_core::throttled::Throttled;
use hourhand_core::troubles::Trouble;
use hourhand_store::{
    BATCH_MAX, CLAIM_LANES_MAX, ClaimRequest, Claimed, ClaimedJob, Lane, LaneClaim, StoreError,
};
use hourhand_telemetry::status::ClaimHealth;
use hourhand_util::loop_monitor::MonitoredLoop;

use super::claims::{Claims, NoClaim};
use super::stalled::{Cause, Stalled};
use crate::liveness::heartbeat::Heartbeat;
use crate::liveness::session::Session;
use crate::liveness::store_health::RetryDelay;
use crate::liveness::store_link::StoreLink;
use crate::run::executor::Executor;
use crate::shared::earliest;
use crate::shared::gathering::{self, Gathering};
use crate::shared::in_flight::{InFlight, Room};
use crate::shared::next_due::NextDue;
use crate::shared::shutdown::Shutdown;

/// The bounds of how long before its due time a job is prefetched.
const LOOK_AHEAD_MS_MIN: u64 = 2;
const LOOK_AHEAD_MS_MAX: u64 = 100;
/// Longest wait between checks while due jobs cannot start.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often the store's list of lanes is reread: heartbeats report only its length.
const LIST_EVERY: Duration = Duration::from_secs(60);
/// After a read of the list, a requested read waits for this multiple of its duration. A periodic
/// read waits a hundred times as long. This bounds the load from a long list.
const LIST_PART: u32 = 10;

pub(crate) struct Claimer {
    link: Arc<StoreLink>,
    session: Arc<Session>,
    in_flight: Arc<InFlight>,
    next_due: Arc<NextDue>,
    heartbeat: Arc<Heartbeat>,
    executor: Arc<Executor>,
    shutdown: Arc<Shutdown>,
    health: Arc<ClaimHealth>,
    monitored: MonitoredLoop,
    claims: Claims,
    delay: RetryDelay,
    /// The last claim got all the due jobs that it asked for. Nothing is prefetched during a
    /// backlog, because a job that starts on time would delay one that is late.
    is_behind: bool,
    listed: Option<Listed>,
    stalled: Stalled,
    damage_logged: Throttled,
}

/// A reading of the store's list of lanes.
struct Listed {
    at: Monotonic,
    took: Duration,
    /// The generation of the handler registry at that time.
    generation: u64,
}

/// What the claimer waits for before its next claim.
enum Next {
    /// Nothing: there may be more jobs, and room for them.
    Now,
    /// The next due time, if there is one. A signal ends the wait early.
    Later(Option<Monotonic>),
    /// Like [`Self::Later`], but a limit holds back due jobs, so the end of a job also ends the wait.
    Slot(Option<Monotonic>),
    /// A backoff after a failure. Signals don't shorten it.
    Pause(Duration),
}

impl Claimer {
    pub(crate) fn new(
        link: Arc<StoreLink>,
        heartbeat: Arc<Heartbeat>,
        next_due: Arc<NextDue>,
        executor: Arc<Executor>,
        shutdown: Arc<Shutdown>,
        health: Arc<ClaimHealth>,
        monitored: MonitoredLoop,
    ) -> Self {
        Self {
            claims: Claims::new(
                link.clone(),
                executor.session.clone(),
                heartbeat.clone(),
                next_due.served.clone(),
            ),
            link,
            session: executor.session.clone(),
            in_flight: executor.in_flight.clone(),
            next_due,
            heartbeat,
            executor,
            shutdown,
            health,
            monitored,
            delay: RetryDelay::default(),
            is_behind: false,
            listed: None,
            stalled: Stalled::default(),
            damage_logged: Throttled::new(),
        }
    }

    /// Claims until the runner stops.
    pub(crate) async fn run(mut self) {
        let shutdown = Arc::clone(&self.shutdown);
        while !shutdown.is_begun() {
            self.monitored.step();
            let wait = self.look().await;
            tokio::select! {
                () = self.wait(wait) => {}
                () = shutdown.begun() => {}
            }
        }
    }

    async fn wait(&self, wait: Next) {
        match wait {
            Next::Now => {}
            Next::Later(due_at) => {
                let _idle = self.monitored.idle();
                let probe_at = monotonic() + self.health.next_claim_in();
                let wake_at = due_at.unwrap_or(probe_at).min(probe_at);

                tokio::select! {
                    () = tokio::time::sleep_until(wake_at.into()) => {}
                    () = self.next_due.changed() => {}
                }
            }
            Next::Slot(due_at) => {
                let was_full = self.in_flight.room().due == 0;
                let poll_at = monotonic() + LOOK_EVERY;
                let wake_at = due_at.unwrap_or(poll_at).min(poll_at);

                tokio::select! {
                    () = tokio::time::sleep_until(wake_at.into()) => {}
                    () = self.next_due.changed() => {}
                    () = self.in_flight.changed.notified() => {}
                }
                if was_full {
                    self.in_flight.some_free(gathering::STEP).await;
                }
            }
            Next::Pause(pause) => tokio::time::sleep(pause).await,
        }

        // During a backlog, let more slots come free, so that the next claim is larger.
        let mut linger = Gathering::default();
        while self.is_behind && linger.goes_on(&self.executor, self.in_flight.room().due) {
            self.in_flight.some_free(gathering::STEP).await;
        }
    }

    /// Makes one claim, if there is room, from lanes that have due jobs or are unchecked.
    async fn look(&mut self) -> Next {
        if self.session.contact.is_lost() {
            // Jobs claimed now would be released without starting.
            self.note_obstacle();
            self.heartbeat.request();
            return Next::Pause(self.delay.after_failure());
        }
        if let Err(error) = self.list_lanes().await {
            return self.failed("lanes", &error);
        }

        let heartbeat = Arc::clone(&self.heartbeat);
        let idle = self.monitored.idle();
        let restore_guard = heartbeat.rollback.hold_off().await;
        drop(idle);

        let mut capacity = self.in_flight.room();
        // A recalled job must stay in the store until its change is made.
        let recalled_at = *self.executor.recalled.lock();
        let recall_pause = Duration::from_millis(LOOK_AHEAD_MS_MAX);
        if self.is_behind || recalled_at.is_some_and(|at| monotonic() < at + recall_pause) {
            capacity.ahead = 0;
        }

        // If no prefetched job would have a slot, jobs that are not due are left to other runners.
        let look_ahead_ms = if capacity.ahead > 0 {
            self.look_ahead_ms()
        } else {
            0
        };
        let horizon_ms = match self.link.now_ms() {
            Some(now_ms) => now_ms + look_ahead_ms,
            None => 0,
        };

        let lanes = match self.window(&mut capacity, horizon_ms, look_ahead_ms) {
            Ok(lanes) => lanes,
            Err(Next::Later(_)) if self.is_behind => {
                // Nothing is due any more: the next jobs can be prefetched.
                self.is_behind = false;
                return Next::Now;
            }
            Err(_) if capacity.due > 0 && self.health.next_claim_in().is_zero() => {
                vec![self.no_lane()]
            }
            Err(wait) => return wait,
        };

        let mut request = ClaimRequest {
            session: self.session.id.clone(),
            due_max: capacity.due.min(BATCH_MAX),
            ahead_max: capacity.ahead.min(BATCH_MAX),
            look_ahead_ms,
            suspect: capacity.suspect,
            first_token: 0,
            beat: 0,
            lanes,
        };

        // Payloads can take long over a slow link.
        let blocked = self.monitored.blocked_on_os();
        let reply = self.claims.claim(&mut request).await;
        drop(blocked);

        let (claimed, sent_at) = match reply {
            Ok(reply) => reply,
            Err(claim_error) => {
                self.next_due.lanes().not_looked(&request.lanes);
                drop(restore_guard);
                return match claim_error {
                    NoClaim::NeedsBeat => self.beat_first().await,
                    NoClaim::Failed(error) => self.failed("claim", &error),
                };
            }
        };

        let clock = self.link.read_clock(claimed.answered_us, sent_at);
        self.health.succeeded(sent_at);
        self.take(&request, claimed, clock, horizon_ms);
        Next::Now
    }

    /// The lanes to claim from now. May lower `capacity`. Without any, `Err` has what to wait for.
    fn window(
        &mut self,
        capacity: &mut Room,
        horizon_ms: u64,
        look_ahead_ms: u64,
    ) -> Result<Vec<LaneClaim>, Next> {
        let next_due = Arc::clone(&self.next_due);
        next_due.lanes().ripen(horizon_ms, capacity.suspect);

        if capacity.due == 0 {
            self.report_no_capacity();
            return Err(Next::Slot(None));
        }

        let is_held_by_outbox = Cell::new(false);
        let kind_limit = |kind: &Name| {
            if self.link.holds.holds(kind, || horizon_ms) {
                is_held_by_outbox.set(true);
                return Some(0);
            }
            self.kind_limit(kind)
        };
        // The most jobs that one claim returns. A kind's limit at or above this need not be sent.
        let claim_max = capacity.due.min(BATCH_MAX) + capacity.ahead.min(BATCH_MAX);

        let mut lanes = next_due.lanes();
        let webhook_limits =
            next_due
                .served
                .shares_of_origins(lanes.open_kinds(), kind_limit, &self.in_flight);
        let mut selection = lanes.window(CLAIM_LANES_MAX, |kind| {
            let limit = match webhook_limits.most.get(kind) {
                Some(limit) => *limit,
                None => kind_limit(kind)?,
            };
            ((limit as usize) < claim_max).then_some(limit)
        });
        drop(lanes);

        if !selection.lanes.is_empty() {
            webhook_limits.bound(capacity, &mut selection.lanes);
            return Ok(selection.lanes);
        }

        let has_suspects = next_due.lanes().has_suspects();
        // With a limited share, due jobs are left to other runners on purpose.
        let is_skip_intended = is_held_by_outbox.get() || self.heartbeat.share.is_limited();
        let stall_cause = if selection.late && !is_skip_intended {
            Some(Cause::Limits)
        } else {
            has_suspects.then_some(Cause::Suspects)
        };
        self.stalled.check(stall_cause);

        let wake_at = earliest(self.next_claim_at(look_ahead_ms), webhook_limits.opens_at);
        if selection.held_back || has_suspects {
            Err(Next::Slot(wake_at))
        } else {
            Err(Next::Later(wake_at))
        }
    }

    /// Reports to the health check, the heartbeat and the log why no job can be claimed.
    fn report_no_capacity(&mut self) {
        let cause = if self.in_flight.is_full() {
            self.health.full(self.in_flight.slots());
            self.next_due.served.obstacles.full(monotonic());
            Cause::Slots(self.in_flight.slots())
        } else {
            self.note_obstacle();
            Cause::Outcomes
        };

        let has_due_jobs = self.next_due.lanes().has_due();
        self.stalled.check(has_due_jobs.then_some(cause));
    }

    /// How many jobs of a kind this runner's limits and its share allow now. `None` if unlimited.
    fn kind_limit(&self, kind: &Name) -> Option<u32> {
        let runner_limit = self.executor.most_now(kind);
        let share_limit = self.heartbeat.share.room(kind);

        if runner_limit == Some(0) {
            self.next_due
                .served
                .obstacles
                .no_room_for(kind, monotonic());
        }
        [runner_limit, share_limit].into_iter().flatten().min()
    }

    /// When to claim the next job that is not due yet.
    fn next_claim_at(&self, look_ahead_ms: u64) -> Option<Monotonic> {
        let check_ms = self.next_due.lanes().next_ms()?;
        let clock = self.link.clock()?;
        Some(clock.instant_of(check_ms.saturating_sub(look_ahead_ms)))
    }

    /// Handles the reply to a claim: starts the due jobs and prefetches the others.
    fn take(
        &mut self,
        request: &ClaimRequest,
        claimed: Claimed,
        clock: StoreClock,
        horizon_ms: u64,
    ) {
        self.log_damage(claimed.damaged);
        self.next_due
            .served
            .obstacles
            .claimed(&request.lanes, &claimed, monotonic);
        if !claimed.jobs.is_empty() {
            self.stalled.over();
        }

        let mut lanes = self.next_due.lanes();
        lanes.served(&request.lanes, &claimed.jobs);
        let allows_suspect = request.suspect && !claimed.jobs.iter().any(ClaimedJob::is_suspect);
        lanes.looked(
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
            if self.shutdown.is_begun() {
                // Without a timer: it is released below.
                self.in_flight.prefetch(&job);
            } else if is_due {
                due.push(job);
            } else {
                later.push(job);
            }
        }
        self.is_behind = request.due_max > 0 && due.len() >= request.due_max;

        // Jobs that are due take slots first: a timer may fire at once.
        self.executor.start_all(due);
        for job in &later {
            self.executor.prefetch(job);
        }
        if self.shutdown.is_begun() {
            self.executor.release_prefetched(|_| true);
        }

        // End the claim last: a lease that is neither being claimed nor in flight is treated as one
        // whose claim reply was lost.
        self.session.end_claim();
        self.link.health.succeeded("lanes");
        self.link.health.succeeded("claim");
        self.delay.reset();
    }

    /// Rereads the store's list of lanes if handlers have changed, a signal or heartbeat suggests
    /// unknown lanes, or the periodic read is due.
    async fn list_lanes(&mut self) -> Result<(), StoreError> {
        let generation = self.next_due.served.registry.snapshot().generation;
        if let Some(last_read) = &self.listed
            && last_read.generation == generation
        {
            let requested = self.next_due.wanted();
            let pause = if requested.recheck_all {
                // Signals may have been lost, so only the list shows new lanes: reread it soon.
                last_read.took
            } else if requested.reread_list {
                last_read.took * LIST_PART
            } else {
                LIST_EVERY.max(last_read.took * LIST_PART * 100)
            };

            if monotonic().duration_since(last_read.at) < pause {
                return Ok(());
            }
        }

        let began_at = monotonic();
        self.next_due.read_list(&*self.link.store).await?;
        let ended_at = monotonic();
        self.listed = Some(Listed {
            at: ended_at,
            took: ended_at.duration_since(began_at),
            generation,
        });
        Ok(())
    }

    /// Sends a heartbeat. Nothing is claimed until one has shown that the store has this session
    /// and its jobs.
    async fn beat_first(&mut self) -> Next {
        self.monitored.step();
        match self.heartbeat.send(Some(&self.monitored)).await {
            Ok(_) if self.claims.relies_on().is_some() => Next::Now,
            Ok(_) => {
                // The rescuer must first find out which jobs other runners have taken over.
                self.heartbeat.request();
                Next::Pause(self.delay.after_failure())
            }
            Err(error) => self.failed("heartbeat", &error),
        }
    }

    /// Four times the measured round trip, within bounds. A runner with a limited share uses the
    /// maximum: otherwise unlimited runners always claim first, and it never gets its share.
    fn look_ahead_ms(&self) -> u64 {
        if self.heartbeat.share.is_limited() {
            return LOOK_AHEAD_MS_MAX;
        }

        let ms = (4.0 * self.claims.round_trip_us / 1_000.0).ceil() as u64;
        ms.clamp(LOOK_AHEAD_MS_MIN, LOOK_AHEAD_MS_MAX)
    }

    /// Logs, once in a while, that the store holds foreign or damaged entries.
    fn log_damage(&mut self, damaged: u64) {
        if damaged > 0
            && let Some(left_out) = self.damage_logged.admit(monotonic())
        {
            tracing::warn!(
                damaged,
                left_out,
                "index entries that name no job were quarantined, or whole indexes skipped"
            );
            Trouble::StoreCalls.recur("indexes", "claims keep finding damaged entries");
        }
    }

    /// An empty lane, named after this session's random id. Claiming from it is a health probe
    /// while no job is due: the claim takes the normal path and returns nothing.
    fn no_lane(&self) -> LaneClaim {
        let name = Name::new(&self.session.id.0).expect("hex digits are a name");
        let lane = Lane {
            queue: name.clone(),
            kind: name,
        };
        LaneClaim::new(lane, 1)
    }

    /// Marks claims as failing while they are held up by another store call that fails.
    fn note_obstacle(&self) {
        if let Some(error) = self.link.health.error() {
            self.health.failed(&error);
        }
    }

    /// Reports the failed store call `verb`, ends the claim, and returns the backoff.
    fn failed(&mut self, verb: &'static str, error: &StoreError) -> Next {
        self.link.health.failed(verb, error);
        self.next_due.served.obstacles.claim_failed(error);
        self.health.failed(error);

        let had_no_effect = matches!(
            error,
            StoreError::Invalid(_) | StoreError::NotReady(_) | StoreError::Full(_)
        );
        if verb == "claim" && !had_no_effect {
            // Record the loss before ending the claim, or a shutdown might see neither a pending
            // nor a lost claim.
            self.session.lose_claim();
        }
        self.session.end_claim();
        Next::Pause(self.delay.after_failure())
    }
}
