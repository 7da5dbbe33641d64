//! Lists of jobs, retries and dead letters, and the actions for all jobs of a filter. The test stands in for the runner, so
//! each job stays in the state that it gets.

use std::cell::Cell;
use std::sync::Arc;

use hourhand_core::job::notes::CompletionNote;
use hourhand_core::job::{ConcurrencyKey, DueTime, MarkChanges, NewJob, Priority};
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_store::{
    AttemptDetails, ClaimRequest, IdRetention, Lane, LaneClaimRequest, Retention, SessionId,
    Settlement, Store,
};
use serde_json::{Value, json};
use tokio::runtime::Runtime;

use super::dashboard::Browser;
use hourhand_harness::api::{ApiClient, dashboard_with_api};
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::test_store::{StoreKind, on_both_stores};
use hourhand_harness::waiting::eventually;

const HOUR_MS: u64 = 3_600_000;

on_both_stores! {
    lists_find_jobs_and_change_all_of_a_filter
}

struct Site {
    here: Hourhand,
    api: ApiClient,
    browser: Browser,
    store: Arc<dyn Store>,
    io: Runtime,
    token: Cell<u64>,
}

fn job(kind: &str, id: impl ToString) -> NewJob {
    NewJob {
        id: Some(id.to_string().parse().expect("an id")),
        ..NewJob::new(kind.parse().expect("a name"))
    }
}

fn later(kind: &str, id: impl ToString) -> NewJob {
    NewJob {
        due: DueTime::In(HOUR_MS),
        ..job(kind, id)
    }
}

fn retry(message: &str, delay_ms: u64) -> Outcome {
    Outcome::Retry {
        reason: FailureReason::Error,
        message: message.to_owned(),
        delay_ms,
    }
}

/// The ids in the rows of a page, in their order.
fn rows(page: &str) -> Vec<&str> {
    let ids = page
        .split("<tr id=\"job-")
        .skip(1)
        .filter_map(|rest| rest.split('"').next()?.split_once('/'));
    ids.map(|(_, id)| id).collect()
}

#[track_caller]
fn has(page: &str, texts: &[&str]) {
    texts
        .iter()
        .for_each(|text| assert!(page.contains(text), "{text}: {page}"));
}

impl Site {
    fn enqueue(&self, jobs: impl IntoIterator<Item = NewJob>) {
        for some in jobs.into_iter().collect::<Vec<_>>().chunks(250) {
            self.io
                .block_on(self.store.enqueue(some))
                .expect("enqueued");
        }
    }

    /// Claims the next due jobs of a kind's own queue, and ends each with its outcome. Returns their ids.
    fn run(&self, kind: &str, outcomes: impl IntoIterator<Item = Outcome>) -> Vec<String> {
        self.run_for(42_000, kind, outcomes)
    }

    fn run_for(
        &self,
        us: u64,
        kind: &str,
        outcomes: impl IntoIterator<Item = Outcome>,
    ) -> Vec<String> {
        let lane = Lane {
            queue: kind.parse().expect("a name"),
            kind: kind.parse().expect("a name"),
        };
        let mut ids = Vec::new();
        for some in outcomes.into_iter().collect::<Vec<_>>().chunks(100) {
            let request = ClaimRequest {
                session: SessionId("test".into()),
                lanes: vec![LaneClaimRequest::new(lane.clone(), 5)],
                lowest_priority: Priority::Low,
                due_max: some.len(),
                ahead_max: 0,
                look_ahead_ms: 0,
                suspect: false,
                first_token: self.token.replace(self.token.get() + 100),
                beat: 0,
            };
            let claimed = self
                .io
                .block_on(self.store.claim(&request))
                .expect("a claim");
            assert_eq!(claimed.jobs.len(), some.len());
            let run = AttemptDetails {
                is_no_start: false,
                started_us: claimed.now_us - us,
                duration_us: us,
                lateness_us: 0,
                runner: "test:1".to_owned(),
                handler: "0123456789ab".to_owned(),
                version: None,
                note: None,
                completion: CompletionNote::default(),
                steps_summary: None,
            };
            ids.extend(
                claimed
                    .jobs
                    .iter()
                    .map(|claimed| claimed.job.id.to_string()),
            );
            let settlements = claimed
                .jobs
                .into_iter()
                .zip(some)
                .map(|(claimed, outcome)| Settlement {
                    marks: MarkChanges::default(),
                    lease: claimed.lease,
                    lane: claimed.lane,
                    outcome: outcome.clone(),
                    run: Some(run.clone()),
                    retention: Retention::FINISHED,
                    id_memory: IdRetention::default(),
                    effects: None,
                    receipt: claimed.receipt,
                    cpu: None,
                });
            self.io
                .block_on(self.store.settle(&settlements.collect::<Vec<_>>()))
                .expect("settled");
        }
        ids
    }

