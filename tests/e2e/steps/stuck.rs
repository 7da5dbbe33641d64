//! The ways out for a run that is stuck. None repeats a finished step.

use serde_json::{Value, json};

use super::acceptance::{with_database, write, written};
use super::{Sagas, saga};
use crate::databases::shop::with;
use hourhand_core::steps::{STEPS_MAX, Step};
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_store::run::StoredWorkflowRun;

on_both_stores! {
    a_retry_of_the_run_retries_its_dead_children
    an_operator_ends_a_sleep_and_a_wait
}
on_one_store! {
    Sqlite: a_retry_repeats_a_caught_step_whose_failure_has_left_the_handler
        a_retry_gives_a_run_more_steps;
    Redis: a_retry_keeps_a_failure_whose_undo_has_begun
        a_child_that_was_retried_first_gives_its_whole_result;
}

/// Work that fails until the test creates the table.
fn in_outage() -> Value {
    json!({"sql": "insert into labels values (1)", "bytes": 5_000})
}

fn call_with_a_failing_child() -> Value {
    let good = json!({"sql": "insert into writes values ('run', 'child')", "value": 1});
    let children = json!([{"payload": [good]}, {"payload": [in_outage()]}]);
    json!([write("before"), {"call": "labels", "children": children, "rethrow": true}, {"sleep": "stay"}])
}

#[track_caller]
fn assert_both_results(sagas: &Sagas) {
    sagas.parked("run", 3);
    let answers = json!(sagas.steps("run")[1].value);
    assert_eq!(
        answers,
        json!([{"result": 1}, {"result": "x".repeat(5_000)}])
    );
}

fn a_retry_of_the_run_retries_its_dead_children(store: StoreKind) {
    let (sagas, db) = with_database(store);
    let _runner = sagas.here.runner(&[]);
    sagas.enqueue(&[saga("run", call_with_a_failing_child())]);
    assert!(sagas.failure("run").contains("labels"));
    sagas.here.ok(&["dead", "retry", "run"]);
    assert!(sagas.failure("run").contains("labels"));

    db.sql("create table labels (n int)");
    sagas.here.ok(&["dead", "retry", "run"]);
    assert_both_results(&sagas);
    assert_eq!(written(&db, "run"), "before child");
}

fn a_child_that_was_retried_first_gives_its_whole_result(store: StoreKind) {
    let (sagas, db) = with_database(store);
    let _runner = sagas.here.runner(&[]);
    sagas.enqueue(&[saga("run", call_with_a_failing_child())]);
    sagas.failure("run");

    db.sql("create table labels (n int)");
    let (_, child) = &sagas.steps("run")[1].children[1];
    sagas.here.ok(&["dead", "retry", child.as_str()]);
    sagas.ended(child.as_str());
    assert_eq!(sagas.all_ended(1).len(), 1, "results leave no records");

    sagas.here.ok(&["dead", "retry", "run"]);
    assert_both_results(&sagas);
    assert_eq!(db.number("select count(*) from labels"), 1);
}

fn a_retry_repeats_a_caught_step_whose_failure_has_left_the_handler(store: StoreKind) {
    let (sagas, db) = with_database(store);
    let _runner = sagas.here.runner(&[]);
    let step = json!({
        "step": "label", "log": "key {key}", "sql": "insert into labels values (1)", "value": "{key}",
        "catch": [], "rethrow": true,
    });
    sagas.enqueue(&[saga("run", [write("before"), step])]);
    sagas.failure("run");
    let log_of_failures = sagas.here.ok(&["job", "logs", "run"]);

    db.sql("create table labels (n int)");
    sagas.here.ok(&["dead", "retry", "run"]);
    let key = &sagas.result("run")[1];
    assert!(log_of_failures.contains(key.as_str().unwrap()), "{key}");
    assert_eq!(written(&db, "run"), "before");
}

fn a_retry_keeps_a_failure_whose_undo_has_begun(store: StoreKind) {
    let (sagas, db) = with_database(store);
    let _runner = sagas.here.runner(&[]);
    let undo = json!([{"step": "undo", "fail_for_good": true}]);
    let step = with(with(in_outage(), "step", "label"), "catch", undo);
    sagas.enqueue(&[saga("run", [step])]);
    sagas.failure("run");

    db.sql("create table labels (n int)");
    sagas.here.ok(&["dead", "retry", "run"]);
    assert!(sagas.failure("run").starts_with("step \"undo\""));
    assert_eq!(db.number("select count(*) from labels"), 0);
}

fn an_operator_ends_a_sleep_and_a_wait(store: StoreKind) {
    let (sagas, db) = with_database(store);
    let _runner = sagas.here.runner(&[]);
    let actions = json!([write("a"), {"sleep": "long"}, {"wait": "paid"}, write("b")]);
    sagas.enqueue(&[saga("run", actions)]);

    for (number, name) in [(2, "long"), (3, "paid")] {
        sagas.parked("run", number);
        assert_eq!(sagas.here.json(&["job", "wake", "run"])["step"], name);
    }
    assert_eq!(sagas.result("run"), json!(["1", null, null, "1"]));
    assert_eq!(written(&db, "run"), "a b");
    assert!(sagas.here.ok(&["events"]).contains("in queue saga woken"));
    assert_eq!(
        sagas.here.run(&["job", "wake", "run"]).status.code(),
        Some(4)
    );
}

fn a_retry_gives_a_run_more_steps(store: StoreKind) {
    let (sagas, db) = with_database(store);
    let turns = json!({"inside": [with(write("a"), "times", STEPS_MAX + 2)]});
    sagas.enqueue(&[saga("run", [turns])]);
    store_finished_steps(&sagas, STEPS_MAX - 1);

    let _runner = sagas.here.runner(&[]);
    assert!(sagas.failure("run").contains("1001 steps"));
    sagas.here.ok(&["dead", "retry", "run"]);
    sagas.result("run");
    assert_eq!(written(&db, "run"), "a a a");
}

fn store_finished_steps(sagas: &Sagas, count: usize) {
    let step = Step {
        name: "a".to_owned(),
        ended_ms: Some(1),
        ..Step::default()
    };
    store_steps(sagas, "run", vec![step; count]);
}

/// Gives these steps to a run that has not started.
pub(super) fn store_steps(sagas: &Sagas, id: &str, steps: Vec<Step>) {
    tokio::runtime::Runtime::new().unwrap().block_on(async {
        let store = sagas.store.open();
        let views = store.find(None, &id.parse().unwrap()).await.unwrap();
        let mut run = StoredWorkflowRun::of(&*store, &views[0].job).await.unwrap();
        run.steps = steps;
        assert!(store.change_state(&run.into_effects()).await.unwrap());
    });
}
