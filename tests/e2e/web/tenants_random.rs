//! Two tenants on one store. Whatever the bound token of one sends, the other's jobs, batches and schedules end as without it.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::tenants::enqueue;
use hourhand_harness::api::{ApiClient, runner_with_api};
use hourhand_harness::calendar::yearly;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::random::SeededRng;
use hourhand_harness::seeds::seed;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, on_one_store};
use hourhand_harness::waiting::eventually;

/// The queues of the tenant that is watched. The other tenant has `mail`, and the same kinds.
const WATCHED: [&str; 2] = ["bill", "reports"];
const IDS: [&str; 8] = [
    "a",
    "b",
    "c",
    "dead",
    "later",
    "last",
    "month-1",
    "month-last",
];

on_one_store! {
    Redis:
        one_tenant_changes_nothing_of_another;
}

fn one_tenant_changes_nothing_of_another(on: StoreKind) {
    let alone = outcome(on, None);
    assert!(
        alone["reports/last"].to_string().contains(r#"\"jobs\":3"#),
        "{alone:#?}"
    );
    let beside = outcome(on, Some(SeededRng::new(seed())));
    for name in alone.keys().chain(beside.keys()) {
        assert_eq!(beside.get(name), alone.get(name), "{name}");
    }
}

/// Runs the work of the watched tenant, beside the other one if `rng` is given. Returns what became of it.
fn outcome(on: StoreKind, rng: Option<SeededRng>) -> BTreeMap<String, Value> {
    let store = on.start();
    let here = Hourhand::patient(&store.url(), &["echo", "boom"]);
    let (_runner, local) = runner_with_api(&here, &["--http-rate", "1000000"]);
    let rights = [
        "--role",
        "admin",
        "--kinds",
        "echo,boom",
        "--queues",
        &WATCHED.join(","),
    ];
    let bill = local.with_token(&here, "bill", &rights);
    let post = |path: &str, body: Value| {
        assert_eq!(bill.post(path, &body.to_string()).status, 200, "{path}")
    };
    let job = |queue: &str, id: &str| local.get(&format!("/v1/jobs/{id}?queue={queue}")).json();
    let wait =
        |queue: &str, id: &str| eventually(id, || job(queue, id)["finished_at"].as_str().map(drop));

    post("/v1/queues/bill/pause", json!({}));
    let member = |id| json!({"kind": "echo", "queue": "bill", "id": id, "payload": id, "batch": "import", "ordering_key": "k"});
    enqueue(&bill, &json!(["a", "b", "c"].map(member)));
    enqueue(
        &bill,
        &json!({"kind": "echo", "queue": "bill", "id": "later", "at": "2090-01-01T00:00:00Z"}),
    );
    enqueue(
        &bill,
        &json!({"kind": "boom", "queue": "reports", "id": "dead", "payload": {"msg": "no"}, "max_attempts": 1}),
    );
    // A batch of a token without bounds, with a member that has ended.
    enqueue(
        &local,
        &json!({"kind": "echo", "queue": "reports", "id": "month-1", "batch": "month"}),
    );
    let payroll = json!({"name": "payroll", "cron": yearly(), "tz": "UTC", "kind": "echo", "queue": "reports", "overlap": "skip"});
    post("/v1/schedules", payroll);
    wait("reports", "dead");
    wait("reports", "month-1");
    let next = bill.get("/v1/schedules/payroll").json()["next_at"].clone();
    let next = next.as_str().expect("a time").replace(".000Z", "Z");
    let (year, rest) = next.split_at(4);
    let year: u32 = year.parse().expect("a year");
    let slots = [year - 1, year].map(|year| format!("payroll@{year}{rest}"));

    if let Some(mut rng) = rng {
        let kinds: &[&str] = if rng.percent(50) {
            &["--kinds", "echo,boom"]
        } else {
            &[]
        };
        let api = local.with_token(
            &here,
            "mail",
            &[&["--role", "admin", "--queues", "mail"], kinds].concat(),
        );
        let stored = job("bill", "a")["meta"]["hourhand.batch"]
            .as_str()
            .expect("a batch")
            .to_owned();
        Other {
            api,
            rng,
            slots: slots.clone(),
            batches: ["import".into(), "month".into(), stored],
        }
        .act();
    }

    enqueue(
        &bill,
        &json!({"kind": "echo", "queue": "reports", "id": "last", "after_batch": "import"}),
    );
    enqueue(
        &local,
        &json!({"kind": "echo", "queue": "reports", "id": "month-last", "after_batch": "month"}),
    );
    post("/v1/queues/bill/resume", json!({}));
    post(
        &format!("/v1/jobs/{}/reschedule?delay=0", slots[1]),
        json!({}),
    );
    for id in ["last", "month-last", &slots[1]] {
        wait("reports", id);
    }
    let mut schedule = eventually("the end of the slot is noted", || {
        Some(local.get("/v1/schedules/payroll").json())
            .filter(|schedule| schedule["last"].is_object())
    });
    schedule["last"]["ended_at"] = Value::Null;

    let mut ended = BTreeMap::from([("payroll".to_owned(), schedule)]);
    for queue in WATCHED {
        for job in here.all_jobs(&["--queue", queue]) {
            let kept = [
                "kind", "state", "attempt", "payload", "result", "meta", "priority",
            ]
            .map(|key| &job[key]);
            let events = job["history"]
                .as_array()
                .into_iter()
                .flatten()
                .map(|event| &event["event"]);
            // A runner releases a prefetched job by its own clock.
            let events: Vec<&Value> = events.filter(|event| *event != "released").collect();
            let due = (job["state"] == "scheduled").then(|| &job["due_at"]);
            ended.insert(
                format!("{queue}/{}", job["id"].as_str().expect("an id")),
                json!([kept, events, due]),
            );
        }
    }
    ended
}

/// The other tenant. It knows all names that the watched one uses.
struct Other {
    api: ApiClient,
    rng: SeededRng,
    /// The ids of the schedule's last slot and of its next one.
    slots: [String; 2],
    batches: [String; 3],
}

impl Other {
    fn act(mut self) {
        let requests = small_or_full(300, 10_000);
        let done = (0..requests).filter(|_| self.request()).count();
        assert!(
            done * 8 > requests && done < requests,
            "{done} of {requests} requests were done"
        );
        // At the end it has a job in each batch, and a job that waits for a retry under the id of the last slot.
        assert_eq!(self.api.post("/v1/queues/mail/resume", "").status, 200);
        for batch in &self.batches {
            enqueue(
                &self.api,
                &json!({"kind": "echo", "queue": "mail", "batch": batch, "delay": "10y"}),
            );
        }
        let path = format!("/v1/jobs/{}", self.slots[0]);
        let failing = json!({"kind": "boom", "queue": "mail", "id": self.slots[0], "payload": {"msg": "no"}, "max_attempts": 1000, "on_conflict": "replace"});
        eventually("its id is free", || {
            self.api.post(&format!("{path}/cancel"), "");
            (self.api.post("/v1/jobs", &failing.to_string()).status == 201).then_some(())
        });
        eventually("it has failed", || {
            self.api.get(&path).json()["error"].as_object().map(drop)
        });
    }

    fn one_of<T: AsRef<str>>(rng: &mut SeededRng, all: &[T]) -> String {
        all[rng.below(all.len() as u64) as usize]
            .as_ref()
            .to_owned()
    }

    fn pick(&mut self, all: &[&str]) -> String {
        Self::one_of(&mut self.rng, all)
    }

    fn queue(&mut self) -> String {
        if self.rng.percent(80) {
            "mail".to_owned()
        } else {
            self.pick(&WATCHED)
        }
    }

    fn id(&mut self) -> String {
        if self.rng.percent(75) {
            self.pick(&IDS)
        } else {
            Self::one_of(&mut self.rng, &self.slots)
        }
    }

    /// Sends a request. Returns whether it was done.
    fn request(&mut self) -> bool {
        let (id, queue, name) = (self.id(), self.queue(), self.pick(&["payroll", "nightly"]));
        let in_queue = if self.rng.percent(50) {
            format!("queue={queue}")
        } else {
            String::new()
        };
        let (method, path, body) = match self.rng.below(12) {
            0..=3 => ("POST", "/v1/jobs".to_owned(), self.job()),
            4 => (
                "POST",
                "/v1/jobs".to_owned(),
                json!([self.job(), self.job()]),
            ),
            5 => (
                "POST",
                format!(
                    "/v1/jobs/{id}/{}?{in_queue}",
                    self.pick(&["cancel", "retry"])
                ),
                Value::Null,
            ),
            6 => (
                "POST",
                format!(
                    "/v1/jobs/{id}/reschedule?delay={}&{in_queue}",
                    self.pick(&["0", "1y"])
                ),
                Value::Null,
            ),
            7 => ("DELETE", format!("/v1/jobs/{id}?{in_queue}"), Value::Null),
            8 => (
                "POST",
                format!(
                    "/v1/queues/{queue}/{}",
                    self.pick(&["pause", "resume", "resume"])
                ),
                Value::Null,
            ),
            9 => {
                let schedule = json!({"name": name, "cron": yearly(), "kind": "boom", "queue": queue, "overlap": "skip"});
                ("POST", "/v1/schedules".to_owned(), schedule)
            }
            10 => (
                "POST",
                format!(
                    "/v1/schedules/{name}/{}",
                    self.pick(&["pause", "resume", "trigger"])
                ),
                Value::Null,
            ),
            _ => ("DELETE", format!("/v1/schedules/{name}"), Value::Null),
        };
        let body = (!body.is_null()).then(|| body.to_string());
        let answer = self.api.send(
            method,
            path.trim_end_matches(['?', '&']),
            &[("Content-Type", "application/json")],
            body.as_deref(),
        );
        assert_ne!(answer.status, 500, "{method} {path} {body:?}: {answer:?}");
        answer.status < 300
    }

    fn job(&mut self) -> Value {
        let (kind, delay) = (self.pick(&["echo", "boom"]), self.pick(&["0", "0", "10y"]));
        let mut job = json!({"kind": kind, "queue": self.queue(), "delay": delay, "meta": {}});
        let id = self.id();
        if self.rng.percent(70) {
            job["id"] = json!(id);
            job["on_conflict"] = json!(self.pick(&["keep", "replace", "reschedule"]));
        }
        let batch = Self::one_of(&mut self.rng, &self.batches);
        match self.rng.below(9) {
            0 => job["batch"] = json!(batch),
            1 => job["after_batch"] = json!(batch),
            2 => job["meta"]["hourhand.batch"] = json!(batch),
            3 => job["meta"]["hourhand.after_batch"] = json!(batch),
            4 => job["ordering_key"] = json!("k"),
            5 => job["limit_key"] = json!("k"),
            6 => job["meta"]["hourhand.parent"] = json!(format!("bill/{id}")),
            7 => {
                let time = id
                    .strip_prefix("payroll@")
                    .unwrap_or("2099-01-01T00:00:00Z");
                job["meta"] = json!({"hourhand.schedule": "payroll", "hourhand.scheduled_for": time, "hourhand.overlap": "skip"});
            }
            _ => {}
        }
        job
    }
}
