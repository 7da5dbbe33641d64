//! Plain WASI commands as handlers: the outcomes of their exit codes, output and failures.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sandbox::grants::Grants;
use hourhand_sandbox::{
    AttemptGrantsAndServices, AttemptStopReason, GuestJob, HandlerFileFormat, HandlerModule,
    JobLimits, JobLog, ModuleEntryPoint, SandboxAttemptReport, StopSignal, WasmEncoding, inspect,
};
use wasi_preview1_component_adapter_provider::{
    WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME, WASI_SNAPSHOT_PREVIEW1_COMMAND_ADAPTER,
};
use wit_component::ComponentEncoder;

use hourhand_test_guests::*;

fn bytes() -> &'static [u8] {
    static BYTES: OnceLock<Vec<u8>> = OnceLock::new();
    BYTES.get_or_init(|| std::fs::read(hourhand_harness::guests::guest("command")).unwrap())
}

fn command() -> &'static HandlerModule {
    static MODULE: OnceLock<HandlerModule> = OnceLock::new();
    MODULE.get_or_init(|| {
        sandbox_of_examples()
            .load("my.command", bytes())
            .expect("loads")
    })
}

async fn run_job(job: GuestJob, limits: &JobLimits) -> (SandboxAttemptReport, String) {
    let log = Arc::new(JobLog::new(limits.log_bytes));
    let report = sandbox_of_examples()
        .run(command(), job, limits, StopSignal::new(), Arc::clone(&log))
        .await;
    (report, log.text())
}

async fn perform(payload: &str, limits: &JobLimits) -> (SandboxAttemptReport, String) {
    run_job(job(payload.to_owned()), limits).await
}

#[track_caller]
fn result(report: &SandboxAttemptReport) -> &str {
    match &report.outcome {
        SandboxOutcome::Completed(result) => std::str::from_utf8(result).unwrap(),
        other => panic!("not completed: {other:?}"),
    }
}

#[test]
fn a_payload_goes_through_stdin_and_stdout_byte_for_byte() {
    in_a_guest_runtime(async {
        for payload in [
            vec![],
            vec![0, 159, 146, 150, b'\n'],
            (0..1 << 20).map(|n| (n / 7) as u8).collect(),
        ] {
            let (report, log) = run_job(job(payload.clone()), &limits(60_000)).await;
            assert_eq!(
                report.outcome,
                SandboxOutcome::Completed(Bytes::from(payload))
            );
            assert_eq!(log, "", "stdout is the result, not the log");
            assert!(report.memory_bytes_peak > 0);
        }
    });
}

#[test]
fn exit_code_decides_the_outcome_and_last_output_the_message() {
    let failed = |reason, message: &str| SandboxOutcome::Failed {
        reason,
        message: message.to_owned(),
        after_ms: None,
    };
    let permanent = |message: &str| SandboxOutcome::Permanent {
        reason: FailureReason::Permanent,
        message: message.to_owned(),
    };
    in_a_guest_runtime(async {
        for (asked, wanted) in [
            ("do return", SandboxOutcome::Completed("returned\n".into())),
            (
                "do exit 0",
                SandboxOutcome::Completed("half a result".into()),
            ),
            (
                "do exit 0 said on the way",
                SandboxOutcome::Completed("half a result".into()),
            ),
            (
                "do exit 75 the bank is closed",
                failed(FailureReason::Error, "the bank is closed"),
            ),
            (
                "do exit 75",
                failed(FailureReason::Error, "exit code 75: retry later"),
            ),
            ("do exit 65 no such order", permanent("no such order")),
            ("do exit 65", permanent("exit code 65: a retry cannot help")),
            (
                "do exit 7 disk on fire",
                failed(FailureReason::Exit, "exit code 7: disk on fire"),
            ),
            ("do exit 7", failed(FailureReason::Exit, "exit code 7")),
            ("do exit 255", failed(FailureReason::Exit, "exit code 255")),
            // As usual, the low 8 bits of a code count.
            (
                "do exit 256",
                SandboxOutcome::Completed("half a result".into()),
            ),
            (
                "do error not today",
                failed(FailureReason::Exit, "exit code 1: Error: \"not today\""),
            ),
        ] {
            assert_eq!(
                perform(asked, &limits(60_000)).await.0.outcome,
                wanted,
                "{asked}"
            );
        }
        let (report, log) = perform("do panic bad id 7", &limits(60_000)).await;
        assert_failed(&report, FailureReason::Panic, "src/main.rs:");
        assert_failed(&report, FailureReason::Panic, "bad id 7");
        assert!(log.contains("panicked at"), "{log}");
        let (report, _) = perform("do abort and why", &limits(60_000)).await;
        assert_failed(&report, FailureReason::Trap, "unreachable");
        assert_failed(&report, FailureReason::Trap, "and why");
        let (report, _) = perform("do trap on the way", &limits(60_000)).await;
        assert_failed(&report, FailureReason::Trap, "out of bounds memory");
        // It ends before it has read its input.
        let early = |code: &str| GuestJob {
            meta: vec![("early".into(), code.into())],
            ..job(vec![b'x'; 1 << 20])
        };
        assert_eq!(
            run_job(early("0"), &limits(60_000)).await.0.outcome,
            SandboxOutcome::Completed(Bytes::new())
        );
        assert_failed(
            &run_job(early("9"), &limits(60_000)).await.0,
            FailureReason::Exit,
            "exit code 9",
        );
    });
}

