//! Claims due jobs. Sleeps until the next known due time, wakes if an earlier one is signalled, and claims only as many jobs as
//! there is room for.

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
use crate::shared::gathering::{self, Gathering};
use crate::shared::in_flight::{InFlight, Room};
use crate::shared::lanes::Window;
use crate::shared::next_due::NextDue;
use crate::shared::shutdown::Shutdown;

/// Minimum and maximum of the prefetch look-ahead, in milliseconds.
const LOOK_AHEAD_MS: (u64, u64) = (2, 100);
/// Longest wait between checks while due jobs cannot start.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// How often the store's list of lanes is reread: heartbeats report only its length.
const LIST_EVERY: Duration = Duration::from_secs(60);
/// Requested reads of the list take at most 1/`LIST_PART` of the time, and periodic reads a hundredth of that.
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
    /// The last claim got all the due jobs that it asked for, so there may be a backlog. Nothing is prefetched during a
    /// backlog, because a job that starts on time would delay one that is late.
    is_behind: bool,
    /// The last reading of the store's list of lanes.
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
    /// Like `Later`, but due jobs are held back by a limit, so the end of a job also ends the wait.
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
        (health, monitored): (Arc<ClaimHealth>, MonitoredLoop),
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
            let next = self.look().await;
            tokio::select! {
                () = self.wait(next) => {}
                () = shutdown.begun() => {}
            }
        }
    }

    async fn wait(&self, next: Next) {
        match next {
            Next::Now => {}
            Next::Later(at) => {
                let _idle = self.monitored.idle();
                let claim = monotonic() + self.health.next_claim_in();
                tokio::select! {
                    () = until(Some(at.map_or(claim, |at| at.min(claim)))) => {}
                    () = self.next_due.changed() => {}
                }
            }
            Next::Slot(at) => {
                let was_full = self.in_flight.room().due == 0;
                let last = monotonic() + LOOK_EVERY;
                tokio::select! {
                    () = until(Some(at.map_or(last, |at| at.min(last)))) => {}
                    () = self.next_due.changed() => {}
                    () = self.in_flight.changed.notified() => {}
                }
                if was_full {
                    self.in_flight.some_free(gathering::STEP).await;
                }
            }
            Next::Pause(pause) => tokio::time::sleep(pause).await,
        }
        let mut batch = Gathering::default();
        while self.is_behind && batch.goes_on(&self.executor, self.in_flight.room().due) {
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
        let none_restored = heartbeat.rollback.hold_off().await;
        drop(idle);
        let mut room = self.in_flight.room();
        // A recalled job must stay in the store until its change is made.
        let recalled = *self.executor.recalled.lock();
        if self.is_behind
            || recalled.is_some_and(|at| monotonic() < at + Duration::from_millis(LOOK_AHEAD_MS.1))
        {
            room.ahead = 0;
        }
        // Where no prefetched job would have a slot, jobs that are not due yet are left to other runners.
        let look_ahead_ms = if room.ahead > 0 {
            self.look_ahead_ms()
        } else {
            0
        };
        let horizon_ms = self
            .link
            .now_ms()
            .map_or(0, |now_ms| now_ms + look_ahead_ms);
        let window = match self.window(&mut room, horizon_ms, look_ahead_ms) {
            Ok(window) => window,
            Err(Next::Later(_)) if self.is_behind => {
                // Nothing is due any more: the next jobs can be prefetched.
                self.is_behind = false;
                return Next::Now;
            }
            Err(_) if room.due > 0 && self.health.next_claim_in().is_zero() => vec![self.no_lane()],
            Err(next) => return next,
        };
        let mut request = ClaimRequest {
            session: self.session.id.clone(),
            due_max: room.due.min(BATCH_MAX),
            ahead_max: room.ahead.min(BATCH_MAX),
            look_ahead_ms,
            suspect: room.suspect,
            first_token: 0,
            beat: 0,
            lanes: window,
        };
        // Payloads can take long over a slow link.
        let blocked = self.monitored.blocked_on_os();
        let claimed = self.claims.claim(&mut request).await;
        drop(blocked);
        let (claimed, asked) = match claimed {
            Ok(claimed) => claimed,
            Err(no_claim) => {
                self.next_due.lanes().not_looked(&request.lanes);
                drop(none_restored);
                return match no_claim {
                    NoClaim::NeedsBeat => self.beat_first().await,
                    NoClaim::Failed(error) => self.failed("claim", &error),
                };
            }
        };
        let clock = self.link.read_clock(claimed.answered_us, asked);
        self.health.succeeded(asked);
        self.take(&request, claimed, clock, horizon_ms);
        Next::Now
    }

    /// The lanes to claim from now, which may lower `room`. If there are none, `Err` has what to wait for.
    fn window(
        &mut self,
        room: &mut Room,
        horizon_ms: u64,
        look_ahead_ms: u64,
    ) -> Result<Vec<LaneClaim>, Next> {
        let next_due = Arc::clone(&self.next_due);
        next_due.lanes().ripen(horizon_ms, room.suspect);
        if room.due == 0 {
            let cause = if self.in_flight.is_full() {
                self.health.full(self.in_flight.slots());
                next_due.served.obstacles.full(monotonic());
                Cause::Slots(self.in_flight.slots())
            } else {
                self.note_obstacle();
                Cause::Outcomes
            };
            let is_due = next_due.lanes().has_due();
            self.stalled.check(is_due.then_some(cause));
            return Err(Next::Slot(None));
        }
        // The most jobs that one claim returns. A kind's limit at or above this need not be sent.
        let all = room.due.min(BATCH_MAX) + room.ahead.min(BATCH_MAX);
        let is_held = std::cell::Cell::new(false);
        let most = |kind: &Name| {
            if self.link.holds.holds(kind, || horizon_ms) {
                is_held.set(true);
                return Some(0);
            }
            let most = [
                self.executor.most_now(kind),
                self.heartbeat.share.room(kind),
            ];
            if most[0] == Some(0) {
                next_due.served.obstacles.no_room_for(kind, monotonic());
            }
            most.into_iter().flatten().min()
        };
        let mut known = next_due.lanes();
        let shares = next_due
            .served
            .shares_of_origins(known.open_kinds(), most, &self.in_flight);
        let Window {
            mut lanes,
            held_back,
            late,
        } = known.window(CLAIM_LANES_MAX, |kind| {
            shares
                .most
                .get(kind)
                .copied()
                .or_else(|| most(kind))
                .filter(|most| (*most as usize) < all)
        });
        drop(known);
        if !lanes.is_empty() {
            shares.bound(room, &mut lanes);
            return Ok(lanes);
        }
        let suspects = next_due.lanes().has_suspects();
        // With a limited share, due jobs are left to other runners on purpose.
        let late = late && !is_held.get() && !self.heartbeat.share.is_limited();
        self.stalled.check(if late {
            Some(Cause::Limits)
        } else {
            suspects.then_some(Cause::Suspects)
        });
        let next = next_due.lanes().next_ms().zip(self.link.clock());
        let at = next.map(|(due_ms, clock)| clock.instant_of(due_ms.saturating_sub(look_ahead_ms)));
        let at = at.into_iter().chain(shares.opens_at).min();
        Err(if held_back || suspects {
            Next::Slot(at)
        } else {
            Next::Later(at)
        })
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
        {
            let mut lanes = self.next_due.lanes();
            lanes.served(&request.lanes, &claimed.jobs);
            let suspect = request.suspect && !claimed.jobs.iter().any(ClaimedJob::is_suspect);
            lanes.looked(
                &request.lanes,
                &claimed.heads,
                &claimed.jobs,
                (horizon_ms, suspect),
            );
        }
        let is_due = |job: &ClaimedJob| job.due_ms.saturating_mul(1_000) <= claimed.now_us;
        let (mut due, mut later) = (Vec::with_capacity(claimed.jobs.len()), Vec::new());
        for job in claimed.jobs {
            let (starts, job) = (
                is_due(&job),
                self.executor.activate(job, clock, claimed.now_us / 1_000),
            );
            if self.shutdown.is_begun() {
                // Without a timer: it is released below.
                self.in_flight.prefetch(&job);
            } else if starts {
                due.push(job);
            } else {
                later.push(job);
            }
        }
        self.is_behind = request.due_max > 0 && due.len() >= request.due_max;
        // Jobs that are due take slots first: a timer may fire at once.
        self.executor.start_all(due);
        later.iter().for_each(|job| self.executor.prefetch(job));
        if self.shutdown.is_begun() {
            self.executor.release_prefetched(|_| true);
        }
        // End the claim last: a lease that is neither being claimed nor in flight is treated as one whose claim reply was lost.
        self.session.end_claim();
        self.link.health.succeeded("lanes");
        self.link.health.succeeded("claim");
        self.delay.reset();
    }

    /// Rereads the store's list of lanes if handlers have changed, a signal or heartbeat suggests unknown lanes, or the
    /// periodic read is due.
    async fn list_lanes(&mut self) -> Result<(), StoreError> {
        let generation = self.next_due.served.registry.snapshot().generation;
        if let Some(Listed {
            at,
            took,
            generation: known,
        }) = self.listed
            && known == generation
        {
            let pause = match self.next_due.wanted() {
                // Signals may have been lost, so only the list shows new lanes: reread it soon.
                (_, true) => took,
                (true, false) => took * LIST_PART,
                (false, false) => LIST_EVERY.max(took * LIST_PART * 100),
            };
            if monotonic().duration_since(at) < pause {
                return Ok(());
            }
        }
        let began = monotonic();
        self.next_due.read_list(&*self.link.store).await?;
        let at = monotonic();
        self.listed = Some(Listed {
            at,
            took: at.duration_since(began),
            generation,
        });
        Ok(())
    }

    /// Sends a heartbeat. Nothing is claimed until one has shown that the store knows this session and its jobs.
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

    /// Four times the measured round trip, within bounds. A runner with a limited share uses the maximum: otherwise unlimited
    /// runners always claim first, and it never gets its share.
    fn look_ahead_ms(&self) -> u64 {
        if self.heartbeat.share.is_limited() {
            return LOOK_AHEAD_MS.1;
        }
        let ms = (4.0 * self.claims.round_trip_us / 1_000.0).ceil() as u64;
        ms.clamp(LOOK_AHEAD_MS.0, LOOK_AHEAD_MS.1)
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

    /// An empty lane, named after this session's random id. Claiming from it is a health probe while no job is due: the claim
    /// takes the normal path and returns nothing.
    fn no_lane(&self) -> LaneClaim {
        let name = Name::new(&self.session.id.0).expect("hex digits are a name");
        LaneClaim::new(
            Lane {
                queue: name.clone(),
                kind: name,
            },
            1,
        )
    }

    /// Marks claims as failing while they are held up by another store call that fails.
    fn note_obstacle(&self) {
        if let Some(error) = self.link.health.error() {
            self.health.failed(&error);
        }
    }

    fn failed(&mut self, verb: &'static str, error: &StoreError) -> Next {
        self.link.health.failed(verb, error);
        self.next_due.served.obstacles.claim_failed(error);
        self.health.failed(error);
        let undone = matches!(
            error,
            StoreError::Invalid(_) | StoreError::NotReady(_) | StoreError::Full(_)
        );
        if verb == "claim" && !undone {
            // Record the loss before ending the claim, or a shutdown might see neither a pending nor a lost claim.
            self.session.lose_claim();
        }
        self.session.end_claim();
        Next::Pause(self.delay.after_failure())
    }
}

async fn until(at: Option<Monotonic>) {
    match at {
        Some(at) => tokio::time::sleep_until(at.into()).await,
        None => std::future::pending().await,
    }
}
