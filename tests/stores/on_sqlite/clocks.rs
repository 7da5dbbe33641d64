//! Changes of the wall clock, and reboots.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;

use hourhand_core::clock::{HostClock, SystemClock};
use hourhand_core::job::{DueTime, JobState, NewJob, Priority};
use hourhand_core::outcome::Outcome;
use hourhand_sqlite::{SqliteOptions, SqliteStore};
use hourhand_store::{
    BatchStore, ChangeJobs, EnqueueJobs, FindJobs, FleetLimits, JobAmendment, JobChangeOutcome,
    PruneJobs, Retention, RetentionInForce, RunnerSessionStore, SettleReply, StartRateLimit,
    ThroughputLimits,
};

use crate::support::{assert_whole, store_with};
use conformance::fixture::{
    KEEP, ManualRunner, enqueue_one, id, info, job, job_ref, job_with_id, view,
};
use conformance::work::keys::{claim_with, limited};

const HOUR_MS: u64 = 3_600_000;
const DAY_MS: i64 = 24 * HOUR_MS as i64;

/// A machine whose clocks are set by the test, in microseconds from the real ones.
struct Machine {
    wall: AtomicI64,
    boot: AtomicI64,
    name: &'static str,
}

impl Machine {
    fn new(name: &'static str) -> Arc<Self> {
        Arc::new(Self {
            wall: AtomicI64::new(0),
            boot: AtomicI64::new(0),
            name,
        })
    }

    /// Changes the wall clock.
    fn step(&self, ms: i64) {
        self.wall.fetch_add(ms * 1_000, Relaxed);
    }

    /// Lets time pass.
    fn pass(&self, ms: u64) {
        self.step(ms as i64);
        self.boot.fetch_add(ms as i64 * 1_000, Relaxed);
    }

    fn open(self: &Arc<Self>, file: &Path) -> SqliteStore {
        let clock = Arc::clone(self) as Arc<dyn HostClock>;
        store_with(
            file,
            SqliteOptions {
                clock,
                ..SqliteOptions::default()
            },
        )
    }
}

impl HostClock for Machine {
    fn wall_us(&self) -> u64 {
        SystemClock
            .wall_us()
            .saturating_add_signed(self.wall.load(Relaxed))
    }

    fn boot_us(&self) -> u64 {
        SystemClock
            .boot_us()
            .saturating_add_signed(self.boot.load(Relaxed))
    }

    fn boot_id(&self) -> &str {
        self.name
    }
}

fn one_start_an_hour_for_each_key() -> FleetLimits {
    let key = ThroughputLimits {
        concurrency: None,
        rate: Some(StartRateLimit {
            interval_us: HOUR_MS * 1_000,
            burst: 1,
        }),
    };
    FleetLimits {
        key,
        ..FleetLimits::default()
    }
}

