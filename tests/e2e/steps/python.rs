//! Steps in Python: the acceptance cases, asyncio, and the types of values.

use std::fs;

use serde_json::json;

use super::{MODULE, Sagas, acceptance, event, saga};
use hourhand_harness::inputs::languages::build;
use hourhand_harness::test_store::StoreKind;

/// The case in `saga.py`, and a part of its failure.
const MISTAKES: [(&str, &str); 5] = [
    ("outside", "an HTTP request outside a step"),
    ("nested", "inside another step"),
    ("gather", "steps run one at a time"),
    ("unawaited", "was never awaited"),
    ("tuple", "got tuple"),
];

#[test]
fn steps_work_in_python() {
    let dir = tempfile::tempdir().unwrap();
    let source = dir.path().join("saga.py");
    fs::write(&source, include_str!("saga.py")).unwrap();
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
        let why = sagas.failure(id);
        assert!(why.contains(rule), "{id}: {why}");
    }

    sagas.enqueue(&[run("whole")]);
    sagas.parked("whole", 2);
    sagas.enqueue(&[event("whole", "paid", json!({"cents": 990}))]);
    let mut result = sagas.result("whole");
    let error = result[2][1]["error"].take();
    assert!(
        error.to_string().contains("this handler has no steps"),
        "{error}"
    );
    assert_eq!(
        result,
        json!(["19.80", [{"cents": 990}, true, null], [{"result": 2}, {"error": null}]])
    );
    assert_eq!(sagas.gates.arrivals("body"), 1);
}
