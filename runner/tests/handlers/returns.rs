//! A guest that recurses first, and computes on the way back without a loop or a call, ends at its timeout.

use std::sync::Arc;

use hourhand_core::outcome::FailureReason;
use hourhand_sandbox::{JobLog, StopSignal};
use wasm_encoder::{BlockType, Instruction as I};

use hourhand_test_guests::*;

/// The depth of the recursion, and the square roots at each level. Together they take about a second.
const FRAMES: i32 = 4_000;
const ROOTS: usize = 50_000;

// The variables of a guest.
const DEPTH: u64 = 8_192;
const NUMBER: u64 = 8_200;

/// The body of function 0, which calls itself with `call`, and leaves with `exit`. The outermost level traps.
fn recursion(call: &[I<'static>], exit: &[I<'static>], roots_first: bool) -> Vec<I<'static>> {
    let depth = [I::I32Const(0), I::I32Load(at(DEPTH))];
    let add = |n| {
        [
            &[I::I32Const(0)],
            &depth[..],
            &[I::I32Const(n), I::I32Add, I::I32Store(at(DEPTH))],
        ]
        .concat()
    };
    let when = |test: &[I<'static>], code: &[I<'static>]| {
        [
            &depth[..],
            test,
            &[I::If(BlockType::Empty)],
            code,
            &[I::End],
        ]
        .concat()
    };
    let recurse = [
        add(1),
        when(&[I::I32Const(FRAMES), I::I32LtU], call),
        add(-1),
    ]
    .concat();
    let roots = [
        vec![I::I32Const(0), I::I32Const(0), I::F64Load(at(NUMBER))],
        vec![I::F64Sqrt; ROOTS],
    ]
    .concat();
    let both = if roots_first {
        [roots, recurse]
    } else {
        [recurse, roots]
    };
    [
        &both.concat()[..],
        &[I::F64Store(at(NUMBER))],
        &when(&[I::I32Eqz], &[I::Unreachable]),
        exit,
    ]
    .concat()
}

fn assert_timeouts(exit: &[I<'static>], roots_first: bool) {
    let call = [I::LocalGet(0), I::Call(0), I::Drop];
    let direct = guest(recursion(&call, &[&ok(0, 0), exit].concat(), roots_first)).build();
    let program = guest(recursion(&[I::Call(0)], exit, roots_first));
    let program = program
        .without_sdk()
        .export("_start")
        .handle_params(&[])
        .no_results()
        .build_bare();
    for (way, bytes) in [
        ("component", as_component(&direct)),
        ("direct", direct),
        ("program", program),
    ] {
        let module = sandbox().load(way, &bytes).expect(way);
        in_a_guest_runtime(async {
            let (log, stop) = (Arc::new(JobLog::new(1_000)), StopSignal::new());
            let report = sandbox()
                .run(&module, job("x"), &limits(50), stop, log)
                .await;
            assert_failed(&report, FailureReason::Timeout, "timeout after 50 ms");
        });
    }
}

#[test]
fn code_after_a_recursive_call_ends_at_the_timeout() {
    assert_timeouts(&[], false);
}

/// The compiler computes the roots where they are stored, which is after the call.
#[test]
fn code_that_the_compiler_moves_behind_a_recursive_call_ends_at_the_timeout() {
    assert_timeouts(&[I::Return], true);
}
