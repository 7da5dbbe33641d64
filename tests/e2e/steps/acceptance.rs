//! Each step has its own attempts, transaction and receipt, and the run stays one job.

use serde_json::{Value, json};

use super::{Sagas, event, saga};
use crate::databases::shop::{events, result, with};
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::servers::database::{Database, DatabaseKind};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    each_step_writes_and_enqueues_once_while_runners_are_killed
    a_receipt_supplies_the_step_that_the_store_has_missed
    a_dead_run_goes_on_at_its_step_and_a_completed_one_starts_again
    a_step_that_catches_rolls_back_and_is_undone_once
    a_sleeping_run_holds_its_key_its_batch_and_its_caller
}
on_one_store! {
    Sqlite: steps_that_wait_for_a_server_hold_no_connection
        a_step_that_a_shutdown_has_interrupted_is_no_refusal;
    Redis: only_a_permanent_failure_of_the_first_attempt_is_a_refusal;
}

/// The cases for the fixture's ports to other languages.
pub fn in_every_language(store: StoreKind) {
    each_step_writes_and_enqueues_once_while_runners_are_killed(store);
    a_receipt_supplies_the_step_that_the_store_has_missed(store);
    a_dead_run_goes_on_at_its_step_and_a_completed_one_starts_again(store);
    a_step_that_catches_rolls_back_and_is_undone_once(store);
    if store == StoreKind::Sqlite {
        only_a_permanent_failure_of_the_first_attempt_is_a_refusal(store);
        super::changes::a_marker_skips_the_past_turns_of_a_loop(store);
        super::changes::mismatches::a_run_outlasts_a_runner_with_older_code(store);
    }
}

/// The table `writes` has no key, so it gets a row each time that a write counts.
pub fn with_database(store: StoreKind) -> (Sagas, Database) {
    let db = small_or_full(DatabaseKind::Sqlite, DatabaseKind::Postgres).start();
    db.sql("create table writes (job text, step text)");
    (Sagas::on(store.start_durable(), Some(&db)), db)
}

pub fn write(step: &str) -> Value {
    json!({"step": step, "sql": format!("insert into writes values ('{{id}}', '{step}')"), "value": "{attempt}"})
}

pub fn written(db: &Database, id: &str) -> String {
    db.rows(&format!(
        "select step from writes where job = '{id}' order by step"
    ))
    .concat()
    .join(" ")
}

fn each_step_writes_and_enqueues_once_while_runners_are_killed(store: StoreKind) {
    let (rounds, size) = small_or_full((2, 10), (20, 25));
    let ((sagas, db), mut rng) = (with_database(store), SeededRng::new(seed()));
    // No handler serves `mail`, so its jobs stay.
    let step = with(
        with(write("add"), "enqueue", json!({"kind": "mail"})),
        "times",
        5,
    );
    let mut runners = vec![sagas.here.runner(&[]), sagas.here.runner(&[])];
    for round in 0..rounds {
        let run = |n| {
            with(
                saga(&format!("{round}-{n}"), [step.clone()]),
                "max_attempts",
                100,
            )
        };
        sagas.enqueue(&Vec::from_iter((0..size).map(run)));
        let query = format!("select count(*) from writes where job like '{round}-%'");
        let enough = rng.in_range(1..=size * 3) as i64;
        eventually("steps of this round write", || {
            (db.number(&query) >= enough).then_some(())
        });
        runners.swap_remove(rng.below(2) as usize).kill();
        runners.push(sagas.here.runner(&[]));
    }
    let runs = (rounds * size) as usize;
    // Three crashes in one step make a dead letter.
    for run in sagas
        .all_ended(runs)
        .values()
        .filter(|run| run["state"] != "completed")
    {
        assert_eq!(run["error"]["reason"], "lost", "{run:#}");
        sagas
            .here
            .ok(&["dead", "retry", run["id"].as_str().unwrap()]);
        sagas.result(run["id"].as_str().unwrap());
    }
    assert_eq!(
        db.rows("select count(*) from writes group by job").concat(),
        vec!["5"; runs]
    );
    assert_eq!(sagas.here.all_jobs(&["--queue", "mail"]).len(), runs * 5);
}

