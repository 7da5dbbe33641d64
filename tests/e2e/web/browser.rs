//! The dashboard in a real browser: what people see.

use std::fs;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::{Value, json};

use hourhand_harness::api::{ApiClient, runner_with_api};
use hourhand_harness::browser::{ENTER, HeadlessBrowser, axe};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::StoreKind;
use hourhand_harness::waiting::eventually;

mod actions;

/// What it would be if a page took it for HTML.
const HOSTILE: &str =
    r#"<script>window.hit=1</script>"><img src=x onerror="window.hit=1">'</pre></textarea>"#;

#[track_caller]
fn enqueue(api: &ApiClient, jobs: &Value) {
    let answer = api.post("/v1/jobs", &jobs.to_string());
    assert_eq!(answer.status, 200, "{answer:?}");
}

/// The state of a job, or `gone`.
fn state(api: &ApiClient, path: &str) -> String {
    let answer = api.get(&format!("/v1/jobs/{path}"));
    if answer.status == 404 {
        "gone".to_owned()
    } else {
        answer.json()["state"].as_str().unwrap().to_owned()
    }
}

#[track_caller]
fn reaches(api: &ApiClient, id: &str, wanted: &str) {
    eventually(&format!("{id} is {wanted}"), || {
        (state(api, id) == wanted).then_some(())
    });
}

/// Opens a page with a list. A search has a time limit, which a busy machine can reach.
#[track_caller]
fn open_complete(browser: &HeadlessBrowser, path: &str) {
    browser.wait_until("the page is complete", || {
        browser.open(path);
        !browser.text("body").contains("Searched ")
    });
}

/// Looks at a page in light and dark, on phones, a tablet and a laptop: axe-core and the console find no fault, and nothing is
/// wider than the screen.
#[track_caller]
fn inspect(browser: &HeadlessBrowser, axe: &str, path: &str) {
    open_complete(browser, path);
    browser.run(axe, &[]);
    let mut faults = Vec::new();
    // The width changes the layout, and the scheme only the colours.
    let looks = [
        (360, "light"),
        (1280, "dark"),
        (360, "dark"),
        (1280, "light"),
    ];
    for (width, scheme) in looks.into_iter().take(small_or_full(2, 4)) {
        browser.emulate_screen(width, scheme);
        let options = json!({"resultTypes": ["violations"], "preload": false});
        let script = "return axe.run(document, arguments[0]).then((found) =>
            found.violations.flatMap((rule) => rule.nodes.map((node) => `${rule.id}: ${node.html} ${node.failureSummary}`)))";
        let found = browser.run(script, &[options]);
        let found = found.as_array().expect("a list").iter();
        faults.extend(found.map(|fault| format!("{path}, {width} px, {scheme}: {fault}")));
    }
    // Tables get wider while the times in them grow.
    let script = r"const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
        while (texts.nextNode()) {
            const text = texts.currentNode;
            if (text.parentElement.closest('td')) text.data = text.data.replace(/\b\d (?=(s|min|h)\b)/g, '59 ');
        }";
    browser.run(script, &[]);
    for width in [320, 360, 800, 1280] {
        browser.emulate_screen(width, "light");
        let script =
            "return document.documentElement.scrollWidth - document.documentElement.clientWidth";
        let beside = browser.run(script, &[]);
        if beside != 0 {
            faults.push(format!(
                "{path}, {width} px: {beside} px are beside the screen"
            ));
        }
    }
    faults.extend(
        browser
            .errors()
            .into_iter()
            .map(|error| format!("{path}, console: {error}")),
    );
    assert!(faults.is_empty(), "{}", faults.join("\n"));
}

