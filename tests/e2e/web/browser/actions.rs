//! Each action in a real browser: its form is sent twice, its result is reloaded, and then the store is asked.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;

use super::{enqueue, open_complete, reaches, state};
use hourhand_harness::api::{ApiClient, api_of, runner_with_api};
use hourhand_harness::browser::{ENTER, HeadlessBrowser};
use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, TestStore};

#[test]
fn each_button_performs_its_action() {
    let mut store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom", "reach"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let Some(browser) = HeadlessBrowser::start(&api) else {
        return;
    };
    // An empty overview reloads at the first job, which can cancel the opening of another page.
    browser.open("/jobs");
    queues_are_paused_and_resumed(&browser, &api);
    jobs_are_changed_one_by_one(&browser, &api, ["r1", "e1", "f1"]);
    jobs_are_changed_together(&browser, &api);
    payloads_are_edited(&browser, &api);
    texts_are_copied_and_saved(&browser, &api);
    dead_letters_are_changed_by_error(&browser, &api, &mut store);
    assert_eq!(browser.errors(), [""; 0]);

    // Without scripts.
    browser.devtools(
        "Emulation.setScriptExecutionDisabled",
        &json!({"value": true}),
    );
    queues_are_paused_and_resumed(&browser, &api);
    jobs_are_changed_one_by_one(&browser, &api, ["r2", "e2", "f2"]);
    jobs_are_filtered(&browser, &api);
    browser.devtools(
        "Emulation.setScriptExecutionDisabled",
        &json!({"value": false}),
    );

    jobs_are_filtered(&browser, &api);
    browser.click(".who");
    browser.press("Sign out");
    browser.shows("h1", "Sign in");
    browser.open("/jobs");
    browser.shows("h1", "Sign in");
}

#[test]
fn forms_add_one_job_or_schedule_and_change_them_once() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    here.ok(&["enqueue", "echo", "--wait"]);
    let Some(browser) = HeadlessBrowser::start(&api) else {
        return;
    };
    let count = |queue: &str, state: &str| here.json(&["queue", "show", queue])[state].take();

    browser.open("/new-job?kind=echo&queue=typed");
    browser.fill("#due", "1h");
    browser.press_and_load("Enqueue");
    assert_eq!(count("typed", "scheduled"), 1);

    let id = browser.text("#job-id");
    browser.press("Change due time…");
    browser.fill("#due", "2h");
    browser.press_and_load("Change");
    assert_eq!(events(&api, &id, "rescheduled"), 1);

    open_complete(&browser, "/jobs?queue=typed&all=cancel");
    here.ok(&["enqueue", "echo", "--queue", "typed", "--delay", "1h"]);
    browser.press_and_load("Cancel 1 job");
    browser.shows(".bulk", "done");
    assert_eq!(
        ["cancelled", "scheduled"].map(|state| count("typed", state)),
        [1, 1]
    );

    browser.open("/new-schedule");
    browser.fill("#name", "bill");
    browser.fill("#cron", yearly());
    browser.press_and_load("Preview");
    browser.press_and_load("Add this schedule");
    browser.shows("h1", "Schedule bill");
    let schedule = || api.get("/v1/schedules/bill");

    browser.press_and_load("Pause");
    assert_eq!(schedule().json()["paused"], true);
    browser.press_and_load("Resume");
    assert_eq!(schedule().json()["paused"], false);
    browser.press_and_load("Run now");
    assert_eq!(count("bill", "ready"), 1);

    browser.open("/schedule?name=bill");
    browser.press("Remove…");
    browser.press_and_load("Remove");
    browser.shows("main", "No schedule yet");
    assert_eq!(schedule().status, 404);
}

#[test]
fn canaries_and_releases_are_decided_once() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["echo"]);
    let run = here.command(&["run", "--handlers-from", "store", "--http", "127.0.0.1:0"]);
    let runner = here.spawn_logged(run, |_| ());
    let api = api_of(&runner, &here).with_token(&here, "ci", &["--role", "admin,deploy"]);
    here.ok(&["deploy", "handlers"]);
    here.manifest(
        "echo",
        "timeout = '9s'\n[canary]\nramp = [10, 100]\ndwell = '1h'",
    );
    here.ok(&["deploy", "handlers", "--candidate"]);
    let Some(browser) = HeadlessBrowser::start(&api) else {
        return;
    };

    let decide = |once_shown: &str, label: &str| {
        browser.wait_until(once_shown, || {
            browser.open("/handlers");
            browser.text("main").contains(once_shown)
        });
        browser.press(&format!("{label}…"));
        browser.press_and_load(label);
        browser.shows(".said", "Done");
    };
    let canary = || api.get("/v1/canaries").json()["items"][0].take();
    let release = || api.get("/v1/releases").json()["items"][0]["number"].take();

    decide("echo: 10 % of the jobs", "Abort");
    assert_eq!(canary()["state"], "aborted");
    decide("echo: aborted", "Restart");
    assert_ne!(canary()["state"], "aborted");
    decide("echo: 10 % of the jobs", "Promote");
    assert_eq!(release(), 3);
    decide("Release 3 serves", "Roll back");
    assert_eq!(release(), 4);
}

