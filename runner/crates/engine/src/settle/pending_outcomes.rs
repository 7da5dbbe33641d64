//! Queues unwritten outcomes: groups them into batches, and schedules retries of those that the store refused.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use hourhand_core::clock::Monotonic;
use hourhand_core::effects::StateChange;
use hourhand_core::job::NewJob;
use hourhand_core::outcome::Outcome;
use hourhand_store::batch::StoreCallSize;
use hourhand_store::{AttemptDetails, Lane, Settlement};

use crate::liveness::store_health::RetryDelay;
use crate::shared::active_job::ActiveJob;

pub(crate) struct PendingOutcome {
    pub(crate) settlement: Settlement,
    /// The job, if its log must be written before the outcome.
    pub(crate) job: Option<Arc<ActiveJob>>,
}

/// Outcomes that are written with one call.
pub(crate) struct OutcomeBatch {
    pub(crate) outcomes: Vec<PendingOutcome>,
    /// The batch is a single outcome that the store refused earlier.
    pub(crate) is_retry: bool,
}

#[derive(Default)]
pub(crate) struct PendingOutcomeQueue {
    fresh: VecDeque<PendingOutcome>,
    /// Outcomes that the store refused even when sent alone. They share one retry time, at which
    /// one of each lane is retried.
    refused: BTreeMap<Lane, VecDeque<PendingOutcome>>,
    /// The lanes that have not had their retry in this round.
    lanes_to_retry: Vec<Lane>,
    retry_at: Option<Monotonic>,
    delay: RetryDelay,
    has_released_refused: bool,
}

impl PendingOutcomeQueue {
    pub(crate) fn push(&mut self, outcome: PendingOutcome) {
        self.fresh.push_back(outcome);
    }

    /// Queues an outcome that the store refused. Its log is already written.
    pub(crate) fn push_refused(&mut self, settlement: Settlement, now: Monotonic) {
        let lane = settlement.lane.clone();
        let outcome = PendingOutcome {
            settlement,
            job: None,
        };

        self.refused.entry(lane).or_default().push_back(outcome);
        self.retry_at = Some(now + self.delay.after_failure());
    }

    /// Requeues a lane's refused outcomes at once, because the store has accepted one of them.
    pub(crate) fn requeue_refused(&mut self, lane: &Lane) {
        if let Some(outcomes) = self.refused.remove(lane) {
            self.fresh.extend(outcomes);
        }
        self.delay.reset();
    }

    /// At shutdown, releases the jobs whose outcomes the store refuses, so that they don't count as
    /// crashed. Returns false if there are none, or if this was already tried.
    pub(crate) fn release_refused(&mut self, charge_if_sent: impl Fn(&mut Settlement)) -> bool {
        if !self.has_refused() || self.has_released_refused {
            return false;
        }
        self.has_released_refused = true;

        for mut outcome in std::mem::take(&mut self.refused).into_values().flatten() {
            let message = Some("the store refused its outcome".to_owned());
            outcome.settlement.outcome = Outcome::Released { message };
            outcome.settlement.effects = None;
            charge_if_sent(&mut outcome.settlement);
            self.fresh.push_back(outcome);
        }
        true
    }

    /// How many outcomes of this lane the store has refused.
    pub(crate) fn refused_count(&self, lane: &Lane) -> usize {
        self.refused.get(lane).map_or(0, VecDeque::len)
    }

    pub(crate) fn has_refused(&self) -> bool {
        !self.refused.is_empty()
    }

    /// When a refused outcome is tried again.
    pub(crate) fn retry_at(&self) -> Option<Monotonic> {
        if self.has_refused() {
            self.retry_at
        } else {
            None
        }
    }

    /// The next batch: one refused outcome if its retry is due, otherwise as many new outcomes as
    /// fit in one call.
    pub(crate) fn pop_batch(&mut self, now: Monotonic) -> Option<OutcomeBatch> {
        if self.lanes_to_retry.is_empty() && self.retry_at().is_some_and(|at| at <= now) {
            self.retry_at = None;
            self.lanes_to_retry = self.refused.keys().rev().cloned().collect();
        }

        while let Some(lane) = self.lanes_to_retry.pop() {
            let Some(refused) = self.refused.get_mut(&lane) else {
                continue;
            };
            let outcomes = refused.pop_front().into_iter().collect();
            self.refused.retain(|_, refused| !refused.is_empty());
            return Some(OutcomeBatch {
                outcomes,
                is_retry: true,
            });
        }

        let outcomes = take_fitting_outcomes(&mut self.fresh);
        (!outcomes.is_empty()).then_some(OutcomeBatch {
            outcomes,
            is_retry: false,
        })
    }
}

