//! Debounce with prefetched jobs, keys from payloads, retries and expiry.

use std::sync::Arc;

use hourhand_client::{AcceptedJob, Client};
use hourhand_core::job::{
    DueTime, JobState, JobView, MarkChanges, NewJob, OnConflict, Priority, facts,
};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::Outcome;
use hourhand_store::{
    ClaimRequest, EnqueueDisposition, IdRetention, JobRef, Lane, LaneClaimRequest, Retention,
    RunnerInfo, SessionId, Settlement, Store,
};
use tokio::runtime::Runtime;

use hourhand_harness::api::runner_with_api;
use hourhand_harness::hourhand::Hourhand;
use hourhand_harness::size::small_or_full;
use hourhand_harness::test_store::{StoreKind, TestStore, on_both_stores, on_one_store};
use hourhand_harness::waiting::eventually;

on_both_stores! {
    a_stream_of_events_meets_no_conflict_and_its_last_event_runs
}

on_one_store! {
    Redis:
        an_event_changes_a_prefetched_job_by_every_way
        at_latest_does_not_change_the_wait_of_a_retry
        expiry_counts_from_the_last_event;
    Sqlite:
        an_event_changes_a_job_that_got_its_key_from_its_payload
        a_rescheduled_job_expires;
}

const HOUR_MS: u64 = 3_600_000;

/// A deployment, and its store as a program sees it.
struct Site {
    here: Hourhand,
    store: Arc<dyn Store>,
    io: Runtime,
}

impl Site {
    fn new(test_store: &TestStore, handlers: &[&str]) -> Self {
        let io = Runtime::new().expect("a runtime");
        test_store.initialize();
        Self {
            here: Hourhand::patient(&test_store.url(), handlers),
            store: test_store.open(),
            io,
        }
    }

    fn now_ms(&self) -> u64 {
        self.io
            .block_on(self.store.counts())
            .expect("counts")
            .now_ms
    }

    fn view(&self, id: &str) -> JobView {
        self.io
            .block_on(self.store.find(None, &job_id(id)))
            .expect("find answers")
            .remove(0)
    }

    /// Runs `enqueue` with these words; what became of the job.
    fn enqueue(&self, words: &str) -> String {
        let args: Vec<&str> = ["enqueue"].into_iter().chain(words.split(' ')).collect();
        self.here.json(&args)["result"]
            .as_str()
            .expect("a result")
            .to_owned()
    }

    /// Stands in for a runner that has prefetched a new job, and releases it when it is recalled. A real runner holds a job
    /// for milliseconds only. Returns the result of `event`, which runs meanwhile.
    fn while_prefetched<T: Send>(&self, id: &str, event: impl FnOnce() -> T + Send) -> T {
        let (kind, session) = (name(id), SessionId(id.into()));
        let job = NewJob {
            id: Some(job_id(id)),
            due: DueTime::In(HOUR_MS),
            ..NewJob::new(kind.clone())
        };
        self.io
            .block_on(self.store.enqueue(&[job]))
            .expect("enqueued");
        let info = runner_info();
        let beat = || {
            self.io
                .block_on(self.store.heartbeat(&session, &info, None, 0, &[]))
                .expect("a pulse")
        };
        beat();
        let request = ClaimRequest {
            session: session.clone(),
            lanes: vec![LaneClaimRequest::new(
                Lane {
                    queue: kind.clone(),
                    kind,
                },
                5,
            )],
            lowest_priority: Priority::Low,
            due_max: 0,
            ahead_max: 1,
            look_ahead_ms: 2 * HOUR_MS,
            suspect: false,
            first_token: 1,
            beat: 0,
        };
        let held = self
            .io
            .block_on(self.store.claim(&request))
            .expect("a claim")
            .jobs
            .remove(0);
        std::thread::scope(|scope| {
            let event = scope.spawn(event);
            eventually("the job is recalled", || beat().recalls.pop());
            let released = Settlement {
                marks: MarkChanges::default(),
                lease: held.lease,
                lane: held.lane,
                outcome: Outcome::Released { message: None },
                run: None,
                retention: Retention::FINISHED,
                id_memory: IdRetention::default(),
                effects: None,
                receipt: held.receipt,
                cpu: None,
            };
            self.io
                .block_on(self.store.settle(&[released]))
                .expect("released");
            self.io
                .block_on(self.store.end_session(&session))
                .expect("the session ends");
            event.join().expect("the event succeeds")
        })
    }
}

fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

fn job_id(text: &str) -> JobId {
    JobId::new(text).expect("an id")
}