#[test]
fn a_lost_runner_shows_its_jobs_and_its_loss_is_acknowledged() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &["nap"]);
    here.manifest("nap", "timeout = '1h'");
    let (mut lost, _) = runner_with_api(&here, &["--name", "r1"]);
    here.ok(&["enqueue", "nap", r#"{"ms": 3000000}"#, "--id", "long"]);
    here.job_in("long", "running");
    lost.kill();

    let (_heir, api) = runner_with_api(&here, &["--name", "r2"]);
    let Some(browser) = HeadlessBrowser::start(&api) else {
        return;
    };
    let shows = |path: &str, selector: &str, text: &str| {
        browser.wait_until(text, || {
            browser.open(path);
            browser.text(selector).contains(text)
        });
    };
    shows("/runner?name=r1", "main", "vanished without stopping");
    shows("/runner?name=r1", "main", "long");
    shows("/handlers", "#handlers", "1 attempt lost with a runner");
    shows("/charts?range=1h", "#chart-failed", "Whole range: 1");

    browser.open("/events?sort=runner_lost");
    browser.press_and_load("Acknowledge");
    let events = here.json(&["events", "--only", "runner_lost"]);
    assert_eq!(events["items"][0]["acknowledged_by"], "token local");
    here.ok(&["job", "cancel", "long"]);
}

#[test]
fn an_open_page_ends_when_another_tab_signs_out() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    here.ok(&["enqueue", "mail"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let Some(browser) = HeadlessBrowser::start(&api) else {
        return;
    };

    browser.shows("#live-word", "Live");
    browser.run("fetch('./sign-out', { method: 'POST' })", &[]);
    browser.shows("h1", "Sign in");
}

#[test]
fn after_back_the_same_button_is_no_repeat() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    here.ok(&["enqueue", "mail"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let Some(browser) = HeadlessBrowser::start(&api) else {
        return;
    };
    let is_paused = || here.json(&["queue", "show", "mail"])["paused"] == true;

    browser.press_and_load("Pause mail");
    assert!(is_paused());
    here.ok(&["queue", "resume", "mail"]);
    browser.load_by("Back", || drop(browser.run("history.back()", &[])));
    browser.press_and_load("Pause mail");
    assert!(is_paused());
}

fn queues_are_paused_and_resumed(browser: &HeadlessBrowser, api: &ApiClient) {
    enqueue(
        api,
        &json!([{"kind": "echo", "queue": "mail", "id": "letter", "delay": "1h"}]),
    );
    let is_paused = || {
        let queues = api.get("/v1/queues").json();
        queues["items"]
            .as_array()
            .unwrap()
            .iter()
            .any(|queue| queue["queue"] == "mail" && queue["paused"] == true)
    };
    browser.open("/");
    browser.press_and_load("Pause mail");
    browser.wait_until("the queue is paused", is_paused);
    browser.press_and_load("Resume mail");
    browser.wait_until("the queue is resumed", || !is_paused());
}

/// How often a job's history has this event.
fn events(api: &ApiClient, id: &str, name: &str) -> usize {
    let job = api.get(&format!("/v1/jobs/{id}")).json();
    let history = job["history"].as_array().unwrap().iter();
    history.filter(|event| event["event"] == name).count()
}

/// How often a job was retried by hand.
fn retries(api: &ApiClient, id: &str) -> usize {
    events(api, id, "requeued")
}

fn jobs_are_changed_one_by_one(browser: &HeadlessBrowser, api: &ApiClient, ids: [&str; 3]) {
    let [runs, ends, fails] = ids;
    let later = |id: &str| json!({"kind": "echo", "id": id, "delay": "1h"});
    let failing = json!({"kind": "boom", "id": fails, "payload": {"msg": "no"}, "max_attempts": 1});
    enqueue(api, &json!([later(runs), later(ends), failing]));

    browser.open(&format!("/job?queue=echo&id={runs}"));
    browser.press_and_load("Run now");
    reaches(api, runs, "completed");
    browser.open(&format!("/job?queue=echo&id={runs}"));
    browser.press_and_load("Run again");
    assert_eq!(retries(api, runs), 1);

    browser.open(&format!("/job?queue=echo&id={ends}"));
    browser.press_and_load("Cancel");
    assert_eq!(state(api, ends), "cancelled");
    browser.press("Delete…");
    browser.press("Keep it");
    browser.press("Delete…");
    assert_eq!(state(api, ends), "cancelled");
    browser.press_and_load("Delete");
    assert_eq!(
        (
            browser
                .text(".said")
                .starts_with(&format!("{ends} deleted")),
            &*state(api, ends)
        ),
        (true, "gone")
    );

    reaches(api, fails, "dead");
    browser.open(&format!("/job?queue=boom&id={fails}"));
    browser.press_and_load("Retry");
    assert_eq!(retries(api, fails), 1);
    // Dead letters of other tests are counted.
    reaches(api, fails, "dead");
    assert_eq!(
        api.send("DELETE", &format!("/v1/jobs/{fails}"), &[], None)
            .status,
        200
    );
}

fn jobs_are_changed_together(browser: &HeadlessBrowser, api: &ApiClient) {
    let ids = ["a1", "a2", "a3"];
    let jobs = ids.map(|id| json!({"kind": "echo", "queue": "many", "id": id, "delay": "1h"}));
    enqueue(api, &json!(jobs));
    open_complete(browser, "/jobs?queue=many");
    browser.click("[data-all]");
    browser.shows("[data-picked]", "3 selected");
    browser.press_and_load("Run now");
    ids.iter().for_each(|id| reaches(api, id, "completed"));
    open_complete(browser, "/jobs?queue=many");
    browser.click("input[value='many/a1']");
    browser.shows("[data-picked]", "1 selected");
    browser.press_and_load("Retry");
    // Only its own page runs a completed job again.
    assert_eq!((retries(api, "a1"), retries(api, "a2")), (0, 0));

    open_complete(browser, "/jobs?queue=many");
    browser.click("[data-all]");
    browser.click("input[value='many/a2']");
    browser.press("Delete…");
    browser.press("Keep them");
    browser.press("Delete…");
    browser.press_and_load("Delete");
    browser.shows(".said", "2 deleted");
    assert_eq!(ids.map(|id| state(api, id)), ["gone", "completed", "gone"]);

    enqueue(
        api,
        &json!([{"kind": "echo", "queue": "many", "id": "a4", "delay": "1h"}]),
    );
    browser.open("/jobs?queue=many&state=scheduled");
    browser.click("[data-all]");
    // The counts go on, while the selected rows and the focus stay.
    enqueue(
        api,
        &json!([{"kind": "echo", "queue": "many", "id": "a5", "delay": "1h"}]),
    );
    browser.shows(".tabs", "scheduled 2");
    browser.shows("[data-picked]", "1 selected");
    assert_eq!(
        browser.try_run("return document.activeElement.matches('[data-all]')", &[]),
        true
    );
    browser.press_and_load("Cancel");
    assert_eq!(
        (state(api, "a4"), state(api, "a5")),
        ("cancelled".to_owned(), "scheduled".to_owned())
    );
    enqueue(
        api,
        &json!([{"kind": "echo", "queue": "many", "id": "a6", "delay": "1h"}]),
    );
    browser.shows("tbody", "a6");
    browser.shows(".said", "1 cancelled");
}

/// The payload of a job, as it is stored.
fn payload(api: &ApiClient, id: &str) -> Vec<u8> {
    let job = api.get(&format!("/v1/jobs/{id}")).json();
    match job["payload"].as_str() {
        Some(text) => text.into(),
        None => STANDARD
            .decode(job["payload_base64"].as_str().expect("a payload"))
            .unwrap(),
    }
}

fn payloads_are_edited(browser: &HeadlessBrowser, api: &ApiClient) {
    enqueue(
        api,
        &json!([{"kind": "boom", "id": "wrong", "payload": {"msg": "no"}, "max_attempts": 1}]),
    );
    reaches(api, "wrong", "dead");
    browser.open("/job?queue=boom&id=wrong");
    browser.press("Edit and retry…");
    let typed = "\n  {\"msg\": \"</textarea><b>&lt;\"}\n\n";
    browser.fill("#edit-payload", typed);
    browser.press_and_load("Run with this payload");
    assert_eq!(browser.text("#job-id"), "wrong");
    assert_eq!(payload(api, "wrong"), typed.as_bytes());

    // What isn't changed stays as it is.
    for (id, stored) in [("unix", "\n\n a\nb\n"), ("dos", "\r\n\r\n a\r\nb\r\n")] {
        enqueue(
            api,
            &json!([{"kind": "echo", "id": id, "delay": "1h", "payload_base64": STANDARD.encode(stored)}]),
        );
        browser.open(&format!("/job?queue=echo&id={id}"));
        browser.press("Edit…");
        browser.press_and_load("Save");
        assert_eq!(payload(api, id), stored.as_bytes(), "{id}");
    }
    let mixed = STANDARD.encode("a\r\nb\nc");
    enqueue(
        api,
        &json!([{"kind": "echo", "id": "mixed", "delay": "1h", "payload_base64": mixed}]),
    );
    browser.open("/job?queue=echo&id=mixed");
    assert!(
        !browser.text("main").contains("Edit"),
        "browsers would change the line ends"
    );
}

fn texts_are_copied_and_saved(browser: &HeadlessBrowser, api: &ApiClient) {
    let text = "\n  first\r\n</pre>\t<b>é\n\n";
    enqueue(
        api,
        &json!([{"kind": "echo", "id": "text", "payload_base64": STANDARD.encode(text)}]),
    );
    reaches(api, "text", "completed");
    browser.open("/job?queue=echo&id=text");
    browser.devtools(
        "Browser.grantPermissions",
        &json!({"permissions": ["clipboardReadWrite", "clipboardSanitizedWrite"]}),
    );
    let copied = || browser.run("return window.board.readText()", &[]);
    browser.run("window.board = navigator.clipboard", &[]);
    // A timer would give the button its label back.
    browser.run("setTimeout = () => 0", &[]);
    browser.press("Copy the payload");
    browser.shows("#payload [data-copy]", "Copied");
    assert_eq!(copied(), text);
    // Pages over plain HTTP from another machine have no clipboard of this kind.
    browser.run("return window.board.writeText('')", &[]);
    browser.run(
        "Object.defineProperty(navigator, 'clipboard', { value: undefined })",
        &[],
    );
    browser.press("Copy the result");
    browser.shows("#result [data-copy]", "Copied");
    assert_eq!(copied(), text);
    browser.click("#payload a[download]");
    assert_eq!(browser.download("echo-payload.bin"), text.as_bytes());
}

fn dead_letters_are_changed_by_error(
    browser: &HeadlessBrowser,
    api: &ApiClient,
    store: &mut TestStore,
) {
    let texts = [
        ("g1", "full"),
        ("g2", "full"),
        ("h1", "route"),
        ("h2", "route"),
        ("h3", "route"),
        ("s", "other"),
    ];
    let job = |(id, text): (&str, &str)| json!({"kind": "boom", "id": id, "payload": {"msg": text}, "max_attempts": 1});
    enqueue(api, &json!(texts.map(job)));
    texts.iter().for_each(|(id, _)| reaches(api, id, "dead"));
    browser.open("/dead");
    browser.press_and_load("Retry all 2");
    browser.shows(".bulk", "done");
    browser.wait_until("they are retried", || {
        retries(api, "g1") + retries(api, "g2") == 2
    });
    browser.press("Delete all 3…");
    browser.press("Keep");
    assert_eq!(state(api, "h1"), "dead");
    browser.press("Delete all 3…");
    browser.press_and_load("Delete all 3");
    browser.wait_until("they are gone", || {
        ["h1", "h2", "h3"].iter().all(|id| state(api, id) == "gone")
    });
    assert_eq!((state(api, "s"), retries(api, "s")), ("dead".to_owned(), 0));

    // It can't go on as long as the store can't be written to.
    store.begin_outage();
    let begun = api.post("/v1/bulk?action=retry&state=dead&wait=0", "");
    assert_eq!(begun.status, 202, "{begun:?}");
    browser.open("/jobs");
    browser.press_and_load("Stop");
    store.end_outage();
    browser.shows(".bulk", "stopped");
}

fn jobs_are_filtered(browser: &HeadlessBrowser, api: &ApiClient) {
    let rows = || {
        browser.try_run(
            "return Array.from(document.querySelectorAll('tbody th'), (id) => id.innerText)",
            &[],
        )
    };
    // This function runs twice, and must not enqueue the cancelled job again.
    let job = |kind: &str, id: &str| json!({"kind": kind, "id": id, "queue": "filtered", "delay": "1h", "on_conflict": "keep"});
    enqueue(
        api,
        &json!([
            job("echo", "invoice-17"),
            job("boom", "invoice-18"),
            job("boom", "order-18")
        ]),
    );
    api.post("/v1/jobs/order-18/cancel", "");
    browser.open("/jobs");
    browser.fill("#f-queue", "filtered");
    browser.fill("#f-kind", "boom");
    browser.press_and_load("Filter");
    browser.wait_until("two jobs", || {
        rows().as_array().is_some_and(|rows| rows.len() == 2)
    });
    browser.click(".tabs a[href*='state=cancelled']");
    browser.wait_until("one job", || rows() == json!(["order-18"]));
    browser.press("all");
    browser.press("Reset");
    browser.wait_until("no filter", || browser.path() == "/jobs");
    browser.fill("#search", &format!("voice-17{ENTER}"));
    browser.wait_until("the job with this id", || rows() == json!(["invoice-17"]));
}
