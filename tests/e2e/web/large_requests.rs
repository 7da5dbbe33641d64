//! Requests of 4 MiB in many shapes: each gets its status and a short answer, `/healthz` answers meanwhile, and the runner's
//! memory stays within the bounds of docs/reference/limits.md. With `--nocapture`, prints what each costs.

use std::fs;
use std::time::{Duration, Instant};

use super::dashboard::Browser;
use hourhand_harness::api::{ApiClient, ApiResponse, runner_with_api};
use hourhand_harness::hourhand::{Hourhand, Runner};
use hourhand_harness::test_store::{StoreKind, on_both_stores};

/// The largest body, in bytes.
const LIMIT: usize = 4 << 20;
/// What one request may add to the memory of a runner, and what all may add together, in MiB.
const ONE_MIB: f64 = 48.0;
const ALL_MIB: f64 = 384.0;

on_both_stores! { many_large_requests_at_once_are_stored_or_refused_in_bounded_memory }

/// Where a request has its bulk.
#[derive(Clone, Copy)]
enum In {
    Json(&'static str),
    Form(&'static str),
    Query(&'static str),
    Header(&'static str),
}

/// A name, the place, the text, and the statuses at a tenth of the limit and at the limit.
///
/// In the text, the part in `«»` repeats until the size is reached, and `№` in it is a running number.
type Shape = (&'static str, In, &'static str, [u16; 2]);

const JOBS: In = In::Json("/v1/jobs");
const SCHEDULES: In = In::Json("/v1/schedules");
const SHAPES: &[Shape] = &[
    (
        "meta keys",
        JOBS,
        r#"{"kind":"a","meta":{«"№":"",»"z":""}}"#,
        [400, 400],
    ),
    (
        "long meta key",
        JOBS,
        r#"{"kind":"a","meta":{"«k»":7}}"#,
        [400, 400],
    ),
    ("unknown keys", JOBS, r#"{«"№":0,»"kind":"a"}"#, [400, 400]),
    (
        "deep nesting",
        JOBS,
        r#"{"kind":"a","payload":«[»"#,
        [400, 400],
    ),
    ("tiny items", JOBS, "[«0,»0]", [400, 400]),
    ("text of controls", JOBS, "[\"«\u{7f}»\"]", [400, 400]),
    (
        "tiny jobs",
        JOBS,
        r#"[«{"kind":"a"},»{"kind":"a"}]"#,
        [400, 400],
    ),
    (
        "tiny values",
        JOBS,
        r#"{"kind":"a","payload":[«0,»0]}"#,
        [201, 400],
    ),
    ("white space", JOBS, r#"{"kind":"a"« »}"#, [201, 201]),
    (
        "base64",
        JOBS,
        r#"{"kind":"a","payload_base64":"«AAAA»"}"#,
        [201, 400],
    ),
    ("kind", JOBS, r#"{"kind":"«a»"}"#, [400, 400]),
    (
        "id of escapes",
        JOBS,
        r#"{"kind":"a","id":"«\u0001»"}"#,
        [400, 400],
    ),
    (
        "priority of controls",
        JOBS,
        "{\"kind\":\"a\",\"priority\":\"«\u{7f}»\"}",
        [400, 400],
    ),
    ("delay", JOBS, r#"{"kind":"a","delay":"«1s»"}"#, [400, 400]),
    ("at", JOBS, r#"{"kind":"a","at":"«9»"}"#, [400, 400]),
    (
        "number",
        JOBS,
        r#"{"kind":"a","max_attempts":«9»}"#,
        [400, 400],
    ),
    (
        "ordering key",
        JOBS,
        r#"{"kind":"a","ordering_key":"«k»"}"#,
        [400, 400],
    ),
    (
        "traceparent of controls",
        JOBS,
        "{\"kind\":\"a\",\"traceparent\":\"«\u{7f}»\"}",
        [400, 400],
    ),
    (
        "edit",
        In::Json("/v1/jobs/edited/edit"),
        r#"{"payload":[«0,»0]}"#,
        [200, 400],
    ),
    (
        "tz",
        SCHEDULES,
        r#"{"name":"s","kind":"a","cron":"0 2 * * *","tz":"«Europe»"}"#,
        [400, 400],
    ),
    (
        "cron",
        SCHEDULES,
        r#"{"name":"s","kind":"a","cron":"«1,»1 * * * *"}"#,
        [400, 400],
    ),
    (
        "cron fields",
        SCHEDULES,
        r#"{"name":"s","kind":"a","cron":"«* »"}"#,
        [400, 400],
    ),
    (
        "jitter",
        SCHEDULES,
        r#"{"name":"s","kind":"a","cron":"0 2 * * *","jitter":"«1s»"}"#,
        [400, 400],
    ),
    (
        "tiny values",
        SCHEDULES,
        r#"{"name":"s","kind":"a","cron":"0 2 * * *","payload":[«0,»0]}"#,
        [400, 400],
    ),
    ("unknown key", SCHEDULES, r#"{"«k»":0}"#, [400, 400]),
    ("text of controls", SCHEDULES, "\"«\u{7f}»\"", [400, 400]),
    ("fields", In::Form("/jobs"), "action=delete«&a»", [400, 400]),
    (
        "empty fields",
        In::Form("/jobs"),
        "action=none«&»",
        [200, 200],
    ),
    (
        "jobs",
        In::Form("/jobs"),
        "action=delete«&job=a/№»",
        [400, 400],
    ),
    (
        "group of escapes",
        In::Form("/dead"),
        "action=delete&group=«%01»",
        [400, 400],
    ),
    (
        "payload",
        In::Form("/job?queue=a&id=edited"),
        "action=save&payload=«%0D%0A+»",
        [303, 400],
    ),
    ("token", In::Form("/sign-in"), "token=«x»", [400, 400]),
    ("parameters", In::Query("/v1/jobs"), "«a№=1&»", [400, 400]),
    ("parameters", In::Query("/jobs"), "«kind=a&»", [400, 400]),
    ("since", In::Query("/v1/jobs"), "since=«1s»", [400, 400]),
    (
        "token",
        In::Header("Authorization"),
        "Bearer hh_«a_»",
        [401, 401],
    ),
];

/// The text of a shape with at most `size` bytes.
fn filled(text: &str, size: usize) -> String {
    let (start, (part, end)) = text
        .split_once('«')
        .and_then(|(start, rest)| Some((start, rest.split_once('»')?)))
        .expect("a part");
    let times = (size - start.len() - end.len()) / part.replace('№', "000000").len();
    let middle = match part.split_once('№') {
        Some((before, after)) => (0..times)
            .map(|n| format!("{before}{n:06}{after}"))
            .collect(),
        None => part.repeat(times),
    };
    [start, &middle, end].concat()
}

/// A runner, with its memory before the large requests.
struct Measured {
    runner: Runner,
    api: ApiClient,
    idle_mib: f64,
}

impl Measured {
    fn start(here: &Hourhand) -> Self {
        let (runner, api) = runner_with_api(here, &[]);
        assert_eq!(
            api.post("/v1/jobs", r#"{"kind":"a","id":"edited","delay":"1h"}"#)
                .status,
            201
        );
        Self {
            idle_mib: runner.memory_mib("VmRSS:"),
            runner,
            api,
        }
    }

    /// Asks for `/healthz` until `work` is done, and prints the costs. Returns the result, and the peak of the runner's memory
    /// above its start. That includes what the allocator has kept of earlier requests.
    #[allow(
        clippy::disallowed_methods,
        clippy::print_stdout,
        reason = "a measurement's own clock and figures"
    )]
    fn during<T: Send>(&self, name: &str, work: impl FnOnce() -> T + Send) -> (T, f64) {
        // Resets the peak, where the kernel can.
        let _ = fs::write(format!("/proc/{}/clear_refs", self.runner.child.id()), "5");
        let (cpu, mut longest) = (self.runner.cpu(), Duration::ZERO);
        let nobody = ApiClient {
            token: None,
            ..self.api.clone()
        };
        let result = std::thread::scope(|scope| {
            let work = scope.spawn(work);
            loop {
                let asked = Instant::now();
                assert_eq!(nobody.get("/healthz").status, 200, "{name}");
                longest = longest.max(asked.elapsed());
                std::thread::sleep(Duration::from_millis(20));
                if work.is_finished() {
                    break work.join().expect("an answer");
                }
            }
        });
        let (cpu, mib) = (
            self.runner.cpu() - cpu,
            self.runner.memory_mib("VmHWM:") - self.idle_mib,
        );
        println!(
            "{name:58} CPU {:4} ms, /healthz {:4} ms, memory +{mib:.0} MiB",
            cpu.as_millis(),
            longest.as_millis()
        );
        (result, mib)
    }
}

#[test]
fn a_request_of_any_shape_gets_a_short_answer_in_bounded_memory() {
    for (column, size) in [LIMIT / 10, LIMIT].into_iter().enumerate() {
        let store = StoreKind::Sqlite.start();
        let here = Hourhand::patient(&store.url(), &[]);
        let measured = Measured::start(&here);
        let (api, browser) = (&measured.api, Browser::sign_in(&measured.api));
        let cookie = ("Cookie", browser.cookie.as_str());
        for (name, place, text, statuses) in SHAPES {
            let (In::Json(target) | In::Form(target) | In::Query(target) | In::Header(target)) =
                *place;
            // A form needs room for its hidden fields, and a head has at most 64 KiB.
            let size = match place {
                In::Json(_) => size,
                In::Form(_) => size - 1_000,
                In::Query(_) | In::Header(_) => size / 70,
            };
            let (text, name) = (
                filled(text, size),
                format!("{size:7} bytes, {target}: {name}"),
            );
            let page = if matches!(place, In::Form(_)) {
                browser.get(target).text
            } else {
                String::new()
            };
            let (answer, mib) = measured.during(&name, || match place {
                In::Json(_) => api.post(target, &text),
                In::Form(_) => browser.submit_from(&page, target, &text, &[]),
                In::Query(_) => api.send("GET", &format!("{target}?{text}"), &[cookie], None),
                In::Header(_) => api.send("GET", "/v1/jobs", &[(target, &text)], None),
            });
            let ApiResponse { status, text, .. } = answer;
            assert!(
                status < 400 || text.len() < 8_000,
                "{name}: an answer of {} bytes",
                text.len()
            );
            assert_eq!(status, statuses[column], "{name}: {text}");
            assert!(mib <= ONE_MIB, "{name}: {mib:.0} MiB");
        }
        let long = "x".repeat(66_000);
        assert_eq!(
            api.send("GET", "/healthz", &[("Accept", &long)], None)
                .status,
            431
        );
    }
}

fn many_large_requests_at_once_are_stored_or_refused_in_bounded_memory(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let measured = Measured::start(&here);
    // A job that is all payload has the most copies: in the body, in the job, and on its way to the store.
    let job = filled(r#"{"kind":"a","payload":"«x»"}"#, LIMIT / 4);
    let (statuses, mib) = measured.during(&format!("{on:?}: 80 jobs of 1 MiB at once"), || {
        std::thread::scope(|scope| {
            let all: Vec<_> = (0..80)
                .map(|_| scope.spawn(|| measured.api.post("/v1/jobs", &job).status))
                .collect();
            all.into_iter()
                .map(|one| one.join().expect("an answer"))
                .collect::<Vec<_>>()
        })
    });
    // On a slow machine, bodies or the store may time out.
    assert!(
        statuses
            .iter()
            .all(|status| [201, 202, 408, 503].contains(status)),
        "{statuses:?}"
    );
    assert!(mib <= ALL_MIB, "{mib:.0} MiB");
}
