//! The rules and limits of steps. Each case runs on a runner and in the SDK's `TestHost`.

use hourhand_sdk::Failure;
use hourhand_sdk::testing::{Outcome, TestHost};
use serde_json::{Value, json};

use super::{Sagas, saga};
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_both_stores};

#[path = "../../../guest-examples/fixtures/saga/src/lib.rs"]
mod native;

on_both_stores! {
    a_broken_rule_makes_a_dead_letter_that_names_it
    a_limit_makes_a_dead_letter_with_the_numbers
}

/// Each case has a payload, and a part of its failure's message.
fn both_refuse(sagas: &Sagas, cases: &[(Value, &str)]) {
    let jobs = cases
        .iter()
        .enumerate()
        .map(|(id, case)| saga(&id.to_string(), case.0.clone()));
    sagas.enqueue(&Vec::from_iter(jobs));
    let jobs = sagas.all_ended(cases.len());
    for (id, (payload, rule)) in cases.iter().enumerate() {
        let job = &jobs[&id.to_string()];
        assert!(
            job["state"] == "dead" && job["error"].to_string().contains(rule),
            "{rule}: {job:#}"
        );
        let outcome = TestHost::new()
            .id(id.to_string())
            .run::<native::saga>(payload.to_string())
            .outcome;
        let Outcome::Failed(Failure::Permanent(why) | Failure::Retry { message: why, .. }) =
            outcome
        else {
            panic!("{rule}: {outcome:?}")
        };
        assert!(why.contains(rule), "{rule}: {why}");
        assert_eq!(
            job["error"]["reason"] == "permanent",
            !rule.contains("own id"),
            "{job:#}"
        );
    }
}

fn a_broken_rule_makes_a_dead_letter_that_names_it(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    let nested = |inner| {
        (
            json!([{"step": "a", "catch": [], "inside": [inner]}]),
            "inside another step",
        )
    };
    let child = |child| {
        (
            json!([{"call": "a", "children": [child]}]),
            "a call chooses the ids and the batch",
        )
    };
    let cases = [
        (
            json!([{"get": sagas.gate("outside")}]),
            "an HTTP request outside a step",
        ),
        (
            json!([{"step": "a"}, {"sql": "select 1"}]),
            "a SQL statement outside a step",
        ),
        (
            json!([{"enqueue": {}}, {"step": "a"}]),
            "an enqueue or a send outside a step",
        ),
        (
            json!([{"send": {"to": "b", "event": "c"}}]),
            "an enqueue or a send outside a step",
        ),
        (
            json!([{"step": "a"}, {"log": "{key}"}]),
            "step_key outside a step",
        ),
        (
            json!([{"step": "a", "catch": [], "state": "n"}]),
            "has no state",
        ),
        (
            json!([{"step": "a", "enqueue": {"kind": "saga", "id": "{id}"}}]),
            "own id",
        ),
        (
            json!([{"enqueue": {"kind": "saga", "id": "{id}"}}, {"step": "a"}]),
            "has handed over",
        ),
        (
            json!([{"wait": "a", "or": vec!["b"; 20]}]),
            "expected 1 to 20",
        ),
        nested(json!({"changed": "b"})),
        (json!([{"step": ""}]), "1 to 100 bytes"),
        (json!([{"wait": "a@b"}]), "no @"),
        nested(json!({"step": "b"})),
        nested(json!({"sleep": "b"})),
        nested(json!({"wait": "b"})),
        nested(json!({"call": "b"})),
        child(json!({"id": "b"})),
        child(json!({"meta": {"hourhand.batch": "b"}})),
    ];
    both_refuse(&sagas, &cases);
    assert_eq!(
        (
            sagas.gates.arrivals("outside"),
            sagas.here.all_jobs(&[]).len()
        ),
        (0, cases.len())
    );

    sagas.enqueue(&[json!({"kind": "errand", "id": "plain", "payload": [{"step": "a"}]})]);
    assert!(sagas.failure("plain").contains("this handler has no steps"));
}

fn a_limit_makes_a_dead_letter_with_the_numbers(store: StoreKind) {
    let sagas = Sagas::new(store);
    let _runner = sagas.here.runner(&[]);
    // A string has two quotes.
    let mut cases = vec![
        (
            json!([{"step": "a", "bytes": 262_142, "times": 4}]),
            "expected at most 1048576",
        ),
        (
            json!([{"step": "a", "bytes": 262_143, "catch": []}]),
            "262145 bytes",
        ),
        (
            json!([{"call": "a", "children": vec![json!({}); 101]}]),
            "101 children: expected at most 100",
        ),
        (json!([{"sleep": "a".repeat(101)}]), "1 to 100 bytes"),
        (json!([{"sleep": "a", "ms": u64::MAX}]), "at most 100 years"),
    ];
    let longest = (
        json!([{"step": "a", "times": 1_001}]),
        "1001 steps: expected at most 1000",
    );
    cases.extend(small_or_full(None, Some(longest)));
    both_refuse(&sagas, &cases);
    assert_eq!(sagas.steps("0").len(), 3);
}
