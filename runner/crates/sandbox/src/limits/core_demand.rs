//! Counts the guests that compute, and decides how many more jobs a kind may start while it is short of cores.
//!
//! A kind at its limit backs off, and then starts a few jobs at a time. So a few endless loops don't stall its quick jobs.
//! If such a job computes too, the next backoff is twice as long, which leaves a computing backlog in the store. A backoff
//! is undone when the job that caused it ends.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;

use super::core_scheduler::TurnRank;

/// The limit of a kind's demand: one job computes, and one is ready to follow it. So no core idles during a claim.
const DEMAND_PER_CORE_MAX: usize = 2;
/// The demand of a guest in a transaction. The next job would open its own, and then wait for the whole of this one.
const TRANSACTION_DEMAND: usize = DEMAND_PER_CORE_MAX;
const FIRST_BACKOFF: Duration = Duration::from_secs(1);
/// A job that has had a thread for this long can make its kind short of cores. Shorter jobs are claimed in batches.
const LONG_JOB_TIME: Duration = Duration::from_millis(15);
/// How long a shortage lasts after it was last seen. It bridges the moment in which some jobs have ended, and the next
/// ones have not computed yet.
const SHORTAGE_DURATION: Duration = Duration::from_millis(250);

pub(crate) struct CoreDemand {
    /// Lets jobs skip the lock while no kind computes.
    has_kinds: AtomicBool,
    state: Mutex<DemandState>,
}

#[derive(Default)]
struct DemandState {
    cores: usize,
    total_demand: usize,
    kinds: HashMap<String, KindDemand>,
}

#[derive(Default)]
struct KindDemand {
    /// The number of its computing guests. One in a transaction counts twice.
    demand: usize,
    short_until: Option<Monotonic>,
    /// The latest backoff since the kind has reached its limit.
    backoff: Option<StartBackoff>,
}

#[derive(Clone, Copy, PartialEq)]
struct StartBackoff {
    duration: Duration,
    ends_at: Monotonic,
}

/// One guest's part of the demand, until it is dropped.
pub(crate) struct GuestDemand<'a> {
    all: &'a CoreDemand,
    kind: &'a str,
    demand: usize,
    has_computed: bool,
    caused_backoff: Option<StartBackoff>,
}

impl KindDemand {
    fn max_starts(&self, demand_max: usize, now: Monotonic) -> Option<usize> {
        let short_until = self.short_until?;
        if self.demand < demand_max {
            return (now < short_until).then_some(demand_max - self.demand);
        }

        let is_backing_off = self.backoff.is_some_and(|backoff| now < backoff.ends_at);
        Some(if is_backing_off { 0 } else { 1 })
    }

    /// Returns the new backoff, unless the kind is already backing off.
    fn begin_backoff(&mut self, now: Monotonic) -> Option<StartBackoff> {
        let duration = match self.backoff {
            Some(backoff) if now < backoff.ends_at => return None,
            Some(backoff) => backoff.duration * 2,
            None => FIRST_BACKOFF,
        };

        self.backoff = Some(StartBackoff {
            duration,
            ends_at: now + duration,
        });
        self.backoff
    }

    fn undo_backoff(&mut self, backoff: StartBackoff, now: Monotonic) {
        if self.backoff == Some(backoff) {
            self.backoff = Some(StartBackoff {
                duration: backoff.duration / 2,
                ends_at: now,
            });
        }
    }
}

impl CoreDemand {
    pub(crate) fn new(cores: usize) -> Self {
        Self {
            has_kinds: AtomicBool::new(false),
            state: Mutex::new(DemandState {
                cores,
                ..DemandState::default()
            }),
        }
    }

    pub(crate) fn for_guest<'a>(&'a self, kind: &'a str) -> GuestDemand<'a> {
        GuestDemand {
            all: self,
            kind,
            demand: 0,
            has_computed: false,
            caused_backoff: None,
        }
    }

    /// How many more jobs of a kind may start. `None` if it isn't short of cores.
    pub(crate) fn max_starts(&self, kind: &str) -> Option<usize> {
        if !self.has_kinds.load(Relaxed) {
            return None;
        }

        let now = monotonic();
        let mut state = self.state.lock();
        state
            .kinds
            .retain(|_, kind| kind.demand > 0 || kind.short_until > Some(now));
        self.has_kinds.store(!state.kinds.is_empty(), Relaxed);

        let demand_max = state.cores * DEMAND_PER_CORE_MAX;
        state.kinds.get(kind)?.max_starts(demand_max, now)
    }
}

