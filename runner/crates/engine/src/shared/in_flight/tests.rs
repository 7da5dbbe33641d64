use bytes::Bytes;
use hourhand_core::clock::{StoreClockEstimator, monotonic};
use hourhand_core::job::{Job, JobMarks, MarkChanges, Priority};
use hourhand_core::names::JobId;
use hourhand_core::outcome::Outcome;
use hourhand_sqlite::{SqliteOptions, SqliteStore};
use hourhand_store::{IdRetention, Lane, Lease, Retention, SessionId, Store};

use super::*;
use crate::shared::active_job::KeyValueStateReader;

const MEBIBYTE: usize = 1 << 20;

/// A store that the tests only pass on, and never call.
fn unused_store() -> Arc<dyn Store> {
    let path = std::env::temp_dir().join("hourhand-unused.db");
    let name = Name::new("unused").expect("a name");
    Arc::new(SqliteStore::open(&path, &name, SqliteOptions::default()).expect("a path"))
}

/// A job that was claimed under this token. Its record is 100 less the token.
fn job(token: u64, payload_bytes: usize, crashes: u32) -> Arc<ActiveJob> {
    let kind = Name::new("k").unwrap();
    let job = Job {
        id: JobId::new(&format!("j{token}")).unwrap(),
        kind: kind.clone(),
        queue: kind,
        priority: Priority::Normal,
        enqueued_ms: 1,
        max_attempts: None,
        timeout_ms: None,
        meta: Vec::new(),
        traceparent: None,
        source: String::new(),
        payload: Bytes::from(vec![0; payload_bytes]),
    };

    let lease = Lease {
        record: 100 - token,
        session: SessionId(Arc::from("s")),
        token,
    };
    let lane = Lane::from(&job);
    let claimed = ClaimedJob {
        marks: JobMarks::default(),
        job,
        lane,
        lease,
        attempt: 1,
        max_attempts: 5,
        crashes,
        due_ms: 1,
        receipt: Bytes::new(),
    };

    let clock = StoreClockEstimator::default().observe(1_000_000, monotonic(), monotonic());
    let state = KeyValueStateReader {
        store: unused_store(),
        io: tokio::runtime::Handle::current(),
    };
    Arc::new(ActiveJob::new(claimed, clock, 0, 10, state))
}

fn counts(jobs: &InFlightJobs) -> (usize, usize, usize) {
    let InFlightCounts {
        prefetched,
        running,
        unsettled: ending,
    } = jobs.counts();
    (prefetched, running, ending)
}

fn settlement(job: &ActiveJob) -> Settlement {
    let kind = job.job.kind.clone();
    Settlement {
        marks: MarkChanges::default(),
        lease: job.lease.clone(),
        lane: Lane {
            queue: kind.clone(),
            kind,
        },
        outcome: Outcome::Completed { result: None },
        run: None,
        cpu: None,
        retention: Retention::FINISHED,
        id_memory: IdRetention::default(),
        effects: None,
        receipt: job.receipt.clone(),
    }
}

#[tokio::test]
async fn a_job_is_in_flight_until_the_store_has_its_outcome() {
    let in_flight = InFlightJobs::new(2);
    let jobs = [job(1, 0, 0), job(2, 0, 0), job(3, 0, 0), job(4, 0, 0)];
    in_flight.prefetch(&jobs[0]);
    assert!(in_flight.try_start(&jobs[1]) && in_flight.try_start(&jobs[2]));
    assert!(!in_flight.try_start(&jobs[3]), "no slot");

    in_flight.free_slot(2, 0);
    assert_eq!(counts(&in_flight), (1, 1, 2));
    let all: Vec<u64> = in_flight
        .all_jobs()
        .iter()
        .map(|job| job.lease.token)
        .collect();
    assert_eq!(all, [4, 3, 2, 1], "in the order of the records");
    assert_eq!(in_flight.active_tokens(), HashSet::from([1, 3]));

    in_flight.remove_settled([2, 4]);
    assert_eq!(in_flight.all_jobs().len(), 2);
    assert_eq!(
        (
            counts(&in_flight),
            in_flight.active_count(&jobs[0].job.kind)
        ),
        ((1, 1, 0), 2)
    );

    in_flight.remove_settled([1, 3]);
    assert_eq!(
        (
            in_flight.is_empty(),
            in_flight.active_count(&jobs[0].job.kind)
        ),
        (true, 0)
    );
}

#[tokio::test]
async fn renumbering_updates_the_leases_of_outcomes_and_logs() {
    let in_flight = InFlightJobs::new(2);
    let one = job(1, 0, 0);
    let two = job(2, 0, 0);
    in_flight.try_start(&one);
    in_flight.prefetch(&two);

    let mut outcomes = [settlement(&one), settlement(&two)];
    in_flight.update_records(&mut outcomes);
    assert_eq!(
        outcomes.each_ref().map(|outcome| outcome.lease.record),
        [99, 98]
    );

    in_flight.renumber(1, 700);
    in_flight.renumber(77, 1);
    assert_eq!(one.log_write().lease.record, 700);

    in_flight.free_slot(1, 0);
    in_flight.update_records(&mut outcomes);
    assert_eq!(
        outcomes.each_ref().map(|outcome| outcome.lease.record),
        [700, 98]
    );
    assert_eq!(
        in_flight
            .all_jobs()
            .iter()
            .map(|job| job.lease.record)
            .collect::<Vec<_>>(),
        [98, 700]
    );
}

