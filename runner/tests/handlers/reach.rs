//! The host functions of a guest: what is granted is kept and committed with its completion, what is not is refused
//! with the missing line of the manifest, and a cancel reaches the guest.

use std::collections::BTreeMap;
use std::fs;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::effects::{
    HandlerEffects, JobProgress, META_DEPTH, META_PARENT, StateChange, StateSnapshot, StateValue,
};
use hourhand_core::job::{DueTime, Priority};
use hourhand_core::names::Name;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sandbox::grants::{EnqueueGrant, Grants, SecretGrant, SecretText, StateGrant};
use hourhand_sandbox::{
    AttemptGrantsAndServices, AttemptId, AttemptStopReason, GuestJob, HOST_CALLS_MAX,
    HandlerModule, HostServiceError, HostServices, JobLimits, JobLog, SandboxAttemptReport,
    StopSignal,
};
use parking_lot::Mutex;
use serde_json::{Value, json};
use tokio::sync::Notify;

use hourhand_harness::guests::guest;
use hourhand_harness::size::small_or_full;
use hourhand_test_guests::{in_a_guest_runtime, sandbox_of_examples};

mod same_rules;

fn module(is_wrapped: bool) -> HandlerModule {
    static MODULES: [OnceLock<HandlerModule>; 2] = [OnceLock::new(), OnceLock::new()];
    let load = || {
        let bytes = fs::read(guest("reach")).expect("read the module");
        let bytes = if is_wrapped {
            hourhand_test_guests::as_component(&bytes)
        } else {
            bytes
        };
        sandbox_of_examples().load("reach", &bytes).expect("loads")
    };
    MODULES[usize::from(is_wrapped)].get_or_init(load).clone()
}

/// A runner for the test: a bucket of state, and a record of the calls.
#[derive(Default)]
struct Runner {
    entries: BTreeMap<String, &'static str>,
    told: Mutex<Vec<JobProgress>>,
    asked: Mutex<u32>,
    /// Never answers.
    silent: bool,
    heard: Notify,
}

#[async_trait]
impl HostServices for Runner {
    async fn read_state(
        &self,
        bucket: &Name,
        keys: &[String],
    ) -> Result<StateSnapshot, HostServiceError> {
        assert_eq!(bucket.as_str(), "shop");
        *self.asked.lock() += 1;
        if self.silent {
            std::future::pending::<()>().await;
        }
        let value = |key: &String| {
            Some(StateValue {
                value: self.entries.get(key)?.as_bytes().into(),
                version: 7,
            })
        };
        Ok(StateSnapshot {
            values: keys.iter().map(value).collect(),
            entries: self.entries.len() as u64,
            bytes: 100,
        })
    }

    fn progress(&self, progress: JobProgress) {
        self.told.lock().push(progress);
        self.heard.notify_one();
    }
}

fn granted() -> Grants {
    Grants {
        enqueue: Some(EnqueueGrant {
            kinds: vec!["part".to_owned(), "mail.*".to_owned()],
            jobs_max: 10,
            depth_max: 3,
        }),
        state: Some(StateGrant {
            bucket: Name::new("shop").unwrap(),
            entries_max: 10,
            bytes_max: 1_000,
        }),
        secrets: vec![
            SecretGrant {
                name: "readable".to_owned(),
                value: SecretText("hush".to_owned()),
                readable: true,
                injections: Vec::new(),
            },
            SecretGrant {
                name: "injected".to_owned(),
                value: SecretText("never seen".to_owned()),
                readable: false,
                injections: Vec::new(),
            },
        ],
        ..Grants::default()
    }
}

struct Fixture {
    runner: Arc<Runner>,
    grants: Grants,
    stop: StopSignal,
    meta: Vec<(String, String)>,
    timeout_ms: u64,
    log: Arc<JobLog>,
    is_wrapped: bool,
}