    fn page(&self, path: &str) -> String {
        let answer = self.browser.get(path);
        assert_eq!(answer.status, 200, "{path}: {answer:?}");
        answer.text
    }

    /// Waits until a page has a text. A page counts jobs only for a limited time, and may show counts of some seconds ago.
    fn page_with(&self, path: &str, text: &str) -> String {
        eventually(text, || {
            Some(self.page(path)).filter(|page| page.contains(text))
        })
    }

    /// The ids on all pages of a list of the API.
    fn listed(&self, query: &str) -> Vec<String> {
        let (mut ids, mut cursor) = (Vec::new(), String::new());
        loop {
            let page = self.api.get(&format!("/v1/jobs?{query}{cursor}")).json();
            let items = page["items"].as_array().expect("a list");
            ids.extend(
                items
                    .iter()
                    .map(|job| job["id"].as_str().expect("an id").to_owned()),
            );
            let Some(next) = page["cursor"].as_str() else {
                return ids;
            };
            cursor = format!("&cursor={next}");
        }
    }

    /// The answer of `POST /v1/bulk` at the end of the change.
    fn bulk(api: &ApiClient, query: &str) -> Value {
        let first = api.post(&format!("/v1/bulk?{query}&wait=0"), "");
        assert_eq!(first.status, 202, "{first:?}");
        let again = format!(
            "/v1/bulk?{query}&until={}",
            first.json()["until"].as_str().expect("a time")
        );
        eventually("the change ends", || {
            Some(api.post(&again, "").json()).filter(|end| end["state"] == "done")
        })
    }
}

fn lists_find_jobs_and_change_all_of_a_filter(on: StoreKind) {
    let (io, test_store) = (Runtime::new().expect("a runtime"), on.start());
    test_store.initialize();
    let here = Hourhand::new(&test_store.url(), &[]);
    let (_dashboard, api) = dashboard_with_api(&here);
    let site = Site {
        browser: Browser::sign_in(&api),
        here,
        api,
        store: test_store.open(),
        io,
        token: Cell::new(1),
    };
    rows_tell_jobs_apart(&site);
    retries_are_found_among_healthy_jobs(&site);
    a_part_of_a_name_leads_to_the_name(&site);
    bulk_action_spares_jobs_added_later(&site);
    a_retry_of_all_keeps_the_order(&site);
    the_jobs_of_a_key_keep_their_order(&site);
    bulk_action_stays_within_the_token_permissions(&site);
    dead_letters_are_grouped_by_their_codes(&site);
}

