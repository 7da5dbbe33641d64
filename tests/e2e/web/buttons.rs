//! A button or a confirmed command acts on what it showed, and on nothing that came later.

use std::io::{BufRead, BufReader, Read, Write};
use std::process::Stdio;

use serde_json::json;

use super::dashboard::Browser;
use hourhand_harness::api::{ApiClient, runner_with_api};
use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

on_one_store! {
    Redis:
        a_button_of_dead_letters_spares_those_that_died_later
        a_button_of_a_schedule_spares_a_schedule_that_changed;
    Sqlite:
        a_button_of_a_job_spares_a_job_that_changed_or_took_its_id
        confirmed_command_spares_data_added_during_the_prompt;
}

/// Enqueues jobs that die at their first attempt, all with the same error.
fn doom(api: &ApiClient, ids: impl IntoIterator<Item = impl ToString>) {
    let job = |id: String| json!({"kind": "unwrap_none", "id": id, "max_attempts": 1});
    let jobs: Vec<_> = ids.into_iter().map(|id| job(id.to_string())).collect();
    assert_eq!(api.post("/v1/jobs", &json!(jobs).to_string()).status, 200);
}

/// The number of dead letters, once no job waits or runs.
fn dead_at_rest(api: &ApiClient) -> u64 {
    eventually("all jobs have died", || {
        let queue = api.get("/v1/queues/unwrap_none").json();
        ["scheduled", "ready", "running"]
            .iter()
            .all(|state| queue[state] == 0)
            .then(|| queue["dead"].as_u64())?
    })
}

/// Presses a button of the only group of this page of dead letters. Returns the number of jobs that it has changed.
fn press(browser: &Browser, page: &str, action: &str) -> u64 {
    assert_eq!(
        browser
            .submit_from(
                page,
                "/dead",
                &format!("action={action}"),
                &["kind", "group"]
            )
            .status,
        303
    );
    eventually("the change ends", || {
        let page = browser.get("/dead").text;
        let newest = page
            .split("class=\"bulk\"")
            .nth(1)?
            .split("</section>")
            .next()?;
        newest
            .split_once(": done<")?
            .1
            .split("<p class=\"dim\">")
            .nth(1)?
            .split(' ')
            .next()?
            .parse()
            .ok()
    })
}