#[test]
fn stdout_has_the_limit_of_results_and_stderr_that_of_logs() {
    in_a_guest_runtime(async {
        let limits = JobLimits {
            output_bytes: 10_000,
            log_bytes: 1_000,
            ..limits(60_000)
        };
        let (report, _) = perform("do print 10000", &limits).await;
        assert_eq!(result(&report).len(), 10_000);
        let (report, log) = perform("do print 10001", &limits).await;
        assert_failed(
            &report,
            FailureReason::Output,
            "stdout is over the output limit 10000 bytes",
        );
        assert_eq!(log, "");
        // It ends at the limit, and does not write forever.
        let (report, _) = perform("do print 4000000000", &limits).await;
        assert_failed(&report, FailureReason::Output, "10000 bytes");
        let (report, log) = perform("do scream 1000000", &limits).await;
        assert_eq!(result(&report), "", "a log never fails a guest");
        assert!(
            log.contains("bytes cut") && log.len() < 1_100,
            "{}",
            log.len()
        );
    });
}

#[test]
fn command_gets_job_metadata_and_granted_variables_in_its_environment() {
    in_a_guest_runtime(async {
        let job = GuestJob {
            meta: vec![("tenant".into(), "t 1".into())],
            facts: vec![("traceparent".into(), "00-a-b-01".into())],
            ..job("do variables")
        };
        let grants = Grants {
            env: [("LANG", "de"), ("HOURHAND_ID", "another")]
                .map(|(k, v)| (k.to_owned(), v.to_owned()))
                .into(),
            ..Grants::default()
        };
        let offer = AttemptGrantsAndServices {
            grants: Arc::new(grants),
            ..AttemptGrantsAndServices::default()
        };
        let log = Arc::new(JobLog::new(100));
        let report = sandbox_of_examples()
            .run_with(
                command(),
                job,
                &limits(60_000),
                offer,
                StopSignal::new(),
                log,
            )
            .await;
        let lines: Vec<&str> = result(&report).lines().collect();
        assert_eq!(
            lines[0], "my.command",
            "argv[0] is the file stem, and there is nothing else"
        );
        for wanted in [
            "HOURHAND_ID=1",
            "HOURHAND_KIND=k",
            "HOURHAND_QUEUE=k",
            "HOURHAND_ATTEMPT=1",
            "HOURHAND_MAX_ATTEMPTS=5",
            "HOURHAND_ENQUEUED_AT=1970-01-01T00:00:00.001Z",
            "HOURHAND_DUE_AT=1970-01-01T00:00:00.002Z",
            "HOURHAND_TRACEPARENT=00-a-b-01",
            "HOURHAND_META={\"tenant\":\"t 1\"}",
            "HOURHAND_META_TENANT=t 1",
            "LANG=de",
        ] {
            assert!(lines.contains(&wanted), "{wanted}: {lines:#?}");
        }
        assert!(
            lines
                .iter()
                .any(|line| line.starts_with("HOURHAND_DEADLINE=2")),
            "{lines:#?}"
        );
        let first = lines
            .iter()
            .find(|line| line.starts_with("HOURHAND_ID="))
            .unwrap();
        assert_eq!(*first, "HOURHAND_ID=1", "what the job is comes first");
        let foreign = |line: &&&str| !line.starts_with("HOURHAND_") && !line.starts_with("LANG=");
        assert_eq!(
            lines[1..].iter().find(foreign),
            None,
            "and nothing of the runner's own"
        );
    });
}

