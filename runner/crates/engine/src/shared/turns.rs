//! Staggers the runners' claims of a job that falls due, to avoid a thundering herd.
//!
//! Every runner knows when the first job of a lane is due. If a whole large fleet claimed it, one job would cost one call per
//! runner. So a few runners claim at once, and the others some milliseconds later, in a different order for each job. By then
//! the store has usually signalled what is left in the lane (`Wake::Heads`), and they skip the claim. If the first runners are
//! full or gone, the next ones follow soon.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_fleet::liveness::is_live;
use hourhand_store::{Lane, RunnerInfo, SessionId, SessionSeen, WakeSignals};

/// Claims are not staggered if at most this many other runners serve the kind.
const SMALL: usize = 7;
/// The size of a group of runners that claim at the same time.
const AT_ONCE: usize = 4;
/// The delay between groups, in milliseconds. `LAST_MS` caps the total delay.
const APART_MS: u64 = 5;
const LAST_MS: u64 = 250;

#[derive(Default)]
pub(crate) struct Turns {
    own: u64,
    /// The other runners that could start a job now, by kind: the hash of each session id, and its queues (empty for all).
    others: HashMap<Name, Vec<(u64, Vec<Name>)>>,
    signals: Option<Arc<dyn WakeSignals>>,
}

impl Turns {
    /// Updates the view of the fleet from a heartbeat's reply. `sessions` have only the kinds that they can run now.
    pub(crate) fn learn(
        &mut self,
        signals: Arc<dyn WakeSignals>,
        (own, about): (&SessionId, &RunnerInfo),
        sessions: &[SessionSeen],
        now_ms: u64,
    ) {
        let can_start = |info: &&RunnerInfo| {
            !info.stopping
                && info.share.is_none()
                && info.running < info.concurrency
                && !info.kinds.is_empty()
        };
        let live = sessions
            .iter()
            .filter(|seen| seen.session != *own && is_live(seen, now_ms));
        let all: Vec<(u64, &RunnerInfo)> = live
            .filter_map(|seen| Some((number(&seen.session), seen.info.as_ref().filter(can_start)?)))
            .collect();
        self.own = number(own);
        self.others.clear();
        for kind in about.kinds.iter().filter(|_| all.len() > SMALL) {
            let of_kind = all.iter().filter(|(_, info)| info.kinds.contains(kind));
            let others: Vec<_> = of_kind
                .map(|(number, info)| (*number, info.queues.clone()))
                .collect();
            if others.len() > SMALL {
                self.others.insert(kind.clone(), others);
            }
        }
        signals.tell_heads(!self.others.is_empty());
        if about.share.is_some() {
            // A runner with a limited share never waits: it gets fewer jobs anyway, and would miss its share if it came after the others.
            self.others.clear();
        }
        self.signals = Some(signals);
    }

    /// How long after its due time this runner looks for a job, in milliseconds.
    pub(crate) fn delay_ms(&self, lane: &Lane, due_ms: u64) -> u64 {
        let Some(others) = self.others.get(&lane.kind) else {
            return 0;
        };
        // Don't wait if the store sends no `Wake::Heads` for this lane: the runner must check it itself.
        if !self
            .signals
            .as_ref()
            .is_some_and(|signals| signals.tells_heads_of(lane))
        {
            return 0;
        }
        let place = |number: u64| {
            (number ^ due_ms)
                .wrapping_mul(0x9E37_79B9_7F4A_7C15)
                .rotate_left(23)
        };
        let own = place(self.own);
        let serve = others
            .iter()
            .filter(|(_, queues)| queues.is_empty() || queues.contains(&lane.queue));
        let before = serve.filter(|(number, _)| place(*number) < own).count();
        ((before / AT_ONCE) as u64 * APART_MS).min(LAST_MS)
    }
}