#[test]
fn pages_show_an_empty_store_and_jobs_in_every_state() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom", "reach"]);
    fs::write(here.handlers().join("broken.wasm"), "no module").unwrap();
    let (_runner, api) = runner_with_api(&here, &["--name", "r1"]);
    let Some(browser) = HeadlessBrowser::start(&api) else {
        return;
    };
    let axe = axe();
    for (path, text) in [
        ("/", "broken doesn’t load"),
        ("/jobs", "No job matches"),
        ("/dead", "None: no job has failed for good"),
        ("/handlers", "broken on "),
    ] {
        inspect(&browser, &axe, path);
        browser.shows("main", text);
    }

    let boom = |id: &str, text: &str| json!({"kind": "boom", "id": id, "payload": {"msg": text}, "max_attempts": 1});
    enqueue(
        &api,
        &json!([
            boom("d1", "no route"),
            boom("d2", "no route"),
            boom("d3", "disk full")
        ]),
    );
    api.post("/v1/queues/held/pause", "");
    let steps = json!([{"do": "progress", "percent": 40, "message": "page 2 of 5"}, {"do": "until_cancelled", "nap_ms": 100}]);
    enqueue(
        &api,
        &json!([
            {"kind": "echo", "id": "done", "payload": {"list": [1, 2], "text": "é"}, "meta": {"customer": "Ada"}},
            {"kind": "echo", "id": "later", "delay": "1h"},
            {"kind": "echo", "id": "dropped", "delay": "1h"},
            {"kind": "echo", "id": "ready", "queue": "held"},
            {"kind": "missing", "id": "unserved"},
            {"kind": "reach", "id": "busy", "payload": {"steps": steps}},
        ]),
    );
    api.post("/v1/jobs/dropped/cancel", "");
    for (id, state) in [
        ("d1", "dead"),
        ("d2", "dead"),
        ("d3", "dead"),
        ("done", "completed"),
        ("busy", "running"),
    ] {
        reaches(&api, id, state);
    }
    browser.open("/");
    browser.shows("#now", "missing: 1 job late");
    for (path, texts) in [
        (
            "/",
            &[
                "missing: 1 job late",
                "broken doesn’t load",
                "held: 1 job waiting because it is paused",
            ][..],
        ),
        (
            "/jobs",
            &[
                "scheduled",
                "ready",
                "running",
                "dead",
                "completed",
                "cancelled",
            ],
        ),
        ("/jobs?q=Ada", &["Unfinished", "None.", "Finished", "done"]),
        ("/jobs?state=dead&all=retry", &["Retry 3 jobs?"]),
        ("/dead", &["3 dead letters", "no route", "disk full"]),
        ("/handlers", &["Not loaded", "broken on ", "echo", "boom"]),
        ("/events", &["Open alerts", "queue held paused"]),
        ("/runner?name=r1", &["Slots in use", "busy", "disk full"]),
        (
            "/job?queue=echo&id=done",
            &["completed", "customer: Ada", "2 items"],
        ),
        ("/job?queue=boom&id=d3", &["dead", "disk full"]),
        ("/job?queue=reach&id=busy", &["40 %", "page 2 of 5"]),
        ("/job?queue=missing&id=unserved", &["Waits for "]),
        ("/job?queue=echo&id=later", &["due in "]),
        ("/sign-in", &["hourhand dashboard"]),
    ] {
        inspect(&browser, &axe, path);
        texts.iter().for_each(|text| browser.shows("main", text));
    }
    // The doctor looks at the store in the end, and finds no job that can't run.
    ["busy", "ready", "unserved"].iter().for_each(|id| {
        api.post(&format!("/v1/jobs/{id}/cancel"), "");
        reaches(&api, id, "cancelled");
    });
}

#[test]
fn open_pages_update_live() {
    let store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &["echo", "reach"]);
    let (runner, api) = runner_with_api(&here, &[]);
    let Some(browser) = HeadlessBrowser::start(&api) else {
        return;
    };
    // A mark stays as long as the page isn't loaded again.
    let mark = || browser.run("window.mark = 1", &[]);
    let is_marked = || browser.run("return window.mark === 1", &[]) == true;

    browser.shows("h1", "No jobs yet");
    enqueue(&api, &json!([{"kind": "echo", "id": "first"}]));
    browser.shows("#queues", "echo");
    browser.shows("#live-word", "Live:");
    mark();
    browser.shows("#now h1", "All on time");
    enqueue(
        &api,
        &json!([{"kind": "echo", "queue": "new", "id": "second", "delay": "1h"}]),
    );
    browser.shows("#queues", "new");
    enqueue(
        &api,
        &json!([{"kind": "noop", "id": "third", "payload": {"n": 1, "text": ""}}]),
    );
    browser.shows("#now h1", "noop: 1 job ");
    assert!(
        browser
            .run("return document.title", &[])
            .as_str()
            .unwrap()
            .starts_with("noop: 1 job ")
    );
    here.install("noop", "noop");
    browser.shows("#now h1", "All on time");
    // A runner that hangs sends no error.
    let title = || {
        browser
            .run("return document.title", &[])
            .as_str()
            .unwrap()
            .to_owned()
    };
    let loses_the_runner = || {
        runner.signal(libc::SIGSTOP);
        browser.shows("#lost", "No connection since ");
        let (text, lost) = (browser.text("body"), title());
        runner.signal(libc::SIGCONT);
        assert!(
            !text.contains("All on time") && !text.contains("Live"),
            "{text}"
        );
        assert!(lost.starts_with("No connection since "), "{lost}");
        browser.wait_until("it is live again", || {
            browser.text("#lost").is_empty()
                && browser.text("#live-word") == "Live:"
                && !title().contains("since")
        });
    };
    loses_the_runner();
    assert!(is_marked());

    let steps = json!([
        {"do": "progress", "percent": 40, "message": "begun"}, {"do": "until_cancelled", "nap_ms": 50},
    ]);
    enqueue(
        &api,
        &json!([{"kind": "reach", "id": "long", "payload": {"steps": steps}, "delay": "1h"}]),
    );
    browser.open("/job?queue=reach&id=long");
    mark();
    browser.press("Pause updates");
    browser.shows(".as-of", "Paused");
    // Its button keeps the focus, and the page follows nevertheless.
    browser.press("Resume updates");
    api.post("/v1/jobs/long/reschedule?delay=0s", "");
    browser.shows("#progress", "begun");
    api.post("/v1/jobs/long/cancel", "");
    browser.shows("#state", "cancelled");
    assert!(is_marked());

    // What people type stays while the page changes.
    browser.open("/job?queue=new&id=second");
    mark();
    browser.press("Edit…");
    browser.fill("#edit-payload", "half a thought");
    let before = browser.text(".as-of time");
    browser.wait_until("the page is read again", || {
        browser.text(".as-of time") != before
    });
    assert_eq!(
        browser.run("return document.querySelector('#edit-payload').value", &[]),
        "half a thought"
    );
    browser.run(
        "const wait = setTimeout; setTimeout = (f, ms) => wait(f, ms / 6)",
        &[],
    );
    loses_the_runner();
    assert!(is_marked());
    assert_eq!(browser.errors(), [""; 0]);
}

