//! Large components that differ only in their data share compiled code, and an engine makes such components.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::outcome::SandboxOutcome;
use hourhand_sandbox::{
    HandlerFileFormat, HandlerModule, JobLog, ModuleLoadError, Sandbox, SandboxConfig, StopSignal,
    inspect, sha256_of,
};
use wasm_encoder::{BlockType, Instruction as I, ValType};

use hourhand_test_guests::{Guest, RESULT, TEXT, as_component, at, guest, job, limits, ok, put};

const PATIENCE: Duration = Duration::from_secs(300);

/// A guest with as much code as an interpreter. Its job adds `step` to the first byte of its text, and returns the text
/// with the number of its heap's page.
fn interpreter(step: i32) -> Guest {
    let ballast = || std::iter::repeat_n([I::I64Const(i64::MAX), I::Drop], 100_000).flatten();
    let add = [
        I::I32Const(TEXT),
        I::I32Const(TEXT),
        I::I32Load8U(at(0)),
        I::I32Const(step),
        I::I32Add,
    ];
    let page = [
        I::I32Const(TEXT),
        I::GlobalGet(0),
        I::I32Const(16),
        I::I32ShrU,
        I::I32Const(48),
        I::I32Add,
    ];
    let stores = add
        .into_iter()
        .chain([I::I32Store8(at(0))])
        .chain(page)
        .chain([I::I32Store8(at(12))]);
    guest(stores.chain(ok(TEXT, 13)))
        .import(
            "wasi:clocks/monotonic-clock@0.2.12",
            "now",
            &[],
            &[ValType::I64],
        )
        .import(
            "hourhand:job/host@0.1.0",
            "is-cancelled",
            &[],
            &[ValType::I32],
        )
        .start(ballast())
        .post_return(ballast())
}

/// Its `prepare` keeps the program as its text, and returns it. A program of 1, 2, 3 or 4 bytes misbehaves.
fn engine() -> Vec<u8> {
    let at_length = |length: i32, body: &[I<'static>]| {
        [
            &[
                I::LocalGet(1),
                I::I32Const(length),
                I::I32Eq,
                I::If(BlockType::Empty),
            ],
            body,
            &[I::End],
        ]
        .concat()
    };
    let body = [
        vec![
            I::Call(0),
            I::Drop,
            I::I32Const(TEXT),
            I::LocalGet(0),
            I::LocalGet(1),
        ],
        vec![
            I::MemoryCopy {
                src_mem: 0,
                dst_mem: 0,
            },
            I::I32Const(3),
            I::MemoryGrow(0),
            I::Drop,
        ],
        at_length(1, &[I::Call(1), I::Drop]),
        at_length(2, &[I::Loop(BlockType::Empty), I::Br(0), I::End]),
        at_length(3, &[I::Unreachable]),
        at_length(4, &put(0, 1)),
        [
            put(4, TEXT),
            [I::I32Const(RESULT), I::LocalGet(1), I::I32Store(at(8))],
        ]
        .concat(),
        vec![I::I32Const(RESULT)],
    ];
    as_component(&interpreter(0).prepare(body.concat()).build())
}