/// As many outcomes as fit in one call, by number of writes and by bytes.
fn take_fitting_outcomes(waiting: &mut VecDeque<PendingOutcome>) -> Vec<PendingOutcome> {
    let mut batch = Vec::new();
    let mut call = StoreCallSize::default();
    while let Some(next) = waiting.front() {
        let SettlementSize { writes, bytes } = settlement_size(&next.settlement);
        if !call.add(writes, bytes) {
            break;
        }
        batch.extend(waiting.pop_front());
    }
    batch
}

/// About how much a settlement keeps in memory, in bytes.
pub(crate) fn settlement_bytes(settlement: &Settlement) -> usize {
    settlement_size(settlement).bytes
}

struct SettlementSize {
    /// The jobs and state entries that the store writes or checks.
    writes: usize,
    bytes: usize,
}

fn settlement_size(settlement: &Settlement) -> SettlementSize {
    let mut total = SettlementSize {
        writes: 1,
        bytes: result_bytes(&settlement.outcome),
    };
    let Some(effects) = &settlement.effects else {
        return total;
    };

    total.bytes += settlement
        .run
        .as_ref()
        .map_or(0, AttemptDetails::summary_bytes);

    total.writes += effects.children.len();
    total.bytes += effects.children.iter().map(child_bytes).sum::<usize>();

    if let Some(state) = &effects.state {
        total.writes += state.reads.len() + state.changes.len();
        for (key, change) in &state.changes {
            total.bytes += key.len() + change_bytes(change);
        }
    }
    total
}

fn child_bytes(child: &NewJob) -> usize {
    let meta: usize = child
        .meta
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    child.payload.len() + meta
}

fn change_bytes(change: &StateChange) -> usize {
    match change {
        StateChange::Set(value) => value.len(),
        StateChange::Delete | StateChange::Add(_) => 0,
    }
}

