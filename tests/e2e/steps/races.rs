//! Events, timeouts, crashes and operators that meet a run at the same moment.

use std::thread::sleep;
use std::time::Duration;

use hourhand_core::clock::wall_ms;
use hourhand_core::job::NewJob;
use hourhand_core::names::{JobId, Name};
use serde_json::{Value, json};

use super::{Sagas, event, saga};
use crate::databases::shop::{result, with};
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    an_event_that_races_with_parking_wakes_its_run_with_the_first_value
    the_sender_and_the_run_agree_on_a_race_with_the_timeout
    an_event_beats_a_timeout_that_has_passed_without_runners
    events_before_a_wait_and_after_its_timeout
    a_killed_step_repeats_with_the_same_key
    a_cancel_keeps_the_stored_steps_and_a_replace_starts_from_the_top
}

/// Enqueues runs. Sends each one the event `paid` with each of the values, up to `pause_ms` later.
fn race(sagas: &Sagas, runs: usize, actions: &Value, pause_ms: u64, values: &[&str]) {
    let (runtime, store) = (tokio::runtime::Runtime::new().unwrap(), sagas.store.open());
    let job = |json: Value| NewJob {
        payload: json.to_string().into(),
        ..NewJob::new(Name::new("saga").unwrap())
    };
    let enqueue = |job| drop(runtime.block_on(store.enqueue(&[job])).unwrap());
    let mut rng = SeededRng::new(seed());
    for id in (0..runs).map(|run| JobId::new(&run.to_string()).unwrap()) {
        enqueue(NewJob {
            id: Some(id.clone()),
            ..job(actions.clone())
        });
        for value in values {
            sleep(Duration::from_micros(rng.in_range(0..=pause_ms * 1_000)));
            enqueue(job(json!(value)).into_event(&id, "paid").unwrap());
        }
    }
}

fn an_event_that_races_with_parking_wakes_its_run_with_the_first_value(store: StoreKind) {
    let (sagas, runs) = (Sagas::new(store), small_or_full(40, 1_000));
    let _runners = [sagas.here.runner(&[]), sagas.here.runner(&[])];
    race(
        &sagas,
        runs,
        &json!([{"wait": "paid"}]),
        10,
        &["first", "second"],
    );
    let jobs = sagas.all_ended(2 * runs);
    for run in 0..runs {
        assert_eq!(result(&jobs[&run.to_string()]), json!(["first"]));
    }
    for event in jobs
        .iter()
        .filter(|(id, _)| id.contains('@'))
        .map(|(_, event)| event)
    {
        let is_first = event["payload"].to_string().contains("first");
        let delivery = result(event);
        assert!(
            delivery == "delivered" || !is_first && delivery == "too_late",
            "{event:#}"
        );
    }
    sagas.assert_nothing_stays();
}

fn the_sender_and_the_run_agree_on_a_race_with_the_timeout(store: StoreKind) {
    let (sagas, runs) = (Sagas::new(store), small_or_full(20, 500));
    let _runner = sagas.here.runner(&[]);
    let branch = |name| json!([{"step": name, "post": sagas.gate(name), "value": name}]);
    ["ship", "close"]
        .into_iter()
        .for_each(|name| sagas.gates.open(name));
    let actions =
        json!([{"wait": "paid", "ms": 10, "then": branch("ship"), "else": branch("close")}]);
    race(&sagas, runs, &actions, 40, &["yes"]);
    let (jobs, requests) = (sagas.all_ended(2 * runs), sagas.gates.web.requests());
    for id in (0..runs).map(|run| run.to_string()) {
        let sent = requests
            .iter()
            .filter(|seen| seen.body == id.as_bytes())
            .map(|seen| &seen.target);
        let end = json!([
            result(&jobs[&id]),
            result(&jobs[&format!("{id}@paid")]),
            Vec::from_iter(sent)
        ]);
        let ends = [
            json!([["yes", "ship"], "delivered", ["/ship"]]),
            json!([[null, "close"], "late", ["/close"]]),
            json!([[null, "close"], "too_late", ["/close"]]),
        ];
        assert!(
            ends.contains(&end),
            "{end}: {:#} {:#}",
            jobs[&id],
            jobs[&format!("{id}@paid")]
        );
    }
    println!(
        "{} of {runs} runs got their event",
        sagas.gates.arrivals("ship")
    );
    sagas.assert_nothing_stays();
}

fn an_event_beats_a_timeout_that_has_passed_without_runners(store: StoreKind) {
    let ids = Vec::from_iter((0..12).map(|run| run.to_string()));
    // The timeout grows until the machine is fast enough to send the events in time.
    for ms in [1_500, 6_000, 24_000, 96_000] {
        let sagas = Sagas::new(store);
        sagas.enqueue(&Vec::from_iter(
            ids.iter()
                .map(|id| saga(id, [json!({"wait": "paid", "ms": ms})])),
        ));
        let mut runner = sagas.here.runner(&[]);
        sagas.here.counts("saga", "all runs have started", |n| {
            n["ready"] == 0 && n["running"] == 0
        });
        runner.stop();
        sagas.enqueue(&Vec::from_iter(ids.iter().map(|id| event(id, "paid", 7))));
        let sent_ms = wall_ms();
        let ends = Vec::from_iter(
            ids.iter()
                .map(|id| sagas.steps(id).pop().map_or(0, |step| step.until_ms())),
        );
        if ends.iter().any(|end| *end <= sent_ms) {
            continue;
        }
        eventually("the timeouts pass", || {
            ends.iter().all(|end| *end < wall_ms()).then_some(())
        });
        let _runner = sagas.here.runner(&[]);
        let jobs = sagas.all_ended(24);
        return ids
            .iter()
            .for_each(|id| assert_eq!(result(&jobs[id]), json!([7])));
    }
    panic!("the runs never stayed parked");
}

