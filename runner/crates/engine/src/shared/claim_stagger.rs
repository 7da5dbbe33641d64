//! Staggers the runners' claims of a job that falls due, to avoid a thundering herd.
//!
//! Every runner knows when the first job of a lane is due. If a whole large fleet claimed it, one
//! job would cost one call per runner. So a few runners claim at once, and the others some
//! milliseconds later, in a different order for each job. By then the store has usually signalled
//! what is left in the lane (`WakeSignal::Heads`), and they skip the claim. If the first runners are full
//! or gone, the next ones follow soon.

use std::collections::HashMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_fleet::liveness::is_live;
use hourhand_store::{Lane, RunnerInfo, SessionId, SessionSnapshot, WakeSignalSource};

/// Claims are not staggered if at most this many other runners serve the kind.
const SMALL_FLEET_MAX: usize = 7;
/// The size of a group of runners that claim at the same time.
const GROUP_SIZE: usize = 4;
/// The delay between groups, in milliseconds.
const GROUP_DELAY_MS: u64 = 5;
const DELAY_MS_MAX: u64 = 250;

#[derive(Default)]
pub(crate) struct ClaimStagger {
    /// The hash of this runner's session id.
    own_hash: u64,
    /// The other runners that could start a job now.
    peers_by_kind: HashMap<Name, Vec<CompetingRunner>>,
    signals: Option<Arc<dyn WakeSignalSource>>,
}

struct CompetingRunner {
    session_hash: u64,
    /// Empty if the runner serves all queues.
    queues: Vec<Name>,
}

impl ClaimStagger {
    /// Updates the view of the fleet from a heartbeat's reply. `sessions` have only the kinds that
    /// they can run now.
    pub(crate) fn update_fleet(
        &mut self,
        signals: Arc<dyn WakeSignalSource>,
        own_session: &SessionId,
        own_info: &RunnerInfo,
        sessions: &[SessionSnapshot],
        now_ms: u64,
    ) {
        let mut free_runners = Vec::new();
        for peer in sessions {
            if peer.session != *own_session
                && is_live(peer, now_ms)
                && let Some(info) = &peer.info
                && can_start_jobs(info)
            {
                free_runners.push((hash_session(&peer.session), info));
            }
        }

        self.own_hash = hash_session(own_session);
        self.peers_by_kind.clear();
        if free_runners.len() > SMALL_FLEET_MAX {
            for kind in &own_info.kinds {
                let peers: Vec<_> = free_runners
                    .iter()
                    .filter(|(_, info)| info.kinds.contains(kind))
                    .map(|&(session_hash, info)| CompetingRunner {
                        session_hash,
                        queues: info.queues.clone(),
                    })
                    .collect();
                if peers.len() > SMALL_FLEET_MAX {
                    self.peers_by_kind.insert(kind.clone(), peers);
                }
            }
        }

        signals.tell_heads(!self.peers_by_kind.is_empty());
        if own_info.share.is_some() {
            // A runner with a limited share never waits: it gets fewer jobs anyway, and would miss
            // its share if it came after the others.
            self.peers_by_kind.clear();
        }
        self.signals = Some(signals);
    }

    /// How long after a job's due time this runner claims it, in milliseconds.
    pub(crate) fn delay_ms(&self, lane: &Lane, due_ms: u64) -> u64 {
        let Some(peers) = self.peers_by_kind.get(&lane.kind) else {
            return 0;
        };

        // Without `WakeSignal::Heads` for this lane, the runner must check the lane itself anyway.
        let gets_head_signals = self
            .signals
            .as_ref()
            .is_some_and(|signals| signals.tells_heads_of(lane));
        if !gets_head_signals {
            return 0;
        }

        let own_rank = claim_rank(self.own_hash, due_ms);
        let peers_ahead = peers
            .iter()
            .filter(|peer| peer.queues.is_empty() || peer.queues.contains(&lane.queue))
            .filter(|peer| claim_rank(peer.session_hash, due_ms) < own_rank)
            .count();

        let groups_ahead = (peers_ahead / GROUP_SIZE) as u64;
        (groups_ahead * GROUP_DELAY_MS).min(DELAY_MS_MAX)
    }
}

fn can_start_jobs(info: &RunnerInfo) -> bool {
    !info.stopping
        && info.share.is_none()
        && info.running < info.concurrency
        && !info.kinds.is_empty()
}

/// A hash that orders the runners for one due time. All runners compute the same order.
fn claim_rank(session_hash: u64, due_ms: u64) -> u64 {
    (session_hash ^ due_ms)
        .wrapping_mul(0x9E37_79B9_7F4A_7C15)
        .rotate_left(23)
}

fn hash_session(session: &SessionId) -> u64 {
    let mut hasher = DefaultHasher::new();
    session.0.hash(&mut hasher);
    hasher.finish()
}

#[cfg(test)]
mod tests {
    use std::sync::atomic::AtomicBool;
    use std::sync::atomic::Ordering::Relaxed;

    use hourhand_fleet::samples::{NOW, name, session};
    use hourhand_store::WakeSignal;
    use tokio::sync::mpsc;

    use super::*;

    /// A fake that, when enabled, signals the heads of all lanes except those of the queue `silent`.
    #[derive(Default)]
    struct FakeWakeSignals(AtomicBool);

    impl WakeSignalSource for FakeWakeSignals {
        fn wakes(&self) -> mpsc::Receiver<WakeSignal> {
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

    /// The view of the fleet from each of `count` runners of the kind `k`.
    fn fleet(count: usize, change: impl Fn(usize, &mut RunnerInfo)) -> Vec<ClaimStagger> {
        let all: Vec<SessionSnapshot> = (0..count)
            .map(|number| {
                let mut snapshot = SessionSnapshot {
                    session: id(number),
                    ..session(&["k"], 500)
                };
                change(number, snapshot.info.as_mut().expect("it tells"));
                snapshot
            })
            .collect();

        let view_from = |number: usize| {
            let mut stagger = ClaimStagger::default();
            let own_info = all[number].info.as_ref().expect("it tells");
            stagger.update_fleet(
                Arc::new(FakeWakeSignals::default()),
                &id(number),
                own_info,
                &all,
                NOW,
            );
            stagger
        };
        (0..count).map(view_from).collect()
    }

    fn lane(queue: &str) -> Lane {
        Lane {
            queue: name(queue),
            kind: name("k"),
        }
    }

    #[test]
    fn a_large_fleet_claims_in_groups_whose_order_differs_for_each_job() {
        let runners = fleet(40, |_, _| {});
        let mut first = [0; 40];

        for due_ms in NOW..NOW + 1_000 {
            let mut delays: Vec<u64> = runners
                .iter()
                .map(|stagger| stagger.delay_ms(&lane("q"), due_ms))
                .collect();
            for (number, _) in delays.iter().enumerate().filter(|(_, delay)| **delay == 0) {
                first[number] += 1;
            }

            delays.sort_unstable();
            let wanted: Vec<u64> = (0..40).map(|rank| rank / 4 * 5).collect();
            assert_eq!(delays, wanted, "each has its turn");
        }

        // 100 of 1,000 each, by chance some more or less.
        assert!(
            first.iter().all(|count| (50..=150).contains(count)),
            "{first:?}"
        );
    }

    #[test]
    fn claims_are_not_staggered_with_few_free_runners_or_without_head_signals() {
        let delays = |runners: &[ClaimStagger], queue: &str| -> u64 {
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