fn a_button_of_dead_letters_spares_those_that_died_later(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["faults"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let browser = Browser::sign_in(&api);
    doom(&api, ["shown", "again"]);
    ["shown", "again"]
        .iter()
        .for_each(|id| _ = here.job_in(id, "dead"));
    let page = browser.get("/dead").text;
    doom(&api, ["later"]);
    assert_eq!(api.post("/v1/jobs/again/retry", "").status, 200);
    assert_eq!(dead_at_rest(&api), 3);
    assert_eq!(press(&browser, &page, "retry"), 1);
    assert_eq!(dead_at_rest(&api), 3);
    assert_eq!(press(&browser, &page, "delete"), 0, "each has died since");
    let timeless = page.replace("name=\"until\"", "");
    assert_eq!(
        browser
            .submit_from(&timeless, "/dead", "action=delete", &["kind", "group"])
            .status,
        409
    );

    // Jobs die while the page is made, several in a millisecond.
    doom(&api, 0..200);
    let page = browser.get("/dead").text;
    let shown = page
        .split("Delete all ")
        .nth(1)
        .and_then(|rest| rest.split('…').next()?.parse().ok());
    assert_eq!(dead_at_rest(&api), 203);
    let deleted = press(&browser, &page, "delete");
    assert!(
        (3..=shown.expect("a number")).contains(&deleted),
        "{deleted} of {shown:?}"
    );
    assert_eq!(dead_at_rest(&api), 203 - deleted);
}

fn a_button_of_a_job_spares_a_job_that_changed_or_took_its_id(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["faults"]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let browser = Browser::sign_in(&api);
    doom(&api, ["same", "again"]);
    let wait = |id| {
        here.ok(&[
            "enqueue",
            "other",
            "old",
            "--queue",
            "unwrap_none",
            "--id",
            id,
            "--delay",
            "1h",
        ])
    };
    ["reused", "edited"].into_iter().for_each(|id| _ = wait(id));
    ["same", "again"]
        .iter()
        .for_each(|id| _ = here.job_in(id, "dead"));
    let path = |id| format!("/job?queue=unwrap_none&id={id}");
    let pages = ["again", "reused", "edited"].map(|id| (path(id), browser.get(&path(id)).text));
    let list = browser.get("/jobs").text;

    here.ok(&["job", "retry", "again"]);
    here.job_in("again", "dead");
    here.ok(&["job", "delete", "reused"]);
    wait("reused");
    // An edit keeps the id, the due time and the time of the enqueue.
    assert_eq!(
        browser
            .submit(&path("edited"), "action=save&payload=new")
            .status,
        303
    );
    for (path, page) in &pages {
        for action in ["delete", "cancel", "retry", "run-now", "save", "edit"] {
            let answer = browser.submit_from(page, path, &format!("action={action}"), &[]);
            assert!(
                answer.status == 409 && answer.text.contains("has changed since"),
                "{path}: {action}"
            );
        }
    }
    let chosen = "action=delete&job=unwrap_none/same&job=unwrap_none/again&job=unwrap_none/reused";
    let said = browser.submit_from(&list, "/jobs", chosen, &[]).text;
    assert!(
        said.contains("1 deleted, 2 skipped, because they have changed"),
        "{said}"
    );
    assert_eq!(here.all_jobs(&[]).len(), 3);
}

fn a_button_of_a_schedule_spares_a_schedule_that_changed(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (_runner, api) = runner_with_api(&here, &[]);
    let browser = Browser::sign_in(&api);
    here.ok(&["cron", "add", "yearly", yearly(), "report"]);
    let page = browser.get("/schedules").text;
    let press = |page: &str, action: &str| {
        browser
            .submit_from(
                page,
                "/schedules",
                &format!("action={action}"),
                &["schedule"],
            )
            .status
    };
    assert_eq!(
        ["pause", "resume"].map(|action| press(&page, action)),
        [303; 2]
    );
    let page = browser.get("/schedules").text;
    here.ok(&["cron", "add", "yearly", yearly(), "payroll"]);
    assert_eq!(
        ["remove", "pause", "trigger"].map(|action| press(&page, action)),
        [409; 3]
    );
    assert_eq!(press(&browser.get("/schedules").text, "remove"), 303);
    assert_eq!(api.get("/v1/schedules/yearly").status, 404);
}

/// Runs a command on a terminal, runs another one while the first asks, and answers yes. Returns what the terminal showed.
fn confirmed(here: &Hourhand, args: &[&str], meanwhile: &[&str]) -> String {
    let mut terminal = here.terminal(args);
    let mut terminal = terminal
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .expect("run script");
    let (mut output, mut shown) = (
        BufReader::new(terminal.stdout.take().expect("a pipe")),
        Vec::new(),
    );
    output.read_until(b']', &mut shown).expect("the question");
    here.ok(meanwhile);
    terminal
        .stdin
        .as_mut()
        .expect("a pipe")
        .write_all(b"y\n")
        .expect("answer");
    output.read_to_end(&mut shown).expect("the rest");
    terminal.wait().expect("it ends");
    String::from_utf8(shown).expect("UTF-8")
}

fn confirmed_command_spares_data_added_during_the_prompt(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::new(&store.url(), &[]);
    here.ok(&["enqueue", "mail", "--id", "shown"]);
    let shown = confirmed(
        &here,
        &["queue", "purge", "mail"],
        &["enqueue", "mail", "--id", "later"],
    );
    assert!(
        shown.contains("delete the 1 ") && shown.contains("1 deleted"),
        "{shown}"
    );
    assert_eq!(here.job("later")["state"], "ready");

    here.ok(&["state", "set", "b", "shown", "1"]);
    let shown = confirmed(
        &here,
        &["state", "delete", "b"],
        &["state", "set", "b", "later", "2"],
    );
    assert!(
        shown.contains("has 2 entries now: nothing was deleted"),
        "{shown}"
    );
    let shown = confirmed(
        &here,
        &["state", "delete", "b"],
        &["state", "get", "b", "later"],
    );
    assert!(shown.contains("2 deleted"), "{shown}");
}