fn rows_tell_jobs_apart(site: &Site) {
    let long = format!("{{\"order\":7,\"note\":\"{}THE END\"}}", "é".repeat(200));
    let keyed = |id| job("post", id).with_key(ConcurrencyKey::Ordering("user-7"));
    site.enqueue([
        NewJob {
            payload: long.into(),
            priority: Priority::High,
            ..job("post", "ran")
        },
        NewJob {
            payload: vec![0xff, 0].into(),
            ..later("post", "waits")
        },
        keyed("first"),
        keyed("behind"),
    ]);
    site.run("post", [Outcome::Completed { result: None }]);
    let tabs = [
        "scheduled<small> 1<",
        "ready<small> 1<",
        "blocked<small> 1<",
        "completed<small> 1<",
    ];
    let page = eventually("the counts are read", || {
        Some(site.page("/jobs")).filter(|page| tabs.iter().all(|tab| page.contains(tab)))
    });
    assert_eq!(rows(&page), ["first", "behind", "waits", "ran"]);
    has(
        &page,
        &[
            "{&quot;order&quot;:7,",
            "é…<",
            "(binary)",
            "42 ms",
            "high priority",
            "ordering key user-7",
        ],
    );
    assert!(page.contains("data-reload") && !page.contains("THE END"));
    let reader = Browser::sign_in(
        &site
            .api
            .with_token(&site.here, "reader", &["--role", "read"]),
    );
    let page = reader.get("/jobs").text;
    assert!(
        rows(&page).len() == 4 && !page.contains("&quot;order") && !page.contains("all="),
        "{page}"
    );
    assert_eq!(reader.get("/jobs?all=cancel").status, 403);
}

fn retries_are_found_among_healthy_jobs(site: &Site) {
    site.enqueue([job("charge_card", "snoozed")]);
    site.run("charge_card", [retry("busy", 0)]);
    site.run("charge_card", [Outcome::Snoozed { delay_ms: HOUR_MS }]);
    site.enqueue((0..130).map(|n| job("charge_card", format!("r{n}"))));
    // The last ones come after all healthy jobs.
    let outcomes = (0..130).map(|n| {
        retry(
            if n == 129 { "HTTP 402" } else { "HTTP 503" },
            HOUR_MS + n * 60_000,
        )
    });
    let mut failed = site.run("charge_card", outcomes);
    let healthy = |n: u64| NewJob {
        due: DueTime::In(HOUR_MS + n * 3_000),
        ..job("charge_card", format!("h{n}"))
    };
    site.enqueue((0..2_100).map(healthy).chain([job("mail", "due")]));
    site.run("mail", [retry("no route", 0)]);
    failed.insert(0, "due".to_owned());

    assert_eq!(site.listed("retrying=true&limit=1000"), failed);
    assert_eq!(site.listed("retrying=true&limit=17"), failed);
    let of_command = site.here.all_jobs(&["--retrying"]);
    assert_eq!(
        json!(of_command.iter().map(|job| &job["id"]).collect::<Vec<_>>()),
        json!(failed)
    );
    assert_eq!(site.listed("retrying=true&error=402"), ["r129"]);
    assert_eq!(site.listed("retrying=true&state=ready,completed"), ["due"]);
    let page = site.page("/retries?queue=mail");
    assert_eq!(rows(&page), ["due"]);
    has(
        &page,
        &["error: no route", "1 of 5", "Next attempt", "Run all now…"],
    );
    let page = site.page("/retries");
    assert!(
        page.contains("./retries?cursor=") && rows(&page) == failed[..rows(&page).len()],
        "{page}"
    );
}

fn a_part_of_a_name_leads_to_the_name(site: &Site) {
    eventually("the kind is suggested", || {
        site.page("/jobs").find("<option value=\"mail\">")
    });
    assert_eq!(rows(&site.page("/jobs?kind=+mail+&queue=mail%09")), ["due"]);
    for path in ["jobs", "retries", "dead"] {
        for typed in ["charge", "CHARGE+card", "+e_c"] {
            has(
                &site.page(&format!("/{path}?kind={typed}")),
                &[&format!("\"./{path}?kind=charge_card\"")],
            );
        }
        assert!(
            !site
                .page(&format!("/{path}?queue=%2F+%22"))
                .contains("Did you mean")
        );
    }
    has(
        &site.page("/keys?queue=CHARGE+card"),
        &["\"./keys?queue=charge_card\""],
    );
    let own = Browser::sign_in(&site.api.with_token(
        &site.here,
        "own",
        &["--role", "read", "--queues", "mail"],
    ));
    has(
        &own.get("/retries").text,
        &[">Last error<", "error (the text is hidden from this token)"],
    );
    has(
        &own.get("/dead?kind=mail").head,
        &["location: ./jobs?kind=mail&state=dead"],
    );
    let page = own.get("/jobs?queue=a").text;
    assert!(
        page.contains("\"./jobs?queue=mail\"") && !page.contains("charge_card"),
        "{page}"
    );
}