#[test]
fn limits_and_stops_hold_as_for_handlers() {
    if crate::own_process::ran_in_its_own_process() {
        return;
    }
    in_a_guest_runtime(async {
        for asked in ["do spin", "do sleep 3600000"] {
            assert_failed(
                &perform(asked, &limits(200)).await.0,
                FailureReason::Timeout,
                "200 ms",
            );
            let stop = StopSignal::new();
            let (sandbox, minute, given) = (sandbox_of_examples(), limits(60_000), stop.clone());
            let run = sandbox.run(
                command(),
                job(asked),
                &minute,
                stop,
                Arc::new(JobLog::new(10)),
            );
            let (report, ()) = tokio::join!(run, async {
                tokio::time::sleep(Duration::from_millis(30)).await;
                given.stop(AttemptStopReason::Cancel);
            });
            assert_eq!(report.outcome, SandboxOutcome::Cancelled, "{asked}");
        }
        let limits = JobLimits {
            memory_bytes: 32 << 20,
            ..limits(60_000)
        };
        assert_eq!(result(&perform("do grow 20", &limits).await.0), "20\n");
        assert_failed(
            &perform("do grow 40", &limits).await.0,
            FailureReason::Memory,
            "memory limit 32 MiB",
        );
        assert_eq!(sandbox_of_examples().memory_in_use(), 0);
    });
}

#[test]
fn random_numbers_and_clocks_differ_from_job_to_job() {
    in_a_guest_runtime(async {
        let mut seen = std::collections::BTreeSet::new();
        for _ in 0..20 {
            let (report, _) = perform("do lots", &limits(60_000)).await;
            let (random, now) = result(&report).trim().split_once(' ').unwrap();
            assert!(
                seen.insert(format!("random {random}")) && seen.insert(format!("now {now}")),
                "{seen:?}"
            );
        }
    });
}

#[test]
fn a_command_component_runs_as_it_is_and_one_of_another_wasi_is_named() {
    let component = ComponentEncoder::default()
        .module(bytes())
        .and_then(|encoder| {
            encoder.adapter(
                WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME,
                WASI_SNAPSHOT_PREVIEW1_COMMAND_ADAPTER,
            )
        })
        .and_then(|mut encoder| encoder.encode())
        .unwrap();
    in_a_guest_runtime(async {
        let module = sandbox_of_examples().load("c", &component).expect("loads");
        let run = async |payload: &'static str| {
            let log = Arc::new(JobLog::new(1_000));
            sandbox_of_examples()
                .run(
                    &module,
                    job(payload),
                    &limits(60_000),
                    StopSignal::new(),
                    log,
                )
                .await
        };
        assert_eq!(result(&run("hello").await), "hello");
        assert_failed(
            &run("do error not today").await,
            FailureReason::Exit,
            "exit code 1: Error",
        );
        // `exit` of WASI 0.2 has no exit code, only success and failure.
        assert_failed(
            &run("do exit 7 why").await,
            FailureReason::Exit,
            "exit code 1: why",
        );
    });
    for (bytes, form) in [
        (bytes(), WasmEncoding::Core),
        (&component, WasmEncoding::Component),
    ] {
        let inspection = inspect(
            HandlerFileFormat::Wasm,
            "c",
            bytes,
            JobLimits::default().memory_bytes,
            None,
        );
        assert_eq!(
            (inspection.encoding, inspection.role),
            (Some(form), Some(ModuleEntryPoint::Command))
        );
        let build = inspection.compilation.expect("it loads");
        assert!(
            build.memories >= 1 && build.compile_ms.is_some(),
            "{build:?}"
        );
    }
    let version = b"wasi:cli/run@0.2";
    let mut newer = component.clone();
    let at: Vec<usize> = newer
        .windows(version.len())
        .enumerate()
        .filter(|(_, w)| *w == version)
        .map(|(at, _)| at)
        .collect();
    at.iter()
        .for_each(|at| newer[at + version.len() - 1] = b'3');
    let refusal = inspect(
        HandlerFileFormat::Wasm,
        "c",
        &newer,
        JobLimits::default().memory_bytes,
        None,
    )
    .refusal
    .expect("is refused")
    .to_string();
    assert!(
        refusal.contains("a command of WASI 0.3") && refusal.contains("wasm32-wasip2"),
        "{refusal}"
    );
}
