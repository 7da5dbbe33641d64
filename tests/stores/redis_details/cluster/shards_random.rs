//! Random steps in a namespace whose shards and buckets keep changing, and in one on a plain Redis, which the model tests.
//! Both must give the same answers. Meanwhile a slot moves, and a primary dies.

use std::collections::BTreeMap;

use hourhand_core::job::facts::META_DEADLINE;
use hourhand_core::job::{ConcurrencyKey, DueTime, IdReservation, JobView, NewJob, OnConflict};
use hourhand_core::outcome::Outcome;
use hourhand_redis::RedisOptions;
use hourhand_store::{
    ClaimRequest, ClaimedJob, CountJobs, HandlerStateStore, IdRetention, JobChange, JobListQuery,
    QueueCounts, RepairStore, Settlement, Store,
};

use conformance::fixture::*;
use conformance::fixtures::cluster::{ClusterFixture, connect};
use conformance::fixtures::redis::RedisFixture;
use conformance::random::XorshiftRng;
use conformance::work::commit::{children, committing};
use hourhand_harness::size::small_or_full;

const QUEUES: [&str; 3] = ["a", "b", "c"];
const FAR_MS: u64 = 3_600_000;

#[derive(Debug)]
enum Step {
    Enqueue(Vec<NewJob>),
    /// Of all jobs that are due: with shards, fewer could be others.
    Claim(&'static str),
    /// The job at this place among those that run, its end, its children, and whether its id is free at once.
    Settle(usize, Outcome, Vec<NewJob>, bool),
    Change(NewJob, JobChange),
    Pause(&'static str, bool),
    Purge(&'static str),
    /// With pages of this size.
    List(usize),
}

fn any_job(random: &mut XorshiftRng) -> NewJob {
    let number = random.below(25);
    // A job with a key can't follow one in another shard. So an id that is freed early has a key always, or never.
    // Nor can a job that moves to shard 0, as those of `b` do.
    let queue = random.pick(&QUEUES);
    let (text, frees_early) = (format!("j{number}"), number < 12 && queue != "b");
    let (due, payload) = (
        DueTime::In(random.pick(&[0, 0, FAR_MS])),
        random.below(1 << 30).to_string().into(),
    );
    let mut job = NewJob {
        due,
        payload,
        max_attempts: Some(1_000),
        ..job_with_id(queue, &text)
    };
    match random.below(12) {
        0 => job.due = DueTime::At(1_000),
        1 => job.kind = name("unserved"),
        2..9 if frees_early => job = job.id_until(IdReservation::Started),
        _ => {}
    }
    if random.once_in(5) {
        // It has passed, or it lies before a far due time, or after it.
        let deadline = random.pick(&["@2000", "1800000", "7200000"][usize::from(!frees_early)..]);
        job.meta
            .push((META_DEADLINE.to_owned(), deadline.to_owned()));
    }
    let has_key = if frees_early {
        number < 3
    } else {
        random.once_in(5)
    };
    // A key of its own: a script takes one job of a key, and a claim with shards may run several scripts.
    let key = String::from_utf8_lossy(&job.payload).into_owned();
    if has_key {
        job.with_key(ConcurrencyKey::Limit(&key))
    } else {
        job
    }
}

/// Jobs with different ids.
fn some_jobs(random: &mut XorshiftRng, rules: &[OnConflict]) -> Vec<NewJob> {
    let jobs = (0..random.below(6)).map(|_| NewJob {
        on_conflict: random.pick(rules),
        ..any_job(random)
    });
    jobs.map(|job| (job.id.as_ref().map(ToString::to_string), job))
        .collect::<BTreeMap<_, _>>()
        .into_values()
        .collect()
}

fn any_step(random: &mut XorshiftRng) -> Step {
    use OnConflict::{Keep, Reject, Replace, Reschedule};
    let queue = random.pick(&QUEUES);
    match random.below(40) {
        0..8 => Step::Enqueue(some_jobs(random, &[Keep, Reject, Replace, Reschedule])),
        8..12 => Step::Claim(queue),
        12..28 => {
            let outcome = random.pick(&[
                completed(b""),
                completed(b""),
                dead(),
                retry(0),
                retry(FAR_MS),
            ]);
            Step::Settle(
                random.below(100),
                outcome,
                some_jobs(random, &[Keep]),
                random.once_in(2),
            )
        }
        28..35 => {
            let change = random.pick(&[
                JobChange::Cancel(KEEP),
                JobChange::Delete,
                JobChange::Reschedule(DueTime::NOW),
            ]);
            Step::Change(any_job(random), change)
        }
        35..37 => Step::Pause(queue, random.once_in(4)),
        37 => Step::Purge(queue),
        _ => Step::List(3 + random.below(40)),
    }
}

/// A job with a key can't replace or reschedule a waiting job in another shard (docs/reference/shards.md). So it doesn't try.
async fn spare_waiting_jobs(store: &dyn Store, jobs: &mut [NewJob]) {
    for job in jobs
        .iter_mut()
        .filter(|job| job.key().is_some() && job.on_conflict != OnConflict::Keep)
    {
        let found = store
            .find(Some(&job.queue), job.id.as_ref().expect("an id"))
            .await
            .expect("found");
        if found.iter().any(|old| !old.state.is_finished()) {
            job.on_conflict = OnConflict::Reject;
        }
    }
}

/// A job without its times and the number of its record.
fn shown(view: &JobView) -> String {
    let id = view.job.id.as_str().split_inclusive('~').next();
    format!(
        "{} {id:?} {} {} {:?}",
        view.job.queue, view.state, view.attempt, view.job.payload
    )
}

/// Takes a step. Returns its answer, and the counts after it.
async fn take(
    step: &Step,
    hand: &mut ManualRunner<'_>,
    running: &mut Vec<ClaimedJob>,
) -> Vec<String> {
    let store = hand.store;
    let mut said: Vec<String> = match step {
        Step::Enqueue(jobs) => {
            let answers = store.enqueue(jobs).await.expect("taken");
            answers
                .iter()
                .map(|it| format!("{} {:?} {}", it.id, it.disposition, it.state))
                .collect()
        }
        Step::Claim(queue) => {
            // As a runner does: it learns which lanes have keys.
            store.lanes().await.expect("lanes");
            // A job that follows another one of its id is postponed beyond the test.
            let request = ClaimRequest {
                look_ahead_ms: FAR_MS,
                ..hand.request(&[queue], 250)
            };
            running.extend(hand.send(request).await.jobs);
            running.sort_by_key(|it| {
                (
                    it.job.queue.clone(),
                    it.job.id.to_string(),
                    it.job.payload.clone(),
                )
            });
            running
                .iter()
                .map(|it| format!("{} {} {:?}", it.job.id, it.attempt, it.job.payload))
                .collect()
        }
        Step::Settle(..) if running.is_empty() => Vec::new(),
        Step::Settle(place, outcome, jobs, frees_id) => {
            let job = running.remove(place % running.len());
            let id_memory = IdRetention {
                age_ms: if *frees_id { 0 } else { FAR_MS },
                ..IdRetention::default()
            };
            let settlement = Settlement {
                outcome: outcome.clone(),
                id_memory,
                ..committing(&job, children(jobs))
            };
            vec![format!("{:?}", hand.settle_all(&[settlement]).await)]
        }
        Step::Change(job, change) => {
            let job = job_ref(job.queue.as_str(), job.id.as_ref().expect("an id").as_str());
            vec![format!(
                "{:?}",
                store.change(&[job], *change, "").await.expect("verdicts")
            )]
        }
        Step::Pause(queue, true) => vec![format!("{:?}", store.pause(&name(queue)).await)],
        Step::Pause(queue, false) => vec![format!("{:?}", store.resume(&name(queue)).await)],
        Step::Purge(queue) => {
            let step = store.purge_step(&name(queue), None).await;
            vec![format!("{:?}", step.map(|step| (step.jobs, step.more)))]
        }
        Step::List(limit) => {
            let all = list_all(
                store,
                &JobListQuery {
                    limit: *limit,
                    ..JobListQuery::default()
                },
            )
            .await;
            let waits =
                |view: &&JobView| !view.state.is_finished() && view.state_word() != "running";
            assert!(
                all.iter()
                    .filter(waits)
                    .is_sorted_by_key(|view| view.due_ms)
            );
            let mut all: Vec<String> = all.iter().map(shown).collect();
            all.sort_unstable();
            all
        }
    };
    let counts = store.counts().await.expect("counts").queues.into_iter();
    said.extend(counts.map(|queue| {
        format!(
            "{:?}",
            QueueCounts {
                oldest_due_ms: None,
                overdue: 0,
                ..queue
            }
        )
    }));
    said
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_step_agrees_with_a_namespace_without_shards() {
    let (fixture, plain) = (
        ClusterFixture::<1>::start().await,
        RedisFixture::start().await,
    );
    let programs = [(); 2].map(|()| connect(&fixture.cluster, NAMESPACE, RedisOptions::default()));
    // This one moves the jobs of `b` to shard 0.
    programs[0].expect_state(&name("b"));
    let (mut ours, mut theirs) = (
        ManualRunner::new(&programs[0], "s"),
        ManualRunner::new(plain.store(), "s"),
    );
    let (mut our_jobs, mut their_jobs, mut random) =
        (Vec::new(), Vec::new(), XorshiftRng::seeded());
    let quarter: usize = small_or_full(100, 300);
    for number in 1..=4 * quarter {
        match (number / quarter, number % quarter) {
            (1, 0) => fixture.cluster.lock().move_slot(0),
            (2, 0) => fixture.cluster.lock().move_slot(2),
            (3, 0) => {
                fixture.cluster.lock().kill_primary();
                fixture.cluster.lock().wait_for_promotion();
                for program in &programs {
                    // A call that is never repeated would find a dead connection.
                    program.counts().await.expect("counts");
                }
            }
            _ if number % 25 == 0 => {
                let shards = 1 + random.below(6);
                let (queue, buckets) = (name(random.pick(&QUEUES)), 1 + random.below(shards));
                fixture.store().set_shards(shards).await.expect("set");
                fixture
                    .store()
                    .set_buckets(&queue, buckets)
                    .await
                    .expect("set");
            }
            _ => {}
        }
        let mut step = any_step(&mut random);
        if let Step::Enqueue(jobs) = &mut step {
            spare_waiting_jobs(plain.store(), jobs).await;
        }
        ours.store = &programs[random.below(2)] as &dyn Store;
        let expected = take(&step, &mut theirs, &mut their_jobs).await;
        assert_eq!(
            take(&step, &mut ours, &mut our_jobs).await,
            expected,
            "step {number}: {step:?}"
        );
    }
    assert_eq!(fixture.store().doctor(false).await, Ok(Vec::new()));
}
