//! The modules of `guest-examples` in the sandbox: what the SDK makes is what the sandbox runs, and each way
//! to end a job arrives with its reason.

use std::fs;
use std::sync::Arc;

use hourhand_core::names::Name;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sandbox::{
    GuestJob, HandlerMetadata, HandlerModule, JobLimits, JobLog, RequestedGrants, StopSignal,
};
use serde_json::{Value, json};

use hourhand_harness::guests::guest;
use hourhand_test_guests::sandbox_of_examples;

fn load(example: &str) -> HandlerModule {
    let bytes = fs::read(guest(example)).expect("read the module");
    sandbox_of_examples().load(example, &bytes).expect("loads")
}

/// Runs a job of `kind`; what it ended in, and its log.
fn run(module: &HandlerModule, kind: &str, payload: &str) -> (SandboxOutcome, String) {
    run_for(60_000, module, kind, payload)
}

fn run_for(
    timeout_ms: u64,
    module: &HandlerModule,
    kind: &str,
    payload: &str,
) -> (SandboxOutcome, String) {
    let job = GuestJob {
        id: "j1".to_owned(),
        kind: kind.to_owned(),
        queue: "q1".to_owned(),
        attempt: 1,
        max_attempts: 5,
        enqueued_ms: 1_000,
        due_ms: 2_000,
        meta: vec![("tenant".to_owned(), "t1".to_owned())],
        facts: vec![("traceparent".to_owned(), "00-1".to_owned())],
        payload: payload.to_owned().into(),
        ..GuestJob::default()
    };
    let limits = JobLimits {
        timeout_ms,
        ..JobLimits::default()
    };
    let log = Arc::new(JobLog::new(limits.log_bytes));
    let report = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_time()
        .build()
        .expect("a guest runtime")
        .block_on(sandbox_of_examples().run(
            module,
            job,
            &limits,
            StopSignal::new(),
            Arc::clone(&log),
        ));
    (report.outcome, log.text())
}

/// Runs a job that completes with JSON.
fn completed(module: &HandlerModule, kind: &str, payload: &str) -> Value {
    match run(module, kind, payload).0 {
        SandboxOutcome::Completed(result) => serde_json::from_slice(&result).expect("JSON"),
        other => panic!("{kind} {payload}: {other:?}"),
    }
}

fn declared(module: &HandlerModule, kind: &str) -> HandlerMetadata {
    let declared = module
        .declared()
        .iter()
        .find(|declared| declared.kind.as_str() == kind);
    declared
        .unwrap_or_else(|| panic!("no {kind} in {:?}", module.declared()))
        .clone()
}

#[test]
fn module_declares_the_settings_of_the_handler_attribute() {
    let order = load("order_close");
    let expected = HandlerMetadata {
        cron: None,
        kind: Name::new("order_close").unwrap(),
        alias: None,
        timeout_ms: Some(10_000),
        max_attempts: Some(5),
        backoff: None,
        keep_results: false,
        steps: false,
        checks_local_times: true,
        sdk_version: Some(env!("CARGO_PKG_VERSION").to_owned()),
        requested: RequestedGrants::default(),
        early_env: Vec::new(),
    };
    assert_eq!(order.declared(), [expected]);
    assert!(declared(&load("thumbnail"), "thumbnail").keep_results);

    let faults = load("faults");
    assert!(
        faults.declared().len() > 20,
        "one module serves many kinds: {:?}",
        faults.declared()
    );
    let backoff = declared(&faults, "flaky").backoff.expect("a backoff");
    assert_eq!(
        (backoff.base_ms, backoff.max_ms, backoff.jitter),
        (1_000, 1_000, 0.2)
    );
    assert_eq!(declared(&faults, "permanent").max_attempts, Some(10));
}

