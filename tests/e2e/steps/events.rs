//! Which run gets an event, and in which order. The unit tests of `core/steps/inbox.rs` have the results.

use serde_json::{Value, json};

use super::acceptance::with_database;
use super::{Sagas, event, event_with_id, saga};
use crate::databases::shop::{result, with};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    events_with_ids_are_read_once_in_order_on_two_runners
    an_event_without_an_id_is_a_repeat_only_with_an_equal_payload
    a_replace_before_the_start_keeps_the_events
    a_hand_over_passes_on_the_id_and_the_unread_events
}
on_one_store! {
    Sqlite: a_late_event_stays_with_its_run
        a_run_that_has_freed_its_id_cannot_hand_over
        an_export_keeps_the_first_event_first;
    Redis: an_event_goes_to_the_run_for_which_a_later_one_waits
        a_restored_hand_over_leaves_a_new_event_to_the_next_run;
}

fn send(sagas: &Sagas, line: &str) -> Value {
    let line = format!("send saga {line} --wait");
    result(&sagas.here.json(&Vec::from_iter(line.split(' '))))
}

fn events_with_ids_are_read_once_in_order_on_two_runners(store: StoreKind) {
    let sagas = Sagas::new(store);
    // At full size, the list of events has over 4 KiB.
    sagas.manifest("retention.results = true");
    let _runners = [sagas.here.runner(&[]), sagas.here.runner(&[])];
    let count = small_or_full(20, 300);
    sagas.enqueue(&[saga(
        "run",
        json!([{"wait": "a", "or": ["b"], "times": count}]),
    )]);

    let mut events = Vec::new();
    let mut expected = Vec::new();
    for number in 0..count {
        let name = ["a", "b", "b"][number % 3];
        events.push(event_with_id("run", name, &number.to_string()));
        expected.push(json!({"name": name, "payload": number.to_string()}));
    }
    sagas.enqueue(&events[..count / 2]);
    sagas.enqueue(&events);

    assert_eq!(sagas.result("run"), json!(expected));
    assert_eq!(send(&sagas, "run a --event-id 0"), "repeat");
    assert_eq!(send(&sagas, "run a --event-id new"), "too_late");
    sagas.assert_nothing_stays();
}

fn an_event_without_an_id_is_a_repeat_only_with_an_equal_payload(store: StoreKind) {
    let sagas = Sagas::new(store);
    sagas.enqueue(&[
        saga("run", json!([{"wait": "status"}, {"wait": "status"}])),
        event("run", "status", "failed"),
        event("run", "status", "paid"),
    ]);
    // The second event has taken the id of the first.
    let report = sagas.here.run(&["doctor", "--json"]).stdout;
    assert!(!String::from_utf8_lossy(&report).contains("double-id"));

    let _runner = sagas.here.runner(&[]);
    assert_eq!(sagas.result("run"), json!(["failed", "paid"]));

    let results = ["failed", "paid", "refunded"].map(|status| {
        sagas.enqueue(&[event("run", "status", status)]);
        sagas.result("run@status")
    });
    assert_eq!(results, ["repeat", "repeat", "too_late"]);
}

fn a_replace_before_the_start_keeps_the_events(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let run = saga("run", json!([{"wait": "paid", "ms": 0}]));
    sagas.enqueue(&[with(run.clone(), "delay", "1h")]);
    assert_eq!(send(&sagas, "run paid 7"), "delivered");

    sagas.enqueue(&[with(run, "on_conflict", "replace")]);
    assert_eq!(sagas.result("run"), json!([7]));
    sagas.assert_nothing_stays();
}

