//! The pages of keys and batches, and the links that lead there from a job.

use std::time::Duration;

use serde_json::json;

use super::dashboard::Browser;
use super::tenants::enqueue;
use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::poll;

const SOON: Duration = Duration::from_secs(120);
const MANIFEST: &str =
    "[fleet]\non_dead = 'hold'\n[fleet.key]\nrate = '1/h'\n[retry]\nbase = '1h'\nmax = '1h'";

on_one_store! {
    Redis:
        pages_show_what_keys_wait_for_and_how_far_batches_are;
}

/// Waits until a page has these texts in this order, and checks that it has none of `absent`. Pages know the queues and kinds
/// of the last counts, which may be some seconds old.
#[track_caller]
fn shows(browser: &Browser, path: &str, texts: &[&str], absent: &[&str]) {
    let mut main = String::new();
    let found = poll(SOON, || {
        let answer = browser.get(path);
        assert_eq!(answer.status, 200, "{answer:?}");
        main = answer
            .text
            .split_once("<main")
            .expect("a page")
            .1
            .replace("&amp;", "&");
        texts
            .iter()
            .try_fold(main.as_str(), |rest, text| Some(rest.split_once(text)?.1))
            .map(drop)
    });
    assert!(
        found.is_some(),
        "{path} lacks {texts:?} in this order: {main}"
    );
    assert!(
        !absent.iter().any(|text| main.contains(text)),
        "{path} has one of {absent:?}: {main}"
    );
}

