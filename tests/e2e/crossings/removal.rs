//! A removal of many jobs unblocks none of them.

use hourhand_admin::operate::bulk::change_all;
use hourhand_admin::operate::search::{JobSearchFilter, WAITING_STATES};
use hourhand_core::job::{ConcurrencyKey, NewJob};
use hourhand_core::names::Name;
use hourhand_store::{JobChange, JobListQuery, Retention};
use serde_json::json;
use tokio::runtime::Runtime;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_bulk_removal_that_stops_half_way_has_unblocked_nothing
}

/// Enqueues jobs of the kind `ship` that are blocked: in a long line behind an overdue retry, in short lines, and behind nested
/// batches. Returns how many jobs wait.
fn fill(here: &Hourhand, test_store: &TestStore) -> u64 {
    here.ok(&[
        "enqueue",
        "boom",
        r#"{"msg": "no"}"#,
        "--id",
        "holder",
        "--queue",
        "q",
        "--ordering-key",
        "long",
    ]);
    let mut runner = here.runner(&[]);
    eventually("a retry", || {
        (here.job("holder")["state"] == "scheduled").then_some(())
    });
    runner.stop();
    here.ok(&["job", "reschedule", "holder", "--delay", "0s"]);

    let job = |kind| NewJob {
        queue: Name::new("q").unwrap(),
        ..NewJob::new(Name::new(kind).unwrap())
    };
    let keys = Vec::from_iter((0..100).map(|key| format!("order-{key}")));
    let mut jobs = vec![
        job("charge").in_batch("inner"),
        job("ship")
            .with_key(ConcurrencyKey::AfterBatch("inner"))
            .in_batch("outer"),
    ];
    jobs.extend(
        keys.iter()
            .map(|key| job("charge").with_key(ConcurrencyKey::Ordering(key))),
    );
    for key in keys.iter().cycle().take(270) {
        jobs.extend(
            [key.as_str(), "long"].map(|key| job("ship").with_key(ConcurrencyKey::Ordering(key))),
        );
    }
    jobs.push(job("ship").with_key(ConcurrencyKey::AfterBatch("outer")));
    jobs.chunks(250).for_each(|some| test_store.enqueue(some));
    jobs.len() as u64 + 1
}

fn a_bulk_removal_that_stops_half_way_has_unblocked_nothing(on: StoreKind) {
    let (test_store, io) = (on.start(), Runtime::new().unwrap());
    let here = Hourhand::patient(&test_store.url(), &["boom"]);
    here.manifest("boom", "retry = { attempts = 5, base = '1h', max = '1h' }");
    for change in [JobChange::Delete, JobChange::Cancel(Retention::FINISHED)] {
        let mut left = fill(&here, &test_store);
        let store = test_store.open();
        while left > 0 {
            let waiting = JobListQuery {
                states: WAITING_STATES.to_vec(),
                ..JobListQuery::default()
            };
            let (counts, ended) = io.block_on(change_all(
                &*store,
                change,
                "",
                waiting,
                &JobSearchFilter::default(),
                |_| true,
                |counts| counts.done == 0,
            ));
            assert!(
                ended.is_ok() && (1..=250).contains(&counts.done),
                "{counts:?} {ended:?}"
            );
            left -= counts.done;
            let ready = here.all_jobs(&["--kind", "ship", "--state", "ready"]);
            assert!(ready.is_empty(), "{change:?}, {left} left: {ready:?}");
        }
    }
}

#[test]
fn a_bulk_delete_leaves_a_retry_until_the_later_job_of_its_id_is_gone() {
    let (test_store, io) = (StoreKind::Sqlite.start(), Runtime::new().unwrap());
    let here = Hourhand::patient(&test_store.url(), &["boom"]);
    here.manifest("boom", "retry = { attempts = 5, base = '1h', max = '1h' }");
    here.ok(&[
        "enqueue",
        "boom",
        r#"{"msg": "no"}"#,
        "--id",
        "x",
        "--id-until",
        "started",
        "--queue",
        "q",
    ]);
    let mut runner = here.runner(&[]);
    here.job_in("x", "scheduled");
    runner.stop();
    here.ok(&["job", "retry", "x"]);
    test_store.enqueue(&vec![NewJob::new(Name::new("other").unwrap()); 250]);
    here.ok(&["enqueue", "ship", "--id", "x", "--queue", "q"]);

    let waiting = JobListQuery {
        states: WAITING_STATES.to_vec(),
        ..JobListQuery::default()
    };
    let store = test_store.open();
    io.block_on(change_all(
        &*store,
        JobChange::Delete,
        "",
        waiting,
        &JobSearchFilter::default(),
        |_| true,
        |counts| counts.done == 0,
    ))
    .1
    .unwrap();
    assert_eq!(here.all_jobs(&["--queue", "q"]).len(), 2);
}

#[test]
fn commands_start_none_of_the_jobs_that_they_remove() {
    let store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let _runner = here.runner(&[]);
    for verb in ["purge", "delete", "cancel"] {
        let jobs = ["charge", "echo"].into_iter().flat_map(|kind| {
            (0..260).map(move |n| json!({"kind": kind, "queue": "q", "id": format!("{kind}-{n}"), "ordering_key": n.to_string()}))
        });
        let jobs = Vec::from_iter(jobs);
        let lines = String::from_iter(jobs.iter().map(|job| format!("{job}\n")));
        here.enqueue_ndjson(lines);
        if verb == "purge" {
            assert_eq!(
                here.json(&["queue", "purge", "q", "--yes"])["deleted"],
                jobs.len()
            );
        } else {
            let ids = Vec::from_iter(jobs.iter().map(|job| job["id"].as_str().unwrap()));
            let answers = here.json(&[&["job", verb, "--queue", "q"], &ids[..]].concat());
            assert!(
                ids.iter()
                    .enumerate()
                    .all(|(n, id)| answers["items"][n]["id"] == *id),
                "{answers}"
            );
        }
        assert_eq!(
            here.json(&["queue", "show", "q"])["completed_total"],
            0,
            "{verb}"
        );
    }
}