fn bulk_action_spares_jobs_added_later(site: &Site) {
    site.enqueue(
        (0..260)
            .map(|n| later("news", n))
            .chain([job("news", "ready")]),
    );
    let path = "/jobs?kind=news&state=scheduled&all=cancel";
    let question = site.page_with(path, "Cancel 260 jobs?");
    has(&question, &["scheduled jobs, kind “news”"]);
    site.enqueue([later("news", "new")]);
    assert_eq!(
        site.api
            .post("/v1/jobs/259/reschedule?delay=2h&queue=news", "")
            .status,
        200
    );
    let started = site.browser.submit_from(&question, path, "", &["count"]);
    let next = started
        .head
        .lines()
        .find_map(|line| line.strip_prefix("location: ."))
        .expect("a page");
    let page = site.page_with(next, ": done<");
    has(
        &page,
        &[
            "259 cancelled",
            "Not cancelled: 1 of the 260 jobs that you confirmed",
        ],
    );
    assert_eq!(
        site.listed("kind=news&state=ready,scheduled"),
        ["ready", "new", "259"]
    );

    // A cancel follows a retry that fails again. It spares a job that fails for the first time, and one that was running.
    site.enqueue([job("flaky", "slow"), job("flaky", "again")]);
    site.run("flaky", [retry("busy", 0), retry("busy", 0)]);
    site.enqueue([job("flaky", "healthy")]);
    let until = Site::bulk(&site.api, "action=delete&state=dead&kind=flaky")["until"].take();
    site.run_for(HOUR_MS * 1_000, "flaky", [retry("busy", HOUR_MS)]);
    site.run_for(0, "flaky", [retry("busy", HOUR_MS), retry("busy", HOUR_MS)]);
    let until = until.as_str().expect("a time");
    site.api.post(
        &format!("/v1/bulk?action=cancel&retrying=true&kind=flaky&until={until}"),
        "",
    );
    assert_eq!(site.listed("kind=flaky&state=cancelled"), ["again"]);

    // The API spares later jobs too.
    let until = Site::bulk(&site.api, "action=delete&state=dead&kind=news")["until"].take();
    site.enqueue([job("news", "ready-later")]);
    let query = format!(
        "/v1/bulk?action=delete&state=ready,blocked&kind=news&until={}",
        until.as_str().expect("a time")
    );
    assert_eq!(site.api.post(&query, "").json()["done"], 1);

    assert_eq!(
        Site::bulk(&site.api, "action=run-now&retrying=true&kind=charge_card")["done"],
        130
    );
    assert_eq!(
        site.listed("retrying=true&state=ready&kind=charge_card")
            .len(),
        130,
        "they keep their attempts"
    );
    assert_eq!(site.here.job("snoozed")["state"], "scheduled");
}