/// The first step has no stored run yet, and the second has.
fn a_receipt_supplies_the_step_that_the_store_has_missed(store: StoreKind) {
    let (mut sagas, db) = with_database(store);
    let step = |name| {
        with(
            with(write(name), "get", sagas.gate(name)),
            "enqueue",
            json!({"kind": "mail"}),
        )
    };
    sagas.enqueue(&[saga("run", [step("a"), step("b"), write("c")])]);
    for name in ["a", "b"] {
        let mut runner = sagas.here.runner(&[]);
        sagas.gates.wait_for(name, 1);
        sagas.store.begin_outage();
        sagas.gates.open(name);
        eventually("the step commits", || {
            written(&db, "run").contains(name).then_some(())
        });
        runner.kill();
        sagas.store.end_outage();
    }
    let _runner = sagas.here.runner(&[]);
    assert_eq!(sagas.result("run"), json!(["1", "1", "1"]));
    assert_eq!(written(&db, "run"), "a b c");
    assert_eq!(["a", "b"].map(|name| sagas.gates.arrivals(name)), [1, 1]);
    assert_eq!(sagas.here.all_jobs(&["--queue", "mail"]).len(), 2);
}

fn a_dead_run_goes_on_at_its_step_and_a_completed_one_starts_again(store: StoreKind) {
    let (sagas, db) = with_database(store);
    let step = |name, fails| {
        with(
            with(write(name), "fail", fails),
            "log",
            format!("log of {name}"),
        )
    };
    let last = json!({"step": "e", "sql": "insert into keys_of_e values ('{key}')"});
    sagas.enqueue(&[saga(
        "run",
        [step("a", 0), step("b", 2), step("c", 0), step("d", 2), last],
    )]);
    let _runner = sagas.here.runner(&[]);
    let why = sagas.failure("run");
    assert!(
        why.starts_with("step \"e\"") && why.contains("keys_of_e"),
        "{why}"
    );
    assert_eq!(
        Vec::from_iter(sagas.steps("run").iter().map(|step| step.attempts)),
        [1, 3, 1, 3]
    );

    db.sql("create table keys_of_e (k text)");
    sagas.here.ok(&["dead", "retry", "run"]);
    assert_eq!(sagas.result("run"), json!(["1", "3", "1", "3", null]));
    assert_eq!(written(&db, "run"), "a b c d");
    let logs = sagas.here.ok(&["job", "logs", "run"]);
    assert!(
        ["a", "b", "c", "d"]
            .iter()
            .all(|name| logs.contains(&format!("log of {name}"))),
        "{logs}"
    );

    assert!(
        sagas
            .here
            .json(&["job", "retry", "--again", "run"])
            .to_string()
            .contains("send its events again")
    );
    assert_eq!(sagas.result("run"), json!(["1", "3", "1", "3", null]));
    assert_eq!(written(&db, "run"), "a a b b c c d d");
    assert_eq!(db.number("select count(distinct k) from keys_of_e"), 2);
    sagas.assert_nothing_stays();
}

fn a_step_that_catches_rolls_back_and_is_undone_once(store: StoreKind) {
    let (sagas, db) = with_database(store);
    let _runner = sagas.here.runner(&[]);
    let charge = with(
        with(write("charge"), "catch", [write("undo")]),
        "enqueue",
        json!({"kind": "mail"}),
    );
    let run = |id, value: Value| saga(id, [write("hold"), with(charge.clone(), id, value)]);
    sagas.enqueue(&[
        run("fail", 3.into()),
        run("fail_for_good", true.into()),
        run("panic", true.into()),
    ]);
    for id in ["fail", "fail_for_good", "panic"] {
        assert!(
            sagas.result(id)[1]["failed"]
                .as_str()
                .unwrap()
                .contains("as it was told"),
            "{id}"
        );
        assert_eq!(written(&db, id), "hold undo");
    }

    sagas.enqueue(&[with(
        with(run("nap_ms", 3_600_000.into()), "timeout", "500ms"),
        "max_attempts",
        1,
    )]);
    // On a busy machine, another step can time out too.
    let job = eventually("the run completes", || {
        let job = sagas.ended("nap_ms");
        if job["state"] == "completed" {
            return Some(job);
        }
        assert!(!job["error"].to_string().contains("charge"), "{job:#}");
        sagas.here.ok(&["dead", "retry", "nap_ms"]);
        None
    });
    assert!(
        result(&job)[1]["failed"].as_str().unwrap().contains("500"),
        "{job:#}"
    );
    assert_eq!(written(&db, "nap_ms"), "hold undo");
    assert!(
        sagas
            .here
            .all_jobs(&[])
            .iter()
            .all(|job| job["kind"] == "saga")
    );
}

