//! Random steps with keys, limits and batches: what has a lease never exceeds a limit, and in the end nothing is left.

use std::collections::BTreeMap;

use hourhand_core::job::{ConcurrencyKey, DueTime, JobState, NewJob, Priority};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    ChangeJobs, ClaimRequest, ClaimedJob, CountJobs, FleetLimits, JobChange, JobListQuery, JobRef,
    LaneClaimRequest, Store,
};

use crate::fixture::*;
use crate::random::XorshiftRng;
use crate::work::keys::at_once;

const STEPS: usize = 400;
/// Jobs of kind `a` at once, and jobs of a limit key.
const MOST: (u32, u32) = (4, 2);

struct Run<'a> {
    random: XorshiftRng,
    hand: ManualRunner<'a>,
    held: Vec<ClaimedJob>,
    dead_keeps_key: bool,
}

pub async fn random_steps_exceed_no_limit_and_leave_nothing<B: Fixture>(fixture: B) {
    let store = fixture.store();
    let mut random = XorshiftRng::seeded();
    let dead_keeps_key = random.once_in(2);
    let mut run = Run {
        random,
        hand: ManualRunner::new(store, "s"),
        held: Vec::new(),
        dead_keeps_key,
    };
    for _ in 0..STEPS {
        run.step(store).await;
        run.check();
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
    for job in list_all(
        store,
        &JobListQuery {
            states: vec![JobState::Dead],
            limit: 1_000,
            ..JobListQuery::default()
        },
    )
    .await
    {
        store
            .change(&[reference(&job.job)], JobChange::Delete, "")
            .await
            .expect("deleted");
    }
    loop {
        run.claim(50).await;
        run.check();
        for job in std::mem::take(&mut run.held) {
            run.hand.settle(&job, completed(b"")).await;
        }
        let counts = store.counts().await.expect("counts");
        let left =
            |of: fn(&hourhand_store::QueueCounts) -> u64| counts.queues.iter().map(of).sum::<u64>();
        if left(|queue| queue.scheduled + queue.ready + queue.blocked + queue.running) == 0 {
            break;
        }
        assert!(
            !run.held.is_empty() || run.can_go_on().await,
            "jobs are left that nobody can claim: {counts:#?}"
        );
    }
    assert_eq!(fixture.audit().await, Vec::<String>::new());
}

fn reference(job: &hourhand_core::job::Job) -> JobRef {
    JobRef {
        queue: job.queue.clone(),
        id: job.id.clone(),
    }
}

impl Run<'_> {
    async fn step(&mut self, store: &dyn Store) {
        match self.random.below(12) {
            0..=3 => {
                let jobs: Vec<NewJob> = (0..=self.random.below(3)).map(|_| self.job()).collect();
                enqueue_all(store, &jobs).await;
            }
            4..=6 => {
                let most = self.random.below(5);
                self.claim(most).await;
            }
            7..=9 if !self.held.is_empty() => {
                let place = self.random.below(self.held.len());
                let job = self.held.swap_remove(place);
                let snoozed = Outcome::Snoozed { delay_ms: 0 };
                let end = [
                    completed(b""),
                    retry(0),
                    dead(),
                    snoozed,
                    Outcome::Released { message: None },
                ];
                self.hand.settle(&job, self.random.pick(&end)).await;
            }
            10 => {
                let all = leases(store).await;
                if !all.is_empty() {
                    let lost = self.random.pick(&all);
                    self.held
                        .retain(|job| job.lease.record != lost.lease.record);
                    store
                        .reclaim(&[lost], None, KEEP, CRASHED)
                        .await
                        .expect("taken back");
                }
            }
            11 => {
                let jobs = list_all(
                    store,
                    &JobListQuery {
                        limit: 1_000,
                        ..JobListQuery::default()
                    },
                )
                .await;
                let at = DueTime::In(self.random.below(3) as u64);
                let change = self.random.pick(&[
                    JobChange::Cancel(KEEP),
                    JobChange::Reschedule(at),
                    JobChange::Requeue,
                    JobChange::Delete,
                ]);
                if !jobs.is_empty() {
                    let job = reference(&self.random.pick(&jobs).job);
                    store.change(&[job], change, "").await.expect("answered");
                }
            }
            _ => drop(self.hand.heartbeat().await),
        }
    }

    fn job(&mut self) -> NewJob {
        let random = &mut self.random;
        let job = NewJob {
            queue: name("a"),
            due: DueTime::In(random.below(4) as u64),
            priority: random.pick(&[Priority::High, Priority::Normal, Priority::Normal]),
            ..job(random.pick(&["a", "b"]))
        };
        let key = random.pick(&["x", "y"]);
        match random.below(8) {
            0..=2 => job.with_key(ConcurrencyKey::Ordering(key)),
            3 | 4 => job.with_key(ConcurrencyKey::Limit(key)),
            5 => job.in_batch(key),
            6 if random.once_in(3) => job.with_key(ConcurrencyKey::AfterBatch(key)),
            _ => job,
        }
    }

    async fn claim(&mut self, most: usize) {
        let lanes = ["a", "b"].map(|kind| {
            let of_kind = if kind == "a" {
                at_once(MOST.0)
            } else {
                Default::default()
            };
            let fleet = FleetLimits {
                kind: of_kind,
                key: at_once(MOST.1),
                dead_keeps_key: self.dead_keeps_key,
            };
            let lane = hourhand_store::Lane {
                queue: name("a"),
                kind: name(kind),
            };
            LaneClaimRequest {
                fleet: Some(fleet),
                ..LaneClaimRequest::new(lane, 4)
            }
        });
        let request = ClaimRequest {
            lanes: lanes.to_vec(),
            ..self.hand.request(&[], most)
        };
        self.held.extend(self.hand.send(request).await.jobs);
    }

    fn check(&self) {
        let (mut keys, mut of_a) = (BTreeMap::<String, u32>::new(), 0);
        for ClaimedJob { job, .. } in &self.held {
            of_a += u32::from(job.kind == name("a"));
            match job.key() {
                Some(ConcurrencyKey::Ordering(key)) => {
                    *keys.entry(format!("ordering {key}")).or_default() += MOST.1
                }
                Some(ConcurrencyKey::Limit(key)) => {
                    *keys.entry(format!("{} {key}", job.kind)).or_default() += 1
                }
                _ => (),
            }
        }
        assert!(
            of_a <= MOST.0 && keys.values().all(|held| *held <= MOST.1),
            "{keys:?}, {of_a} of a kind"
        );
    }

    /// Whether a job is there that only waits for its due time, or can be claimed now.
    async fn can_go_on(&mut self) -> bool {
        for _ in 0..50 {
            self.claim(50).await;
            if !self.held.is_empty() {
                return true;
            }
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
            self.hand.heartbeat().await;
        }
        false
    }
}