fn a_retry_of_all_keeps_the_order(site: &Site) {
    // More than one page of the store.
    site.enqueue((0..270).map(|n| job("report", format!("a{n}"))));
    let done = || (0..270).map(|_| Outcome::Completed { result: None });
    let order = site.run("report", done());
    let refused = site
        .api
        .post("/v1/bulk?action=retry&state=completed&kind=report", "");
    assert_eq!(refused.status, 409, "{refused:?}");
    let answer = Site::bulk(
        &site.api,
        "action=retry&again=true&state=completed&kind=report",
    );
    assert_eq!(
        (&answer["done"], &answer["skipped"]),
        (&json!(270), &json!(0))
    );
    assert_eq!(site.run("report", done()), order);
    // Another token starts it again, as another runner would.
    let other = site
        .api
        .with_token(&site.here, "other", &["--role", "admin"]);
    let until = answer["until"].as_str().expect("a time");
    assert_eq!(
        other
            .post(
                &format!(
                    "/v1/bulk?action=retry&again=true&state=completed&kind=report&until={until}"
                ),
                ""
            )
            .json()["done"],
        0
    );
}

fn the_jobs_of_a_key_keep_their_order(site: &Site) {
    let keyed = |kind, n: u64, due| {
        NewJob {
            due,
            ..job(kind, n)
        }
        .with_key(ConcurrencyKey::Ordering("k"))
    };
    let line = |kind| rows(&site.page(&format!("/key?queue={kind}&key=k"))).join(" ");
    for kind in ["all", "some"] {
        site.enqueue([3, 1, 2].map(|n| keyed(kind, n, DueTime::In(n * HOUR_MS))));
    }
    Site::bulk(&site.api, "action=run-now&state=scheduled&kind=all");
    site.browser.submit(
        "/jobs?kind=some",
        "action=run-now&job=some/1&job=some/2&job=some/3",
    );
    let said = site
        .browser
        .submit("/jobs?kind=some", "action=run-now&job=some/1")
        .text;
    has(
        &said,
        &["0 rescheduled, 1 skipped, because they are due already"],
    );
    assert_eq!([line("all"), line("some")], ["1 2 3"; 2]);
    assert_eq!(site.listed("state=scheduled&kind=some"), [""; 0]);
    for state in ["ready", "blocked"] {
        let question = site.page_with(
            &format!("/jobs?kind=all&state={state}&all=delete"),
            "Delete 3 jobs?",
        );
        has(&question, &["ready and blocked jobs"]);
    }

    site.enqueue([
        keyed("soon", 2, DueTime::In(HOUR_MS)),
        keyed("soon", 1, DueTime::In(900)),
    ]);
    Site::bulk(&site.api, "action=run-now&state=scheduled&kind=soon");
    assert_eq!(line("soon"), "1 2");

    // The first job is cancelled last, and the others are due against their order of enqueue, over two pages of the store.
    site.enqueue([keyed("line", 0, DueTime::NOW)]);
    site.run("line", [retry("busy", 400 * HOUR_MS)]);
    site.enqueue(
        (1..300)
            .rev()
            .map(|n| keyed("line", n, DueTime::In(n * HOUR_MS))),
    );
    assert_eq!(
        Site::bulk(&site.api, "action=cancel&state=scheduled&kind=line")["done"],
        300
    );
    let answer = Site::bulk(&site.api, "action=retry&state=cancelled&kind=line");
    assert_eq!(
        (&answer["done"], &answer["skipped"]),
        (&json!(300), &json!(0))
    );
    assert_eq!(
        site.listed("kind=line&limit=1000"),
        (0..300).map(|n| n.to_string()).collect::<Vec<_>>()
    );
}