#[test]
fn text_of_jobs_stays_text() {
    let store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom", "reach", "nap"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let Some(browser) = HeadlessBrowser::start(&api) else {
        return;
    };
    // An empty overview reloads at the first job, which can cancel the opening of another page.
    browser.open("/jobs");
    let long = format!("a/../b?c#d&e=%2e{}", "é".repeat(91));
    let turned = "\u{202e}turned\u{202d} \u{2066}x";
    let text = format!("{HOSTILE}\r\n{turned}\r\rend");
    for (place, id) in ["..", &long, HOSTILE, turned].into_iter().enumerate() {
        let meta = json!({HOSTILE: HOSTILE});
        let wakes = json!([{"do": "progress", "percent": 1, "message": text}, {"do": "fail_for_good", "message": text}]);
        enqueue(
            &api,
            &json!([
                {"kind": "echo", "id": id, "payload": {HOSTILE: text}, "meta": meta},
                {"kind": "echo", "queue": "plain", "id": id, "payload_base64": STANDARD.encode(&text)},
                {"kind": "boom", "id": id, "payload": {"msg": text}, "max_attempts": 1},
                {"kind": "reach", "id": id, "payload": {"steps": wakes}},
                {"kind": "nap", "id": id, "payload": {"ms": 1}},
            ]),
        );
        let ended = || {
            here.json(&["job", "list", "--state", "completed,dead"])["items"]
                .as_array()
                .map(Vec::len)
        };
        eventually("they have ended", || {
            (ended() == Some(5 * (place + 1))).then_some(())
        });
        for queue in ["echo", "plain", "boom", "reach", "nap"] {
            open_complete(&browser, &format!("/jobs?queue={queue}"));
            let link = "for (const link of document.querySelectorAll('tbody th a')) if (link.title === arguments[0]) return link.pathname + link.search";
            let link = browser.run(link, &[id.into()]);
            browser.open(
                link.as_str()
                    .unwrap_or_else(|| panic!("{id} is in the list of {queue}")),
            );
            assert_eq!(browser.text("#job-id"), id);
            let shown = match queue {
                "echo" => "#facts",
                "plain" => "#payload pre",
                "nap" => "#attempts pre",
                _ => "#attempts",
            };
            let shown = browser.text(shown);
            assert!(
                shown.contains(HOSTILE) || queue == "nap" && shown.contains(id),
                "{queue}: {shown}"
            );
            stays_text(&browser);
        }
    }
    for path in ["/", "/jobs", "/jobs?q=script", "/dead", "/handlers"] {
        browser.open(path);
        stays_text(&browser);
    }
    browser.open("/jobs");
    browser.fill("#search", &format!("{HOSTILE}{ENTER}"));
    browser.wait_until("the search is done", || {
        browser.path().starts_with("/jobs?q=")
    });
    stays_text(&browser);
}

#[track_caller]
fn stays_text(browser: &HeadlessBrowser) {
    let script = "return window.hit === undefined && !document.querySelector('script:not([src]), [onerror], [src=x]')";
    assert_eq!(browser.run(script, &[]), true);
    assert_eq!(browser.errors(), [""; 0]);
}
