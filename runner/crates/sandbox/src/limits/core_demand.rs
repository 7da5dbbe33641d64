//! Counts the guests that compute, and decides how many more jobs a kind may start while it is short of cores.

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use parking_lot::Mutex;

use super::core_scheduler::TurnRank;

/// A kind that is short of cores has this many places for each core: one job computes, and one is
/// ready to follow it. So no core idles during a claim.
const PLACES_PER_CORE: usize = 2;
/// Only a job with this much CPU time makes its kind short of cores. Shorter jobs are claimed in batches.
const LONG_JOB_CPU_TIME: Duration = Duration::from_millis(15);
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
    /// The sum over all kinds.
    places: usize,
    kinds: HashMap<String, KindDemand>,
}

#[derive(Default)]
struct KindDemand {
    /// The places that its computing guests take.
    places: usize,
    short_until: Option<Monotonic>,
}

/// One guest's part of the demand, until it is dropped.
pub(crate) struct GuestDemand<'a> {
    all: &'a CoreDemand,
    kind: &'a str,
    places: usize,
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
            places: 0,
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
            .retain(|_, demand| demand.places > 0 || demand.short_until > Some(now));
        self.has_kinds.store(!state.kinds.is_empty(), Relaxed);

        let demand = state.kinds.get(kind)?;
        let short_until = demand.short_until?;
        let free_places = (state.cores * PLACES_PER_CORE).saturating_sub(demand.places);

        // A kind with a low weight may wait for its next turn beyond `short_until`.
        (now < short_until || free_places == 0).then_some(free_places)
    }
}

impl GuestDemand<'_> {
    /// Records that the guest needs another turn, after it has used `cpu_time` in all.
    pub(crate) fn request(&mut self, rank: TurnRank, cpu_time: Duration) {
        let places = match rank {
            TurnRank::Light => return self.withdraw(),
            TurnRank::Computing => 1,
            // The next job would open its transaction, and then wait for the whole of this one.
            TurnRank::InTransaction { .. } => PLACES_PER_CORE,
        };
        self.set_places(places, cpu_time >= LONG_JOB_CPU_TIME);
    }

    /// Records that the guest no longer computes.
    pub(crate) fn withdraw(&mut self) {
        if self.places > 0 {
            self.set_places(0, false);
        }
    }

    fn set_places(&mut self, places: usize, is_long_job: bool) {
        let old_places = std::mem::replace(&mut self.places, places);
        let state = &mut *self.all.state.lock();
        let demand = state.kinds.entry(self.kind.to_owned()).or_default();
        self.all.has_kinds.store(true, Relaxed);

        demand.places = demand.places + places - old_places;
        state.places = state.places + places - old_places;

        if is_long_job && state.places > state.cores {
            demand.short_until = Some(monotonic() + SHORTAGE_DURATION);
        }
    }
}

impl Drop for GuestDemand<'_> {
    fn drop(&mut self) {
        self.withdraw();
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
            guest.request(rank, Duration::from_millis(cpu_ms));
        }
        guests
    }

    #[tokio::test(start_paused = true)]
    async fn only_long_computations_that_outnumber_the_cores_hold_back_their_kind() {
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
    async fn a_shortage_outlasts_its_jobs_by_a_moment() {
        let demand = CoreDemand::new(2);
        drop(guests(&demand, 4, TurnRank::Computing, 100));
        assert_eq!(demand.max_starts("k"), Some(4));

        tokio::time::advance(SHORTAGE_DURATION).await;
        assert_eq!(demand.max_starts("k"), None);
        assert!(!demand.has_kinds.load(Relaxed));

        let _waiting = guests(&demand, 4, TurnRank::Computing, 100);
        tokio::time::advance(SHORTAGE_DURATION).await;
        assert_eq!(demand.max_starts("k"), Some(0));
    }
}