fn pages_show_what_keys_wait_for_and_how_far_batches_are(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["command"]);
    here.manifest("command", MANIFEST);
    let (_runner, api) = runner_with_api(&here, &[]);
    let admin = Browser::sign_in(&api);
    shows(&admin, "/keys", &["No job waits for a key"], &[]);
    shows(&admin, "/batches", &["No batches"], &[]);

    let command = |id: &str, payload: &str, [name, value]: [&str; 2]| {
        here.ok(&["enqueue", "command", payload, "--id", id, name, value]);
    };
    command("post-1", "do exit 65", ["--ordering-key", "<a> &"]);
    command("try-1", "do exit 7", ["--ordering-key", "tries"]);
    command("call-1", "", ["--limit-key", "acme"]);
    command("row-1", "", ["--batch", "import"]);
    command("row-2", "do exit 65", ["--batch", "import"]);
    let ends = [
        ("post-1", "dead"),
        ("try-1", "scheduled"),
        ("call-1", "completed"),
        ("row-1", "completed"),
        ("row-2", "dead"),
    ];
    ends.iter()
        .for_each(|(id, state)| _ = here.job_in(id, state));
    let mut jobs = vec![
        json!({"kind": "command", "id": "post-2", "ordering_key": "<a> &"}),
        json!({"kind": "command", "id": "try-2", "ordering_key": "tries"}),
        json!({"kind": "command", "id": "try-3", "ordering_key": "tries"}),
        json!({"kind": "command", "id": "call-2", "limit_key": "acme"}),
        json!({"kind": "idle", "id": "row-3", "batch": "import"}),
        json!({"kind": "idle", "id": "stranger", "batch": "import-2"}),
        json!({"kind": "idle", "id": "report", "after_batch": "import"}),
    ];
    jobs.extend(
        (0..60)
            .map(|n| json!({"kind": "idle", "id": format!("idle-{n}"), "ordering_key": "tries"})),
    );
    enqueue(&api, &json!(jobs));

    let (held, first) = (
        "/key?queue=command&key=%3Ca%3E+%26",
        "./job?queue=command&id=post-1",
    );
    let order = [
        "Held by a dead letter",
        held,
        "&lt;a&gt;",
        "a dead letter",
        first,
        "Longest backlogs",
        ">60<",
        "its turn to start",
        ">idle-0<",
        ">2<",
        "a next attempt",
        ">try-1<",
        "/key?queue=command&kind=command&key=acme",
        "its rate",
        ">call-2<",
    ];
    shows(&admin, "/keys", &order, &["may be missing", "import"]);
    shows(
        &admin,
        &first[1..],
        &["It holds the key", held, "1 job waits"],
        &["fleet.key"],
    );
    shows(
        &admin,
        "/job?queue=command&id=row-2",
        &["exit code 65"],
        &["It holds"],
    );
    shows(
        &admin,
        "/job?queue=command&id=try-1",
        &["exit code 7"],
        &["exit: exit"],
    );
    shows(
        &admin,
        "/dead",
        &["A dead letter holds the key", held, "1 job waits", "Delete"],
        &[],
    );
    shows(
        &admin,
        "/keys?queue=idle",
        &[">idle-0<"],
        &["Held by", "try-1"],
    );
    shows(
        &admin,
        "/keys?key=tries",
        &[">idle-0<", ">try-1<"],
        &["post-1"],
    );
    shows(&admin, "/keys?key=acme", &[">call-2<"], &[]);
    shows(
        &admin,
        held,
        &["1 job", first, "holds the key", ">post-1<", ">post-2<"],
        &["The list ends"],
    );
    shows(
        &admin,
        "/key?queue=command&key=tries",
        &["3 jobs", "2 of them due", ">try-1<", ">try-2<", ">try-3<"],
        &[],
    );
    shows(
        &admin,
        "/key?queue=idle&key=tries",
        &[">idle-49<", "The list ends"],
        &["idle-50"],
    );
    shows(
        &admin,
        "/key?queue=command&key=acme",
        &["No job waits or runs with this key"],
        &[],
    );
    for path in [
        "/key?queue=command",
        "/keys?key=a%1F1",
        "/batch",
        "/batch?name=x&jobs=y",
        "/batches?cursor=x",
    ] {
        assert_eq!(admin.get(path).status, 400, "{path}");
    }

    shows(
        &admin,
        "/job?queue=command&id=post-2",
        &["Waits for", held, first, "post-1</a> goes first", held],
        &[],
    );
    shows(
        &admin,
        "/job?queue=idle&id=report",
        &["Waits for", "./batch?name=import\"", "./jobs?q=row-3"],
        &[],
    );
    shows(
        &admin,
        "/batches",
        &[
            ">import<",
            "66 %",
            "./job?queue=idle&id=report",
            ">import-2<",
            "0 %",
        ],
        &[],
    );
    shows(
        &admin,
        "/job?queue=command&id=call-2",
        &["Waits for", "kind=command&key=acme", "is used up"],
        &[],
    );
    let exact = admin.get("/batches?prefix=import").text;
    assert_eq!(
        [">import<", ">import-2<"].map(|name| exact.matches(name).count()),
        [1, 1]
    );
    shows(
        &admin,
        "/batches?prefix=import-",
        &[">import-2<"],
        &[">import<"],
    );
    shows(
        &admin,
        "/batch?name=import",
        &["Last job", ">report<", "2 of 3 jobs", ">row-3<"],
        &["stranger", "row-1"],
    );
    shows(
        &admin,
        "/batch?name=import&jobs=dead",
        &[">row-2<"],
        &["row-3"],
    );
    assert!(admin.get("/batch?name=import").text.contains("data-reload"));

    // A bound token has its own batches. It shares the ordering keys of its queue, but not the jobs of other kinds.
    let bound = api.with_token(
        &here,
        "own",
        &["--role", "admin", "--kinds", "own", "--queues", "command"],
    );
    let own = json!({"kind": "own", "queue": "command", "id": "own-1", "ordering_key": "tries", "batch": "import"});
    enqueue(&bound, &own);
    enqueue(
        &bound,
        &json!({"kind": "own", "queue": "command", "id": "own-2", "ordering_key": "mine"}),
    );
    enqueue(
        &api,
        &json!({"kind": "own", "queue": "command", "id": "row-4", "batch": "import"}),
    );
    let taken = json!({"kind": "own", "queue": "command", "id": "try-1", "on_conflict": "reject"});
    let taken = bound.post("/v1/jobs", &taken.to_string());
    assert_eq!(taken.status, 409);
    assert!(
        taken
            .text
            .contains("\"the id try-1 is taken in queue command: nothing was"),
        "{taken:?}"
    );
    let (bound, foreign) = (
        Browser::sign_in(&bound),
        ["idle", "post-", "try-", "call-", "row-", "report", "~of-"],
    );
    shows(
        &bound,
        "/keys",
        &[">mine<"],
        &[&foreign[..], &["acme", "tries", "&lt;a&gt;"]].concat(),
    );
    shows(
        &bound,
        "/keys?key=tries",
        &[">tries<", "another kind"],
        &foreign,
    );
    shows(
        &bound,
        "/keys?key=acme",
        &["No job waits or runs with this key"],
        &foreign,
    );
    shows(
        &bound,
        "/key?queue=command&key=tries",
        &[">own-1<"],
        &foreign,
    );
    shows(
        &bound,
        "/batches",
        &[">import<"],
        &[&foreign[..], &["import-2"]].concat(),
    );
    shows(
        &bound,
        "/batch?name=import",
        &["0 of 1 job", ">own-1<"],
        &foreign,
    );
    for path in [
        "/keys?queue=idle",
        "/key?queue=idle&key=tries",
        "/key?queue=command&kind=command&key=acme",
    ] {
        assert_eq!(bound.get(path).status, 403, "{path}");
    }
}