#[test]
fn a_handler_sees_its_job_and_nothing_else() {
    let faults = load("faults");
    let told = completed(&faults, "told", "");
    assert!(
        told["remaining_ms"]
            .as_u64()
            .is_some_and(|ms| (1..=60_000).contains(&ms)),
        "{told}"
    );
    let expected = json!({
        "id": "j1", "kind": "told", "queue": "q1", "attempt": 1, "max_attempts": 5,
        "enqueued_at_ms": 1_000, "due_at_ms": 2_000, "remaining_ms": told["remaining_ms"],
        "meta": [["tenant", "t1"]], "traceparent": "00-1",
    });
    assert_eq!(told, expected);

    let probe = completed(&faults, "probe", "");
    assert_eq!(
        (&probe["arguments"], &probe["environment"]),
        (&json!([]), &json!([])),
        "{probe}"
    );
    assert!(
        probe["connected"]
            .as_str()
            .is_some_and(|text| text.starts_with("refused")),
        "{probe}"
    );
    for opened in probe["opened"].as_array().expect("a list") {
        assert!(
            opened[1]
                .as_str()
                .is_some_and(|text| text.starts_with("refused")),
            "{opened}"
        );
    }
    assert_eq!(completed(&faults, "seen", ""), 1);
    assert_eq!(
        completed(&faults, "seen", ""),
        1,
        "nothing of the first run is left"
    );
}

#[test]
fn log_lines_carry_their_level() {
    let (end, log) = run(&load("faults"), "logs", "");
    assert_eq!(end, SandboxOutcome::Completed(Vec::new().into()));
    for words in [
        "an error",
        "a warning",
        "and a second one",
        "Zoë",
        "a detail",
        "a step",
    ] {
        assert!(log.contains(words), "{log}");
    }
    for level in ["ERROR", "WARN", "INFO", "DEBUG", "TRACE"] {
        assert!(log.contains(level), "{log}");
    }
    assert!(!log.contains('\u{1b}'), "{log:?}");
}

#[test]
fn exits_end_by_their_code() {
    let faults = load("faults");
    assert_eq!(
        run(&faults, "exit0", "").0,
        SandboxOutcome::Completed(Vec::new().into())
    );
    assert_failed(&faults, "exit7", FailureReason::Exit, "exit code 7");
    assert_failed(&faults, "abort_now", FailureReason::Trap, "unreachable");
    assert_failed(&faults, "unreachable", FailureReason::Trap, "unreachable");
    assert_failed(
        &faults,
        "out_of_bounds",
        FailureReason::Trap,
        "out of bounds",
    );
}

#[test]
fn a_frame_beyond_the_stack_is_a_stack_overflow_that_names_the_setting() {
    let overflow = load("overflow");
    for kind in ["large_array", "large_frame"] {
        let message = assert_failed(&overflow, kind, FailureReason::Stack, "-zstack-size");
        assert!(message.starts_with("stack overflow"), "{message}");
    }

    let message = assert_failed(
        &overflow,
        "wild_pointer",
        FailureReason::Trap,
        "out of bounds",
    );
    assert!(!message.contains("stack"), "{message}");
}

#[test]
fn a_wrapped_module_hides_its_stack_pointer_and_still_names_the_setting() {
    assert_failed(
        &load("faults"),
        "large_array",
        FailureReason::Trap,
        "-zstack-size",
    );
}

#[test]
fn a_last_print_without_a_newline_reaches_the_log() {
    let faults = load("faults");
    for panics in ["false", "true"] {
        assert_eq!(run(&faults, "last_words", panics).1, "no newline");
    }
}

#[test]
fn log_tracing_anyhow_and_thiserror_work_in_a_module() {
    let (end, log) = run(
        &load("coupon_expire"),
        "coupon_expire",
        r#"{"code": "SALE"}"#,
    );

    let message = r#"invalid coupon: expected CAMPAIGN-NUMBER, got "SALE""#.to_owned();
    let reason = FailureReason::Permanent;
    assert_eq!(end, SandboxOutcome::Permanent { reason, message });
    assert_eq!(
        log,
        "DEBUG expiring SALE attempt=1\nINFO checking the code code=\"SALE\"\n"
    );
}

#[test]
fn panics_report_message_and_location() {
    let faults = load("faults");
    for (kind, words) in [
        ("panic_text", "bad id 7"),
        ("panic_in_drop", "bad id 7"),
        ("panic_long", "éééé"),
        ("spawn_thread", "failed to spawn thread"),
        ("unwrap_none", "called `Option::unwrap()` on a `None` value"),
    ] {
        let message = assert_failed(&faults, kind, FailureReason::Panic, words);
        assert!(message.len() <= 4 << 10, "{} bytes", message.len());
        if kind != "spawn_thread" {
            assert!(
                message.contains("faults/src/panics.rs:"),
                "{kind}: {message}"
            );
        }
    }
    // The message itself panicked: nobody could write it down, but it is one failed attempt all the same.
    let (end, log) = run(&faults, "panic_in_panic", "");
    assert!(
        matches!(
            end,
            SandboxOutcome::Failed {
                reason: FailureReason::Trap | FailureReason::Panic,
                ..
            }
        ),
        "{end:?}"
    );
    assert!(log.contains("panicked while"), "{log}");
}

