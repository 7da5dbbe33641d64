//! Open runs meet new versions of their handler.

use std::fs;

use serde_json::{Value, json};

use super::{Sagas, event, saga};
use hourhand_harness::guests::guest;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_deploy_reaches_parked_runs_unless_it_has_no_steps
}

on_one_store! {
    Redis: a_directory_keeps_the_version_with_steps_for_open_runs;
    Sqlite: a_candidate_without_steps_gets_no_open_run a_run_waits_for_a_version_with_steps;
}

/// Installs the fixture without its declaration of steps. A run would become a dead letter on it.
fn install_plain(sagas: &Sagas, file: &str) {
    let (mut module, key) = (fs::read(guest("saga")).unwrap(), br#""steps":true"#);
    while let Some(at) = module.windows(key.len()).position(|bytes| bytes == key) {
        module[at + 1] = b'_';
    }
    let staged = sagas.here.dir.path().join("staged");
    fs::write(&staged, module).unwrap();
    fs::rename(staged, sagas.here.handlers().join(file)).unwrap();
}

fn park(sagas: &Sagas, id: &str) {
    sagas.enqueue(&[saga(
        id,
        json!([{"wait": "go"}, {"step": "last", "value": 2}]),
    )]);
    sagas.parked(id, 1);
}

#[track_caller]
fn finish(sagas: &Sagas, id: &str) {
    sagas.enqueue(&[event(id, "go", 1)]);
    assert_eq!(sagas.result(id), json!([1, 2]));
}

#[track_caller]
fn refused(sagas: &Sagas, line: &str, count: usize) {
    let output = sagas.here.run(&Vec::from_iter(line.split(' ')));
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(
        error.contains(&format!("saga has {count} open workflow")),
        "{line}: {error}"
    );
    assert_eq!(output.status.code(), Some(4));
}

fn problem(sagas: &Sagas, name: &str) -> Option<Value> {
    sagas.here.json(&["stats"])["problems"]
        .as_array()
        .unwrap()
        .iter()
        .find(|it| it["name"] == name)
        .cloned()
}

fn waits_for(sagas: &Sagas, id: &str, text: &str) -> Option<Value> {
    let job = sagas.here.job(id);
    (job["state"] == "scheduled" && job["waits_for"].to_string().contains(text)).then_some(job)
}

fn a_deploy_reaches_parked_runs_unless_it_has_no_steps(store: StoreKind) {
    let (sagas, runs) = (Sagas::new(store), small_or_full(3, 100));
    let (here, deploy) = (&sagas.here, ["deploy", "handlers"]);
    let runner = here.spawn_logged(here.command(&["run", "--handlers-from", "store"]), |_| ());
    runner.logs("the runner serves");
    install_plain(&sagas, "saga.wasm");
    here.ok(&deploy);
    here.install("saga", "saga");
    here.ok(&deploy);
    let actions = json!([
        {"step": "added", "if_env": "NEW", "enqueue": {"kind": "added"}},
        {"step": "dropped", "unless_env": "NEW"},
        {"wait": "go"},
        {"step": "last", "unless_env": "NEW", "fail_for_good": true},
        {"step": "last", "if_env": "NEW", "value": "fixed"},
    ]);
    let ids = Vec::from_iter((0..runs + 3).map(|n| format!("r{n}")));
    sagas.enqueue(&Vec::from_iter(
        ids.iter().map(|id| saga(id, actions.clone())),
    ));
    ids.iter().for_each(|id| drop(sagas.parked(id, 2)));
    here.ok(&["job", "cancel", "r0"]);
    here.ok(&["job", "delete", "r1"]);
    here.ok(&[
        "enqueue",
        "saga",
        "[]",
        "--id",
        "r2",
        "--on-conflict",
        "replace",
        "--delay",
        "1h",
    ]);
    refused(&sagas, "deploy rollback", runs);
    refused(&sagas, "handler rollback saga --handlers-from store", runs);
    sagas.manifest("allow.env.NEW = '1'");
    here.ok(&deploy);
    install_plain(&sagas, "saga.wasm");
    refused(&sagas, "deploy handlers", runs);
    here.ok(&["deploy", "handlers", "--canary", "100"]);
    refused(&sagas, "deploy promote", runs);

    sagas.enqueue(&Vec::from_iter(
        ids[3..].iter().map(|id| event(id, "go", 1)),
    ));
    ids[3..]
        .iter()
        .for_each(|id| assert_eq!(sagas.result(id), json!([null, 1, "fixed"])));
    assert_eq!(here.all_jobs(&["--kind", "added"]).len(), runs);
    here.ok(&deploy);
}

fn a_directory_keeps_the_version_with_steps_for_open_runs(store: StoreKind) {
    let sagas = Sagas::new(store);
    let mut runner = sagas.here.runner(&[]);
    ["a", "b", "c"].into_iter().for_each(|id| park(&sagas, id));
    sagas.here.ok(&["handler", "pin", "saga"]);
    install_plain(&sagas, "saga.wasm");
    sagas.manifest("# the next version");
    refused(&sagas, "handler unpin saga", 3);
    refused(&sagas, "handler pin saga", 3);
    fs::remove_file(sagas.here.handlers().join("saga.pin")).unwrap();
    runner.logs("open workflows continue on");
    finish(&sagas, "a");
    sagas.enqueue(&[saga(
        "new",
        json!([{"enqueue": {}, "value": "outside a step"}]),
    )]);
    assert_eq!(sagas.result("new"), json!(["outside a step"]));
    runner.stop();
    let runner = sagas.here.runner(&[]);
    finish(&sagas, "b");
    runner.logs("open workflows continue on");
}

fn a_candidate_without_steps_gets_no_open_run(store: StoreKind) {
    let sagas = Sagas::new(store);
    install_plain(&sagas, "saga.next.wasm");
    let _runner = sagas.here.runner(&[]);
    park(&sagas, "a");
    sagas
        .here
        .ok(&["handler", "canary", "saga", "--percent", "100"]);
    refused(&sagas, "handler canary saga promote", 1);
    finish(&sagas, "a");
    sagas.here.ok(&["handler", "canary", "saga", "promote"]);
}

fn a_run_waits_for_a_version_with_steps(store: StoreKind) {
    let sagas = Sagas::new(store);
    let mut runner = sagas.here.runner(&[]);
    park(&sagas, "a");
    runner.stop();
    // No version is kept under the other name.
    fs::remove_file(sagas.here.handlers().join("saga.wasm")).unwrap();
    install_plain(&sagas, "other.wasm");
    let _runner = sagas.here.runner(&[]);
    sagas.enqueue(&[event("a", "go", 1)]);
    assert_eq!(sagas.result("a@go"), "delivered");
    let job = eventually("the run waits", || {
        waits_for(&sagas, "a", "a version of saga that has steps")
    });
    assert_eq!(job["attempt"], 0);
    assert!(problem(&sagas, "no_steps").is_some());
    sagas.here.install("saga", "saga");
    assert_eq!(sagas.result("a"), json!([1, 2]));
    eventually("the problem ends", || {
        problem(&sagas, "no_steps").is_none().then_some(())
    });
}

#[test]
fn only_the_kinds_without_steps_get_state() {
    let sagas = Sagas::new(StoreKind::Sqlite);
    sagas.manifest("allow.state = true");
    let list = sagas.here.json(&["handler", "list"]);
    let of = |kind| {
        list["items"]
            .as_array()
            .unwrap()
            .iter()
            .find(|it| it["kind"] == kind)
            .unwrap()
    };
    let (run, errand) = (of("saga"), of("errand"));
    assert!(
        run["steps"] == true && run["grants"]["state"].is_null(),
        "{run}"
    );
    assert!(run["notes"].to_string().contains("gets no state"), "{run}");
    assert!(
        errand["steps"] == false && errand["grants"]["state"].is_object(),
        "{errand}"
    );
}
