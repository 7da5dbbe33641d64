//! Runs that move: by `store copy`, and between shards.

use hourhand_core::steps::stored::bucket;
use serde_json::{Value, json};

use super::{Sagas, event, saga};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::cluster::Cluster;
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores};

on_both_stores!(parked_dead_and_calling_runs_go_on_after_a_copy_and_come_back);

/// The exit code of a copy.
/// Copies as in a rehearsal, after which runners may use both stores.
fn copy(from: &TestStore, to: &Sagas, more: &[&str]) -> Option<i32> {
    let (from, url) = (from.url(), to.store.url());
    let copied = to
        .here
        .run(&[&["store", "copy", "--from", &from, "--to", &url], more].concat());
    to.here.ok(&["store", "reopen", "--store", &from]);
    copied.status.code()
}

/// A step that returns its key, and leaves a job in the queue `tally` each time that it is stored.
fn counted(name: &str) -> Value {
    json!({"step": name, "enqueue": {"kind": "tally"}, "value": "{key}"})
}

fn parked_dead_and_calling_runs_go_on_after_a_copy_and_come_back(store: StoreKind) {
    let other = if matches!(store, StoreKind::Redis) {
        StoreKind::Sqlite
    } else {
        StoreKind::Redis
    };
    let (old, new) = (Sagas::new(store), Sagas::new(other));
    let mut runner = old.here.runner(&[]);
    let children = json!([{"payload": 1}, {"payload": 2, "queue": "later"}]);
    old.enqueue(&[json!({"kind": "errand", "queue": "later"})]);
    old.here.ok(&["queue", "pause", "later"]);
    old.enqueue(&[
        saga(
            "parked",
            [
                counted("a"),
                json!({"wait": "paid"}),
                json!({"wait": "early"}),
            ],
        ),
        saga(
            "dead",
            [counted("a"), json!({"step": "b", "fail_for_good": true})],
        ),
        saga(
            "calling",
            [counted("a"), json!({"call": "c", "children": children})],
        ),
        saga(
            "called",
            [
                counted("a"),
                json!({"call": "c", "children": [{"kind": "unserved"}]}),
            ],
        ),
        event("parked", "early", 8),
    ]);
    let [_, _, call] = ["parked", "calling", "called"].map(|id| old.parked(id, 2));
    old.failure("dead");
    old.result("parked@early");
    runner.stop();
    // The event for the end of this call is due, and must not arrive before its run.
    old.here.ok(&["job", "cancel", call.children[0].1.as_str()]);
    assert!(!old.here.ok(&["state", "list"]).contains("steps"));

    let mut runner = new.here.runner(&[]);
    assert_eq!(copy(&old.store, &new, &[]), Some(0));
    ["parked", "dead", "calling"]
        .iter()
        .for_each(|id| assert_eq!(new.steps(id), old.steps(id), "{id}"));
    assert!(new.result("called")[1][0]["error"].is_string());
    new.enqueue(&[event("parked", "paid", 7)]);
    new.here.ok(&["queue", "resume", "later"]);
    new.here.ok(&[
        "job",
        "edit",
        "dead",
        &json!([counted("a")]).to_string(),
        "--retry",
    ]);
    let key = |id| json!(old.steps(id)[0].value);
    assert_eq!(new.result("parked"), json!([key("parked"), 7, 8]));
    assert_eq!(new.result("dead"), json!([key("dead")]));
    assert_eq!(
        new.result("calling"),
        json!([key("calling"), [{"result": 1}, {"result": 2}]])
    );
    runner.stop();

    assert_eq!(
        [copy(&old.store, &new, &[]), copy(&new.store, &old, &[])],
        [Some(0); 2]
    );
    assert_eq!(old.ended("parked")["steps"], new.ended("parked")["steps"]);
    for sagas in [old, new] {
        assert_eq!(sagas.here.all_jobs(&["--kind", "tally"]).len(), 4);
        let buckets = async { sagas.store.open().buckets(None).await.unwrap().items };
        let buckets = tokio::runtime::Runtime::new().unwrap().block_on(buckets);
        assert!(
            buckets.iter().all(|seen| seen.bucket != bucket()),
            "{buckets:?}"
        );
    }
}

