//! Runs in `handler test` and `handler run`, in replays, and beside a candidate.

use std::fs;

use serde_json::{Value, json};

use super::{Sagas, event, saga};
use crate::handlers::canaries::with_candidates;
use hourhand_harness::guests::guest;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::database::{DatabaseKind, on_each_database};
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

mod databases {
    use super::*;

    on_each_database!(later_steps_see_earlier_writes_and_a_caught_step_is_undone);
}

on_both_stores!(a_replay_names_its_step_and_hides_values_of_earlier_ones);

const MODULE: &str = "handlers/saga.wasm";

fn project(access: &str) -> Hourhand {
    let here = Hourhand::new("sqlite://store.db", &["saga"]);
    here.manifest(
        "saga",
        &format!("allow.enqueue = ['*']\nallow.sql.shop = '{access}'"),
    );
    here
}

/// The answer of a command that may fail.
fn answer(here: &Hourhand, args: &[&str]) -> Value {
    let out = here.run(&[args, &["--json"]].concat());
    serde_json::from_slice(&out.stdout).unwrap_or_else(|_| panic!("{out:?}"))
}

fn tried(here: &Hourhand, actions: &Value, flags: &[&str]) -> Value {
    let payload = actions.to_string();
    answer(
        here,
        &[
            &[
                "handler",
                "run",
                MODULE,
                "--kind",
                "saga",
                "--payload",
                &payload,
            ],
            flags,
        ]
        .concat(),
    )
}

fn life() -> Value {
    json!([
        {"step": "reserve", "value": 7, "enqueue": {}},
        {"sleep": "cool off", "ms": 86_400_000},
        {"wait": "paid"},
        {"wait": "rated", "ms": 60_000},
        {"call": "labels", "children": [{}, {}]},
        {"step": "ship", "enqueue": {"kind": "never"}, "fail": 9, "catch": [{"step": "undo", "enqueue": {}}]},
    ])
}

#[test]
fn a_case_runs_a_whole_life_and_expects_its_steps() {
    let here = project("write");
    let case = here.handlers().join("fixtures/life.toml");
    fs::create_dir(case.parent().unwrap()).unwrap();
    let given = "[events]\npaid = { cents = 990 }\npayed = 1\n[calls]\nlabels = [{ result = 1 }, { error = 'no' }]";
    fs::write(
        &case,
        format!("kind = 'saga'\npayload_text = '{}'\n{given}", life()),
    )
    .unwrap();
    let (code, text) = here.code_and_output(&["handler", "test", MODULE, "--bless"]);
    assert!(
        code == Some(0) && text.contains("warning: life: no wait took the event \"payed\""),
        "{text}"
    );
    let blessed = fs::read_to_string(&case).unwrap();
    let steps = r#"steps = [
    'step "reserve"',
    'sleep "cool off" 1d',
    'wait for "paid" 1h',
    'wait for "rated" 1m: timed out',
    'call "labels" 1h',
    'step "ship": failed',
    'step "undo"',
]"#;
    let values = r#"[7,null,{"cents":990},null,[{"result":1},{"error":"no"}],{"failed":"as it was told"},null]"#;
    assert!(
        blessed.contains(steps) && blessed.contains(values),
        "{blessed}"
    );

    fs::write(&case, blessed.replace(" 1d'", " 2d'")).unwrap();
    let ran = answer(&here, &["handler", "test", MODULE])["cases"][0].take();
    assert!(
        ran["differences"][0]["what"] == "steps" && ran["differences"][1].is_null(),
        "{ran}"
    );
    let jobs = ran["run"]["enqueued"].as_array().unwrap();
    assert!(jobs.len() == 4 && jobs[0]["id"] != jobs[3]["id"], "{ran}");
}

