//! The example handlers, as the SDK builds them, in the sandbox.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sandbox::{
    GuestJob, HandlerModule, JobLimits, JobLog, SandboxAttemptReport, StopSignal,
};

use hourhand_test_guests::*;

fn example(file: &str) -> HandlerModule {
    static LOADED: Mutex<BTreeMap<String, HandlerModule>> = Mutex::new(BTreeMap::new());
    let mut loaded = LOADED.lock().unwrap();
    let load = || {
        sandbox_of_examples()
            .load(
                file,
                &std::fs::read(hourhand_harness::guests::guest(file)).unwrap(),
            )
            .expect("loads")
    };
    loaded.entry(file.to_owned()).or_insert_with(load).clone()
}

/// Runs a job of `kind` on the module of that name, or on `faults`, which serves many kinds.
async fn run_example(
    file: &str,
    kind: &str,
    payload: &'static str,
    limits: &JobLimits,
) -> (SandboxAttemptReport, Arc<JobLog>) {
    let module = example(file);
    assert!(
        module
            .declared()
            .iter()
            .any(|declared| declared.kind.as_str() == kind),
        "{kind} is declared"
    );
    let log = Arc::new(JobLog::new(limits.log_bytes));
    let job = GuestJob {
        kind: kind.to_owned(),
        ..job(payload)
    };
    (
        sandbox_of_examples()
            .run(&module, job, limits, StopSignal::new(), Arc::clone(&log))
            .await,
        log,
    )
}

async fn fault(kind: &str, payload: &'static str) -> SandboxAttemptReport {
    run_example("faults", kind, payload, &limits(60_000))
        .await
        .0
}

#[test]
fn faults_of_rust_handlers_report_their_reason_and_message() {
    in_a_guest_runtime(async {
        for (kind, reason, words) in [
            ("exit7", FailureReason::Exit, "exit code 7"),
            ("abort_now", FailureReason::Trap, "unreachable"),
            ("unreachable", FailureReason::Trap, "unreachable"),
            ("out_of_bounds", FailureReason::Trap, "out of bounds memory"),
            ("panic_text", FailureReason::Panic, "panics.rs:12: bad id 7"),
            (
                "panic_in_drop",
                FailureReason::Panic,
                "panics.rs:32: bad id 7",
            ),
            ("panic_in_panic", FailureReason::Panic, "panics.rs:39"),
            ("panic_long", FailureReason::Panic, "(cut)"),
            (
                "spawn_thread",
                FailureReason::Panic,
                "failed to spawn thread",
            ),
            ("unwrap_none", FailureReason::Panic, "on a `None` value"),
        ] {
            assert_failed(&fault(kind, "null").await, reason, words);
        }
        for kind in ["sleep_forever", "sleep_zero", "read_stdin", "log_forever"] {
            assert_failed(
                &run_example("faults", kind, "null", &limits(200)).await.0,
                FailureReason::Timeout,
                "200 ms",
            );
        }
        assert_eq!(
            fault("exit0", "null").await.outcome,
            SandboxOutcome::Completed(Bytes::new())
        );
        let permanent = fault("permanent", "null").await.outcome;
        assert!(
            matches!(
                &permanent,
                SandboxOutcome::Permanent {
                    reason: FailureReason::Permanent,
                    ..
                }
            ),
            "{permanent:?}"
        );
        let decode = fault("flaky", "[").await.outcome;
        assert!(
            matches!(
                &decode,
                SandboxOutcome::Permanent {
                    reason: FailureReason::Decode,
                    ..
                }
            ),
            "{decode:?}"
        );
    });
}

#[test]
fn memory_stack_and_log_limits_apply_to_rust_handlers() {
    in_a_guest_runtime(async {
        let limits = JobLimits {
            memory_bytes: 64 << 20,
            log_bytes: 1_000,
            ..limits(60_000)
        };
        let grown = run_example("grow", "grow", r#"{"mib":60}"#, &limits)
            .await
            .0;
        assert!(
            matches!(grown.outcome, SandboxOutcome::Completed(_)),
            "{grown:?}"
        );
        for payload in [r#"{"mib":65}"#, r#"{"mib":4096}"#] {
            let report = run_example("grow", "grow", payload, &limits).await.0;
            assert_failed(&report, FailureReason::Memory, "memory limit 64 MiB");
        }
        let report = run_example("recurse", "recurse", "null", &limits).await.0;
        assert_failed(&report, FailureReason::Stack, "stack overflow");
        let (report, log) = run_example("shout", "shout", r#"{"bytes":100000000}"#, &limits).await;
        assert!(
            matches!(report.outcome, SandboxOutcome::Completed(_)),
            "{report:?}"
        );
        assert!(log.text().contains("bytes cut"));
    });
}

#[test]
fn a_handler_sees_nothing_of_the_machine_and_nothing_of_the_job_before() {
    in_a_guest_runtime(async {
        for _ in 0..3 {
            assert_eq!(
                fault("seen", "null").await.outcome,
                SandboxOutcome::Completed(Bytes::from("1"))
            );
        }
        let SandboxOutcome::Completed(report) = fault("probe", "null").await.outcome else {
            panic!("no report")
        };
        let report: serde_json::Value = serde_json::from_slice(&report).unwrap();
        assert_eq!(report["arguments"], serde_json::json!([]));
        assert_eq!(report["environment"], serde_json::json!([]));
        let opened = report["opened"].as_array().unwrap();
        assert!(!opened.is_empty());
        for attempt in opened {
            assert!(
                attempt[1].as_str().unwrap().starts_with("refused"),
                "{attempt}"
            );
        }
    });
}

#[test]
fn two_jobs_get_different_random_numbers() {
    in_a_guest_runtime(async {
        let mut seen = BTreeSet::new();
        for _ in 0..20 {
            let report = run_example("nonce", "nonce", "null", &limits(60_000))
                .await
                .0;
            let SandboxOutcome::Completed(result) = report.outcome else {
                panic!("{report:?}")
            };
            let result: serde_json::Value = serde_json::from_slice(&result).unwrap();
            assert!(seen.insert(result["nonce"].as_str().unwrap().to_owned()));
        }
    });
}