fn events_before_a_wait_and_after_its_timeout(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let held = |name| json!({"step": "held", "get": sagas.gate(name), "value": 0});
    let (wait, timeout) = (json!({"wait": "paid"}), json!({"wait": "paid", "ms": 1}));
    let reminder = |name| with(timeout.clone(), "else", [held(name)]);
    sagas.gates.open("open");
    sagas.enqueue(&[
        saga("early", json!([held("early"), timeout])),
        saga("late", json!([reminder("late")])),
        saga(
            "between",
            json!([reminder("open"), reminder("between"), timeout]),
        ),
        saga(
            "reminded",
            json!([reminder("open"), reminder("open"), wait]),
        ),
        saga("twice", json!([wait, timeout])),
    ]);
    let gates = ["early", "late", "between"];
    gates.iter().for_each(|name| sagas.gates.wait_for(name, 1));
    sagas.parked("reminded", 5);
    sagas
        .enqueue(&["early", "late", "between", "reminded", "twice"].map(|id| event(id, "paid", 1)));
    assert_eq!(sagas.result("early@paid"), "delivered");
    sagas.enqueue(&[event("early", "paid", 1)]);
    assert_eq!(sagas.result("early@paid"), "repeat");
    assert_eq!(
        ["late@paid", "between@paid"].map(|id| sagas.result(id)),
        ["late"; 2]
    );
    gates.iter().for_each(|name| sagas.gates.open(name));

    let jobs = sagas.all_ended(11);
    let end = |id: &str| json!([result(&jobs[id]), result(&jobs[&format!("{id}@paid")])]);
    assert_eq!(result(&jobs["early"]), json!([0, 1]));
    assert_eq!(end("late"), json!([[null, 0], "late"]));
    assert_eq!(end("between"), json!([[null, 0, null, 0, 1], "late"]));
    assert_eq!(end("reminded"), json!([[null, 0, null, 0, 1], "delivered"]));
    assert_eq!(end("twice"), json!([[1, null], "delivered"]));
    assert_eq!(
        gates.map(|name| sagas.gates.arrivals(name)),
        [1; 3],
        "an event repeats no step"
    );
}

fn a_killed_step_repeats_with_the_same_key(store: StoreKind) {
    let sagas = Sagas::new(store);
    let step = json!({"step": "a", "get": sagas.gate("{key}"), "value": "{key}", "enqueue": {"kind": "mail"}});
    sagas.enqueue(&[saga("run", [json!({"step": "a", "value": "{key}"}), step])]);
    let mut runner = sagas.here.runner(&[]);
    let key = &*eventually("the step sends its key", || sagas.gates.first());
    runner.kill();
    let _runner = sagas.here.runner(&[]);
    sagas.gates.wait_for(key, 2);
    sagas.gates.open(key);
    let keys = sagas.result("run");
    assert!(keys[0] != key && keys[1] == key, "{keys}");
    assert_eq!(sagas.here.all_jobs(&["--queue", "mail"]).len(), 1);
}

fn a_cancel_keeps_the_stored_steps_and_a_replace_starts_from_the_top(store: StoreKind) {
    let (sagas, (runs, steps)) = (Sagas::new(store), small_or_full((4, 25), (15, 40)));
    let _runner = sagas.here.runner(&[]);
    let ids = Vec::from_iter((0..runs).map(|run| run.to_string()));
    let ids = Vec::from_iter(ids.iter().map(String::as_str));
    let busy = json!([{"step": "a", "nap_ms": 3, "enqueue": {"kind": "mail"}, "times": steps}, {"sleep": "b"}]);
    let mails = || sagas.here.all_jobs(&["--queue", "mail"]).len();
    sagas.enqueue(&Vec::from_iter(ids.iter().map(|id| saga(id, busy.clone()))));
    eventually("a step is stored", || sagas.steps("0").pop());
    sagas.here.ok(&[&["job", "cancel"], &ids[..]].concat());
    assert!(
        sagas
            .all_ended(runs)
            .values()
            .all(|run| run["state"] == "cancelled")
    );
    assert_eq!(
        mails(),
        ids.iter()
            .map(|id| sagas.steps(id).len().min(steps))
            .sum::<usize>()
    );

    sagas.here.ok(&[&["job", "retry"], &ids[..]].concat());
    ids.iter().for_each(|id| drop(sagas.parked(id, steps + 1)));
    assert_eq!(mails(), runs * steps);

    sagas.enqueue(&[with(
        saga("0", [json!({"step": "a", "value": "new"})]),
        "on_conflict",
        "replace",
    )]);
    assert_eq!(sagas.result("0"), json!(["new"]));
}
