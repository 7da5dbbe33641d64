//! Parked runs meet changed code. The unit tests of `core/steps/replay.rs` have the table of changes.

pub mod mismatches;

use serde_json::{Value, json};

use super::acceptance::{with_database, write, written};
use super::{Sagas, event, event_with_id, saga};
use crate::databases::shop::with;
use hourhand_harness::test_store::{StoreKind, on_one_store};

on_one_store! {
    Sqlite: a_step_added_to_a_loop_runs_once_and_a_rollback_continues_the_run
        an_edit_of_an_open_run_warns_of_its_finished_steps;
    Redis: a_marker_skips_the_past_turns_of_a_loop;
}

/// Parks the run `ada` in the third of four months. `added` follows each charge in the new version.
fn park_in_third_month(sagas: &Sagas, added: Value) {
    let month = json!([write("charge"), with(added, "if_env", "NEW"), {"wait": "month"}]);
    sagas.enqueue(&[saga("ada", json!([{"times": 4, "inside": month}]))]);
    sagas.enqueue(&["1", "2"].map(|id| event_with_id("ada", "month", id)));

    let mut runner = sagas.here.runner(&[]);
    sagas.parked("ada", 6);
    runner.stop();

    sagas.manifest("allow.sql.shop = 'write'\nallow.env.NEW = '1'");
    sagas.enqueue(&["3", "4"].map(|id| event_with_id("ada", "month", id)));
}

fn a_step_added_to_a_loop_runs_once_and_a_rollback_continues_the_run(store: StoreKind) {
    let (sagas, db) = with_database(store);
    park_in_third_month(&sagas, write("fee"));

    let mut runner = sagas.here.runner(&[]);
    let why = sagas.failure("ada");
    assert!(why.starts_with(r#"step "fee": "#), "{why}");
    assert!(why.contains(r#"wait for "month" (number 4)"#), "{why}");
    runner.stop();

    sagas.manifest("allow.sql.shop = 'write'");
    sagas.here.ok(&["dead", "retry", "ada"]);
    let _runner = sagas.here.runner(&[]);
    sagas.result("ada");
    assert_eq!(written(&db, "ada"), "charge charge charge charge fee");
}

pub fn a_marker_skips_the_past_turns_of_a_loop(store: StoreKind) {
    let (sagas, db) = with_database(store);
    park_in_third_month(&sagas, json!({"changed": "fee", "then": [write("fee")]}));

    let _runner = sagas.here.runner(&[]);
    sagas.result("ada");
    assert_eq!(written(&db, "ada"), "charge charge charge charge fee");
    assert_eq!(sagas.here.job("ada")["steps"][7]["name"], "fee");
}

fn an_edit_of_an_open_run_warns_of_its_finished_steps(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let actions = |value| json!([{"step": "pay", "value": value}, {"wait": "go"}]);
    sagas.enqueue(&[saga("run", actions("old"))]);
    sagas.parked("run", 2);

    let answer = sagas
        .here
        .json(&["job", "edit", "run", &actions("new").to_string()]);
    assert!(answer["warning"].to_string().contains("keep their places"));

    sagas.enqueue(&[event("run", "go", 1)]);
    assert_eq!(sagas.result("run"), json!(["old", 1]));
}