fn bulk_action_stays_within_the_token_permissions(site: &Site) {
    let token = |name, rights: &str| {
        site.api
            .with_token(&site.here, name, &rights.split(' ').collect::<Vec<_>>())
    };
    let in_queue = |queue: &str, kind| NewJob {
        queue: queue.parse().expect("a name"),
        ..later(kind, kind)
    };
    site.enqueue([
        in_queue("t1", "a"),
        in_queue("t1", "b"),
        in_queue("t2", "a"),
        in_queue("t3", "a"),
    ]);
    let (blind, bound) = (
        token("blind", "--role cancel"),
        token("bound", "--role cancel,read --queues t1,t2 --kinds a"),
    );
    for (api, query, status) in [
        (&blind, "action=cancel&state=scheduled", 403),
        (&bound, "action=delete&state=scheduled", 403),
        (&bound, "action=retry&state=dead", 403),
        (&bound, "action=cancel&state=scheduled&queue=t3", 403),
        (&bound, "action=cancel&state=scheduled&kind=b", 403),
        (&bound, "action=cancel&state=scheduled&error=x", 403),
        (&site.api, "action=delete", 400),
        (&site.api, "action=delete&state=scheduled&kind=", 400),
        (&site.api, "action=delete&state=ready", 400),
        (&site.api, "action=cancel&state=blocked,running", 400),
        (&site.api, "action=purge&state=ready", 400),
        (&site.api, "action=retry&state=ready", 400),
        (
            &site.api,
            "action=retry&state=dead&until=2090-01-01T00:00:00Z",
            400,
        ),
    ] {
        assert_eq!(
            api.post(&format!("/v1/bulk?{query}"), "").status,
            status,
            "{query}"
        );
    }
    assert_eq!(
        Site::bulk(&bound, "action=cancel&state=scheduled")["done"],
        2
    );
    assert_eq!(
        [
            site.listed("state=scheduled&queue=t1"),
            site.listed("state=scheduled&queue=t3")
        ],
        [["b"], ["a"]]
    );
    let browser = Browser::sign_in(&bound);
    eventually("the counts are read", || {
        browser
            .get("/jobs?queue=t2")
            .text
            .find("cancelled<small> 1<")
    });
    // The counts of `t1` include a kind that the token doesn't see.
    has(&browser.get("/jobs").text, &["scheduled<small></small>"]);
}

fn dead_letters_are_grouped_by_their_codes(site: &Site) {
    let messages = [
        "HTTP 402 for order 402",
        "HTTP 402 for order 1234567",
        "HTTP 503 for order 7",
        "panicked at src/main.rs:4:9:\nno such file",
        "panicked at src/main.rs:4:9:\nno user 0b9e1c1e-abcd-4f6a-9d1e-5a7c2e8f0a11",
        "panicked at src/main.rs:4:9:\nno user f3a1d2c4-1234-4bcd-8e2f-aa7c2e8f0b22",
    ];
    site.enqueue((0..messages.len()).map(|n| job("pay", format!("d{n}"))));
    site.run(
        "pay",
        messages.map(|message| Outcome::Dead {
            reason: FailureReason::Error,
            message: message.to_owned(),
        }),
    );
    let groups = site.here.json(&["dead", "list", "--by", "message"]);
    let groups = groups["items"].as_array().expect("groups").iter();
    assert_eq!(
        json!(
            groups
                .map(|group| [&group["message"], &group["count"]])
                .collect::<Vec<_>>()
        ),
        json!([
            ["error: HTTP 402 for order #", 2],
            ["error: panicked at src/main.rs:#:#: no user #", 2],
            ["error: HTTP 503 for order #", 1],
            ["error: panicked at src/main.rs:#:#: no such file", 1],
        ])
    );
    has(
        &site.page("/dead"),
        &[
            "HTTP 402 for order 1234567",
            "HTTP 503 for order 7",
            "main.rs:4:9: no such file",
        ],
    );
    eventually("they are counted", || {
        site.page("/dead").find("<h1>6 dead letters")
    });
    let page = site.page("/dead?kind=pay");
    has(&page, &["action=\"./dead?kind=pay\""]);
    let started =
        site.browser
            .submit_from(&page, "/dead?kind=pay", "action=delete", &["kind", "group"]);
    has(&started.head, &["location: ./dead?kind=pay&bulk="]);
    let page = eventually("the change ends", || {
        Some(site.page("/dead")).filter(|page| !page.contains("data-reload"))
    });
    has(&page, &["<h1>4 dead letters", "\"dead-count\">4<"]);
}