fn fixture(entries: &[(&str, &'static str)]) -> Fixture {
    let entries = entries
        .iter()
        .map(|(key, value)| ((*key).to_owned(), *value))
        .collect();
    Fixture {
        runner: Arc::new(Runner {
            entries,
            ..Runner::default()
        }),
        grants: granted(),
        stop: StopSignal::new(),
        meta: Vec::new(),
        timeout_ms: 600_000,
        log: Arc::new(JobLog::new(1_000)),
        is_wrapped: false,
    }
}

impl Fixture {
    fn run(&self, script: &Value) -> SandboxAttemptReport {
        in_a_guest_runtime(self.start(script))
    }

    async fn start(&self, script: &Value) -> SandboxAttemptReport {
        let job = GuestJob {
            id: "j1".to_owned(),
            kind: "reach".to_owned(),
            queue: "q1".to_owned(),
            attempt: 1,
            max_attempts: 5,
            meta: self.meta.clone(),
            facts: vec![("traceparent".to_owned(), "00-1".to_owned())],
            payload: script.to_string().into(),
            attempt_id: AttemptId {
                record: 9,
                session: Arc::from("s"),
                token: 4,
            },
            ..GuestJob::default()
        };
        let limits = JobLimits {
            timeout_ms: self.timeout_ms,
            ..JobLimits::default()
        };
        let services: Arc<dyn HostServices> = Arc::<Runner>::clone(&self.runner);
        let offer = AttemptGrantsAndServices {
            grants: Arc::new(self.grants.clone()),
            services: Some(services),
            ..AttemptGrantsAndServices::default()
        };
        sandbox_of_examples()
            .run_with(
                &module(self.is_wrapped),
                job,
                &limits,
                offer,
                self.stop.clone(),
                Arc::clone(&self.log),
            )
            .await
    }
}

/// The answers of a job that completed, and its effects.
#[track_caller]
fn completed(report: SandboxAttemptReport) -> (Vec<Value>, Option<HandlerEffects>) {
    match report.outcome {
        SandboxOutcome::Completed(result) => (
            serde_json::from_slice(&result).unwrap(),
            report.effects.map(|effects| *effects),
        ),
        other => panic!("it did not complete: {other:?}"),
    }
}

#[track_caller]
fn failed(report: &SandboxAttemptReport) -> (FailureReason, &str) {
    assert_eq!(report.effects, None, "what failed leaves nothing");
    match &report.outcome {
        SandboxOutcome::Failed {
            reason, message, ..
        }
        | SandboxOutcome::Permanent { reason, message } => (*reason, message),
        other => panic!("it did not fail: {other:?}"),
    }
}

#[test]
fn children_come_as_they_were_asked_for_and_know_where_they_come_from() {
    let mut fixture = fixture(&[]);
    fixture.meta = vec![(META_DEPTH.to_owned(), "1".to_owned())];
    let script = json!({"strict": true, "steps": [
        {"do": "enqueue", "kind": "part", "payload": {"a": 1}, "delay_ms": 300, "id": "mine", "queue": "other", "high": true,
         "max_attempts": 2, "timeout_ms": 700, "meta": [["k", "v"]]},
        {"do": "enqueue", "kind": "mail.now", "text": "raw", "times": 2},
    ]});
    let (answers, effects) = completed(fixture.run(&script));
    let children = effects.unwrap().children;
    let first = &children[0];
    assert_eq!(answers[0], json!(["mine"]));
    assert_eq!(
        (first.id.as_ref().unwrap().as_str(), first.queue.as_str()),
        ("mine", "other")
    );
    assert_eq!(
        (first.due, first.priority),
        (DueTime::In(300), Priority::High)
    );
    assert_eq!(
        (first.max_attempts, first.timeout_ms, &first.payload[..]),
        (Some(2), Some(700), &b"{\"a\":1}"[..])
    );
    let meta = [("k", "v"), (META_DEPTH, "2"), (META_PARENT, "q1/j1")];
    assert_eq!(
        first.meta,
        meta.map(|(key, value)| (key.to_owned(), value.to_owned()))
    );
    assert_eq!(
        (first.traceparent.as_deref(), first.source.as_str()),
        (Some("00-1"), "job:reach/j1")
    );
    assert_eq!(
        (children[1].queue.as_str(), &children[1].payload[..]),
        ("mail.now", &b"raw"[..])
    );
    let made: Vec<&str> = children[1..]
        .iter()
        .map(|child| child.id.as_ref().unwrap().as_str())
        .collect();
    assert_eq!(answers[1], json!(made));
    assert_ne!(made[0], made[1]);
    let (_, again) = completed(fixture.run(&script));
    assert_eq!(
        again.unwrap().children,
        children,
        "the same run makes the same"
    );
}

#[test]
fn state_is_read_once_buffered_and_checked_against_the_read_version() {
    let fixture = fixture(&[("n", "40"), ("name", "\"Ada\"")]);
    let script = json!({"strict": true, "steps": [
        {"do": "increment", "key": "n", "by": 1}, {"do": "increment", "key": "n", "by": 1},
        {"do": "get", "key": "name"}, {"do": "get", "key": "name"},
        {"do": "set", "key": "name", "value": "Bob"}, {"do": "get", "key": "name"},
        {"do": "delete", "key": "gone"}, {"do": "get", "key": "visits", "of": "a/b"},
    ]});
    let (answers, effects) = completed(fixture.run(&script));
    assert_eq!(
        json!(answers),
        json!([41, 42, "Ada", "Ada", null, "Bob", null, null])
    );
    let state = effects.unwrap().state.unwrap();
    assert_eq!(state.bucket.as_str(), "shop");
    assert_eq!(
        state.reads,
        [("a%2Fb/visits".to_owned(), 0), ("name".to_owned(), 7)]
    );
    let changes = [
        ("gone", StateChange::Delete),
        ("n", StateChange::Add(2)),
        ("name", StateChange::Set("\"Bob\"".into())),
    ];
    assert_eq!(
        state.changes,
        changes.map(|(key, change)| (key.to_owned(), change))
    );
    assert_eq!(*fixture.runner.asked.lock(), 4);
}

#[test]
fn a_job_without_effects_hands_over_none_and_one_that_only_read_its_reads() {
    let fixture = fixture(&[]);
    assert_eq!(completed(fixture.run(&json!({"steps": []}))).1, None);
    let (_, effects) = completed(fixture.run(&json!({"steps": [{"do": "get", "key": "a"}]})));
    assert_eq!(effects.unwrap().state.unwrap().reads, [("a".to_owned(), 0)]);
}

#[test]
fn failed_attempt_writes_no_jobs_or_state() {
    let fixture = fixture(&[]);
    let doing = [
        json!({"do": "enqueue", "kind": "part"}),
        json!({"do": "set", "key": "a", "value": 1}),
    ];
    for (last, reason) in [
        (json!({"do": "fail", "message": "no"}), FailureReason::Error),
        (
            json!({"do": "fail_for_good", "message": "no"}),
            FailureReason::Permanent,
        ),
        (json!({"do": "panic"}), FailureReason::Panic),
    ] {
        let steps = [doing.as_slice(), &[last]].concat();
        assert_eq!(failed(&fixture.run(&json!({"steps": steps}))).0, reason);
    }
}

#[test]
fn denied_call_names_the_missing_manifest_line() {
    let mut fixture = fixture(&[]);
    fixture.grants = Grants::default();
    for (step, line) in [
        (
            json!({"do": "enqueue", "kind": "part"}),
            r#"reach.toml: [allow] enqueue = ["part"]"#,
        ),
        (
            json!({"do": "get", "key": "a"}),
            "reach.toml: [allow] state = true",
        ),
        (
            json!({"do": "increment", "key": "a", "by": 1}),
            "reach.toml: [allow] state = true",
        ),
        (
            json!({"do": "secret", "name": "pin"}),
            r#"reach.toml: [allow] secrets = ["pin"]"#,
        ),
    ] {
        // A guest that can do without may.
        let (answers, effects) = completed(fixture.run(&json!({"steps": [step]})));
        let answer = answers[0].as_str().unwrap().replace(r#"\""#, "\"");
        assert!(
            answer.starts_with("Denied(") && answer.contains(line),
            "{answer}"
        );
        assert_eq!(effects, None);
        // One that cannot fails for that.
        let report = fixture.run(&json!({"strict": true, "steps": [step]}));
        let (reason, message) = failed(&report);
        assert_eq!(reason, FailureReason::Denied);
        assert!(message.contains(line), "{message}");
        for end in [
            json!({"do": "fail_for_good", "message": "so be it"}),
            json!({"do": "panic"}),
        ] {
            let report = fixture.run(&json!({"steps": [step, end]}));
            let (reason, message) = failed(&report);
            assert_eq!(reason, FailureReason::Denied);
            assert!(message.contains(line), "{message}");
        }
    }
}

#[test]
fn a_secret_is_read_only_where_the_manifest_says_so() {
    let fixture = fixture(&[]);
    let steps = json!([{"do": "secret", "name": "readable"}, {"do": "secret", "name": "injected"}]);
    let (answers, _) = completed(fixture.run(&json!({"steps": steps})));
    assert_eq!(answers[0], "hush");
    let refusal = answers[1].as_str().unwrap();
    assert!(
        refusal.starts_with("Denied(") && !refusal.contains("never seen"),
        "{refusal}"
    );
}

#[test]
fn a_limit_explains_a_failure_and_is_no_denial() {
    let mut fixture = fixture(&[]);
    let many = json!({"do": "enqueue", "kind": "part", "times": 11});
    let report = fixture.run(&json!({"strict": true, "steps": [many]}));
    let (reason, message) = failed(&report);
    assert_eq!(reason, FailureReason::Error);
    assert!(message.contains("at most 10 jobs"), "{message}");
    fixture.meta = vec![(META_DEPTH.to_owned(), "3".to_owned())];
    let report =
        fixture.run(&json!({"strict": true, "steps": [{"do": "enqueue", "kind": "part"}]}));
    let (reason, message) = failed(&report);
    assert_eq!(reason, FailureReason::Error);
    assert!(
        message.contains("to depth 3, and the new job would have depth 4"),
        "{message}"
    );
    // An invalid argument is not a denial.
    let steps = json!([{"do": "enqueue", "kind": "mail.x", "id": " "}]);
    let report = fixture.run(&json!({"strict": true, "steps": steps}));
    assert!(
        failed(&report).1.contains("to depth 3"),
        "the depth comes first"
    );
    fixture.meta.clear();
    let report = fixture.run(&json!({"strict": true, "steps": steps}));
    let (reason, message) = failed(&report);
    assert_eq!(reason, FailureReason::Error);
    assert!(message.contains("invalid id"), "{message}");
}

#[test]
fn progress_is_reported_at_once_and_sanitized() {
    let fixture = fixture(&[]);
    let long = "é".repeat(5_000);
    let steps = json!([
        {"do": "progress", "percent": 7, "message": "line\u{1b}[31m\nline"},
        {"do": "progress", "percent": 250, "message": long},
        {"do": "fail", "message": "no"},
    ]);
    failed(&fixture.run(&json!({"steps": steps})));
    let told = fixture.runner.told.lock();
    assert_eq!(
        (told[0].percent, told[0].message.as_str()),
        (7, "line line")
    );
    assert_eq!(told[1].percent, 100);
    assert!(
        told[1].message.len() <= 500 && told[1].message.ends_with("(cut)"),
        "{}",
        told[1].message
    );
}

#[test]
fn calls_of_the_host_are_bounded() {
    let fixture = fixture(&[]);
    let ask = |times: u64| json!({"steps": [{"do": "ask_cancelled", "times": times}]});
    assert_eq!(
        completed(fixture.run(&ask(small_or_full(1_000, HOST_CALLS_MAX)))).0,
        [json!(false)]
    );
    let report = fixture.run(&ask(HOST_CALLS_MAX + 1));
    let (reason, message) = failed(&report);
    assert_eq!(reason, FailureReason::Trap);
    assert!(message.contains("10000000 host calls"), "{message}");
}

#[test]
fn unresponsive_store_does_not_extend_the_job_timeout() {
    let mut fixture = fixture(&[]);
    fixture.runner = Arc::new(Runner {
        silent: true,
        ..Runner::default()
    });
    fixture.timeout_ms = 300;
    let report = fixture.run(&json!({"steps": [{"do": "get", "key": "a"}]}));
    assert_eq!(failed(&report).0, FailureReason::Timeout);
}

/// Runs a script that reports progress first, and then stops the run.
fn stopped_once_it_runs(
    fixture: &Fixture,
    steps: &[Value],
    why: AttemptStopReason,
) -> SandboxAttemptReport {
    let first = json!({"do": "progress", "percent": 1, "message": "runs"});
    // The stop may come before the next step. A guest that asks must have asked by then.
    let asks = steps.iter().any(|step| step["do"] == "until_cancelled");
    let steps = [
        &[
            json!({"do": "ask_cancelled", "times": u64::from(asks)}),
            first,
        ],
        steps,
    ]
    .concat();
    in_a_guest_runtime(async {
        let script = json!({"steps": steps});
        let cancel = async {
            fixture.runner.heard.notified().await;
            fixture.stop.stop(why);
        };
        // Far below its timeout of ten minutes.
        let both = async { tokio::join!(fixture.start(&script), cancel).0 };
        tokio::time::timeout(Duration::from_secs(60), both)
            .await
            .expect("it ends")
    })
}

#[test]
fn handler_that_polls_for_cancellation_ends_as_cancelled_with_any_result() {
    for nap_ms in [None, Some(20)] {
        for end in [
            json!({"do": "set", "key": "a", "value": 1}),
            json!({"do": "fail", "message": "tidied up"}),
        ] {
            let fixture = fixture(&[]);
            let asks = json!({"do": "until_cancelled", "nap_ms": nap_ms});
            let report = stopped_once_it_runs(&fixture, &[asks, end], AttemptStopReason::Cancel);
            assert_eq!(
                (report.outcome, report.effects),
                (SandboxOutcome::Cancelled, None)
            );
            assert_eq!(fixture.log.text(), "INFO told\n", "it ended by itself");
        }
    }
}

#[test]
fn a_guest_that_asked_and_does_not_end_is_stopped_all_the_same() {
    for rest in [json!({"do": "spin"}), json!({"do": "sleep", "ms": 590_000})] {
        let fixture = fixture(&[]);
        let steps = [json!({"do": "until_cancelled", "nap_ms": 5}), rest];
        let report = stopped_once_it_runs(&fixture, &steps, AttemptStopReason::Cancel);
        assert_eq!(report.outcome, SandboxOutcome::Cancelled);
        assert_eq!(fixture.log.text(), "INFO told\n");
    }
}

#[test]
fn handler_that_ignores_cancellation_is_interrupted() {
    for rest in [json!({"do": "spin"}), json!({"do": "sleep", "ms": 590_000})] {
        let report = stopped_once_it_runs(&fixture(&[]), &[rest], AttemptStopReason::Cancel);
        assert_eq!(report.outcome, SandboxOutcome::Cancelled);
    }
}

#[test]
fn runner_shutdown_releases_a_handler_that_polls_for_cancellation() {
    let asks = json!({"do": "until_cancelled", "nap_ms": 5});
    let report = stopped_once_it_runs(&fixture(&[]), &[asks], AttemptStopReason::Release);
    assert!(
        matches!(report.outcome, SandboxOutcome::Released(_)),
        "{:?}",
        report.outcome
    );
}

#[test]
fn every_call_has_the_same_answer_and_effect_when_the_handler_is_wrapped() {
    let script = json!({"steps": [
        {"do": "enqueue", "kind": "part", "text": "x", "at_ms": 1_u64 << 41, "id": "i", "queue": "part", "high": true,
         "max_attempts": 7, "timeout_ms": 900, "meta": [["k", "v"], ["l", ""]]},
        {"do": "enqueue", "kind": "part", "delay_ms": 5},
        {"do": "enqueue", "kind": "part", "times": 8},
        {"do": "enqueue", "kind": "other"},
        {"do": "get", "key": "n"}, {"do": "get", "key": "none"}, {"do": "get", "key": ""},
        {"do": "increment", "key": "n", "by": -(1_i64 << 40)}, {"do": "increment", "key": "word", "by": 1},
        {"do": "set", "key": "m", "value": [1]}, {"do": "delete", "key": "word"},
        {"do": "secret", "name": "readable"}, {"do": "secret", "name": "injected"},
        {"do": "progress", "percent": 40, "message": "some"}, {"do": "ask_cancelled", "times": 1},
    ]});
    let [direct, wrapped] = [false, true].map(|is_wrapped| {
        let fixture = Fixture {
            is_wrapped,
            ..fixture(&[("n", "4"), ("word", "\"w\"")])
        };
        (
            completed(fixture.run(&script)),
            fixture.runner.told.lock().clone(),
        )
    });
    assert_eq!(direct, wrapped);
    assert_eq!(direct.0.1.expect("effects").children.len(), 10);
}