#[test]
fn handler_run_takes_events_and_prints_the_steps() {
    let (here, life) = (project("write"), life().to_string());
    for (flags, code, part) in [
        (
            &["--event", "paid=null"][..],
            0,
            r#"wait for "paid" 1h = true"#,
        ),
        (
            &["--call", r#"labels=[{"result":1}]"#],
            0,
            r#"1h = [{"result":1},{"error":"timed out"#,
        ),
        (
            &["--call", r#"label=[{"result":1}]"#],
            0,
            r#"no child took 1 of the answers "label""#,
        ),
        (&["--event", "paid={"], 2, r#"JSON of "paid""#),
        (&["--call", "a=[]", "--call", "a=[]"], 2, "twice"),
        (
            &["--event", "paid=1", "--event", "paid=2"],
            0,
            r#"no wait took the event "paid""#,
        ),
        (&["--event", "a@b=1"], 2, "expected no @"),
    ] {
        let args = [
            &[
                "handler",
                "run",
                MODULE,
                "--kind",
                "saga",
                "--payload",
                &life,
            ],
            flags,
        ]
        .concat();
        let (got, text) = here.code_and_output(&args);
        assert!(
            got == Some(code) && text.contains(part),
            "{flags:?}: {text}"
        );
    }
    let run = tried(
        &here,
        &json!([{"step": "a", "enqueue": {}}, {"step": "b", "fail": 1}, {"step": "c"}]),
        &[],
    );
    assert!(
        run["outcome"] == "retry" && run["error"]["message"] == "step \"b\": as it was told",
        "{run}"
    );
    assert!(
        run["enqueued"][0]["kind"] == "errand" && run["steps"][2].is_null(),
        "{run}"
    );
    let run = tried(&here, &json!([{"step": "a"}, {"sql": "select 1"}]), &[]);
    assert!(
        run["outcome"] == "dead" && run["error"].to_string().contains("outside a step"),
        "{run}"
    );
}

fn later_steps_see_earlier_writes_and_a_caught_step_is_undone(kind: DatabaseKind) {
    let db = kind.start();
    db.sql("create table seats (n integer primary key)");
    // A step fails if it is told to, or if its seat is taken.
    let seats = [
        (1, true),
        (1, false),
        (2, false),
        (2, false),
        (3, true),
        (3, false),
        (2, false),
    ];
    let steps = seats.map(|(n, fails)| {
        json!({"step": "take", "sql": format!("insert into seats values ({n})"), "fail_for_good": fails, "catch": []})
    });
    for (access, expected) in [("write", "x..xx.x"), ("autocommit", "xx.xxxx")] {
        let run = tried(
            &project(access),
            &json!(steps),
            &["--database", &format!("shop={}", db.url())],
        );
        let steps = run["steps"].as_array().unwrap().iter();
        let failed: String = steps
            .map(|step| if step["error"].is_null() { '.' } else { 'x' })
            .collect();
        assert!(
            failed == expected && run["outcome"] == "completed",
            "{access}: {run}"
        );
        assert_eq!(db.number("select count(*) from seats"), 0);
    }
}

fn a_replay_names_its_step_and_hides_values_of_earlier_ones(on: StoreKind) {
    let sagas = Sagas::new(on);
    let here = &sagas.here;
    sagas.manifest("record = 'failures'\nrecord_without = ['/card']");
    let _runner = here.runner(&[]);
    let actions = json!([
        {"step": "load", "value": {"card": "4111_step"}, "fail": 2},
        {"wait": "paid"},
        {"call": "ask", "children": [{"payload": {"card": "4111_child"}}]},
        {"sleep": "new", "ms": 5, "if_env": "FIX"},
        {"step": "ship", "log": "4111_step 4111_event 4111_child", "fail_for_good": true},
    ]);
    sagas.enqueue(&[
        saga("r", actions),
        event("r", "paid", json!({"card": "4111_event"})),
    ]);
    sagas.failure("r");
    let logs = here.ok(&["job", "logs", "r"]);
    assert!(logs.contains("(hidden) (hidden) (hidden)"), "{logs}");
    let place = hourhand_store::JobRef {
        queue: "saga".parse().unwrap(),
        id: "r".parse().unwrap(),
    };
    let read = async {
        sagas
            .store
            .open()
            .journal(&place, None)
            .await
            .unwrap()
            .unwrap()
    };
    let journal = tokio::runtime::Runtime::new()
        .unwrap()
        .block_on(read)
        .journal;
    let journal = String::from_utf8_lossy(&journal);
    assert!(
        journal.contains("/card of a step") && !journal.contains("4111_"),
        "{journal}"
    );

    let text = here.ok(&["job", "replay", "r"]);
    assert!(
        text.starts_with("attempt 1 of r") && text.contains("step 4    step \"ship\""),
        "{text}"
    );
    assert!(!text.contains("4111_"), "{text}");
    let earlier = here.json(&["job", "replay", "r", "--attempt", "2"]);
    assert!(
        earlier["step"] == 1 && earlier["recorded"]["step"] == "step \"load\"",
        "{earlier}"
    );

    fs::copy(guest("saga"), here.dir.path().join("saga.wasm")).unwrap();
    fs::write(here.dir.path().join("saga.toml"), "allow.env.FIX = '1'").unwrap();
    let fixed = answer(here, &["job", "replay", "r", "--handler", "saga.wasm"]);
    assert_eq!(
        fixed["difference"],
        "step: step \"ship\", then sleep \"new\" of 5 ms"
    );
}

/// The fixture as another version. The declaration keeps its length, and so the module stays valid.
fn version(has_steps: bool, mark: u8) -> Vec<u8> {
    const DECLARED: &[u8] = br#","steps":true"#;
    let mut module = fs::read(guest("saga")).unwrap();
    while let Some(at) = module
        .windows(DECLARED.len())
        .position(|it| !has_steps && it == DECLARED)
    {
        module[at..at + DECLARED.len()].fill(b' ');
    }
    [module, vec![0, 2, 1, mark]].concat()
}

/// The shadow's counts once it has compared all `attempts` of a job. The candidate has the variable `NEXT`.
fn shadow(has_steps: [bool; 2], actions: Value, attempts: u64) -> Value {
    let sagas = Sagas::new(StoreKind::Sqlite);
    let here = &sagas.here;
    fs::write(
        here.handlers().join("saga.wasm"),
        version(has_steps[0], b'a'),
    )
    .unwrap();
    fs::write(
        here.handlers().join("saga.next.wasm"),
        version(has_steps[1], b'b'),
    )
    .unwrap();
    here.manifest("saga.next", "allow.enqueue = ['*']\nallow.env.NEXT = '1'");
    let first = with_candidates(here, here.runner(&[]));
    here.ok(&["handler", "canary", "saga", "--shadow"]);
    // A new runner has read the canary before its first job.
    drop(first);
    let _runner = with_candidates(here, here.runner(&[]));
    sagas.enqueue(&[saga("r", actions)]);
    sagas.result("r");
    eventually("all attempts are compared", || {
        Some(here.json(&["handler", "canary", "saga"])["shadow"].take())
            .filter(|it| it["compared"] == attempts)
    })
}

#[test]
fn a_shadow_differs_only_in_the_step_that_has_changed() {
    let actions = json!([
        {"step": "a", "value": "{key}", "enqueue": {}},
        {"call": "b", "children": [{"payload": 1}, {"payload": [{"fail_for_good": true}]}]},
        {"sleep": "c", "ms": 1, "unless_env": "NEXT"},
        {"sleep": "c", "ms": 2, "if_env": "NEXT"},
    ]);
    // The canary is that of the module, so the three errands count too.
    let shadow = shadow([true, true], actions, 7);
    let difference = "step: sleep \"c\" of 1 ms, then sleep \"c\" of 2 ms";
    assert!(
        shadow["different"] == 1 && shadow["examples"][0]["difference"] == difference,
        "{shadow}"
    );
}

#[test]
fn a_shadow_that_gains_steps_differs_by_its_first() {
    let shadow = shadow(
        [false, true],
        json!([{"unless_env": "NEXT"}, {"step": "a", "if_env": "NEXT"}]),
        1,
    );
    assert_eq!(
        shadow["examples"][0]["difference"], "step: none (completed), then step \"a\"",
        "{shadow}"
    );
}

#[test]
fn a_shadow_that_loses_its_steps_differs_despite_the_same_result() {
    let shadow = shadow(
        [true, false],
        json!([{"if_env": "NEXT"}, {"step": "a", "unless_env": "NEXT"}]),
        2,
    );
    assert_eq!(shadow["different"], 2, "{shadow}");
}

#[test]
fn a_case_gives_a_list_of_events_in_order() {
    let here = project("write");
    let case = here.handlers().join("fixtures/events.toml");
    fs::create_dir(case.parent().unwrap()).unwrap();
    let actions = json!([{"wait": "a", "or": ["b"]}, {"wait": "b"}, {"wait": "a"}]);
    let events = "events = [{ b = 1 }, { a = 2 }, { b = 3 }]";
    let text = format!("kind = 'saga'\npayload_text = '{actions}'\n{events}");
    fs::write(&case, text).unwrap();

    here.ok(&["handler", "test", MODULE, "--bless"]);
    let blessed = fs::read_to_string(&case).unwrap();
    let values = r#"result = [{ name = "b", payload = 1 }, 3, 2]"#;
    assert!(blessed.contains(values), "{blessed}");
}
