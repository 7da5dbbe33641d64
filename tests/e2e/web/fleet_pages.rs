//! What the dashboard shows of the fleet: retries, each runner's jobs, alerts and events, and who may see them.

use std::fs;
use std::time::Duration;

use super::dashboard::Browser;
use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::servers::mock_http::{MockHttpServer, MockReply};
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::{eventually, poll};

const SOON: Duration = Duration::from_secs(120);

on_both_stores!(retries_are_counted_and_lead_to_their_runner);

/// Waits until a page has all these texts.
#[track_caller]
fn shows(browser: &Browser, path: &str, texts: &[&str]) -> String {
    let mut page = String::new();
    let found = poll(SOON, || {
        page = browser.get(path).text;
        texts.iter().all(|text| page.contains(text)).then_some(())
    });
    assert!(found.is_some(), "{path} lacks one of {texts:?}: {page}");
    page
}

fn retries_are_counted_and_lead_to_their_runner(on: StoreKind) {
    let application = MockHttpServer::start(|seen| {
        let job: serde_json::Value = serde_json::from_slice(&seen.body).expect("a job");
        job["payload"]
            .as_u64()
            .map_or(MockReply::Stall(Vec::new()), |status| {
                MockReply::status(status as u16)
            })
    });
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let secret = here.dir.path().join("secret");
    fs::write(&secret, "whsec_dGhlIGtleSBvZiBsYXN0IHllYXI").expect("a file");
    let settings = format!("secrets.app = {{ file = '{}' }}", secret.display());
    fs::write(here.dir.path().join("hourhand.toml"), settings).expect("a file");
    let url = application.url("/jobs");
    here.manifest(
        "pay",
        &format!("timeout = '1h'\nretry.base = '1h'\n[webhook]\nrequire_outcome = false\nurl = '{url}'\nsecret = 'app'"),
    );
    let (_runner, local) = runner_with_api(&here, &["--name", "r1"]);
    // Unless most jobs complete, a long retry soon becomes a problem.
    for (id, payload) in [
        ("bad-1", "500"),
        ("good-1", "200"),
        ("good-2", "200"),
        ("busy-1", "null"),
    ] {
        here.ok(&["enqueue", "pay", payload, "--id", id]);
    }
    let bound_to = |queue| {
        Browser::sign_in(&local.with_token(&here, queue, &["--role", "admin", "--queues", queue]))
    };
    let (admin, tenant, stranger) = (Browser::sign_in(&local), bound_to("pay"), bound_to("other"));
    shows(
        &tenant,
        "/",
        &[
            "<h1>All on time, but 1 job is retrying<",
            ">retrying<",
            "retries?queue=pay\">1<",
        ],
    );
    shows(&stranger, "/", &["<h1>All on time<", "\"retry-count\"><"]);
    shows(&admin, "/", &["1 job is retrying", "runner?name=r1"]);
    shows(
        &admin,
        "/retries",
        &[
            "\"retry-count\">1<",
            ">error: status 500",
            &format!("(POST {url})"),
        ],
    );

    let page = shows(
        &admin,
        "/runner?name=r1",
        &["busy-1", "bad-1", "<b>pay</b>: 1, the oldest for"],
    );
    assert!(!page.contains("good-1"), "{page}");
    shows(&admin, "/jobs?runner=r1", &["busy-1", "bad-1", "good-1"]);
    shows(
        &admin,
        "/jobs?failed_on=r1&all=cancel",
        &["Cancel 1 job?", "failed on “r1”"],
    );
    for path in ["/jobs?runner=r2", "/jobs?failed_on=r2"] {
        shows(&admin, path, &["No job matches"]);
    }
    for path in [
        "/runner?name=r1",
        "/jobs?runner=r1",
        "/jobs?failed_on=r1&all=cancel",
        "/events",
    ] {
        assert_eq!(tenant.get(path).status, 403, "{path}");
    }

    here.ok(&["enqueue", "pay", "422"]);
    shows(
        &tenant,
        "/",
        &["<h1 data-state=\"failing\"", "1 new dead letter"],
    );
    shows(&stranger, "/", &["<h1>All on time<"]);
    // From now on, the numbers of the kind include the jobs of another tenant.
    here.ok(&["enqueue", "pay", "--queue", "other", "--delay", "1h"]);
    shows(&stranger, "/", &["<h1>All on time<", "queue-other"]);
    here.ok(&["job", "cancel", "busy-1"]);
    here.job_in("busy-1", "cancelled");
}

#[test]
fn lost_data_is_marked_and_raises_an_alert_until_it_is_acknowledged() {
    let receiver = MockHttpServer::start(|_| MockReply::status(500));
    let store = StoreKind::Redis.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, local) = runner_with_api(
        &here,
        &["--alert-after", "1s", "--alert-webhook", &receiver.url("/")],
    );
    let admin = Browser::sign_in(&local);
    shows(&admin, "/events", &["Alerts go to a webhook"]);
    store.wipe();
    shows(
        &admin,
        "/",
        &["events?sort=data_lost", "<g class=\"event data_lost\""],
    );
    shows(
        &admin,
        "/charts?range=7d",
        &["<g class=\"event data_lost\""],
    );
    let earlier = shows(
        &admin,
        "/charts?until=2020-01-01T00:00:00Z",
        &["<h1>Charts"],
    );
    assert!(!earlier.contains("data_lost"), "{earlier}");
    let alerts = shows(
        &admin,
        "/events?sort=alert",
        &["Urgent: ", "fired: ", "The webhook fails"],
    );
    assert!(!alerts.contains(">Acknowledge<"), "{alerts}");
    assert_eq!(admin.get("/events?sort=other").status, 400);

    let page = shows(&admin, "/events?sort=data_lost", &[">Acknowledge<"]);
    let id = here.json(&["events", "--only", "data_lost"])["items"][0]["id"].take();
    let field = format!("event={}", id.as_str().expect("an id"));
    // The list of jobs has the key that a form needs.
    here.ok(&["enqueue", "own", "--delay", "1h"]);
    let tenant =
        Browser::sign_in(&local.with_token(&here, "own", &["--role", "admin", "--queues", "own"]));
    let reader = Browser::sign_in(&local.with_token(&here, "eve", &["--role", "read"]));
    assert!(!shows(&tenant, "/", &["data-cause=\"data_lost\""]).contains("events?"));
    assert!(!shows(&reader, "/events", &["lost writes"]).contains(">Acknowledge<"));
    assert_eq!(
        [tenant, reader].map(|browser| browser.submit("/events", &field).status),
        [403; 2]
    );
    assert_eq!(
        admin.submit_from(&page, "/events", "", &["event"]).status,
        303
    );
    shows(&admin, "/events", &["Acknowledged by token local"]);
    eventually("the problem ends", || {
        (!admin.get("/").text.contains("events?sort=data_lost")).then_some(())
    });
}
