//! Gives out turns at the cores, one for each core at a time. Kinds take turns by their weights.
//!
//! A guest needs no turn to start. After each tick, it needs one to continue.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_util::fair_queue::{FairQueue, KindIndex};
use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::core_demand::CoreDemand;

/// No guest overtakes one that has waited for this long, so that no rank starves.
const OVERTAKING_MAX: Duration = Duration::from_millis(250);
/// The CPU time that a kind can save up while none of its guests waits. Without it, a kind whose guests all have
/// a core would lose its lead at every tick, and get less than its share of several cores.
const CREDIT_MAX: Duration = Duration::from_millis(50);

pub(crate) struct CoreScheduler {
    pub(crate) demand: CoreDemand,
    state: Mutex<SchedulerState>,
}

struct SchedulerState {
    free_cores: usize,
    waiting: FairQueue<TurnRequest>,
}

struct TurnRequest {
    rank: TurnRank,
    since: Monotonic,
    sender: oneshot::Sender<CoreTurn>,
}

/// The order of the guests of one kind. Guests of equal rank take turns.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum TurnRank {
    /// It has computed little, or mostly waits for servers. So it will soon leave the core.
    Light,
    /// It computes while its database holds locks, and counts the idle time. The oldest goes first,
    /// because in equal turns all of them would take too long.
    InTransaction {
        started_at: Monotonic,
    },
    Computing,
}

/// The right to use a core. Dropping it passes the core on.
pub(crate) struct CoreTurn {
    scheduler: Arc<CoreScheduler>,
    kind: KindIndex,
}

impl CoreScheduler {
    pub(crate) fn new(cores: usize) -> Arc<Self> {
        Arc::new(Self {
            demand: CoreDemand::new(cores),
            state: Mutex::new(SchedulerState {
                free_cores: cores,
                waiting: FairQueue::with_max_credit(CREDIT_MAX),
            }),
        })
    }

    /// Joins the queue. Dropping the receiver withdraws the request.
    pub(crate) fn request_turn(
        self: &Arc<Self>,
        kind: &str,
        weight: u32,
        rank: TurnRank,
    ) -> oneshot::Receiver<CoreTurn> {
        let (sender, receiver) = oneshot::channel();
        let now = monotonic();
        let request = TurnRequest {
            rank,
            since: now,
            sender,
        };
        let may_overtake =
            |other: &TurnRequest| rank < other.rank && now < other.since + OVERTAKING_MAX;

        let mut state = self.state.lock();
        state
            .waiting
            .push_ahead(kind, weight, request, may_overtake);
        drop(state);

        self.give_out_free_core();
        receiver
    }

    fn give_out_free_core(self: &Arc<Self>) {
        let Some((kind, request)) = self.state.lock().take_core_for_next_request() else {
            return;
        };

        let turn = CoreTurn {
            scheduler: Arc::clone(self),
            kind,
        };
        // If the guest has just ended, the dropped turn goes to the next one.
        drop(request.sender.send(turn));
    }
}

impl SchedulerState {
    fn take_core_for_next_request(&mut self) -> Option<(KindIndex, TurnRequest)> {
        if self.free_cores == 0 {
            return None;
        }

        loop {
            let (kind, request) = self.waiting.pop()?;
            if !request.sender.is_closed() {
                self.free_cores -= 1;
                return Some((kind, request));
            }
        }
    }
}

impl CoreTurn {
    /// Counts CPU time against the guest's kind.
    pub(crate) fn charge(&self, cpu_time: Duration) {
        let mut state = self.scheduler.state.lock();
        state.waiting.charge(self.kind, cpu_time);
    }
}

impl Drop for CoreTurn {
    fn drop(&mut self) {
        self.scheduler.state.lock().free_cores += 1;
        self.scheduler.give_out_free_core();
    }
}

#[cfg(test)]
mod tests {
    use std::iter::repeat_n;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn another_kind_goes_first_and_then_the_guests_of_a_kind_by_rank() {
        let scheduler = CoreScheduler::new(1);
        let request = |kind, rank| scheduler.request_turn(kind, 1, rank);
        let start = monotonic();
        let in_transaction = |seconds| TurnRank::InTransaction {
            started_at: start + Duration::from_secs(seconds),
        };

        let mut turn = request("a", TurnRank::Computing).try_recv().unwrap();
        let starving = request("a", TurnRank::Computing);
        tokio::time::advance(OVERTAKING_MAX).await;

        let computing = request("a", TurnRank::Computing);
        let younger = request("a", in_transaction(2));
        let older = request("a", in_transaction(1));
        let light = request("a", TurnRank::Light);
        let other_kind = request("b", TurnRank::Computing);

        for mut next in [other_kind, starving, light, older, younger, computing] {
            assert!(next.try_recv().is_err(), "the only core is taken");
            turn.charge(Duration::from_millis(10));
            drop(turn);
            turn = next.try_recv().unwrap();
        }
    }

    /// An endless loop, which either has a turn or waits for one.
    struct Loop {
        kind: &'static str,
        request: oneshot::Receiver<CoreTurn>,
    }

    /// Runs loops for 100 ticks, and counts the turns of the kind "few". Each tick preempts that kind last.
    fn turns_of_few_loops(cores: usize, few: usize) -> usize {
        let scheduler = CoreScheduler::new(cores);
        let request = |kind| scheduler.request_turn(kind, 1, TurnRank::Computing);

        let mut loops = Vec::new();
        for kind in repeat_n("many", 100).chain(repeat_n("few", few)) {
            let request = request(kind);
            loops.push(Loop { kind, request });
        }

        let mut turns_of_few = 0;
        for _ in 0..100 {
            let mut running = Vec::new();
            for guest in &mut loops {
                if let Ok(turn) = guest.request.try_recv() {
                    running.push((guest, turn));
                }
            }

            for (guest, turn) in running {
                turns_of_few += usize::from(guest.kind == "few");
                turn.charge(Duration::from_millis(10));
                guest.request = request(guest.kind);
            }
        }
        turns_of_few
    }

    #[test]
    fn a_kind_with_few_guests_gets_its_share_of_several_cores() {
        // The other kind has all cores until the first tick.
        for (cores, few, expected) in [(2, 1, 99), (8, 1, 99), (8, 4, 4 * 99)] {
            let turns = turns_of_few_loops(cores, few);
            assert_eq!(turns, expected, "{few} guests on {cores} cores");
        }
    }

    #[test]
    fn a_withdrawn_request_loses_no_core() {
        let scheduler = CoreScheduler::new(1);
        let request = || scheduler.request_turn("k", 1, TurnRank::Computing);

        let granted = request();
        let waiting = request();
        let mut last = request();
        drop(waiting);
        drop(granted);

        assert!(last.try_recv().is_ok());
    }
}