fn runner_info() -> RunnerInfo {
    RunnerInfo {
        name: "test:1".to_owned(),
        host: "test".to_owned(),
        pid: 1,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        started_ms: 0,
        concurrency: 1,
        running: 0,
        held: 1,
        kinds: Vec::new(),
        stopping: false,
        restartable_tokens: Vec::new(),
        queues: Vec::new(),
        broken: Vec::new(),
        reports: None,
        share: None,
        loading: false,
    }
}

fn event(kind: &str, id: &str, payload: &str, on_conflict: OnConflict) -> NewJob {
    NewJob {
        id: Some(job_id(id)),
        payload: payload.to_owned().into(),
        on_conflict,
        ..NewJob::new(name(kind))
    }
}

fn dispositions(site: &Site, jobs: &[NewJob]) -> Vec<EnqueueDisposition> {
    let answers = site
        .io
        .block_on(Client::new(Arc::clone(&site.store)).enqueue(jobs))
        .expect("answered");
    let stored = |answer| match answer {
        AcceptedJob::Stored(answer) => answer.disposition,
        AcceptedJob::Spooled(_) => panic!("the client has no spool"),
    };
    answers.into_iter().map(stored).collect()
}

fn an_event_changes_a_prefetched_job_by_every_way(kind: StoreKind) {
    let test_store = kind.start();
    let site = Site::new(&test_store, &["echo"]);
    for (id, words, result, payload) in [
        ("replace", "--on-conflict replace", "replaced", "new"),
        ("reschedule", "--on-conflict reschedule", "rescheduled", ""),
        ("spool", "--on-conflict replace --spool", "replaced", "new"),
    ] {
        site.while_prefetched(id, || {
            let answer = site.enqueue(&format!("{id} new --id {id} {words}"));
            // With the spool, the whole recall has one second. After that, the event reaches the job by a drain.
            if id == "spool" && answer == "spooled" {
                let drains = || {
                    site.here
                        .run(&["spool", "drain"])
                        .status
                        .success()
                        .then_some(())
                };
                eventually("the spool is drained", drains);
            } else {
                assert_eq!(answer, result);
            }
        });
        let job = site.view(id);
        assert_eq!(
            (job.state, &job.job.payload[..]),
            (JobState::Ready, payload.as_bytes()),
            "{id}"
        );
    }

    let events = [
        event("library", "library", "1", OnConflict::Replace),
        event("library", "other", "", OnConflict::Replace),
        event("library", "library", "2", OnConflict::Replace),
        NewJob {
            due: DueTime::In(HOUR_MS),
            ..event("library", "library", "3", OnConflict::Reschedule)
        },
        NewJob {
            queue: name("library"),
            ..event("another_kind", "library", "4", OnConflict::Replace)
        },
    ];
    let answers = site.while_prefetched("library", || dispositions(&site, &events));
    use EnqueueDisposition::{Conflict, Created, Replaced, Rescheduled};
    assert_eq!(
        answers,
        [Replaced, Created, Replaced, Rescheduled, Conflict]
    );
    let job = site.view("library");
    assert_eq!(
        (job.state, &job.job.payload[..]),
        (JobState::Scheduled, &b"2"[..])
    );

    let (_runner, api) = runner_with_api(&site.here, &[]);
    let body = r#"{"kind":"http","id":"http","payload":2,"on_conflict":"replace"}"#;
    let answer = site.while_prefetched("http", || api.post("/v1/jobs", body));
    assert_eq!(answer.json()["result"], "replaced", "{answer:?}");
}

fn a_stream_of_events_meets_no_conflict_and_its_last_event_runs(kind: StoreKind) {
    let test_store = kind.start();
    let site = Site::new(&test_store, &["echo"]);
    let _runner = site.here.runner(&[]);
    let meta = [
        (facts::META_ID_UNTIL, "started"),
        (facts::META_AT_LATEST, "30"),
    ];
    let meta = meta
        .map(|(key, value)| (key.to_owned(), value.to_owned()))
        .to_vec();
    // The events follow each other without a pause, so one meets each job while it is prefetched.
    let (mut events, mut created) = (0, 0);
    while created < small_or_full(8, 20) {
        events += 1;
        let job = event("echo", "d", &events.to_string(), OnConflict::Replace);
        match dispositions(
            &site,
            &[NewJob {
                due: DueTime::In(20),
                meta: meta.clone(),
                ..job
            }],
        )[0]
        {
            EnqueueDisposition::Created => created += 1,
            other => assert_eq!(other, EnqueueDisposition::Replaced, "event {events}"),
        }
    }
    site.here.job_in("d", "completed");
    assert_eq!(site.view("d").result, Some(events.to_string().into()));
}

