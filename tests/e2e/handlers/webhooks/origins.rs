//! An application that is slow, full, down or replaced by an error page.

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::Mutex;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::SeqCst;

use hourhand_core::clock::wall_ms;

use super::*;

on_both_stores! {
    jobs_wait_for_an_application_that_is_down_and_use_no_attempt
    the_places_of_an_origin_go_by_priority_and_then_by_turns
    a_job_that_may_have_run_has_started_and_another_runner_counts_its_next_failure
}

pub(super) fn marked(status: u16, outcome: &str) -> MockReply {
    let headers = vec![
        ("Hourhand-Outcome", outcome.to_owned()),
        ("Retry-After", "120".to_owned()),
    ];
    MockReply::Plain(status, headers, outcome.into())
}

pub(super) fn page(status: u16) -> MockReply {
    MockReply::Plain(
        status,
        vec![("Content-Type", "text/html".to_owned())],
        b"<b>Fatal error</b>".to_vec(),
    )
}

pub(super) fn enqueue(here: &Hourhand, jobs: impl IntoIterator<Item = Value>) {
    fs::write(
        here.dir.path().join("jobs.json"),
        Value::from_iter(jobs).to_string(),
    )
    .unwrap();
    here.ok(&["enqueue", "--ndjson", "jobs.json"]);
}

/// The id of a request's job, or `probe`.
fn id_of(seen: &ReceivedRequest) -> String {
    match seen.header("hourhand-probe") {
        Some(_) => "probe".to_owned(),
        None => job_of(seen)["id"].as_str().unwrap().to_owned(),
    }
}

/// Waits until `job show` has all these words.
fn shows(here: &Hourhand, id: &str, words: &[&str]) {
    eventually(&words.join(", "), || {
        let job = here.job(id).to_string();
        words.iter().all(|word| job.contains(word)).then_some(())
    });
}

fn jobs_wait_for_an_application_that_is_down_and_use_no_attempt(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    // While this listens, no other test gets the port.
    let reserved = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = format!("127.0.0.2:{}", reserved.local_addr().unwrap().port());
    settings(&here, "");
    put(
        &here,
        "hook.toml",
        format!(
            "retry.attempts = 1\n{}",
            table(&format!("http://{address}/"))
        ),
    );
    enqueue(
        &here,
        (0..20).map(|n| json!({"kind": "hook", "id": format!("j{n}")})),
    );
    let runner = here.runner(&[]);
    runner.logs("application unavailable: its jobs wait");
    shows(&here, "j19", &["unavailable_origin", &address, "refused"]);
    assert!(
        here.ok(&["runner", "list"])
            .contains(&format!("http://{address} is unavailable"))
    );

    let web = MockHttpServer::start_at(&address, |_| MockReply::status(204));
    here.counts("hook", "all are done", |queue| queue["completed"] == 20);
    assert_eq!(
        Vec::from_iter(
            web.requests()
                .iter()
                .map(|seen| job_of(seen)["attempt"].clone())
        ),
        [1; 20]
    );
    let history = here.job("j0")["history"].to_string();
    assert!(
        history.contains("completed") && !history.contains("released"),
        "{history}"
    );
    runner.logs("application available again");
}

fn the_places_of_an_origin_go_by_priority_and_then_by_turns(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let web = MockHttpServer::start(|_| MockReply::status(204));
    settings(&here, "");
    put(
        &here,
        "all.toml",
        format!(
            "kinds = ['a', 'b', 'c']\n{}parallel = 1",
            table(&web.url("/"))
        ),
    );
    let jobs = [("a", "low"), ("b", "low"), ("c", "high")];
    enqueue(
        &here,
        jobs.iter()
            .flat_map(|(kind, priority)| vec![json!({"kind": kind, "priority": priority}); 3]),
    );
    let _runner = here.runner(&[]);
    web.wait_for_requests(9);
    let order: String = web
        .requests()
        .iter()
        .map(|seen| job_of(seen)["kind"].as_str().unwrap().to_owned())
        .collect();
    assert_eq!(order, "cccababab");
}

#[test]
fn kinds_share_a_small_limit_and_each_job_runs_once() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (gate, arrived) = (
        Arc::new(Mutex::new(())),
        [0, 0].map(|_| Arc::new(AtomicU32::new(0))),
    );
    let closed = gate.lock().unwrap();
    let [learnt, fixed] = arrived.clone().map(|arrived| {
        let gate = Arc::clone(&gate);
        MockHttpServer::start(move |_| {
            arrived.fetch_add(1, SeqCst);
            drop(gate.lock());
            MockReply::status(204)
        })
    });
    settings(&here, "");
    put(
        &here,
        "one.toml",
        format!(
            "timeout = '1h'\nkinds = ['a', 'b', 'c']\n{}",
            table(&learnt.url("/"))
        ),
    );
    put(
        &here,
        "d.toml",
        format!("timeout = '1h'\n{}", table(&learnt.url("/d"))),
    );
    put(
        &here,
        "e.toml",
        format!("timeout = '1h'\n{}parallel = 7", table(&fixed.url("/"))),
    );
    let kinds = ["a", "b", "c", "d", "e"];
    enqueue(
        &here,
        (0..200).map(|n| json!({"kind": kinds[n % 5], "queue": "q", "id": format!("j{n}")})),
    );
    let began_ms = wall_ms();
    let _runner = here.runner(&[]);
    // Two requests, and one of another kind beside them.
    let counts = || arrived.each_ref().map(|count| count.load(SeqCst));
    eventually("the limits are reached", || {
        (counts() == [3, 7]).then_some(())
    });
    shows(
        &here,
        "j195",
        &["busy_origin", &learnt.url(""), "with 3 open"],
    );
    assert_eq!(counts(), [3, 7]);

    drop(closed);
    here.counts("q", "all are done", |queue| queue["completed"] == 200);
    assert_eq!(counts(), [160, 40]);
    let deadline: u64 = fixed.requests()[0]
        .header("hourhand-deadline")
        .unwrap()
        .parse()
        .unwrap();
    assert!(
        (began_ms..=wall_ms()).contains(&(deadline - 3_600_000)),
        "{deadline}"
    );
}

