//! A form acts once, within the rights of its token, and a link selects what it names.

use std::thread;

use serde_json::json;

use super::dashboard::Browser;
use hourhand_harness::api::{dashboard_with_api, runner_with_api};
use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{SqliteFile, StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_form_that_reaches_two_runners_acts_once
}

fn a_form_that_reaches_two_runners_acts_once(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_first, local) = runner_with_api(&here, &[]);
    let (_second, far) = runner_with_api(&here, &[]);
    let browser = Browser::sign_in(&local);
    here.ok(&["cron", "add", "billing", yearly()]);

    for presses in 1..=2 {
        let page = browser.get("/schedules").text;
        let press = |api| {
            let answer =
                browser
                    .at(api)
                    .submit_from(&page, "/schedules", "action=trigger", &["schedule"]);
            let location = answer
                .head
                .lines()
                .find(|line| line.starts_with("location: ./job?"));
            location.unwrap_or_else(|| panic!("{answer:?}")).to_owned()
        };
        let locations = thread::scope(|scope| {
            let requests = [&local, &far, &local, &far].map(|api| scope.spawn(move || press(api)));
            requests.map(|request| request.join().unwrap())
        });

        assert!(
            locations.iter().all(|it| *it == locations[0]),
            "{locations:?}"
        );
        assert_eq!(here.json(&["queue", "show", "billing"])["ready"], presses);
    }
}

#[test]
fn the_role_cancel_cancels_and_reschedules_but_does_nothing_else() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    here.enqueue_all(["a", "b"].map(|id| json!({"kind": "mail", "id": id, "delay": "1h"})));
    let (_dashboard, local) = dashboard_with_api(&here);
    let browser = Browser::sign_in(&local.with_token(&here, "ada", &["--role", "read,cancel"]));
    let job = "/job?queue=mail&id=a";

    for path in [job, "/jobs"] {
        let page = browser.get(path).text;
        assert!(
            page.contains(">Cancel<") && !page.contains("Delete…"),
            "{page}"
        );
        for action in ["delete", "retry"] {
            assert_eq!(
                browser
                    .submit(path, &format!("action={action}&job=mail/a"))
                    .status,
                403
            );
        }
    }
    assert_eq!(browser.submit(job, "action=save&payload=x").status, 403);
    assert_eq!(browser.get("/jobs?state=scheduled&all=delete").status, 403);

    browser.submit(job, "action=cancel");
    browser.submit("/jobs", "action=run-now&job=mail/b");
    assert_eq!(
        [&here.job("a")["state"], &here.job("b")["state"]],
        ["cancelled", "ready"]
    );
}

#[test]
fn an_edit_outlasts_an_attempt_and_a_refused_one_keeps_its_text() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &["faults"]);
    here.manifest("faults", "retry = { base = '1h' }");
    here.ok(&["enqueue", "unwrap_none", "--id", "a", "--delay", "1h"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let browser = Browser::sign_in(&api);
    let path = "/job?queue=unwrap_none&id=a";
    let page = browser.get(path).text;

    here.ok(&["job", "retry", "a"]);
    eventually("the attempt has failed", || {
        let job = here.job("a");
        (job["attempt"] == 1 && job["state"] == "scheduled").then_some(())
    });
    assert_eq!(
        browser
            .submit_from(&page, path, "action=save&payload=first", &[])
            .status,
        303
    );

    let refused = browser.submit_from(&page, path, "action=save&payload=second-text", &[]);
    assert!(
        refused.status == 409 && refused.text.contains("second-text"),
        "{refused:?}"
    );
    assert_eq!(here.job("a")["payload"], "first");
}

#[test]
fn a_link_of_metadata_selects_only_that_value_and_no_link_forges_a_notice() {
    let file = SqliteFile::new();
    let here = Hourhand::patient(&file.url(), &[]);
    here.enqueue_all([
        json!({"kind": "mail", "id": "wanted", "meta": {"customer": "42"}}),
        json!({"kind": "mail", "meta": {"customer": "142"}}),
        json!({"kind": "mail", "meta": {"order": "42"}, "payload": {"total": 42}}),
    ]);
    let (_dashboard, api) = dashboard_with_api(&here);
    let browser = Browser::sign_in(&api);

    let link = "/jobs?meta=customer%3D42";
    assert!(
        browser
            .get("/job?queue=mail&id=wanted")
            .text
            .contains(&format!("\".{link}\""))
    );
    let question = browser.get(&format!("{link}&all=cancel")).text;
    assert!(question.contains("Cancel 1 job?"), "{question}");

    here.enqueue_all([json!({"kind": "mail", "meta": {"customer": "42", "order": "42"}})]);
    let both = browser
        .get(&format!("{link}&meta=order%3D42&all=cancel"))
        .text;
    assert!(
        both.contains("Cancel 1 job?") && both.contains("“customer=42”, metadata “order=42”"),
        "{both}"
    );

    let forged = browser.get("/jobs?done=00.Call+this+number");
    assert!(
        forged.status == 200 && !forged.text.contains("Call this"),
        "{forged:?}"
    );
}