#[test]
fn a_run_has_its_job_and_its_steps_from_one_store() {
    let [old, new] = [StoreKind::Sqlite; 2].map(Sagas::new);
    let run_until = |sagas: &Sagas, job, number| {
        sagas.enqueue(&[job]);
        let mut runner = sagas.here.runner(&[]);
        sagas.parked("r", number);
        runner.stop();
    };
    run_until(
        &old,
        saga("r", [json!({"wait": "a"}), json!({"wait": "b"})]),
        1,
    );
    let (backup, first) = (old.store.opened_backup(), old.steps("r"));
    assert_eq!(copy(&old.store, &new, &[]), Some(0));
    // Only the target's run has a second page.
    let more = json!([{"wait": "a"}, {"step": "large", "bytes": 70_000}, {"wait": "b"}]);
    new.here.ok(&["job", "edit", "r", &more.to_string()]);
    run_until(&new, event("r", "a", 1), 3);
    run_until(&old, event("r", "a", 2), 2);
    assert_eq!(copy(&old.store, &new, &[]), Some(4));
    assert_eq!(copy(&old.store, &new, &["--prefer", "source"]), Some(1));
    assert_eq!(new.steps("r"), old.steps("r"));

    old.here.ok(&["job", "delete", "r"]);
    old.here.ok(&[
        "store",
        "copy",
        "--from",
        &backup.url(),
        "--to",
        &old.store.url(),
    ]);
    assert_eq!(old.steps("r"), first);
}

#[test]
fn a_run_gets_the_events_that_only_the_target_of_a_second_copy_has_received() {
    let [old, new] = [StoreKind::Sqlite; 2].map(Sagas::new);
    let send_prices = |sagas: &Sagas, prices: &[&str]| {
        let mut runner = sagas.here.runner(&[]);
        sagas.parked("r", 1);
        for price in prices {
            sagas.here.ok(&[
                "send",
                "saga",
                "r",
                "price",
                price,
                "--event-id",
                price,
                "--wait",
            ]);
        }
        runner.stop();
    };
    let waits =
        ["go", "price", "price", "price", "price", "price"].map(|name| json!({"wait": name}));
    old.enqueue(&[saga("r", waits)]);
    send_prices(&old, &["1"]);
    assert_eq!(copy(&old.store, &new, &[]), Some(0));
    send_prices(&new, &["2", "3", "4", "5"]);

    // So the job and its inbox come from the source again.
    old.here.ok(&["job", "edit", "r", "--priority", "high"]);
    assert_eq!(copy(&old.store, &new, &[]), Some(0));

    new.enqueue(&[event("r", "go", 0)]);
    let _runner = new.here.runner(&[]);
    assert_eq!(new.result("r"), json!([0, 1, 2, 3, 4, 5]));
}

#[test]
fn runs_of_three_shards_get_their_events_and_the_results_of_their_children() {
    let cluster = Cluster::start();
    let here = Hourhand::patient(&cluster.url(), &["saga"]);
    here.manifest("saga", "timeout = '10m'\nallow.enqueue = ['*']");
    here.ok(&["shards", "set", "3"]);
    ["saga", "errand"]
        .iter()
        .for_each(|queue| _ = here.ok(&["shards", "buckets", queue, "3"]));
    let _runners = [(); 2].map(|()| here.runner(&[]));
    let call = json!({"call": "c", "children": [{"payload": 1}, {"payload": 2}]});
    let actions = json!([{"step": "a"}, {"wait": "paid"}, call]);
    let ids = Vec::from_iter((0..12).map(|n| format!("r{n}")));
    let runs: String = ids
        .iter()
        .map(|id| format!("{}\n", saga(id, actions.clone())))
        .collect();
    let events: String = ids
        .iter()
        .map(|id| format!("{}\n", event(id, "paid", id.as_str())))
        .collect();
    for lines in [runs, events] {
        here.enqueue_ndjson(lines);
    }
    for id in ids {
        let job = here.job_in(&id, "completed");
        assert_eq!(
            super::result(&job),
            json!([null, id, [{"result": 1}, {"result": 2}]])
        );
        assert!(
            !job["history"].to_string().contains("another shard"),
            "{job}"
        );
        assert_eq!(
            here.job_in(&format!("{id}@paid"), "completed")["attempt"],
            1
        );
    }
}
