//! Child jobs with results.

use serde_json::{Value, json};

use super::{Sagas, saga};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores};

on_both_stores! {
    each_child_has_an_answer_however_it_ends
    results_are_whole_and_in_order_up_to_their_limits
}

fn child(work: Value) -> Value {
    json!({"payload": [work]})
}

fn call(children: impl Into<Value>) -> Value {
    json!({"call": "labels", "children": children.into()})
}

#[track_caller]
fn assert_error(answer: &Value, part: &str) {
    assert!(
        answer["error"]
            .as_str()
            .is_some_and(|error| error.contains(part)),
        "{part}: {answer}"
    );
}

fn each_child_has_an_answer_however_it_ends(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let unserved = json!({"kind": "mail"});
    let five = json!([
        child(json!({"get": sagas.gate("slow"), "value": "slow"})),
        child(json!({"fail_for_good": true})),
        unserved,
        unserved,
        child(json!({"fail": 2, "value": "{attempt}"})),
    ]);
    let late = json!({"call": "labels", "ms": 50, "children": [child(json!({"get": sagas.gate("late")}))]});
    let inner = json!([{"step": "a", "value": 1}, {"sleep": "b", "ms": 1}, call([child(json!({"value": 2}))])]);
    sagas.enqueue(&[
        saga("five", [call(five)]),
        saga("late", [late]),
        saga(
            "nested",
            [
                call(json!([])),
                call([json!({"kind": "saga", "payload": inner})]),
            ],
        ),
    ]);
    let children = sagas.parked("five", 1).children;
    sagas.here.ok(&["job", "cancel", children[2].1.as_str()]);
    sagas.here.ok(&["job", "delete", children[3].1.as_str()]);
    sagas
        .here
        .ok(&["job", "reschedule", "five", "--delay", "0"]);
    sagas.result(children[4].1.as_str());
    sagas.gates.open("slow");
    let answers = &sagas.result("five")[0];
    assert_eq!(
        [&answers[0]["result"], &answers[4]["result"]],
        ["slow", "3"]
    );
    assert_error(&answers[1], "dead: as it was told");
    assert_error(&answers[2], "cancelled");
    assert_error(&answers[3], "deleted");

    assert_eq!(
        sagas.result("nested"),
        json!([[], [{"result": [1, null, [{"result": 2}]]}]])
    );
    assert_error(&sagas.result("late")[0][0], "timed out");
    sagas.gates.open("late");
    sagas.all_ended(4);
    sagas.assert_nothing_stays();
    assert!(!sagas.here.ok(&["batch", "list"]).contains("call-"));
}

/// The records of these children keep no result over 4 KiB.
fn results_are_whole_and_in_order_up_to_their_limits(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let (largest, count) = ((60 << 10) - 2, small_or_full(10, 100));
    let sized = |bytes: usize| child(json!({"bytes": bytes}));
    sagas.enqueue(&[
        saga(
            "large",
            [
                call([5_000, largest, largest + 1].map(sized)),
                json!({"sleep": "stay"}),
            ],
        ),
        saga(
            "many",
            [call(Vec::from_iter(
                (0..count).map(|n| json!({"payload": n})),
            ))],
        ),
        saga(
            "too much",
            [call([largest; 18].map(sized)), json!({"sleep": "stay"})],
        ),
    ]);
    sagas.parked("large", 2);
    let answers = json!(sagas.steps("large")[0].value);
    assert_eq!(
        [0, 1].map(|at| answers[at]["result"].as_str().map(str::len)),
        [Some(5_000), Some(largest)]
    );
    assert_error(&answers[2], "61440");
    assert_eq!(
        sagas.result("many")[0],
        Value::from_iter((0..count).map(|n| json!({"result": n})))
    );
    let why = sagas.failure("too much");
    assert!(why.contains("expected at most 1048576"), "{why}");

    sagas.here.ok(&["dead", "retry", "too much"]);
    sagas.parked("too much", 2);
    let answers = json!(sagas.steps("too much")[0].value);
    assert_eq!(answers[13]["result"].as_str().map(str::len), Some(largest));
    assert_error(&answers[14], "no room");
}
