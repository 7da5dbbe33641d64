//! Modules that need what the sandbox doesn't have get the cause and the remedy.

use hourhand_core::outcome::{FailureReason, SandboxOutcome};
use wasm_encoder::{
    BlockType, ComponentSection, ContType, HeapType, Instruction as I, Module, ModuleSection,
    TypeSection, ValType,
};

use hourhand_test_guests::{
    TEXT, as_component, assert_failed, at, guest, limits, ok, run, sandbox,
};

#[test]
fn a_proposal_that_is_switched_off_is_named_with_its_remedy() {
    let no_catches = Vec::new().into();

    for (instructions, name) in [
        (
            vec![I::TryTable(BlockType::Empty, no_catches), I::End],
            "WebAssembly exceptions",
        ),
        (
            vec![I::Try(BlockType::Empty), I::End],
            "WebAssembly exceptions",
        ),
        (
            vec![I::RefNull(HeapType::EXTERN), I::Drop],
            "garbage collection",
        ),
        (
            vec![I::I32Const(1), I::RefI31, I::Drop],
            "garbage collection",
        ),
        (vec![I::AtomicFence], "atomic instructions"),
        (
            vec![I::Unreachable, I::I64MulWideU, I::Drop, I::Drop],
            "wide arithmetic",
        ),
    ] {
        let module = guest([instructions, ok(0, 0)].concat()).build();
        let refusal = sandbox().load("k", &module).unwrap_err().to_string();

        assert!(refusal.starts_with(&format!("it uses {name}")), "{refusal}");
        assert!(refusal.contains("; build it"), "{refusal}");
    }
}

#[test]
fn a_continuation_type_is_named_as_stack_switching() {
    let mut types = TypeSection::new();
    types.ty().function([], []);
    types.ty().cont(&ContType(0));

    let mut component = as_component(&guest(ok(0, 0)).build());
    ModuleSection(Module::new().section(&types)).append_to_component(&mut component);

    let refusal = sandbox().load("k", &component).unwrap_err().to_string();
    assert!(refusal.starts_with("it uses stack switching"), "{refusal}");
    assert!(refusal.contains("; build it"), "{refusal}");
}

#[tokio::test]
async fn a_trap_shows_the_names_of_rust_as_they_are_written() {
    let trapping = guest([I::Unreachable]).name("_ZN4trap4wild17h0123456789abcdefE");
    let report = run(&trapping, &limits(60_000)).await;

    assert_failed(&report, FailureReason::Trap, "\n  trap::wild");
}

#[tokio::test]
async fn sock_shutdown_tells_a_closed_descriptor_from_one_that_is_no_socket() {
    const EBADF: u8 = 8;
    const ENOTSOCK: u8 = 57;

    for (fd, errno) in [(99, EBADF), (1, ENOTSOCK)] {
        let call = vec![
            I::I32Const(TEXT),
            I::I32Const(fd),
            I::I32Const(1),
            I::Call(0),
            I::I32Store8(at(0)),
        ];
        let shutting =
            guest([call, ok(TEXT, 1)].concat()).wasi("sock_shutdown", &[ValType::I32; 2]);

        let report = run(&shutting, &limits(60_000)).await;
        assert_eq!(
            report.outcome,
            SandboxOutcome::Completed(vec![errno].into())
        );
    }
}