#[test]
fn handler_errors_keep_their_reason_and_message() {
    let faults = load("faults");
    let permanent = |reason, message: &str| SandboxOutcome::Permanent {
        reason,
        message: message.to_owned(),
    };
    let (end, _) = run(&faults, "permanent", r#"{"msg":"never"}"#);
    assert_eq!(end, permanent(FailureReason::Permanent, "never"));
    let (end, _) = run(&faults, "flaky", r#"{"fails":1,"after_ms":1500}"#);
    let message = "attempt 1 fails".to_owned();
    assert_eq!(
        end,
        SandboxOutcome::Failed {
            reason: FailureReason::Error,
            message,
            after_ms: Some(1_500)
        }
    );
    assert_eq!(completed(&faults, "flaky", r#"{"fails":0}"#), 1);
    assert_eq!(
        run(&faults, "snooze", r#"{"ms":90000}"#).0,
        SandboxOutcome::Snoozed(90_000)
    );
    let SandboxOutcome::Permanent {
        reason: FailureReason::Decode,
        message,
    } = run(&faults, "flaky", "[]").0
    else {
        panic!()
    };
    assert!(message.contains("line 1 column"), "{message}");
}

#[test]
fn endless_handlers_fail_by_timeout_or_stack_limit() {
    let faults = load("faults");
    for kind in ["sleep_forever", "sleep_zero", "read_stdin", "log_forever"] {
        assert_failed(&faults, kind, FailureReason::Timeout, "");
    }
    assert_failed(&load("spin"), "spin", FailureReason::Timeout, "");
    assert_failed(&load("recurse"), "recurse", FailureReason::Stack, "");
}

#[test]
fn memory_ends_where_the_limit_is() {
    let grow = load("grow");
    assert_eq!(
        completed(&grow, "grow", r#"{"mib":63}"#),
        json!({"mib": 63})
    );
    for mib in ["200", "5000"] {
        let (end, _) = run(&grow, "grow", &format!(r#"{{"mib":{mib}}}"#));
        assert!(
            matches!(
                end,
                SandboxOutcome::Permanent {
                    reason: FailureReason::Memory,
                    ..
                }
            ),
            "{mib} MiB: {end:?}"
        );
    }
    let output = load("faults");
    assert!(matches!(
        run(&output, "output", r#"{"bytes":1048576}"#).0,
        SandboxOutcome::Completed(_)
    ));
    let (end, _) = run(&output, "output", r#"{"bytes":1048577}"#);
    assert!(
        matches!(
            end,
            SandboxOutcome::Permanent {
                reason: FailureReason::Output,
                ..
            }
        ),
        "{end:?}"
    );
}

#[track_caller]
fn assert_failed(module: &HandlerModule, kind: &str, wanted: FailureReason, words: &str) -> String {
    let timeout_ms = if wanted == FailureReason::Timeout {
        200
    } else {
        60_000
    };
    match run_for(timeout_ms, module, kind, "").0 {
        SandboxOutcome::Failed {
            reason, message, ..
        } if reason == wanted && message.contains(words) => message,
        other => panic!("{kind}: wanted {wanted} with {words:?}, got {other:?}"),
    }
}

#[test]
fn recursion_with_local_arrays_is_a_stack_overflow_in_a_module_that_uses_files() {
    assert_failed(
        &load("faults"),
        "recurse_with_arrays",
        FailureReason::Stack,
        "-zstack-size",
    );
}

#[test]
fn a_missing_socket_or_thread_names_its_replacement() {
    let faults = load("faults");

    assert_failed(&faults, "connect", FailureReason::Error, "use ctx.http()");
    assert_failed(
        &faults,
        "spawn_thread",
        FailureReason::Panic,
        "enqueue a job for each part",
    );
}