impl GuestDemand<'_> {
    /// Records that the guest needs another turn, after it has had a thread for `time_on_thread` in all.
    pub(crate) fn mark_preempted(&mut self, rank: TurnRank, time_on_thread: Duration) {
        let demand = match rank {
            TurnRank::Light => return self.mark_idle(),
            TurnRank::Computing => 1,
            TurnRank::InTransaction { .. } => TRANSACTION_DEMAND,
        };
        self.set_demand(demand, time_on_thread >= LONG_JOB_TIME);
        self.has_computed = true;
    }

    /// Records that the guest no longer computes.
    pub(crate) fn mark_idle(&mut self) {
        if self.demand > 0 {
            self.set_demand(0, false);
        }
    }

    fn set_demand(&mut self, demand: usize, is_long_job: bool) {
        let now = monotonic();
        let old_demand = std::mem::replace(&mut self.demand, demand);
        let state = &mut *self.all.state.lock();
        let kind = state.kinds.entry(self.kind.to_owned()).or_default();
        self.all.has_kinds.store(true, Relaxed);

        kind.demand = kind.demand + demand - old_demand;
        state.total_demand = state.total_demand + demand - old_demand;

        let is_at_limit = kind.demand >= state.cores * DEMAND_PER_CORE_MAX;
        let was_short = kind.short_until > Some(now);
        let other_kinds_compute = state.total_demand > kind.demand;

        let has_long_job_in_contention = is_long_job && state.total_demand > state.cores;
        // Next to other kinds, the whole backlog could start before one of its jobs gets a second slice and counts as long.
        let is_crowded_out = other_kinds_compute && (is_at_limit || was_short);
        if has_long_job_in_contention || is_crowded_out {
            kind.short_until = Some(now + SHORTAGE_DURATION);
        }

        if !is_at_limit {
            kind.backoff = None;
        } else if !self.has_computed || kind.backoff.is_none() {
            self.caused_backoff = kind.begin_backoff(now);
        }
    }
}

impl Drop for GuestDemand<'_> {
    fn drop(&mut self) {
        self.mark_idle();

        if let Some(backoff) = self.caused_backoff
            && let Some(kind) = self.all.state.lock().kinds.get_mut(self.kind)
        {
            kind.undo_backoff(backoff, monotonic());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guests(
        demand: &CoreDemand,
        count: usize,
        rank: TurnRank,
        cpu_ms: u64,
    ) -> Vec<GuestDemand<'_>> {
        let mut guests: Vec<_> = (0..count).map(|_| demand.for_guest("k")).collect();
        for guest in &mut guests {
            guest.mark_preempted(rank, Duration::from_millis(cpu_ms));
        }
        guests
    }

    #[tokio::test(start_paused = true)]
    async fn only_long_computations_that_outnumber_the_cores_hold_back_a_lone_kind() {
        let in_transaction = TurnRank::InTransaction {
            started_at: monotonic(),
        };

        for (count, rank, cpu_ms, expected) in [
            (2, TurnRank::Computing, 100, None),
            (3, TurnRank::Computing, 100, Some(1)),
            (4, TurnRank::Computing, 100, Some(0)),
            (99, TurnRank::Computing, 100, Some(0)),
            (99, TurnRank::Computing, 10, None),
            (99, TurnRank::Light, 100, None),
            (1, in_transaction, 100, None),
            (2, in_transaction, 100, Some(0)),
        ] {
            let demand = CoreDemand::new(2);
            let _guests = guests(&demand, count, rank, cpu_ms);

            assert_eq!(
                demand.max_starts("k"),
                expected,
                "{count} {rank:?} {cpu_ms}"
            );
            assert_eq!(demand.max_starts("other"), None);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn next_to_a_computing_kind_short_jobs_are_held_back_from_the_limit_until_they_stop_computing()
     {
        let demand = CoreDemand::new(2);
        let mut neighbour = demand.for_guest("other");
        neighbour.mark_preempted(TurnRank::Computing, LONG_JOB_TIME);

        let mut short_jobs = guests(&demand, 3, TurnRank::Computing, 10);
        assert_eq!(demand.max_starts("k"), None);

        short_jobs.extend(guests(&demand, 1, TurnRank::Computing, 10));
        assert_eq!(demand.max_starts("k"), Some(0));
        drop(short_jobs);

        // If the shortage lapsed, the next claim would take a whole batch, only to release most of it.
        for _ in 0..4 {
            tokio::time::advance(SHORTAGE_DURATION / 2).await;
            drop(guests(&demand, 1, TurnRank::Computing, 10));
            assert_eq!(demand.max_starts("k"), Some(4));
        }

        tokio::time::advance(SHORTAGE_DURATION).await;
        assert_eq!(demand.max_starts("k"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_shortage_outlasts_its_jobs_by_a_moment() {
        let demand = CoreDemand::new(2);
        drop(guests(&demand, 4, TurnRank::Computing, 100));
        assert_eq!(demand.max_starts("k"), Some(4));

        tokio::time::advance(SHORTAGE_DURATION).await;
        assert_eq!(demand.max_starts("k"), None);
        assert!(!demand.has_kinds.load(Relaxed));
    }

    #[tokio::test(start_paused = true)]
    async fn a_kind_at_its_limit_backs_off_for_longer_with_each_job_that_computes_too() {
        let demand = CoreDemand::new(2);
        let mut loops = guests(&demand, 60, TurnRank::Computing, 100);

        for seconds in [1, 2, 4] {
            let half_of_backoff = Duration::from_secs(seconds) / 2;
            for expected in [0, 1] {
                tokio::time::advance(half_of_backoff).await;
                loops[0].mark_preempted(TurnRank::Computing, LONG_JOB_TIME);
                drop(guests(&demand, 1, TurnRank::Light, 1));

                assert_eq!(demand.max_starts("k"), Some(expected));
            }

            for _ in 0..5 {
                let honest_job = guests(&demand, 1, TurnRank::Computing, 40);
                assert_eq!(demand.max_starts("k"), Some(0));
                drop(honest_job);
                assert_eq!(demand.max_starts("k"), Some(1));
            }
            loops.extend(guests(&demand, 2, TurnRank::Computing, 100));
        }

        loops.truncate(3);
        loops.extend(guests(&demand, 1, TurnRank::Computing, 100));
        tokio::time::advance(FIRST_BACKOFF).await;
        assert_eq!(demand.max_starts("k"), Some(1), "the backoffs begin again");
    }
}