fn result_bytes(outcome: &Outcome) -> usize {
    match outcome {
        Outcome::Retry { message, .. } | Outcome::Dead { message, .. } => message.len(),
        _ => outcome.result().map_or(0, <[u8]>::len),
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::job::MarkChanges;
    use std::time::Duration;

    use bytes::Bytes;
    use hourhand_core::clock::monotonic;
    use hourhand_core::effects::HandlerEffects;
    use hourhand_core::names::Name;
    use hourhand_store::{BATCH_MAX, IdRetention, Lease, Retention, SessionId};

    use super::*;

    fn completed_outcome(token: u64, children: usize, child_bytes: usize) -> PendingOutcome {
        let kind = Name::new("k").unwrap();
        let child = NewJob {
            payload: Bytes::from(vec![0; child_bytes]),
            ..NewJob::new(kind.clone())
        };
        let effects = HandlerEffects {
            children: vec![child; children],
            state: None,
        };

        let settlement = Settlement {
            marks: MarkChanges::default(),
            lease: Lease {
                record: 1,
                session: SessionId(Arc::from("s")),
                token,
            },
            lane: Lane {
                queue: kind.clone(),
                kind,
            },
            outcome: Outcome::Completed { result: None },
            run: None,
            cpu: None,
            retention: Retention::FINISHED,
            id_memory: IdRetention::default(),
            effects: (children > 0).then(|| Box::new(effects)),
            receipt: Bytes::new(),
        };
        PendingOutcome {
            settlement,
            job: None,
        }
    }

    fn batch_sizes(sizes: &[(usize, usize)]) -> Vec<usize> {
        let mut waiting = PendingOutcomeQueue::default();
        for (n, (children, bytes)) in sizes.iter().enumerate() {
            waiting.push(completed_outcome(n as u64, *children, *bytes));
        }
        let now = monotonic();
        std::iter::from_fn(|| Some(waiting.pop_batch(now)?.outcomes.len())).collect()
    }

    #[test]
    fn outcomes_without_effects_fill_whole_batches() {
        assert_eq!(
            batch_sizes(&vec![(0, 0); 2 * BATCH_MAX + 1]),
            [BATCH_MAX, BATCH_MAX, 1]
        );
    }

    #[test]
    fn follow_up_jobs_count_towards_the_batch_size() {
        assert_eq!(
            batch_sizes(&[(0, 0), (1_000, 0), (0, 0), (0, 0)]),
            [1, 1, 2]
        );
        assert_eq!(batch_sizes(&[(100, 0), (100, 0), (100, 0)]), [2, 1]);
        assert_eq!(
            batch_sizes(&[(2, 100 << 10), (1, 50 << 10), (1, 50 << 10)]),
            [2, 1]
        );
        assert_eq!(batch_sizes(&[(2, 1 << 20), (0, 0)]), [1, 1]);
    }

    fn tokens(batch: Option<OutcomeBatch>) -> Vec<u64> {
        let outcomes = batch.into_iter().flat_map(|batch| batch.outcomes);
        outcomes
            .map(|outcome| outcome.settlement.lease.token)
            .collect()
    }

    #[test]
    fn a_refused_outcome_delays_no_other_and_is_tried_again_alone() {
        let mut waiting = PendingOutcomeQueue::default();
        let start = monotonic();
        for token in 1..=2 {
            waiting.push_refused(completed_outcome(token, 0, 0).settlement, start);
        }
        for token in 3..=5 {
            waiting.push(completed_outcome(token, 0, 0));
        }

        assert_eq!(
            tokens(waiting.pop_batch(start)),
            [3, 4, 5],
            "the others do not wait"
        );
        assert_eq!(tokens(waiting.pop_batch(start)), [0; 0], "not at once");

        let at = waiting.retry_at().expect("a time");
        assert!(
            at > start && at <= start + Duration::from_secs(1),
            "but soon"
        );

        let batch = waiting.pop_batch(at).expect("its time has come");
        assert!(batch.is_retry);
        assert_eq!(tokens(Some(batch)), [1], "one alone");

        waiting.push_refused(completed_outcome(1, 0, 0).settlement, at);
        assert_eq!(tokens(waiting.pop_batch(at)), [0; 0], "one at a time");
        let at = waiting.retry_at().expect("a time");
        assert_eq!(tokens(waiting.pop_batch(at)), [2], "in turn");
        assert!(waiting.has_refused());
    }

    #[test]
    fn each_lane_is_tried_in_each_round_and_one_that_works_again_waits_for_no_other() {
        let mut waiting = PendingOutcomeQueue::default();
        let start = monotonic();
        for (token, queue) in [(1, "a"), (2, "a"), (3, "b"), (4, "b")] {
            let mut ended = completed_outcome(token, 0, 0);
            ended.settlement.lane.queue = Name::new(queue).unwrap();
            waiting.push_refused(ended.settlement, start);
        }

        let at = waiting.retry_at().expect("a time");
        assert_eq!(
            (tokens(waiting.pop_batch(at)), tokens(waiting.pop_batch(at))),
            (vec![1], vec![3])
        );

        waiting.requeue_refused(&Lane {
            queue: Name::new("b").unwrap(),
            kind: Name::new("k").unwrap(),
        });
        assert_eq!(
            (tokens(waiting.pop_batch(at)), tokens(waiting.pop_batch(at))),
            (vec![4], vec![])
        );

        // At the end the rest is released, once.
        assert!(waiting.release_refused(|_| ()) && !waiting.release_refused(|_| ()));
        let batch = waiting.pop_batch(at).expect("released");
        assert!(matches!(
            batch.outcomes[0].settlement.outcome,
            Outcome::Released { .. }
        ));
    }

    #[test]
    fn when_a_refused_outcome_is_written_the_others_follow_at_once() {
        let mut waiting = PendingOutcomeQueue::default();
        let start = monotonic();
        for token in 1..=3 {
            waiting.push_refused(completed_outcome(token, 0, 0).settlement, start);
        }

        let at = waiting.retry_at().expect("a time");
        assert_eq!(tokens(waiting.pop_batch(at)), [1]);

        waiting.requeue_refused(&completed_outcome(1, 0, 0).settlement.lane);
        assert_eq!(tokens(waiting.pop_batch(at)), [2, 3]);
        assert_eq!(
            (tokens(waiting.pop_batch(at)), waiting.retry_at()),
            (vec![], None)
        );
        assert!(!waiting.has_refused());
    }
}
