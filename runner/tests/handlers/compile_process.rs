//! Modules are compiled by a process with limits on its time and memory.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::outcome::SandboxOutcome;
use hourhand_sandbox::{
    JobLog, ModuleLoadError, Sandbox, SandboxConfig, StopSignal, set_compiler_binary,
};
use wasm_encoder::Instruction as I;

use crate::own_process::in_its_own_process;
use hourhand_test_guests::*;

fn sandbox(config: SandboxConfig) -> Arc<Sandbox> {
    set_compiler_binary(PathBuf::from(env!("CARGO_BIN_EXE_hourhand")));
    Sandbox::new(SandboxConfig {
        concurrency: 2,
        ..config
    })
    .expect("a sandbox")
}

/// Processes that this test has started and not waited for yet.
fn children() -> Vec<String> {
    let tasks = std::fs::read_dir("/proc/self/task")
        .expect("a proc")
        .flatten();
    let children =
        tasks.filter_map(|task| std::fs::read_to_string(task.path().join("children")).ok());
    children
        .flat_map(|list| {
            list.split_whitespace()
                .map(str::to_owned)
                .collect::<Vec<_>>()
        })
        .collect()
}

#[test]
fn module_compiled_in_a_child_process_runs_and_is_cached() {
    // Its children are counted.
    in_its_own_process(
        "compile_process::module_compiled_in_a_child_process_runs_and_is_cached",
        compile_elsewhere,
    );
}

fn compile_elsewhere() {
    let dir = tempfile::tempdir().unwrap();
    let start = || {
        let cache_dir = Some(dir.path().join("code"));
        sandbox(SandboxConfig {
            cache_dir,
            ..SandboxConfig::default()
        })
    };
    let bytes = echo().build();
    let first = start();
    let module = first.load("k", &bytes).unwrap();
    assert!(module.compilation().compile_ms.is_some(), "compiled");
    in_a_guest_runtime(async {
        let log = Arc::new(JobLog::new(10));
        let report = first
            .run(&module, job("x"), &limits(60_000), StopSignal::new(), log)
            .await;
        assert_eq!(report.outcome, SandboxOutcome::Completed("x".into()));
    });
    assert!(
        start()
            .load("k", &bytes)
            .unwrap()
            .compilation()
            .compile_ms
            .is_none(),
        "from the cache"
    );
    assert_eq!(children(), Vec::<String>::new());
}

#[test]
fn a_module_that_takes_too_long_is_stopped_and_the_next_one_loads() {
    // Its children are counted.
    in_its_own_process(
        "compile_process::a_module_that_takes_too_long_is_stopped_and_the_next_one_loads",
        stop_a_compilation,
    );
}

fn stop_a_compilation() {
    let quick = sandbox(SandboxConfig {
        compile_time_max: Duration::from_millis(300),
        ..Default::default()
    });
    let error = quick.load("bomb", &bomb()).unwrap_err();
    assert!(
        matches!(&error, ModuleLoadError::Compile(text) if text.contains("more than 0.3 s and was stopped")),
        "{error}"
    );
    assert_eq!(
        children(),
        Vec::<String>::new(),
        "it was killed, and waited for"
    );
    let patient = sandbox(SandboxConfig::default());
    patient.load("echo", &echo().build()).unwrap();
}

#[test]
fn a_module_that_takes_too_much_memory_is_refused_and_nothing_else_suffers() {
    let small = sandbox(SandboxConfig {
        compile_memory_bytes_max: 96 << 20,
        ..Default::default()
    });
    let error = small.load("bomb", &bomb()).unwrap_err();
    assert!(
        error
            .to_string()
            .contains("takes more than 96 MiB of memory"),
        "{error}"
    );
    small.load("echo", &echo().build()).unwrap();
}

#[test]
fn compile_process_reports_why_it_rejects_a_module() {
    let sandbox = sandbox(SandboxConfig::default());
    let error = sandbox.load("k", &echo().build_bare()).unwrap_err();
    assert!(
        matches!(&error, ModuleLoadError::Refused(text) if text.contains("no WIT world")),
        "{error}"
    );
    let invalid = guest([I::I32Const(1), I::I32Const(2)]).build();
    let error = sandbox.load("k", &invalid).unwrap_err().to_string();
    assert!(
        error.contains("cannot be wrapped") || error.contains("does not compile"),
        "{error}"
    );
}

#[test]
fn compile_subcommand_rejects_callers_other_than_a_runner() {
    let run = |args: &[&str]| {
        let output = std::process::Command::new(env!("CARGO_BIN_EXE_hourhand"))
            .args(args)
            .output()
            .unwrap();
        (
            output.status.code(),
            String::from_utf8(output.stderr).unwrap(),
        )
    };
    let (code, said) = run(&["__compile"]);
    assert_eq!(code, Some(2));
    assert!(said.contains("for hourhand's own use"), "{said}");
    // Wrong version, or a parent that is gone: no code.
    let (code, _) = run(&[
        "__compile",
        "pool",
        "134217728",
        "1",
        "1073741824",
        "1000",
        "1",
    ]);
    assert_eq!(code, Some(10));
}