fn a_hand_over_passes_on_the_id_and_the_unread_events(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    // More runs than the default depth of a chain allows.
    let mut actions = json!([{"wait": "price"}, {"wait": "price"}]);
    for _ in 0..12 {
        let next_run = json!({"kind": "saga", "id": "{id}", "payload": actions});
        actions = json!([{"wait": "price"}, {"enqueue": next_run}]);
    }
    let price = |number: u32| event_with_id("run", "price", &number.to_string());
    sagas.enqueue(&[saga("run", actions)]);
    sagas.enqueue(&Vec::from_iter((0..13).map(price)));
    sagas.parked("run", 2);

    assert_eq!(send(&sagas, "run price --event-id 0"), "repeat");
    let completed = sagas.here.all_jobs(&["--state", "completed"]);
    let mut ids = completed.iter().filter_map(|job| job["id"].as_str());
    let earlier_run = ids.find(|id| id.starts_with("run~")).unwrap();
    sagas.here.ok(&["job", "retry", "--again", earlier_run]);
    assert!(sagas.failure(earlier_run).contains("has handed over"));

    sagas.enqueue(&[price(13)]);
    assert_eq!(sagas.result("run"), json!(["12", "13"]));
    sagas.all_ended(13);
    sagas.assert_nothing_stays();
}

fn a_late_event_stays_with_its_run(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let first = saga(
        "run",
        json!([{"wait": "decision", "ms": 0}, {"wait": "end"}]),
    );
    sagas.enqueue(&[with(first, "id_until", "ended")]);
    sagas.parked("run", 2);

    assert_eq!(send(&sagas, "run decision approve"), "late");
    sagas.enqueue(&[event("run", "end", 1)]);
    assert_eq!(sagas.ended("run")["warnings"], 1);
    eventually("the log names the unread event", || {
        let log = sagas.here.ok(&["job", "logs", "run"]);
        log.contains("without reading event \"decision\"")
            .then_some(())
    });

    sagas.enqueue(&[saga("run", json!([{"wait": "decision"}]))]);
    assert_eq!(send(&sagas, "run decision reject"), "delivered");
    assert_eq!(sagas.result("run"), json!(["reject"]));
}

fn an_event_goes_to_the_run_for_which_a_later_one_waits(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let run = |ms| {
        with(
            saga("run", json!([{"wait": "paid", "ms": ms}])),
            "id_until",
            "started",
        )
    };
    sagas.enqueue(&[run(3_600_000)]);
    sagas.parked("run", 1);
    sagas.enqueue(&[run(0), event("run", "paid", 7)]);

    let results = Vec::from_iter(sagas.all_ended(3).values().map(result));
    assert_eq!(json!(results), json!([[null], "delivered", [7]]));
}

fn run_that_hands_over() -> Value {
    let next_run =
        json!({"kind": "saga", "id": "{id}", "payload": [{"step": "new"}, {"wait": "price"}]});
    saga("run", json!([{"wait": "price"}, {"enqueue": next_run}]))
}

fn a_restored_hand_over_leaves_a_new_event_to_the_next_run(store: StoreKind) {
    let (mut sagas, _db) = with_database(store);
    let mut runner = sagas.here.runner(&[]);
    sagas.enqueue(&[run_that_hands_over()]);
    sagas.parked("run", 1);
    let backup = sagas.store.backup();
    sagas.enqueue(&[event_with_id("run", "price", "first")]);
    sagas.parked("run", 2);
    runner.kill();

    sagas.store.restore(&backup);
    sagas.enqueue(&[event_with_id("run", "price", "second")]);
    let _runner = sagas.here.runner(&[]);
    assert_eq!(sagas.result("run"), json!([null, "second"]));
}

fn a_run_that_has_freed_its_id_cannot_hand_over(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let run = with(run_that_hands_over(), "id_until", "started");
    sagas.enqueue(&[run, event("run", "price", 1)]);
    assert!(sagas.failure("run").contains("has freed its id"));
}

fn an_export_keeps_the_first_event_first(store: StoreKind) {
    let source = Sagas::new(store);
    let run = saga("run", json!([{"wait": "paid"}]));
    source.enqueue(&[run, event("run", "paid", 1), event("run", "paid", 2)]);
    let export = source.here.ok(&["job", "list", "--ndjson"]);

    let target = Sagas::new(store);
    let jobs = export
        .lines()
        .map(|line| serde_json::from_str(line).unwrap());
    target.enqueue(&Vec::from_iter(jobs));
    let _runner = target.here.runner(&[]);
    assert_eq!(target.result("run"), json!([1]));
}
