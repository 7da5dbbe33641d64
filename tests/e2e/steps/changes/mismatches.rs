//! Runs meet code that doesn't match their stored steps, as during a rolling deploy.

use hourhand_core::job::Mark;
use hourhand_core::steps::{RawJson, Step, StepKind};
use serde_json::{Value, json};

use crate::steps::stuck::store_steps;
use crate::steps::{Sagas, event, saga};
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_run_outlasts_a_runner_with_older_code
    each_mismatch_uses_all_attempts_and_a_broken_rule_only_one
    a_mismatch_reopens_no_stored_failure
    a_mismatch_is_no_failure_of_the_step_that_failed_before
    a_run_that_quotes_the_mismatch_of_its_child_still_retries_it
}

/// The line of the manifest that makes the fixture the new version.
const NEW_VERSION: &str = "allow.env.NEW = '1'";

/// The new version replaces `charge` with `bill`, under a marker. The last step is refused.
fn replaced_step() -> Value {
    json!([
        {"changed": "billing", "if_env": "NEW", "then": [{"step": "bill"}]},
        {"step": "charge", "unless_env": "NEW", "catch": []},
        {"wait": "go"},
        {"step": "pay", "fail_for_good": true, "catch": [], "details": true},
    ])
}

fn hand_over() -> Value {
    json!({"kind": "saga", "id": "{id}"})
}