async fn result(sandbox: &Arc<Sandbox>, module: &HandlerModule) -> String {
    let log = Arc::new(JobLog::new(1_000));
    match sandbox
        .run(module, job(""), &limits(60_000), StopSignal::new(), log)
        .await
        .outcome
    {
        SandboxOutcome::Completed(result) => String::from_utf8(result.to_vec()).unwrap(),
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn versions_that_differ_in_their_data_are_compiled_once_and_share_nothing_else() {
    let dir = tempfile::tempdir().unwrap();
    let start = |cache_dir| {
        Sandbox::new(SandboxConfig {
            concurrency: 1,
            cache_dir,
            ..Default::default()
        })
        .unwrap()
    };
    let version =
        |step, text, pages| as_component(&interpreter(step).text(text).pages(pages).build());
    let (first, mut second) = (version(1, "a first text", 2), version(1, "one more try", 9));
    // The initial value of a variable is data too: its heap begins at 3 << 16, not at 1 << 16.
    let heap = second
        .windows(7)
        .position(|bytes| bytes == [0x7f, 1, 0x41, 0x80, 0x80, 4, 0x0b])
        .unwrap();
    second[heap + 5] = 12;
    for cache_dir in [None, Some(dir.path().join("code"))] {
        let sandbox = start(cache_dir);
        assert!(!sandbox.has_cached_code(&second, &sha256_of(&second)));
        let one = sandbox.load("k", &first).unwrap();
        assert!(sandbox.has_cached_code(&second, &sha256_of(&second)));
        let two = sandbox.load("k", &second).unwrap();
        assert_eq!(
            (
                one.compilation().compile_ms.is_some(),
                two.compilation().compile_ms
            ),
            (true, None)
        );
        assert_eq!(
            (two.compilation().memories, two.initial_memory_bytes()),
            (1, 9 << 16)
        );
        for _ in 0..3 {
            assert_eq!(result(&sandbox, &one).await, "b first text1");
            assert_eq!(result(&sandbox, &two).await, "pne more try3");
        }
    }
    let restarted = start(Some(dir.path().join("code")));
    assert_eq!(
        restarted
            .load("k", &version(1, "a third text", 3))
            .unwrap()
            .compilation()
            .compile_ms,
        None
    );
    assert_eq!(
        std::fs::read_dir(dir.path().join("code")).unwrap().count(),
        1
    );
    let inspection = inspect(
        HandlerFileFormat::Wasm,
        "k",
        &second,
        1 << 20,
        Some(&dir.path().join("code")),
    );
    assert_eq!(inspection.compilation.unwrap().compile_ms, None);
    let other_code = restarted.load("k", &version(2, "a first text", 2)).unwrap();
    assert!(other_code.compilation().compile_ms.is_some());
    assert_eq!(result(&restarted, &other_code).await, "c first text1");
}

#[tokio::test]
async fn a_large_component_of_another_shape_is_compiled_whole() {
    let sandbox = Sandbox::new(SandboxConfig {
        concurrency: 1,
        ..SandboxConfig::default()
    })
    .unwrap();
    let two_memories = as_component(&interpreter(1).text("a first text").second_memory().build());
    let module = sandbox.load("k", &two_memories).unwrap();
    assert_eq!(
        (
            module.compilation().memories,
            result(&sandbox, &module).await.as_str()
        ),
        (2, "b first text1")
    );
    // The error has the offset in the file, not in the engine.
    let mut invalid = as_component(&interpreter(1).build());
    let drop = invalid
        .windows(2)
        .position(|bytes| bytes == [0x1a, 0x42])
        .unwrap();
    invalid[drop] = 0x6a;
    let error = sandbox.load("k", &invalid).unwrap_err();
    let is_at = |text: &String| {
        text.contains(&format!("{drop:#x}")) || text.contains(&format!("offset {drop}"))
    };
    assert!(
        matches!(&error, ModuleLoadError::Compile(text) if is_at(text)),
        "{drop}: {error}"
    );
}

#[tokio::test]
async fn engine_caches_the_prepared_program_and_reports_preparation_errors() {
    let dir = tempfile::tempdir().unwrap();
    let cache_dir = Some(dir.path().join("code"));
    let sandbox = Sandbox::new(SandboxConfig {
        concurrency: 1,
        cache_dir,
        ..SandboxConfig::default()
    })
    .unwrap();
    let engine = engine();
    let made = |engine: &[u8], program: &str, time_max| {
        let module = sandbox
            .prepare_snapshot(engine, program.as_bytes(), time_max, |_| {})
            .and_then(|p| p.into_module());
        module.map_err(|error| error.to_string())
    };
    for kind in ["a", "b"] {
        let program = format!(r#"{{"kind":"{kind}"}}"#);
        let module = sandbox
            .load("k", &made(&engine, &program, PATIENCE).unwrap())
            .unwrap();
        assert_eq!(
            module.compilation().compile_ms,
            None,
            "the engine was compiled for the snapshot"
        );
        assert_eq!(
            (
                module.declared()[0].kind.as_str(),
                module.initial_memory_bytes()
            ),
            (kind, 5 << 16)
        );
        assert_eq!(result(&sandbox, &module).await, program + "1");
    }
    for (program, time_max, cause) in [
        (
            "1",
            PATIENCE,
            "called hourhand:job/host.is-cancelled, which works only in a job",
        ),
        ("22", Duration::from_millis(30), "look for an endless loop"),
        ("333", PATIENCE, "the engine crashed"),
        ("oops", PATIENCE, "oops"),
        (r#"{"kind":"a b"}"#, PATIENCE, "invalid name"),
        (
            "{\"kind\":\"a\"}\n{\"kind\":\"a\"}",
            PATIENCE,
            "kind a more than once",
        ),
    ] {
        let error = made(&engine, program, time_max).unwrap_err();
        assert!(error.contains(cause), "{program}: {error}");
    }
    let snapshot = made(&engine, r#"{"kind":"a"}"#, PATIENCE).unwrap();
    for other in [
        as_component(&interpreter(0).build()),
        interpreter(0).build(),
        snapshot,
    ] {
        let error = made(&other, "", PATIENCE).unwrap_err();
        assert!(error.starts_with("it is no engine: "), "{error}");
    }
}
