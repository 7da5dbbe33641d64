//! A JavaScript job finishes what its handler has started, or says why not.

use std::fs;
use std::sync::Barrier;
use std::time::Duration;

use serde_json::json;

use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::inputs::languages::build;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::StoreKind;

const LONG: Duration = Duration::from_secs(180);

/// The kind, its end, the requests that are answered, and a part of its log or its error.
const CASES: &[(&str, &str, usize, &str)] = &[
    ("together", "completed", 1_000, ""),
    ("beside_timers", "completed", 1_000, ""),
    ("large", "completed", 5, ""),
    (
        "not_awaited",
        "completed",
        40,
        "the handler has returned, and the job finishes POST",
    ),
    ("aborted", "completed", 1, "raise `connections`"),
    ("lost_race", "completed", 1, ""),
    ("overtaken", "completed", 3, ""),
    ("hedged", "completed", 1, ""),
    ("left_interval", "completed", 0, "call clearInterval"),
    ("skipped_interval", "completed", 0, "call clearInterval"),
    (
        "lost_request",
        "completed",
        0,
        "the job's timeout is near, so it drops POST",
    ),
    (
        "forgotten_request",
        "dead",
        0,
        "the handler has returned, and the job's timeout is near",
    ),
    ("stalled_body", "completed", 0, ""),
    ("names", "completed", 0, ""),
    (
        "too_late",
        "dead",
        0,
        "a timer of 3600000 ms has work to do after the job's timeout",
    ),
    ("never_settles", "dead", 0, "a promise that never settles"),
    (
        "rejected_late",
        "dead",
        1,
        "RangeError: after the return\n    at afterwards (event_loop.ts:",
    ),
    ("failed", "dead", 0, "the attempt ends, and drops POST"),
    (
        "too_many",
        "dead",
        1_000,
        "at most 1000 requests (`requests` in [allow.http_limits])",
    ),
];

#[test]
fn a_job_ends_after_its_requests_and_timers() {
    let dir = super::copies(&["event_loop.ts"]);
    let module = build(&dir.path().join("event_loop.ts")).unwrap_or_else(|error| panic!("{error}"));
    let both = Barrier::new(2);
    let web = MockHttpServer::start(move |seen| {
        if seen.body == b"late" || seen.body == b"last" {
            both.wait();
        }
        match seen.target.ends_with("/silent") {
            true => MockReply::Stall(Vec::new()),
            false => MockReply::Plain(200, Vec::new(), seen.body.clone()),
        }
    });
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::new(&store.url(), &[]);
    here.settings("[ceiling]\nprivate = ['127.0.0.0/8']");
    fs::copy(module, here.dir.path().join("handlers/event_loop.wasm")).expect("copy the module");
    let allow = format!(
        "http = ['{}']\nhttp_limits = {{ requests = 1000, timeout = '3m' }}",
        web.url("")
    );
    here.manifest(
        "event_loop",
        &format!("timeout = '3m'\nrecord = 'all'\n[allow]\n{allow}"),
    );
    let _runner = here.runner(&[]);

    let answered = |kind: &str| {
        web.requests()
            .iter()
            .filter(|seen| seen.target[1..] == *kind)
            .count()
    };
    for &(kind, state, requests, part) in CASES {
        let url = json!(web.url(&format!("/{kind}"))).to_string();
        here.ok(&["enqueue", kind, &url, "--id", kind, "--max-attempts", "1"]);
        let job = here.job_in_within(kind, state, LONG);
        let said = format!("{job}\n{}", here.ok(&["job", "logs", kind]));
        assert!(
            said.contains(part) && (state == "dead" || job["result"] == "true"),
            "{said}"
        );
        assert_eq!(answered(kind), requests, "{said}");
    }

    for kind in ["lost_race", "overtaken", "not_awaited", "aborted"] {
        assert!(
            here.ok(&["job", "replay", kind])
                .contains("both did the same")
        );
    }
    assert_eq!(answered("lost_race"), 1);
    // A handler that sends its requests in another order doesn't wait for the recorded winner's number.
    here.manifest(
        "event_loop",
        &format!("[allow]\n{allow}\nenv = {{ SWAPPED = '1' }}"),
    );
    here.ok(&[
        "job",
        "replay",
        "hedged",
        "--handler",
        "handlers/event_loop.wasm",
    ]);
}
