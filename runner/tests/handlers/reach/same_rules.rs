//! The SDK's `TestHost` refuses the same jobs and state as a runner: one handler runs each case as a module in the
//! sandbox, and natively.

use std::sync::Arc;

use hourhand_core::clock::wall_ms;
use hourhand_core::job::{DELAY_MS_MAX, facts};
use hourhand_core::names::Name;
use hourhand_sandbox::JobLog;
use hourhand_sandbox::grants::{EnqueueGrant, Grants, StateGrant};
use hourhand_sdk::testing::TestHost;
use hourhand_test_guests::returned_json;
use serde_json::{Value, json};

#[allow(dead_code, reason = "a module has more than its handler")]
#[path = "../../../../guest-examples/fixtures/reach/src/lib.rs"]
mod native;

/// Values that both find.
const FOUND: [(&str, &str); 9] = [
    ("max", "9223372036854775807"),
    ("min10", "-10"),
    ("zeros", "007"),
    ("plus", "+5"),
    ("twenty digits", "00000000000000000001"),
    ("fraction", "1.0"),
    ("space", " 1"),
    ("minus", "-"),
    ("empty", ""),
];

/// The metadata of the running job.
const INHERITED: (&str, &str) = (facts::META_SCHEDULE, "nightly");

/// Steps, and what both say to the last of them: a part of the refusal, which begins with its kind; `None` when it is
/// taken.
type Case = (Vec<Value>, Option<&'static str>);

fn one(step: Value, refusal: Option<&'static str>) -> Case {
    (vec![step], refusal)
}

/// Everything that a manifest can grant.
fn all_granted() -> Grants {
    let bucket = Name::new("shop").expect("a name");
    Grants {
        enqueue: Some(EnqueueGrant {
            kinds: vec!["*".to_owned()],
            jobs_max: u32::MAX,
            depth_max: 100,
        }),
        state: Some(StateGrant {
            bucket,
            entries_max: u64::MAX,
            bytes_max: u64::MAX,
        }),
        ..Grants::default()
    }
}

#[track_caller]
fn both_say_the_same(cases: Vec<Case>) {
    let mut fixture = super::fixture(&FOUND);
    fixture.grants = all_granted();
    fixture.meta = vec![(INHERITED.0.to_owned(), INHERITED.1.to_owned())];
    let host = TestHost::new()
        .id("j1")
        .queue("q1")
        .meta(INHERITED.0, INHERITED.1);
    let found = FOUND.iter().fold(host, |host, (key, value)| {
        host.state_bytes(*key, value.as_bytes())
    });
    for (steps, refusal) in cases {
        let script = json!({"steps": steps});
        fixture.log = Arc::new(JobLog::new(1 << 20));
        let outcome = fixture.run(&script).outcome;
        let in_sandbox: Vec<Value> =
            serde_json::from_value(returned_json(&outcome, &fixture.log.text())).unwrap();
        let natively: Vec<Value> = found.run::<native::reach>(script.to_string()).result();
        let case: String = script.to_string().chars().take(300).collect();
        for answers in [&in_sandbox, &natively] {
            let last = answers.last().expect("a step");
            let said = last.as_str().filter(|_| is_refusal(last));
            match refusal {
                Some(part) => {
                    let (kind, words) = part.split_once(": ").expect("a kind and words");
                    let said = said.unwrap_or_else(|| panic!("{case}: taken"));
                    assert!(
                        said.starts_with(kind) && said.contains(words),
                        "{case}: {said}"
                    );
                }
                None => assert_eq!(said, None, "{case}"),
            }
        }
        let comparable = |answers: Vec<Value>| {
            answers
                .into_iter()
                .map(without_texts_and_ids)
                .collect::<Vec<_>>()
        };
        assert_eq!(comparable(in_sandbox), comparable(natively), "{case}");
    }
}

fn is_refusal(answer: &Value) -> bool {
    let kinds = ["Denied(", "Limit(", "Invalid(", "Unavailable("];
    answer
        .as_str()
        .is_some_and(|text| kinds.iter().any(|kind| text.starts_with(kind)))
}

/// Made ids differ, and so may the texts of refusals: their kinds and the number of jobs remain.
fn without_texts_and_ids(answer: Value) -> Value {
    match &answer {
        Value::String(text) if is_refusal(&answer) => json!(text.split('(').next()),
        Value::Array(ids) => json!(ids.len()),
        _ => answer,
    }
}

/// A job with these keys.
fn job(keys: Value) -> Value {
    let mut step = json!({"do": "enqueue", "kind": "part"});
    step.as_object_mut()
        .expect("an object")
        .extend(keys.as_object().expect("an object").clone());
    step
}

#[test]
fn names_and_ids_are_refused_alike() {
    const NAME: Option<&str> = Some("Invalid: invalid name");
    const ID: Option<&str> = Some("Invalid: invalid id");
    both_say_the_same(vec![
        one(job(json!({"kind": "k".repeat(128)})), None),
        one(job(json!({"kind": "k".repeat(129)})), NAME),
        one(job(json!({"kind": ""})), NAME),
        one(job(json!({"kind": "a b"})), NAME),
        one(job(json!({"kind": "-a"})), NAME),
        one(job(json!({"kind": "\u{e9}"})), NAME),
        one(
            job(json!({"kind": "a.-"})),
            Some("Invalid: no kind ends with .-"),
        ),
        one(job(json!({"queue": "_a.b-c"})), None),
        one(job(json!({"queue": ""})), NAME),
        one(job(json!({"queue": ".a"})), NAME),
        one(job(json!({"id": "\u{e9}".repeat(100)})), None),
        one(job(json!({"id": "\u{e9}".repeat(101)})), ID),
        one(job(json!({"id": ""})), ID),
        one(job(json!({"id": "a\tb"})), ID),
        one(job(json!({"id": "a "})), ID),
    ]);
}

#[test]
fn times_and_attempts_of_jobs_are_refused_alike() {
    const DAY_MS: u64 = 86_400_000;
    let century = wall_ms() + DELAY_MS_MAX;
    both_say_the_same(vec![
        one(job(json!({"delay_ms": DELAY_MS_MAX})), None),
        one(
            job(json!({"delay_ms": DELAY_MS_MAX + 1})),
            Some("Invalid: at most 100 years"),
        ),
        one(job(json!({"at_ms": 0})), None),
        one(job(json!({"at_ms": century - 2 * DAY_MS})), None),
        one(
            job(json!({"at_ms": century})),
            Some("Invalid: 100 years ahead"),
        ),
        one(job(json!({"max_attempts": 1_000})), None),
        one(
            job(json!({"max_attempts": 1_001})),
            Some("Invalid: max_attempts"),
        ),
        one(
            job(json!({"max_attempts": 0})),
            Some("Invalid: max_attempts"),
        ),
        one(job(json!({"timeout_ms": DAY_MS})), None),
        one(
            job(json!({"timeout_ms": DAY_MS + 1})),
            Some("Invalid: timeout"),
        ),
        one(job(json!({"timeout_ms": 0})), Some("Invalid: timeout")),
    ]);
}

#[test]
fn sizes_and_numbers_of_jobs_are_refused_alike() {
    let payload = |bytes: usize| job(json!({"text": "x".repeat(bytes)}));
    let mib = payload(1 << 20);
    // The runner adds 35 bytes: `hourhand.depth`, `1`, `hourhand.parent` and `q1/j1`.
    let meta = |key: &str, bytes: usize| job(json!({"meta": [[key, "x".repeat(bytes)]]}));
    let lanes: Vec<Value> = (0..64)
        .map(|n| job(json!({"kind": format!("k{n}")})))
        .collect();
    let with = |steps: &[Value], last: Value| [steps, &[last]].concat();
    both_say_the_same(vec![
        one(mib.clone(), None),
        one(
            payload((1 << 20) + 1),
            Some("Invalid: payload of 1048577 bytes"),
        ),
        one(payload((4 << 20) + 1), Some("Limit: 4194304")),
        (vec![mib.clone(); 4], None),
        (with(&vec![mib; 4], payload(1)), Some("Limit: 4194304")),
        one(meta("k", 4_096 - 35 - 1), None),
        one(meta("k", 4_096 - 35), Some("Invalid: meta of 4097 bytes")),
        one(meta("hourhand.parent", 5_000), None),
        one(meta("", 1), Some("Invalid: empty meta key")),
        one(job(json!({"times": 2_000})), None),
        (
            with(&[job(json!({"times": 2_000}))], job(json!({}))),
            Some("Limit: at most 2000 jobs"),
        ),
        (with(&lanes, job(json!({"kind": "k0"}))), None),
        (
            with(&lanes, job(json!({"kind": "k0", "queue": "other"}))),
            Some("Limit: at most 64 queues and kinds"),
        ),
    ]);
}

/// Every key of the runner's table meets every value, so a new key fails here until the test host has it.
#[test]
fn reserved_metadata_is_refused_alike() {
    let long = [194, 195, 200, 201].map(|bytes| "x".repeat(bytes));
    let numbers = [DELAY_MS_MAX, DELAY_MS_MAX + 1, u64::MAX].map(|number| number.to_string());
    let words = [
        "", "0", "-1", "10m", "started", "ended", " a", "a\"b", "a\\b", "a\nb", "\u{e9}",
    ];
    let times = [
        "2026-12-25T02:00:00+01:00",
        "2028-02-29 23:59:60.5z",
        "20261225T0200-0330",
        "2026-12-25T02:00:00+01:00[Europe/Berlin]",
        "2026-12-25",
        "2026-12-25T02:00:00",
        "2100-02-29T00:00:00Z",
        "2026-13-01T00:00:00Z",
        "2026-1-1T00:00:00Z",
        "2026-12-25T24:00:00Z",
    ];
    let values: Vec<&str> = long
        .iter()
        .chain(&numbers)
        .map(String::as_str)
        .chain(words)
        .chain(times)
        .collect();
    let shown = facts::RESERVED_KEYS
        .iter()
        .filter(|fact| fact.access != facts::MetaKeyAccess::Hidden);
    let cases = shown
        .map(|fact| fact.key)
        .chain(["hourhand.batsh", "hourhand"])
        .map(|key| {
            let steps = values
                .iter()
                .map(|value| job(json!({"text": "", "meta": [[key, value]]})));
            (steps.chain([job(json!({}))]).collect(), None)
        });
    both_say_the_same(cases.collect());
}

#[test]
fn keys_and_batches_of_jobs_are_refused_alike() {
    let (ordering, after) = (
        [facts::META_ORDERING_KEY, "a"],
        [facts::META_AFTER_BATCH, "a"],
    );
    let meta = |meta: Value| job(json!({"text": "", "meta": meta}));
    both_say_the_same(vec![
        one(meta(json!([INHERITED])), None),
        one(
            meta(json!([[INHERITED.0, "other"]])),
            Some("Invalid: hourhand.schedule: only Hourhand sets"),
        ),
        one(
            meta(json!([["hourhand.batsh", "a"]])),
            Some("Invalid: are reserved"),
        ),
        one(
            meta(json!([[facts::META_EXPIRES, "10m"]])),
            Some("Invalid: expires_in: expected milliseconds"),
        ),
        one(
            meta(json!([ordering, [facts::META_LIMIT_KEY, "a"]])),
            Some("Invalid: one of them"),
        ),
        one(
            meta(json!([ordering, ordering])),
            Some("Invalid: one of them"),
        ),
        one(meta(json!([after, [facts::META_BATCH, "b"]])), None),
        one(
            meta(json!([after, [facts::META_BATCH, "a"]])),
            Some("Invalid: after its own batch"),
        ),
        one(
            job(json!({"text": "x", "meta": [after]})),
            Some("Invalid: comes after a batch"),
        ),
        one(
            job(json!({"kind": "k".repeat(126), "meta": [ordering]})),
            None,
        ),
        one(
            job(json!({"kind": "k".repeat(127), "meta": [ordering]})),
            Some("Invalid: kind of 127 bytes"),
        ),
    ]);
}

#[test]
fn keys_and_values_of_state_are_refused_alike() {
    let get = |key: &str| json!({"do": "get", "key": key});
    // Two bytes are its quotation marks.
    let set =
        |key: &str, bytes: usize| json!({"do": "set", "key": key, "value": "x".repeat(bytes - 2)});
    let many = |count: usize| {
        (0..count)
            .map(|n| get(&format!("k{n}")))
            .collect::<Vec<_>>()
    };
    let full: Vec<Value> = (0..64).map(|n| set(&format!("k{n}"), 64 << 10)).collect();
    let with = |steps: &[Value], last: &[Value]| [steps, last].concat();
    both_say_the_same(vec![
        one(get(&"k".repeat(256)), None),
        one(get(&"k".repeat(257)), Some("Invalid: invalid state key")),
        one(get(""), Some("Invalid: invalid state key")),
        one(get("a\nb"), Some("Invalid: invalid state key")),
        one(set("", 70_000), Some("Limit: at most 65536")),
        one(set("a", 65_536), None),
        one(set("a", 65_537), Some("Limit: at most 65536")),
        (many(200), None),
        (many(201), Some("Limit: at most 200 entries")),
        (with(&many(200), &[set("k7", 9)]), None),
        (
            with(&many(200), &[json!({"do": "delete", "key": "other"})]),
            Some("Limit: at most 200 entries"),
        ),
        (full.clone(), None),
        (
            with(&full, &[set("other", 2)]),
            Some("Limit: 4194304 bytes of state"),
        ),
        (
            with(&full, &[get("max")]),
            Some("Limit: 4194304 bytes of state"),
        ),
        (
            with(&full, &[json!({"do": "increment", "key": "n", "by": 1})]),
            None,
        ),
        (
            with(
                &full,
                &[json!({"do": "delete", "key": "k0"}), set("other", 65_536)],
            ),
            None,
        ),
    ]);
}

#[test]
fn whole_numbers_of_state_are_refused_alike() {
    const NUMBER: Option<&str> = Some("Invalid: a whole number of 64 bits");
    const LARGE: Option<&str> = Some("Invalid: would not fit into 64 bits");
    let add = |key: &str, by: i64| json!({"do": "increment", "key": key, "by": by});
    let set = |key: &str, value: i64| json!({"do": "set", "key": key, "value": value});
    let mut cases: Vec<Case> = [
        "plus",
        "twenty digits",
        "fraction",
        "space",
        "minus",
        "empty",
    ]
    .map(|key| one(add(key, 1), NUMBER))
    .into();
    cases.extend([
        one(add("zeros", 1), None),
        one(add("none", i64::MIN), None),
        one(add("max", 1), LARGE),
        (vec![add("max", -1), add("max", 1)], None),
        // Together they are too much for the runner, which keeps the sum of what is added.
        (vec![add("min10", i64::MAX), add("min10", 5)], LARGE),
        (
            vec![set("min10", -10), add("min10", i64::MAX), add("min10", 5)],
            None,
        ),
        (
            vec![
                json!({"do": "delete", "key": "max"}),
                add("max", 1),
                add("max", 1),
            ],
            None,
        ),
        (
            vec![
                json!({"do": "set", "key": "max", "value": "x"}),
                add("max", 1),
            ],
            NUMBER,
        ),
    ]);
    both_say_the_same(cases);
}
