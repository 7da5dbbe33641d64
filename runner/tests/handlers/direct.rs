//! Handlers without HTTP and files run directly. They see and do the same as when they are wrapped as components.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::outcome::SandboxOutcome;
use hourhand_sandbox::{
    AttemptGrantsAndServices, AttemptStopReason, GuestJob, HandlerModule, JobLog, JournalRecorder,
    SandboxAttemptReport, SecretScrubber, StopSignal,
};
use wasm_encoder::{Instruction as I, ValType};

use hourhand_harness::guests::guest as guest_module;
use hourhand_test_guests::*;

fn example(name: &str) -> Vec<u8> {
    std::fs::read(guest_module(name)).expect("read the module")
}

fn both_ways(module: &[u8]) -> [HandlerModule; 2] {
    [module, &as_component(module)].map(|bytes| sandbox().load("test", bytes).expect("loads"))
}

fn run_recorded(
    module: &HandlerModule,
    job: &GuestJob,
    recorder: Option<Arc<JournalRecorder>>,
) -> (SandboxAttemptReport, String) {
    let (log, access) = (
        Arc::new(JobLog::new(10_000)),
        AttemptGrantsAndServices {
            recorder,
            ..AttemptGrantsAndServices::default()
        },
    );
    let (sandbox, limits) = (sandbox(), limits(20_000));
    let run = sandbox.run_with(
        module,
        job.clone(),
        &limits,
        access,
        StopSignal::new(),
        Arc::clone(&log),
    );
    (in_a_guest_runtime(run), log.text())
}

#[test]
fn handlers_of_the_sdk_are_wrapped_only_for_files() {
    // The wrapper has a table of its own.
    for (name, tables) in [
        ("noop", 1),
        ("reach", 1),
        ("nonce", 1),
        ("files", 2),
        ("fetch", 1),
    ] {
        assert_eq!(
            sandbox_of_examples()
                .load(name, &example(name))
                .expect("loads")
                .compilation()
                .tables,
            tables,
            "{name}"
        );
    }
}

#[test]
fn a_job_arrives_with_the_same_bytes_both_ways() {
    // Returns all memory that was allocated for the job.
    let mut body = [put(0, 0), put(8, HEAP), put(12, 1_000)].concat();
    body.push(I::I32Const(RESULT));
    let [direct, wrapped] = both_ways(&guest(body).build());
    let pair = |key: &str, value: &str| (key.to_owned(), value.to_owned());
    let job = GuestJob {
        queue: "another".to_owned(),
        attempt: 3,
        due_ms: 1 << 40,
        meta: vec![pair("a", ""), pair("\u{fc}", "b")],
        facts: vec![pair("traceparent", "00-1")],
        ..job(&b"\0\xffpayload"[..])
    };
    let (end, _) = same_both_ways(&wrapped, &direct, &job);
    assert!(
        matches!(&end, SandboxOutcome::Completed(memory) if memory.windows(7).any(|part| part == b"payload")),
        "{end:?}"
    );
}

#[test]
fn a_journal_of_one_way_is_replayed_by_the_other() {
    let [direct, wrapped] = both_ways(&example("nonce"));
    let job = GuestJob {
        kind: "nonce".to_owned(),
        ..job("")
    };
    let (first, second) = (
        same_both_ways(&direct, &wrapped, &job),
        same_both_ways(&wrapped, &direct, &job),
    );
    assert!(
        matches!(first.0, SandboxOutcome::Completed(_)) && first.1.contains("nonce"),
        "{first:?}"
    );
    assert_ne!(first, second, "each run has its own random numbers");
}

/// Records a run of one module, and replays it on the other. Returns the end and the log that both have.
fn same_both_ways(
    one: &HandlerModule,
    other: &HandlerModule,
    job: &GuestJob,
) -> (SandboxOutcome, String) {
    let recorder = JournalRecorder::record("test", job).expect("a recorder");
    let (report, log) = run_recorded(one, job, Some(Arc::clone(&recorder)));
    let journal = recorder
        .journal(&report, Duration::ZERO)
        .expect("a journal");
    let (again, log_again) = run_recorded(
        other,
        job,
        Some(JournalRecorder::replay(&journal, SecretScrubber::default())),
    );
    assert_eq!((&again.outcome, &log_again), (&report.outcome, &log));
    (report.outcome, log)
}

#[test]
fn every_end_and_all_output_is_the_same_both_ways() {
    let later = [
        put(24, 1).to_vec(),
        put(32, 70).to_vec(),
        put(36, 1).to_vec(),
        failure(0, 3),
    ]
    .concat();
    let ends = (0..4)
        .map(|case| failure(case, 3))
        .chain([later, ok(TEXT, 3)]);
    for guest in ends
        .map(|body| guest(body).text("why"))
        .chain([print(1, b"out\n", 3), print(2, b"\xff", 2)])
    {
        let [direct, wrapped] = both_ways(&guest.build());
        same_both_ways(&direct, &wrapped, &job("x"));
    }
}

#[test]
fn module_built_without_the_sdk_may_pass_arguments_that_only_the_adapter_accepts() {
    for (clock, address) in [(0, 604), (9, 600)] {
        let call = vec![
            I::I32Const(clock),
            I::I64Const(0),
            I::I32Const(address),
            I::Call(0),
            I::Drop,
        ];
        let module = guest([call, ok(0, 0)].concat()).wasi(
            "clock_time_get",
            &[ValType::I32, ValType::I64, ValType::I32],
        );
        assert_eq!(
            load(&module).compilation().tables,
            0,
            "as a module of the SDK it runs directly"
        );
        let (report, _) = run_recorded(&load(&module.without_sdk()), &job(""), None);
        assert_eq!(report.outcome, SandboxOutcome::Completed("".into()));
    }
}

#[test]
fn one_large_print_can_be_stopped() {
    let list = [put(0, 0), put(4, 32 << 20)].concat();
    let call = [1, RESULT, 1, TEXT]
        .map(I::I32Const)
        .into_iter()
        .chain([I::Call(0), I::Drop])
        .collect();
    let module = load(
        &guest([list, call, ok(0, 0)].concat())
            .pages(600)
            .wasi("fd_write", &[ValType::I32; 4]),
    );
    let (sandbox, limits) = (sandbox(), limits(20_000));
    let (stop, log) = (StopSignal::new(), Arc::new(JobLog::new(1_000)));
    let run = sandbox.run(&module, job(""), &limits, stop.clone(), Arc::clone(&log));
    // On the same thread, so only while the print lets others run.
    let cancel = async {
        while log.version() == 0 {
            tokio::task::yield_now().await;
        }
        stop.stop(AttemptStopReason::Cancel);
    };
    let (report, ()) = in_a_guest_runtime(async { tokio::join!(run, cancel) });
    assert_eq!(report.outcome, SandboxOutcome::Cancelled);
}