fn number(session: &SessionId) -> u64 {
    let mut hasher = DefaultHasher::new();
    session.0.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;
    use std::sync::atomic::Ordering::Relaxed;

    use hourhand_fleet::samples::{NOW, name, session};
    use hourhand_store::Wake;
    use tokio::sync::mpsc;

    use super::*;

    /// A fake that, when enabled, signals the heads of all lanes except those of the queue `silent`.
    #[derive(Default)]
    struct Signals(AtomicBool);

    impl WakeSignals for Signals {
        fn wakes(&self) -> mpsc::Receiver<Wake> {
            mpsc::channel(1).1
        }

        fn tell_heads(&self, are_wanted: bool) {
            self.0.store(are_wanted, Relaxed);
        }

        fn tells_heads_of(&self, lane: &Lane) -> bool {
            self.0.load(Relaxed) && lane.queue != name("silent")
        }
    }

    fn id(number: usize) -> SessionId {
        SessionId(format!("s{number}").into())
    }

    /// So many runners of the kind `k`, as each of them sees the fleet.
    fn fleet(count: usize, change: impl Fn(usize, &mut RunnerInfo)) -> Vec<Turns> {
        let all: Vec<SessionSeen> = (0..count)
            .map(|number| {
                let mut seen = SessionSeen {
                    session: id(number),
                    ..session(&["k"], 500)
                };
                change(number, seen.info.as_mut().expect("it tells"));
                seen
            })
            .collect();
        let of = |number: usize| {
            let mut turns = Turns::default();
            let about = all[number].info.as_ref().expect("it tells");
            turns.learn(
                Arc::new(Signals::default()),
                (&id(number), about),
                &all,
                NOW,
            );
            turns
        };
        (0..count).map(of).collect()
    }

    fn lane(queue: &str) -> Lane {
        Lane {
            queue: name(queue),
            kind: name("k"),
        }
    }

    #[test]
    fn in_a_large_fleet_a_few_look_at_once_and_for_each_job_others() {
        let runners = fleet(40, |_, _| {});
        let mut first = [0; 40];
        for due_ms in NOW..NOW + 1_000 {
            let mut delays: Vec<u64> = runners
                .iter()
                .map(|turns| turns.delay_ms(&lane("q"), due_ms))
                .collect();
            for (number, _) in delays.iter().enumerate().filter(|(_, delay)| **delay == 0) {
                first[number] += 1;
            }
            delays.sort_unstable();
            let wanted: Vec<u64> = (0..40).map(|place| place / 4 * 5).collect();
            assert_eq!(delays, wanted, "each has its turn");
        }
        // 100 of 1,000 each, by chance some more or less.
        assert!(
            first.iter().all(|count| (50..=150).contains(count)),
            "{first:?}"
        );
    }

    #[test]
    fn all_look_at_once_where_few_can_start_a_job_or_nobody_tells_what_is_left() {
        let delays = |runners: &[Turns], queue: &str| -> u64 {
            (NOW..NOW + 50)
                .flat_map(|due_ms| {
                    runners
                        .iter()
                        .map(move |t| t.delay_ms(&lane(queue), due_ms))
                })
                .sum()
        };
        assert_eq!(delays(&fleet(8, |_, _| {}), "q"), 0, "a small fleet");
        assert!(delays(&fleet(9, |_, _| {}), "q") > 0);
        assert_eq!(delays(&fleet(20, |_, _| {}), "silent"), 0);
        let busy = fleet(20, |number, info| {
            info.running = if number < 8 { 0 } else { info.concurrency }
        });
        assert_eq!(delays(&busy[..8], "q"), 0, "the others are full");
        let elsewhere = fleet(20, |number, info| {
            info.queues = if number < 2 {
                Vec::new()
            } else {
                vec![name("other")]
            };
        });
        assert_eq!(
            delays(&elsewhere[..2], "q"),
            0,
            "the others serve another queue"
        );
        let limited = fleet(20, |number, info| info.share = (number == 0).then_some(10));
        assert_eq!(delays(&limited[..1], "q"), 0, "its own share is limited");
        assert!(delays(&limited[1..], "q") > 0);
        let older = fleet(20, |number, info| {
            info.kinds = vec![name(if number < 8 { "k" } else { "j" })]
        });
        assert_eq!(delays(&older[..8], "q"), 0, "the others serve another kind");
    }
}