pub fn a_run_outlasts_a_runner_with_older_code(store: StoreKind) {
    let sagas = Sagas::new(store);
    let start_runner = |version: &str| {
        let manifest = format!("timeout = '10m'\nretry.base = '1h'\n{version}");
        sagas.here.manifest("saga", &manifest);
        sagas.here.runner(&[])
    };

    let mut new_runner = start_runner(NEW_VERSION);
    sagas.enqueue(&[saga("run", replaced_step())]);
    sagas.parked("run", 2);
    new_runner.stop();

    let mut old_runner = start_runner("");
    sagas.enqueue(&[event("run", "go", 1)]);
    let job = eventually("the attempt fails", || {
        Some(sagas.here.job("run")).filter(|job| job["error"].is_object())
    });
    old_runner.stop();

    let message = job["error"]["message"].as_str().unwrap();
    assert!(job["finished_at"].is_null(), "{job:#}");
    assert!(
        message.contains(r#"has passed the marker "billing""#),
        "{message}"
    );
    assert!(!message.contains("`changed`"), "{message}");

    let _new_runner = start_runner(NEW_VERSION);
    sagas
        .here
        .ok(&["job", "reschedule", "run", "--delay", "0s"]);
    assert_eq!(sagas.result("run")[3]["refused"], true);
}

fn each_mismatch_uses_all_attempts_and_a_broken_rule_only_one(store: StoreKind) {
    let sagas = Sagas::new(store);
    let early_hand_over = json!([
        {"enqueue": hand_over(), "unless_env": "NEW"},
        {"step": "a"},
        {"wait": "go"},
    ]);
    let wait_with_fewer_names = json!([
        {"wait": "paid", "or": ["go"], "if_env": "NEW"},
        {"wait": "paid", "unless_env": "NEW"},
    ]);
    let effect_outside_step = json!([{"wait": "go"}, {"enqueue": {}}]);
    let parked_runs = [
        ("step", replaced_step(), 2),
        ("hand-over", early_hand_over, 2),
        ("wait", wait_with_fewer_names, 1),
        ("effect", effect_outside_step, 1),
    ];

    sagas.manifest(NEW_VERSION);
    let mut new_runner = sagas.here.runner(&[]);
    for (id, actions, number) in &parked_runs {
        sagas.enqueue(&[saga(id, actions.clone())]);
        sagas.parked(id, *number);
    }
    new_runner.stop();

    sagas.enqueue(&parked_runs.map(|(id, ..)| event(id, "go", 1)));
    enqueue_with_unreadable_value(&sagas, "value", StepKind::Step);
    enqueue_with_unreadable_value(&sagas, "event", StepKind::Wait);
    sagas.manifest("");
    let mut old_runner = sagas.here.runner(&[]);

    for (id, attempts, reason, part) in [
        ("step", 3, "permanent", r#"step "charge": it could repeat"#),
        ("hand-over", 3, "permanent", "this run hands over"),
        ("wait", 3, "permanent", "no longer waits for"),
        ("value", 3, "decode", "the stored value"),
        ("event", 1, "decode", "the stored value"),
        ("effect", 1, "permanent", "outside a step"),
    ] {
        let job = sagas.ended(id);
        assert!(sagas.failure(id).contains(part), "{job:#}");
        assert_eq!(job["error"]["reason"], reason, "{job:#}");
        assert_eq!(job["attempt"], attempts, "{job:#}");
    }
    old_runner.stop();

    sagas.manifest(NEW_VERSION);
    sagas.here.ok(&["dead", "retry", "step"]);
    let _new_runner = sagas.here.runner(&[]);
    assert_eq!(sagas.result("step")[3]["refused"], true);
}

/// Enqueues a run with one stored step. Its value is nested too deeply for the fixture.
fn enqueue_with_unreadable_value(sagas: &Sagas, id: &str, kind: StepKind) {
    let json = "[".repeat(200) + &"]".repeat(200);
    let step = Step {
        kind,
        name: "a".to_owned(),
        value: RawJson::of_text(json.as_bytes()),
        ended_ms: Some(1),
        ..Step::default()
    };

    sagas.enqueue(&[saga(id, json!([{kind.as_str(): "a"}]))]);
    store_steps(sagas, id, vec![step]);
}

fn a_mismatch_reopens_no_stored_failure(store: StoreKind) {
    let sagas = Sagas::new(store);
    let actions = json!([
        {"enqueue": hand_over(), "if_env": "NEW"},
        {"step": "pay", "fail_for_good": true, "catch": [], "rethrow": true},
    ]);

    let mut old_runner = sagas.here.runner(&[]);
    sagas.enqueue(&[saga("run", actions)]);
    sagas.failure("run");
    old_runner.stop();

    sagas.manifest(NEW_VERSION);
    sagas.here.ok(&["dead", "retry", "run"]);
    let _new_runner = sagas.here.runner(&[]);
    assert!(sagas.failure("run").contains("this run hands over"));

    let stored = &sagas.steps("run")[0];
    assert!(stored.refused && !stored.reopened, "{stored:?}");
}

/// Otherwise that step would catch the mismatch, if the run ends after a commit in doubt.
fn a_mismatch_is_no_failure_of_the_step_that_failed_before(store: StoreKind) {
    let sagas = Sagas::new(store);
    let actions = json!([
        {"enqueue": hand_over(), "if_env": "NEW"},
        {"step": "a"},
        {"step": "pay", "fail_for_good": true},
    ]);
    let has_failed_step = || {
        tokio::runtime::Runtime::new().unwrap().block_on(async {
            let id = "run".parse().unwrap();
            let views = sagas.store.open().find(None, &id).await.unwrap();
            views[0].marks.has(Mark::FailedStep)
        })
    };

    let mut old_runner = sagas.here.runner(&[]);
    sagas.enqueue(&[saga("run", actions)]);
    sagas.failure("run");
    old_runner.stop();
    assert!(has_failed_step());

    sagas.manifest(NEW_VERSION);
    sagas.here.ok(&["dead", "retry", "run"]);
    let _new_runner = sagas.here.runner(&[]);
    assert!(sagas.failure("run").contains("this run hands over"));
    assert!(!has_failed_step());
}

fn a_run_that_quotes_the_mismatch_of_its_child_still_retries_it(store: StoreKind) {
    let sagas = Sagas::new(store);
    let child = json!({"kind": "saga", "payload": replaced_step()});
    let call = json!([{"call": "child", "children": [child], "rethrow": true}]);

    sagas.manifest(NEW_VERSION);
    let mut new_runner = sagas.here.runner(&[]);
    sagas.enqueue(&[saga("parent", call)]);
    let (_, child_id) = sagas.parked("parent", 1).children.remove(0);
    sagas.parked(child_id.as_str(), 2);
    new_runner.stop();

    sagas.manifest("");
    let mut old_runner = sagas.here.runner(&[]);
    sagas.enqueue(&[event(child_id.as_str(), "go", 1)]);
    assert!(sagas.failure("parent").contains("it could repeat"));
    old_runner.stop();

    sagas.manifest(NEW_VERSION);
    let _new_runner = sagas.here.runner(&[]);
    sagas.here.ok(&["job", "retry", "parent"]);
    assert_eq!(sagas.ended("parent")["state"], "completed");
}