#[test]
fn an_answer_without_the_mark_is_free_until_a_probe_is_good() {
    let store = StoreKind::Sqlite.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let (is_up, tried) = (
        Arc::new(AtomicBool::new(false)),
        Mutex::new(BTreeSet::new()),
    );
    let up = Arc::clone(&is_up);
    let web = MockHttpServer::start(move |seen| match id_of(seen).as_str() {
        "probe" if up.load(SeqCst) => marked(401, "unavailable"),
        "probe" => page(418),
        "crash" | "unasked" => page(200),
        "closes" if !up.load(SeqCst) => MockReply::Close,
        "401" if !up.load(SeqCst) => marked(401, "unavailable"),
        id if !up.load(SeqCst) => page(id.parse().unwrap()),
        id @ "busy" if tried.lock().unwrap().insert(id.to_owned()) => marked(503, id),
        id @ ("retry" | "permanent" | "snooze" | "completed") => marked(500, id),
        _ => marked(200, "completed"),
    });
    settings(&here, "");
    let retry = "retry = { attempts = 1, base = '1h', max = '1h' }";
    put(
        &here,
        "hook.toml",
        format!(
            "{retry}\n{}",
            table_requiring_outcome(&web.url("/hushword"))
        ),
    );
    put(&here, "plain.toml", table(&web.url("/")));
    let ids = ["200", "400", "401", "405", "502", "closes"];
    enqueue(&here, ids.map(|id| json!({"kind": "hook", "id": id})));
    let _runner = here.runner(&[]);
    ids.iter().for_each(|id| shows(&here, id, &["snoozed"]));
    let problems = eventually("the origin is named", || {
        Some(here.json(&["stats"]).to_string())
            .filter(|it| it.contains(&format!("{} is unavailable", web.url(""))))
    });
    assert!(
        !problems.contains("Fatal") && !problems.contains("hushword"),
        "{problems}"
    );
    let probe = web
        .requests()
        .into_iter()
        .find(|seen| id_of(seen) == "probe");
    let probe = probe.expect("a probe");
    assert_eq!((&*probe.method, probe.body.len()), ("POST", 0));
    assert_eq!(probe.header("webhook-signature"), None);

    is_up.store(true, SeqCst);
    for id in ids {
        assert_eq!(here.job_in(id, "completed")["attempt"], 1, "{id}");
    }

    let ids = ["busy", "retry", "permanent", "snooze", "completed"];
    enqueue(
        &here,
        ids.map(|id| json!({"kind": "hook", "id": id, "max_attempts": 2})),
    );
    assert_eq!(here.job_in("busy", "completed")["attempt"], 1);
    assert_eq!(here.job_in("permanent", "dead")["attempt"], 1);
    assert_eq!(
        ["retry", "completed"].map(|id| first_retry(&here, id).1),
        [120; 2]
    );
    shows(&here, "snooze", &["snoozed"]);

    enqueue(
        &here,
        [
            json!({"kind": "hook", "id": "crash"}),
            json!({"kind": "plain", "id": "unasked"}),
        ],
    );
    let crash = here.job_in("crash", "dead");
    assert_eq!(crash["attempt"], 1);
    let error = crash["error"].to_string();
    assert!(
        error.contains("without a valid Hourhand-Outcome"),
        "{error}"
    );
    here.job_in("unasked", "completed");
}

fn a_job_that_may_have_run_has_started_and_another_runner_counts_its_next_failure(on: StoreKind) {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &[]);
    let is_up = Arc::new(AtomicBool::new(false));
    let up = Arc::clone(&is_up);
    let web = MockHttpServer::start(move |seen| match id_of(seen).as_str() {
        "probe" if up.load(SeqCst) => marked(401, "unavailable"),
        "probe" => page(404),
        id => page(id.parse().unwrap()),
    });
    settings(&here, "");
    let webhook = table_requiring_outcome(&web.url("/"));
    let manifest = format!("retry.attempts = 1\n{webhook}");
    put(&here, "hook.toml", manifest);

    let enqueue = |id| here.json(&["enqueue", "hook", "--id", id, "--id-until=started"]);
    let mut runner = here.runner(&[]);
    for (id, note) in [
        ("500", "may have run: "),
        ("502", "may have run: "),
        ("404", "status 404"),
    ] {
        enqueue(id);
        shows(&here, id, &[note]);
    }
    runner.stop();

    let requests = || {
        web.requests()
            .iter()
            .filter(|seen| id_of(seen) == "502")
            .count()
    };
    let requests_before = requests();
    assert!(enqueue("500").to_string().contains("created"));
    assert!(enqueue("404").to_string().contains("kept"));

    is_up.store(true, SeqCst);
    let _other = here.runner(&[]);
    assert_eq!(here.job_in("502", "dead")["attempt"], 1);
    assert_eq!(requests(), requests_before + 1);
}