fn in_an_hour(kind: &str) -> NewJob {
    NewJob {
        due: DueTime::In(HOUR_MS),
        ..job(kind)
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_step_of_the_wall_clock_by_a_day_changes_nothing() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("jobs.db");
    let machine = Machine::new("one");
    let store = machine.open(&file);
    let began_us = SystemClock.wall_us();
    let later = enqueue_one(&store, &in_an_hour("later")).await;
    let due_ms = view(&store, &later).await.due_ms;
    for step in [DAY_MS, -2 * DAY_MS, DAY_MS + 5_000, 30 * DAY_MS] {
        let mut hand = ManualRunner::new(&store, &format!("s{step}"));
        let running = enqueue_one(&store, &job("now")).await;
        let claimed = hand.claim_one("now").await;
        assert_eq!(claimed.job.id, running);
        machine.step(step);
        // A new connection to the file sees the same time.
        for store in [&store, &machine.open(&file)] {
            let mut other = ManualRunner::new(store, &format!("other{step}"));
            let request = other.request(&["later", "now"], 10);
            let answer = other.send(request).await;
            assert_eq!(
                answer.jobs.len(),
                0,
                "nothing is early, and nobody loses a lease"
            );
            assert_eq!(answer.next_due_ms, Some(due_ms));
            assert!(
                answer.now_us.abs_diff(began_us) < 60_000_000,
                "the store's clock has not stepped"
            );
            let seen = view(store, &later).await;
            assert_eq!((seen.state, seen.due_ms), (JobState::Scheduled, due_ms));
            assert_eq!(view(store, &running).await.state, JobState::Running);
        }
        assert_eq!(
            hand.settle(&claimed, Outcome::Completed { result: None })
                .await,
            SettleReply::Done
        );
    }
    // After a minute the clock is corrected, and the rest of a delay keeps its length.
    machine.step(-30 * DAY_MS - 5_000 + 10_000);
    machine.pass(61_000);
    store.enqueue(&[job("now")]).await.expect("taken");
    let moved_ms = view(&store, &later).await.due_ms - due_ms;
    assert!((10_000..=10_001).contains(&moved_ms), "{moved_ms}");
    machine.pass(HOUR_MS);
    let mut hand = ManualRunner::new(&store, "last");
    assert_eq!(hand.claim_one("later").await.job.id, later);
    assert_whole(&file);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_boot_keeps_due_times_and_leases() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("jobs.db");
    let before = Machine::new("before");
    before.boot.store(500 * DAY_MS * 1_000, Relaxed);
    let store = before.open(&file);
    let later = enqueue_one(&store, &in_an_hour("later")).await;
    enqueue_one(&store, &job("now")).await;
    let claimed = ManualRunner::new(&store, "s").claim_one("now").await;
    let due_ms = view(&store, &later).await.due_ms;
    drop(store);
    // The time since the boot starts again, and half an hour has passed.
    let after = Machine::new("after");
    after.boot.store(-(SystemClock.boot_us() as i64), Relaxed);
    after.step(HOUR_MS as i64 / 2);
    let store = after.open(&file);
    let seen = view(&store, &later).await;
    assert_eq!((seen.state, seen.due_ms), (JobState::Scheduled, due_ms));
    let mut hand = ManualRunner::new(&store, "t");
    assert!(hand.claim(&["later", "now"], 10).await.is_empty());
    assert_eq!(
        hand.settle(&claimed, Outcome::Completed { result: None })
            .await,
        SettleReply::Done
    );
    after.pass(HOUR_MS / 2 + 1_000);
    assert_eq!(hand.claim_one("later").await.job.id, later);
    assert_whole(&file);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn when_a_clock_is_set_right_durations_stay_as_long_as_they_were_and_times_of_day_stay() {
    for step in [8 * HOUR_MS as i64, -8 * (HOUR_MS as i64)] {
        let folder = tempfile::tempdir().expect("a folder");
        let file = folder.path().join("jobs.db");
        let machine = Machine::new("one");
        machine.step(-step);
        let store = machine.open(&file);
        let mut hand = ManualRunner::new(&store, "s");
        let before = enqueue_one(&store, &in_an_hour("later")).await;
        let noon_ms = SystemClock.wall_us() / 1_000 + 2 * DAY_MS as u64;
        let noon = enqueue_one(
            &store,
            &NewJob {
                due: DueTime::At(noon_ms),
                ..job("noon")
            },
        )
        .await;
        let urgent = JobAmendment {
            priority: Some(Priority::High),
            ..JobAmendment::default()
        };
        for job in [
            job_ref("later", before.as_str()),
            job_ref("noon", noon.as_str()),
        ] {
            let outcome = store.amend(&job, &urgent, "cli:ada").await;
            assert_eq!(outcome, Ok(JobChangeOutcome::Done));
        }

        enqueue_one(&store, &job_with_id("ended", "ended")).await;
        let claimed = hand.claim_one("ended").await;
        let an_hour = Retention {
            age_ms: Some(HOUR_MS),
            ..KEEP
        };
        hand.settle_with_retention(&claimed, Outcome::Completed { result: None }, an_hour)
            .await;

        machine.step(step);
        // Until the clock is corrected, delays count by the old time.
        let meanwhile = enqueue_one(&store, &in_an_hour("later")).await;
        let due_ms = [
            view(&store, &before).await.due_ms,
            view(&store, &meanwhile).await.due_ms,
        ];
        machine.pass(61_000);
        enqueue_one(&store, &job("now")).await;
        assert_eq!(
            hand.claim(&["later", "noon"], 10).await.len(),
            0,
            "step {step}"
        );
        for (id, due_ms) in [&before, &meanwhile].into_iter().zip(due_ms) {
            let moved_ms = view(&store, id).await.due_ms as i64 - due_ms as i64;
            assert!(
                (moved_ms - step).abs() <= 1,
                "moved by {moved_ms}, and the clock by {step}"
            );
        }
        assert_eq!(view(&store, &noon).await.due_ms, noon_ms, "a time of day");
        store
            .prune(&RetentionInForce::default())
            .await
            .expect("pruned");
        assert_eq!(
            view(&store, &id("ended")).await.state,
            JobState::Completed,
            "kept for an hour"
        );

        machine.pass(HOUR_MS - 60_000);
        store
            .prune(&RetentionInForce::default())
            .await
            .expect("pruned");
        assert_eq!(
            store.find(None, &id("ended")).await,
            Ok(vec![]),
            "and no longer"
        );
        assert_eq!(hand.claim(&["later", "noon"], 10).await.len(), 2);
        assert_whole(&file);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_rate_of_a_key_goes_on_after_the_clock_was_set_back() {
    let folder = tempfile::tempdir().expect("a folder");
    let machine = Machine::new("one");
    let store = machine.open(&folder.path().join("jobs.db"));
    let limits = one_start_an_hour_for_each_key();
    let mut hand = ManualRunner::new(&store, "s");
    enqueue_one(&store, &limited("a", "one", "k")).await;
    enqueue_one(&store, &limited("a", "two", "k")).await;
    assert_eq!(claim_with(&mut hand, "a", limits).await.len(), 1);
    machine.step(-DAY_MS);
    for (ms, jobs) in [(0, 0), (HOUR_MS / 2, 0), (HOUR_MS / 2 + 1_000, 1)] {
        machine.pass(ms);
        assert_eq!(
            claim_with(&mut hand, "a", limits).await.len(),
            jobs,
            "after {ms} ms more"
        );
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_key_whose_bucket_is_full_goes_on_after_the_clock_was_set_back() {
    let folder = tempfile::tempdir().expect("a folder");
    let machine = Machine::new("one");
    let store = machine.open(&folder.path().join("jobs.db"));
    let limits = one_start_an_hour_for_each_key();
    let mut runner = ManualRunner::new(&store, "s");

    // A correction of the clock leaves these due times as they are.
    let due = DueTime::At(machine.wall_us() / 1_000 + 60_000);
    for id in ["one", "two"] {
        let job = limited("a", id, "k");
        enqueue_one(&store, &NewJob { due, ..job }).await;
    }
    machine.pass(DAY_MS as u64);
    assert_eq!(claim_with(&mut runner, "a", limits).await.len(), 1);

    machine.pass(2 * HOUR_MS);
    store
        .heartbeat(&runner.session, &info(&runner.session), None, 0, &[])
        .await
        .expect("a heartbeat");

    // The store corrects its clock once it has seen the difference for a minute.
    machine.step(-DAY_MS / 2);
    enqueue_one(&store, &job("other")).await;
    machine.pass(61_000);

    assert_eq!(claim_with(&mut runner, "a", limits).await.len(), 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_heartbeat_deletes_the_bucket_of_a_key_once_it_is_full() {
    let folder = tempfile::tempdir().expect("a folder");
    let file = folder.path().join("jobs.db");
    let machine = Machine::new("one");
    let store = machine.open(&file);
    let limits = one_start_an_hour_for_each_key();

    let mut runner = ManualRunner::new(&store, "s");
    for key in ["early", "late"] {
        enqueue_one(&store, &limited("a", key, key)).await;
        assert_eq!(claim_with(&mut runner, "a", limits).await.len(), 1);
        machine.pass(HOUR_MS / 3);
    }

    let client = rusqlite::Connection::open(&file).expect("opened");
    let buckets_after_heartbeat = async || {
        store
            .heartbeat(&runner.session, &info(&runner.session), None, 0, &[])
            .await
            .expect("a heartbeat");
        client
            .query_row("SELECT count(*) FROM rests", [], |row| row.get::<_, u64>(0))
            .expect("counted")
    };
    assert_eq!(buckets_after_heartbeat().await, 2);

    machine.pass(HOUR_MS / 2);
    assert_eq!(buckets_after_heartbeat().await, 1);

    machine.pass(HOUR_MS / 2);
    assert_eq!(buckets_after_heartbeat().await, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_batch_whose_last_job_never_comes_is_forgotten_after_twelve_hours() {
    let folder = tempfile::tempdir().expect("a folder");
    let machine = Machine::new("one");
    let store = machine.open(&folder.path().join("jobs.db"));
    let mut hand = ManualRunner::new(&store, "s");
    for batch in ["left", "again"] {
        enqueue_one(&store, &job("a").in_batch(batch)).await;
        let member = hand.claim_one("a").await;
        hand.complete(&member).await;
    }
    let completed = async |batch| {
        store
            .batch(batch)
            .await
            .expect("read")
            .map(|batch| batch.completed)
    };
    let beat = async || {
        store
            .heartbeat(&hand.session, &info(&hand.session), None, 0, &[])
            .await
            .expect("a heartbeat")
    };
    machine.pass(11 * HOUR_MS);
    beat().await;
    assert_eq!(
        (completed("left").await, completed("again").await),
        (Some(1), Some(1))
    );
    machine.pass(HOUR_MS);
    enqueue_one(&store, &job("a").in_batch("again")).await;
    beat().await;
    assert_eq!(
        (completed("left").await, completed("again").await),
        (None, Some(0))
    );
}
