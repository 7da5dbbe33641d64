//! Odd but valid modules of many shapes, made at random: whatever they are, they are refused or run and end, and the
//! jobs beside them notice nothing.
//!
//! The seed is printed; `HOURHAND_TEST_SEED` repeats it. `HOURHAND_SOAK_SECONDS` says how long it goes on.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use arbitrary::Unstructured;
use hourhand_core::clock;
use hourhand_core::outcome::SandboxOutcome;
use hourhand_harness::random::SeededRng;
use hourhand_sandbox::{HandlerModule, JobLimits, JobLog, StopSignal};
use wasm_encoder::ValType::{I32, I64};
use wasm_smith::Config;
use wit_component::ComponentEncoder;

use super::modules::with_module;
use hourhand_test_guests::*;

const SECONDS: u64 = 2;
/// How much longer it may take until one module has completed, one has failed, and one was refused.
const PATIENCE: Duration = Duration::from_secs(60);

/// At least `count` random bytes.
fn random_bytes(rng: &mut SeededRng, count: u64) -> Vec<u8> {
    (0..count.div_ceil(8))
        .flat_map(|_| rng.next_u64().to_le_bytes())
        .collect()
}

/// A module that imports what any program may.
fn wasi() -> Vec<u8> {
    guest([])
        .handle_params(&[])
        .no_results()
        .wasi("args_sizes_get", &[I32; 2])
        .wasi("clock_time_get", &[I32, I64, I32])
        .wasi("environ_get", &[I32; 2])
        .wasi("fd_close", &[I32])
        .wasi("fd_fdstat_set_flags", &[I32; 2])
        .wasi("fd_prestat_get", &[I32; 2])
        .wasi("fd_read", &[I32; 4])
        .wasi("fd_renumber", &[I32; 2])
        .wasi("fd_seek", &[I32, I64, I32, I32])
        .wasi("fd_write", &[I32; 4])
        .wasi("path_open", &[I32, I32, I32, I32, I32, I64, I64, I32, I32])
        .wasi("poll_oneoff", &[I32; 4])
        .wasi("random_get", &[I32; 2])
        .wasi("sched_yield", &[])
        .wasi("sock_accept", &[I32; 3])
        .import("wasi_snapshot_preview1", "proc_exit", &[I32], &[])
        .build_bare()
}

/// Shapes of every kind, also such as the sandbox refuses.
fn config(rng: &mut SeededRng) -> Config {
    let mut yes = |one_in| rng.below(one_in) == 0;
    Config {
        gc_enabled: yes(8),
        memory64_enabled: yes(8),
        reference_types_enabled: yes(4),
        exceptions_enabled: yes(8),
        threads_enabled: yes(8),
        tail_call_enabled: yes(2),
        wide_arithmetic_enabled: yes(8),
        custom_page_sizes_enabled: yes(8),
        generate_custom_sections: yes(4),
        export_everything: yes(4),
        disallow_traps: yes(2),
        max_memories: rng.below(4) as usize,
        max_tables: rng.below(6) as usize,
        max_table_elements: 1 << rng.below(20),
        max_instructions: 1 << rng.below(10),
        max_funcs: 1 + rng.below(60) as usize,
        max_types: 1 + rng.below(60) as usize,
        ..Config::default()
    }
}

fn made(config: Config, rng: &mut SeededRng) -> Option<Vec<u8>> {
    let count = 64 << rng.below(9);
    let bytes = random_bytes(rng, count);
    wasm_smith::Module::new(config, &mut Unstructured::new(&bytes))
        .ok()
        .map(|module| module.to_bytes())
}

/// A program, or a handler with another module in it that runs as it starts.
fn odd(rng: &mut SeededRng, handler: &[u8]) -> Option<Vec<u8>> {
    let config = config(rng);
    if rng.below(2) == 0 {
        let program = guest([])
            .export("_start")
            .handle_params(&[])
            .no_results()
            .build_bare();
        return made(
            Config {
                exports: Some(program),
                available_imports: Some(wasi()),
                ..config
            },
            rng,
        );
    }
    let no_imports = Some(b"\0asm\x01\0\0\0".to_vec());
    let inner = made(
        Config {
            available_imports: no_imports,
            allow_start_export: true,
            ..config
        },
        rng,
    )?;
    Some(with_module(handler, &inner, 1 + rng.below(3) as u32))
}

#[test]
#[allow(
    clippy::print_stderr,
    reason = "the seed, for who wants to see it again"
)]
fn odd_modules_are_refused_or_end_and_their_neighbours_notice_nothing() {
    if crate::own_process::ran_in_its_own_process() {
        return;
    }
    let number = |name: &str| {
        std::env::var(name)
            .ok()
            .and_then(|text| text.parse::<u64>().ok())
    };
    let seed = hourhand_harness::seeds::seed();
    let until = clock::monotonic()
        + Duration::from_secs(number("HOURHAND_SOAK_SECONDS").unwrap_or(SECONDS));
    let mut rng = SeededRng::new(seed);
    let handler = ComponentEncoder::default()
        .module(&echo().build())
        .unwrap()
        .encode()
        .unwrap();
    let neighbour = load(&echo());
    let (mut ran, mut refused, mut completed, mut beside) = (0_u64, 0_u64, 0_u64, 0_u64);
    in_a_guest_runtime(async {
        let done = Arc::new(AtomicBool::new(false));
        let neighbours = tokio::spawn(neighbours(neighbour, Arc::clone(&done)));
        loop {
            let has_every_end = completed > 0 && completed < ran && refused > 0;
            let end = if has_every_end {
                until
            } else {
                until + PATIENCE
            };
            if clock::monotonic() >= end {
                break;
            }
            let Some(bytes) = odd(&mut rng, &handler) else {
                continue;
            };
            let Ok(module) = sandbox().load("odd", &bytes) else {
                refused += 1;
                continue;
            };
            ran += 1;
            let limits = JobLimits {
                memory_bytes: 16 << 20,
                log_bytes: 1_000,
                ..limits(50)
            };
            let log = Arc::new(JobLog::new(1_000));
            match sandbox()
                .run(&module, job("x"), &limits, StopSignal::new(), log)
                .await
                .outcome
            {
                SandboxOutcome::Completed(_) => completed += 1,
                SandboxOutcome::NoRoom(why) => {
                    panic!("seed {seed}, module {ran}: there is room, but {why}")
                }
                SandboxOutcome::Failed { message, .. } => {
                    assert!(
                        !message.contains("the sandbox itself"),
                        "seed {seed}, module {ran}: {message}"
                    );
                }
                _ => {}
            }
        }
        done.store(true, Relaxed);
        beside = neighbours.await.expect("no neighbour failed");
    });
    eprintln!(
        "{ran} ran, {completed} of them to their end; {refused} were refused; {beside} jobs ran beside them"
    );
    assert!(completed > 0 && completed < ran && refused > 0 && beside > 0);
    assert_eq!(sandbox().memory_in_use(), 0);
}

/// Jobs that come back as they went, one after the other, until `done`; how many.
async fn neighbours(echo: HandlerModule, done: Arc<AtomicBool>) -> u64 {
    let mut count = 0;
    while !done.load(Relaxed) {
        let log = Arc::new(JobLog::new(100));
        let end = sandbox()
            .run(&echo, job("hello"), &limits(20_000), StopSignal::new(), log)
            .await
            .outcome;
        assert_eq!(
            end,
            SandboxOutcome::Completed("hello".into()),
            "after {count}"
        );
        count += 1;
        tokio::time::sleep(Duration::from_millis(2)).await;
    }
    count
}