#[tokio::test]
async fn give_up_removes_a_prefetched_job_and_stops_a_running_one() {
    let in_flight = InFlightJobs::new(3);
    let jobs = [job(1, 0, 2), job(2, 0, 0), job(3, 0, 0)];
    in_flight.prefetch(&jobs[0]);
    in_flight.try_start(&jobs[1]);
    in_flight.try_start(&jobs[2]);
    in_flight.free_slot(3, 0);
    assert!(!in_flight.claim_capacity().allows_suspect);

    for token in 1..=4 {
        in_flight.give_up(token);
    }
    assert_eq!(
        counts(&in_flight),
        (0, 1, 1),
        "a prefetched one leaves, a running one ends by itself"
    );
    assert!(in_flight.claim_capacity().allows_suspect);
    assert_eq!(
        (jobs[1].stop.reason(), jobs[2].stop.reason()),
        (Some(AttemptStopReason::LeaseLost), None)
    );
    assert!(
        matches!(
            in_flight.take_due(1),
            DuePrefetchedJobAction::AlreadyReleased
        ),
        "it must not start"
    );
}

#[tokio::test]
async fn a_prefetched_job_gets_a_slot_when_it_is_due_if_one_is_free() {
    let in_flight = InFlightJobs::new(1);
    let jobs = [job(1, 0, 0), job(2, 0, 0), job(3, 0, 0)];
    for job in &jobs {
        in_flight.prefetch(job);
    }

    assert!(matches!(
        in_flight.take_due(1),
        DuePrefetchedJobAction::Start(_)
    ));
    assert!(matches!(
        in_flight.take_due(2),
        DuePrefetchedJobAction::Release(_)
    ));

    let released = in_flight.take_prefetched(|_| true);
    assert_eq!(
        released.iter().map(|job| job.token()).collect::<Vec<_>>(),
        [3],
        "the others have left"
    );
    assert_eq!(counts(&in_flight), (0, 1, 2));
}

#[tokio::test]
async fn payloads_that_wait_for_the_store_are_bounded() {
    let in_flight = InFlightJobs::new(1_000);
    for token in 1..=64 {
        assert!(in_flight.claim_capacity().due > 0, "{token}");
        in_flight.try_start(&job(token, MEBIBYTE, 0));
    }
    assert!(
        in_flight.claim_capacity().due > 0,
        "those that run have slots"
    );

    for token in 1..=64 {
        in_flight.free_slot(token, 0);
    }
    assert_eq!(in_flight.claim_capacity().due, 0);

    in_flight.remove_settled([7]);
    assert_eq!(in_flight.claim_capacity().due, 1_000);
}

#[tokio::test]
async fn outcomes_that_wait_for_the_store_are_bounded_too() {
    let in_flight = InFlightJobs::new(1_000);
    for token in 1..=32 {
        assert!(in_flight.claim_capacity().due > 0, "{token}");
        in_flight.try_start(&job(token, MEBIBYTE, 0));
        in_flight.free_slot(token, MEBIBYTE);
    }
    assert_eq!(in_flight.claim_capacity().due, 0);

    in_flight.remove_settled(1..=32);
    assert_eq!(
        (
            in_flight.claim_capacity().due,
            in_flight.table.lock().unsettled_bytes
        ),
        (1_000, 0)
    );
}

#[tokio::test]
async fn a_full_runner_waits_for_a_quarter_of_its_slots_but_not_forever() {
    use futures_util::FutureExt;
    let in_flight = InFlightJobs::new(8);
    let jobs: Vec<_> = (1..=8).map(|token| job(token, 0, 0)).collect();
    assert!(jobs.iter().all(|job| in_flight.try_start(job)));

    let mut some_free = std::pin::pin!(in_flight.wait_for_free_slots(Duration::from_secs(600)));
    assert_eq!(some_free.as_mut().now_or_never(), None);

    in_flight.free_slot(1, 0);
    assert_eq!(
        some_free.as_mut().now_or_never(),
        None,
        "one slot of eight is no quarter"
    );
    assert_eq!(
        in_flight.changed.notified().now_or_never(),
        None,
        "and wakes no loop"
    );

    in_flight.free_slot(2, 0);
    assert_eq!(some_free.as_mut().now_or_never(), Some(()));

    in_flight.free_slot(3, 0);
    assert_eq!(
        in_flight.changed.notified().now_or_never(),
        Some(()),
        "from now on each counts again"
    );

    let full = InFlightJobs::new(8);
    for job in &jobs {
        full.try_start(job);
    }
    full.wait_for_free_slots(Duration::from_millis(1)).await;
}

#[tokio::test]
async fn neither_due_nor_prefetched_jobs_of_a_busy_kind_take_reserved_slots() {
    let [busy, other] = ["k", "other"].map(|kind| Name::new(kind).unwrap());
    let in_flight = InFlightJobs::new(32);
    in_flight.set_reserve(SlotReserve::new(32, [(&busy, None), (&other, None)].into()));
    assert_eq!(in_flight.claim_capacity().due, 30);

    in_flight.prefetch(&job(99, 0, 0));
    let started = (0..32).filter(|token| in_flight.try_start(&job(*token, 0, 0)));
    assert_eq!(started.count(), 30);
    assert!(matches!(
        in_flight.take_due(99),
        DuePrefetchedJobAction::Release(_)
    ));

    let capacity = in_flight.claim_capacity();
    assert_eq!((capacity.due, capacity.has_only_reserved_slots), (2, true));
    assert_eq!(in_flight.share_of_reserve(&other, 2), 1);
    assert_eq!(in_flight.held_slots().of_kind(&busy), 30);
}