fn a_sleeping_run_holds_its_key_its_batch_and_its_caller(store: StoreKind) {
    let sagas = Sagas::new(store);
    let (here, _runner) = (&sagas.here, sagas.here.runner(&[]));
    let actions =
        json!([{"sleep": "short", "ms": 100}, {"wait": "go"}, {"step": "end", "value": "final"}]);
    let flags = [
        "--id",
        "waits",
        "--ordering-key",
        "waits",
        "--batch",
        "waits",
        "--wait",
    ];
    let command = here.command(&[&["enqueue", "saga", &actions.to_string()][..], &flags].concat());
    let mut caller = here.spawn_logged(command, |_| ());
    let sleeps = saga(
        "sleeps",
        [json!({"step": "first"}), json!({"sleep": "long"})],
    );
    sagas.enqueue(&[with(
        with(sleeps, "ordering_key", "sleeps"),
        "batch",
        "sleeps",
    )]);
    for id in ["sleeps", "waits"] {
        let step = sagas.parked(id, 2);
        let [next, last] = ["next", "last"].map(|name| format!("{id}-{name}"));
        let after_batch = json!({"kind": "errand", "id": last, "after_batch": id});
        sagas.enqueue(&[
            with(saga(&next, json!([])), "ordering_key", id),
            after_batch,
        ]);
        let before = here.job(id);
        here.ok(&["job", "reschedule", id, "--delay", "0"]);
        let after = eventually("the run parks again", || {
            Some(here.job(id))
                .filter(|job| events(job, "step").len() > events(&before, "step").len())
        });
        assert_eq!(after["state"], "scheduled");
        assert_eq!(sagas.parked(id, 2), step);
        assert_eq!(
            [next, last].map(|id| here.job(&id)["state"].clone()),
            ["blocked"; 2]
        );
    }
    let steps = sagas.steps("waits");
    assert!(
        steps[1].started_ms >= steps[0].started_ms + 100,
        "{steps:?}"
    );

    sagas.enqueue(&[event("waits", "go", ())]);
    assert!(caller.wait().success());
    assert!(
        caller.log().contains(r#"[null,true,"final"]"#),
        "{}",
        caller.log()
    );
    assert_eq!(sagas.result("waits-next"), json!([]));
    let batch = sagas.result("waits-last");
    assert_eq!([&batch["jobs"], &batch["completed"]], [1, 1]);
    assert_eq!(
        here.all_jobs(&[]).len(),
        7,
        "one record for each job, and one for the event"
    );
}

fn steps_that_wait_for_a_server_hold_no_connection(store: StoreKind) {
    let (sagas, db) = with_database(store);
    let _runner = sagas.here.runner(&["--concurrency", "128"]);
    // A step after a wait looks for its receipt first.
    let actions =
        json!([{"wait": "go", "ms": 0}, {"step": "ask", "get": sagas.gate("api")}, write("save")]);
    let run = |number: u32| saga(&number.to_string(), actions.clone());
    sagas.enqueue(&Vec::from_iter((0..100).map(run)));
    sagas.gates.wait_for("api", 100);

    let plain = json!([{"sql": "insert into writes values ('plain', 'save')", "value": 1}]);
    sagas.enqueue(&[json!({"kind": "errand", "id": "plain", "payload": plain})]);
    assert_eq!(sagas.result("plain"), 1);

    sagas.gates.open("api");
    sagas.all_ended(100);
    let counts = db.rows("select count(*), count(distinct job) from writes");
    assert_eq!(counts, [["101", "101"]]);
}

fn only_a_permanent_failure_of_the_first_attempt_is_a_refusal(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let step = |errors: u32| json!({"step": "charge", "fail": errors, "fail_for_good": true, "catch": [], "details": true});
    sagas.enqueue(&[saga("run", [0, 1, 3].map(step))]);

    let failures = sagas.result("run");
    let column = |key| json!([0, 1, 2].map(|index| &failures[index][key]));
    assert_eq!(column("refused"), json!([true, false, false]));
    assert_eq!(column("reason"), json!(["permanent", "permanent", "error"]));
    assert_eq!(failures[0]["step"], "charge");
}

fn a_step_that_a_shutdown_has_interrupted_is_no_refusal(store: StoreKind) {
    let sagas = Sagas::new(store);
    let mut runner = sagas.here.runner(&["--grace", "0s"]);
    let step = json!({"step": "charge", "get": sagas.gate("bank"), "fail_for_good": true, "catch": [], "details": true});
    sagas.enqueue(&[saga("run", [step])]);
    sagas.gates.wait_for("bank", 1);
    runner.stop();

    sagas.gates.open("bank");
    let _runner = sagas.here.runner(&[]);
    assert_eq!(sagas.result("run")[0]["refused"], false);
    assert_eq!(sagas.here.job("run")["steps"][0]["attempts"], 1);
}
