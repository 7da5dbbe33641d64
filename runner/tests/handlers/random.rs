//! A guest gets as many random bytes as fit its memory, and a replay gets the same ones.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use hourhand_sandbox::{
    AttemptGrantsAndServices, HandlerModule, JobLog, JournalRecorder, SandboxAttemptReport,
    SecretScrubber, StopSignal,
};
use wasm_encoder::{Instruction as I, ValType};

use crate::hostile::wit::{ANSWER, store};
use hourhand_test_guests::*;

/// More than 64 KiB, and no multiple of a piece.
const LENGTH: i32 = (64 << 10) + 33;
/// Above what the adapter allocates.
const PLACE: i32 = 8 * HEAP;
const FUNCTIONS: [(&str, &str); 2] = [
    ("wasi:random/random@0.2.12", "get-random-bytes"),
    ("wasi:random/insecure@0.2.12", "get-insecure-random-bytes"),
];

/// Calls `random_get`, traps if that fails, and then runs `rest`.
fn random_get(length: i32, rest: Vec<I<'static>>) -> Guest {
    let call = vec![I::I32Const(PLACE), I::I32Const(length), I::Call(0)];
    let check = vec![
        I::If(wasm_encoder::BlockType::Empty),
        I::Unreachable,
        I::End,
    ];
    guest([call, check, rest].concat())
        .pages(10)
        .wasi("random_get", &[ValType::I32; 2])
}

fn program(length: i32) -> HandlerModule {
    let write = [1, ANSWER, 1, RESULT]
        .map(I::I32Const)
        .into_iter()
        .chain([I::Call(1), I::Drop]);
    let rest = [
        store(ANSWER as u64, PLACE),
        store(ANSWER as u64 + 4, length),
    ]
    .concat();
    let guest = random_get(length, rest.into_iter().chain(write).collect())
        .wasi("fd_write", &[ValType::I32; 4]);
    let bytes = guest
        .without_sdk()
        .export("_start")
        .handle_params(&[])
        .no_results()
        .build_bare();
    sandbox().load("test", &bytes).expect("loads")
}

/// Completes with the answer of a function of WASI 0.2.
fn asking((interface, name): (&'static str, &'static str), length: i64) -> Guest {
    let call = vec![I::I64Const(length), I::I32Const(RESULT + 8), I::Call(0)];
    guest([call, put(0, 0).to_vec(), vec![I::I32Const(RESULT)]].concat()).import(
        interface,
        name,
        &[ValType::I64, ValType::I32],
        &[],
    )
}

fn run_with(
    module: &HandlerModule,
    recorder: Option<Arc<JournalRecorder>>,
) -> SandboxAttemptReport {
    let (log, access) = (
        Arc::new(JobLog::new(1_000)),
        AttemptGrantsAndServices {
            recorder,
            ..AttemptGrantsAndServices::default()
        },
    );
    in_a_guest_runtime(sandbox().run_with(
        module,
        job(""),
        &limits(60_000),
        access,
        StopSignal::new(),
        log,
    ))
}

#[track_caller]
fn random_result(report: SandboxAttemptReport) -> Bytes {
    let SandboxOutcome::Completed(bytes) = report.outcome else {
        panic!("{:?}", report.outcome)
    };
    assert_eq!(bytes.len(), LENGTH as usize);
    let blocks: std::collections::BTreeSet<_> =
        bytes.rchunks_exact(16).chain([&[0; 16][..]]).collect();
    assert_eq!(
        blocks.len(),
        bytes.len() / 16 + 1,
        "no block is empty, and none repeats"
    );
    bytes
}

#[test]
fn more_than_64_kib_are_random_and_the_same_in_a_replay() {
    let handler = || random_get(LENGTH, ok(PLACE, LENGTH));
    let [secure, insecure] = FUNCTIONS.map(|function| load(&asking(function, LENGTH.into())));
    let (direct, wrapped, program) = (
        load(&handler()),
        load(&handler().without_sdk()),
        program(LENGTH),
    );
    for (recorded, replayed) in [
        (&direct, &wrapped),
        (&wrapped, &secure),
        (&insecure, &insecure),
        (&program, &program),
    ] {
        let recorder = JournalRecorder::record("test", &job("")).expect("a recorder");
        let report = run_with(recorded, Some(Arc::clone(&recorder)));
        let journal = recorder
            .journal(&report, Duration::ZERO)
            .expect("a journal");
        let bytes = random_result(report);
        assert!(
            bytes
                == random_result(run_with(
                    replayed,
                    Some(JournalRecorder::replay(&journal, SecretScrubber::default()))
                ))
        );
        assert!(bytes != random_result(run_with(recorded, None)));
    }
}

#[test]
fn more_than_fits_the_memory_is_refused_at_once() {
    for (function, length) in FUNCTIONS.into_iter().zip([1 << 30, -1]) {
        assert_failed(
            &run_with(&load(&asking(function, length)), None),
            FailureReason::Memory,
            "memory limit",
        );
    }
    for module in [load(&random_get(-1, ok(0, 0))), program(-1)] {
        assert_failed(
            &run_with(&module, None),
            FailureReason::Trap,
            "out of bounds",
        );
    }
}
