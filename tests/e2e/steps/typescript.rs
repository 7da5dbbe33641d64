//! Steps in TypeScript: the acceptance cases, and the mistakes that promises allow.

use std::fs;

use serde_json::json;

use super::{MODULE, Sagas, acceptance, event, saga};
use hourhand_harness::inputs::languages::build;
use hourhand_harness::test_store::StoreKind;

/// The case in `saga.ts`, and a part of its failure.
const MISTAKES: [(&str, &str); 13] = [
    ("outside", "an HTTP request outside a step"),
    ("nested", "inside another step"),
    (
        "all",
        "step \"a\" runs together with step \"b\": a run takes one step at a time",
    ),
    ("race", "runs together with sleep"),
    ("timer", "runs together with a timer"),
    ("for_each", "is not awaited"),
    ("forgotten", "is not awaited"),
    ("used", "is not awaited"),
    ("blob", "got a Blob"),
    ("response", "got a Response"),
    ("error", "got an instance of Error"),
    ("hidden", "got an instance of Money"),
    ("random", "crypto.randomUUID outside a step"),
];

#[test]
fn steps_work_in_typescript() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("saga.ts");
    fs::write(&source, include_str!("saga.ts")).unwrap();
    MODULE.set(Some(
        build(&source).unwrap_or_else(|error| panic!("{error}")),
    ));
    for store in [StoreKind::Sqlite, StoreKind::Redis] {
        mistakes_are_named_and_a_whole_life_completes(store);
        acceptance::in_every_language(store);
    }
    MODULE.take();
}

fn mistakes_are_named_and_a_whole_life_completes(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let run = |id| saga(id, sagas.gate("body"));
    sagas.gates.open("body");
    sagas.enqueue(&MISTAKES.map(|(id, _)| run(id)));
    for (id, rule) in MISTAKES {
        let job = sagas.ended(id);
        assert!(
            job["error"]["reason"] == "permanent" && sagas.failure(id).contains(rule),
            "{job:#}"
        );
    }
    assert_eq!(sagas.gates.arrivals("body"), 0);

    sagas.enqueue(&[run("stuck"), run("whole")]);
    assert!(sagas.failure("stuck").contains("never settles"));
    sagas.parked("whole", 2);
    sagas.enqueue(&[event("whole", "paid", json!({"cents": 990}))]);
    let mut result = sagas.result("whole");
    let error = result[3][1]["error"].take();
    assert!(
        error.to_string().contains("this handler has no steps"),
        "{error}"
    );
    let answers = json!([{"result": 2}, {"error": null}]);
    assert_eq!(
        result,
        json!(["1970-01-01T00:00:00.000Z", {"cents": 990}, [1_u64 << 60, null], answers, []])
    );
    assert_eq!(sagas.gates.arrivals("body"), 1);
    assert_eq!(sagas.here.job("whole")["warnings"], 1, "that of its step");
}