fn an_event_changes_a_job_that_got_its_key_from_its_payload(kind: StoreKind) {
    let test_store = kind.start();
    let site = Site::new(&test_store, &["echo"]);
    site.here
        .manifest("echo", "[fleet.key]\nfrom = \"/c\"\nrate = \"1/h\"\n");
    let _runner = site.here.runner(&[]);
    site.enqueue(r#"echo {"c":1} --id first"#);
    site.here.job_in("first", "completed");
    for (payload, on_conflict, result) in [
        (r#"{"c":1,"n":1}"#, "replace", "created"),
        (r#"{"c":1,"n":2}"#, "replace", "replaced"),
        (r#"{"c":1,"n":3}"#, "reschedule", "rescheduled"),
    ] {
        let words = format!("echo {payload} --id s --id-until started --on-conflict {on_conflict}");
        assert_eq!(site.enqueue(&words), result);
        site.here.job_in("s", "blocked");
    }
    assert_eq!(site.view("s").job.payload, r#"{"c":1,"n":2}"#);
    // The new payload has another key, which is free.
    assert_eq!(
        site.enqueue(r#"echo {"c":2} --id s --id-until started --on-conflict replace"#),
        "replaced"
    );
    site.here.job_in("s", "completed");
    assert_eq!(site.view("s").result, Some(r#"{"c":2}"#.into()));
}

fn at_latest_does_not_change_the_wait_of_a_retry(kind: StoreKind) {
    let test_store = kind.start();
    let site = Site::new(&test_store, &["command"]);
    let mut runner = site.here.runner(&[]);
    site.here.ok(&[
        "enqueue",
        "command",
        "do exit 7",
        "--id",
        "b",
        "--max-attempts",
        "100",
    ]);
    eventually("an attempt has failed", || site.view("b").error);
    runner.stop();
    let due_ms = site.view("b").due_ms;
    for delay in ["1h", "1ms"] {
        assert_eq!(
            site.enqueue(&format!(
                "command --id b --on-conflict reschedule --delay {delay} --at-latest 2h"
            )),
            "rescheduled"
        );
        assert_eq!(site.view("b").due_ms, due_ms);
    }
}

fn a_rescheduled_job_expires(kind: StoreKind) {
    let test_store = kind.start();
    let site = Site::new(&test_store, &["echo"]);
    for (expiry, result) in [("1h", "created"), ("1s", "rescheduled")] {
        assert_eq!(
            site.enqueue(&format!(
                "echo --id event --delay 1ms --expires-in {expiry} --on-conflict reschedule"
            )),
            result
        );
    }
    let meta = vec![(facts::META_EXPIRES.to_owned(), "3000".to_owned())];
    dispositions(
        &site,
        &[NewJob {
            due: DueTime::In(2_900),
            meta,
            ..event("echo", "moved", "", OnConflict::Keep)
        }],
    );
    let moved = JobRef {
        queue: name("echo"),
        id: job_id("moved"),
    };
    site.io
        .block_on(site.store.reschedule(&moved, DueTime::NOW))
        .expect("rescheduled");
    let expired_ms = site.now_ms() + 3_000;
    eventually("both have expired", || {
        (site.now_ms() > expired_ms).then_some(())
    });
    site.here.ok(&["run", "--until-idle"]);
    // On a very slow machine, the move came after the deadline.
    let was_moved_in_time = site.view("moved").due_ms <= site.view("moved").job.enqueued_ms + 3_000;
    for id in ["event"]
        .into_iter()
        .chain(was_moved_in_time.then_some("moved"))
    {
        let job = site.here.job(id);
        assert_eq!(
            (&job["state"], &job["error"]["reason"]),
            (&"cancelled".into(), &"expired".into()),
            "{job:#}"
        );
    }
}

fn expiry_counts_from_the_last_event(kind: StoreKind) {
    let test_store = kind.start();
    let site = Site::new(&test_store, &[]);
    for id in ["replace", "reschedule"] {
        let words = format!(
            "echo --id {id} --on-conflict {id} --delay 10m --at-latest 20m --expires-in 1h"
        );
        site.enqueue(&words);
        let first_ms = site.view(id).job.enqueued_ms;
        let before_ms = eventually("time passes", || {
            Some(site.now_ms()).filter(|now| *now > first_ms)
        });
        site.enqueue(&words);
        let job = site.view(id).job;
        let expires_in =
            facts::value(&job.meta, facts::META_EXPIRES).and_then(|ms| ms.parse::<u64>().ok());
        let counts_from_ms = job.enqueued_ms + expires_in.expect("an expiry") - HOUR_MS;
        assert!(
            (before_ms..=site.now_ms()).contains(&counts_from_ms),
            "{id}: {job:?}"
        );
        assert_eq!(
            job.enqueued_ms, first_ms,
            "at_latest still counts from the first event"
        );
    }
}
