//! The one engine of a process: its settings, the size of its pool, and the check that it can interrupt guests.
//!
//! The size of the pool follows from the number of jobs that run at once. If the address space is too small, a pool
//! with smaller reservations is tried, and then none. That is logged, because jobs are slower then.

use std::num::NonZeroUsize;
use std::time::Duration;

use hourhand_core::spelled;
use hourhand_core::troubles::RunnerProblemKind;
use wasmtime::{
    Config, Enabled, Engine, InstanceAllocationStrategy, OptLevel, PoolingAllocationConfig, Store,
    Trap, WasmBacktraceDetails,
};

use super::kernel::has_pagemap_scan;
use crate::module::development::ENGINE_STACK_FACTOR;
use crate::{BACKGROUND_RUNS_MAX, SandboxConfig, SandboxSetupError};

/// Stack of a guest, in bytes. Deeper recursion ends as [`Trap::StackOverflow`]. Released versions had half of it, and
/// the checks before returns make a frame up to two thirds larger.
pub(crate) const STACK_BYTES: usize = 1 << 20;
/// The innermost calls that the backtrace of a trap has.
pub(crate) const BACKTRACE_FRAMES_MAX: usize = 64;
/// Stack of a guest and of the host functions that it calls, in bytes.
const FIBER_BYTES: usize = STACK_BYTES + (1_536 << 10);
/// The written memory that a slot may keep between two jobs, in bytes. wasmtime unmaps all pages above the last kept one,
/// so a job that writes more pays hundreds of page faults. Python with a large library can exceed the minimum.
const MEMORY_KEPT_BYTES_MIN: u64 = 2 << 20;
const MEMORY_KEPT_BYTES_MAX: u64 = 8 << 20;
/// Slots keep more than the minimum only while all together stay within this part of the memory for jobs.
const MEMORY_KEPT_DIVISOR: u64 = 4;
const TABLE_KEPT_BYTES: usize = 128 << 10;
/// How many freed slots are returned to the system in one batch. With more than one, the code and memory of old modules
/// stay until the slots are reused: a few hundred old versions when measured. Batches of 16 would save about 3 us per
/// job.
const DECOMMIT_BATCH: usize = 1;
/// Instance data of a component, in bytes. wasmtime's default of 1 MiB is too small for Python and JavaScript.
const INSTANCE_BYTES_MAX: usize = 10 << 20;
/// Elements of a table. .NET needs over 10,000.
pub(crate) const TABLE_ELEMENTS_MAX: usize = 100_000;
/// Core instances, memories and tables of one component. A wrapped module needs 4, 1 and 2; Python and JavaScript need
/// some dozens.
pub(crate) const CORE_INSTANCES_MAX: u32 = 64;
pub(crate) const MEMORIES_MAX: u32 = 4;
pub(crate) const TABLES_MAX: u32 = 32;
/// Tables of one core module.
pub(crate) const TABLES_OF_MODULE_MAX: u32 = 4;
/// The guard region of a memory without a full reservation, in bytes.
const SMALL_GUARD_BYTES: u64 = 64 << 10;
/// How far a memory outside a pool can grow before it is moved, in bytes.
const GROWTH_RESERVATION_BYTES: u64 = 1 << 20;
/// The check at start must stop an endless loop within this time.
const SELF_CHECK_TIMEOUT: Duration = Duration::from_secs(5);

spelled! {
    /// Where instances get their memory.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub(crate) enum WasmInstancePoolingMode {
        /// From a pool with 4 GiB of address space per slot, so guests need no bounds checks.
        Pool = "pool",
        /// From a pool whose slots reserve only the largest memory that a guest may have.
        TightPool = "tight-pool",
        /// From the system, for each instance.
        OnDemand = "on-demand",
    }
}

impl WasmInstancePoolingMode {
    pub(crate) fn from_name(name: &str) -> Option<Self> {
        Self::ALL
            .into_iter()
            .find(|allocation| allocation.as_str() == name)
    }
}

/// The settings that compiled code depends on, beside this binary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct CodegenSettings {
    pub(crate) allocation: WasmInstancePoolingMode,
    /// The largest memory that any handler may have, in bytes.
    pub(crate) memory_bytes_max: u64,
}

/// Builds the engine with the best allocation that this machine allows.
pub(crate) fn build(
    config: &SandboxConfig,
) -> Result<(Engine, CodegenSettings), SandboxSetupError> {
    let mut last_error: Option<String> = None;
    for allocation in [
        WasmInstancePoolingMode::Pool,
        WasmInstancePoolingMode::TightPool,
        WasmInstancePoolingMode::OnDemand,
    ] {
        match Engine::new(&engine_config(config, allocation)) {
            Ok(engine) => {
                if let Some(error) = last_error {
                    warn_about_fallback(allocation, config, &error);
                }
                let settings = CodegenSettings {
                    allocation,
                    memory_bytes_max: config.memory_bytes_max,
                };
                return Ok((engine, settings));
            }
            Err(error) => last_error = Some(format!("{error:#}")),
        }
    }
    Err(SandboxSetupError::Engine(last_error.unwrap_or_default()))
}

#[cfg(test)]
pub(crate) fn build_unpooled(
    config: &SandboxConfig,
) -> Result<(Engine, CodegenSettings), SandboxSetupError> {
    let memory_bytes_max = config.memory_bytes_max;
    let settings = CodegenSettings {
        allocation: WasmInstancePoolingMode::OnDemand,
        memory_bytes_max,
    };
    Ok((build_for_compiling(settings)?, settings))
}

/// An engine that only compiles. It has no pool.
pub(crate) fn build_for_compiling(settings: CodegenSettings) -> Result<Engine, SandboxSetupError> {
    Engine::new(&code_config(settings))
        .map_err(|error| SandboxSetupError::Engine(format!("{error:#}")))
}

/// An engine that only compiles, for any processor with x86-64-v3 or ARMv8.0 instead of this machine's.
pub(crate) fn build_for_baseline_processor(settings: CodegenSettings) -> wasmtime::Result<Engine> {
    let mut config = code_config(settings);
    // With a named target, wasmtime doesn't detect the features of this processor.
    config.target(&format!("{}-unknown-linux-gnu", std::env::consts::ARCH))?;

    if cfg!(target_arch = "x86_64") {
        // Cranelift's preset leaves out AVX, which is part of that level.
        for flag in ["x86-64-v3", "has_avx"] {
            // SAFETY: these flags only select instructions, and wasmtime loads no code that the processor can't run.
            unsafe { config.cranelift_flag_enable(flag) };
        }
    }
    Engine::new(&config)
}

fn warn_about_fallback(allocation: WasmInstancePoolingMode, config: &SandboxConfig, error: &str) {
    RunnerProblemKind::Resources.begin("address space for the sandbox's pool", error);
    let concurrency = config.concurrency;
    match allocation {
        WasmInstancePoolingMode::TightPool => tracing::warn!(
            concurrency,
            error,
            "not enough address space for the sandbox's pool: handlers get smaller reservations and run slower; \
             raise the limit (ulimit -v) or lower the concurrency"
        ),
        _ => tracing::warn!(
            concurrency,
            error,
            "NO SANDBOX POOL: not enough address space, so each job maps its memory again and takes \
             several times as long; raise the limit (ulimit -v) or lower the concurrency"
        ),
    }
}

fn engine_config(config: &SandboxConfig, allocation: WasmInstancePoolingMode) -> Config {
    let mut engine = code_config(CodegenSettings {
        allocation,
        memory_bytes_max: config.memory_bytes_max,
    });
    if config.allows_development_builds {
        let stack_bytes = STACK_BYTES * ENGINE_STACK_FACTOR;
        engine
            .max_wasm_stack(stack_bytes)
            .async_stack_size(stack_bytes + FIBER_BYTES);
    }
    if allocation != WasmInstancePoolingMode::OnDemand {
        engine.allocation_strategy(InstanceAllocationStrategy::Pooling(pool_config(config)));
    }
    engine
}

/// All engine settings except the pool. WebAssembly proposals that handlers don't need are disabled to reduce the attack surface.
fn code_config(settings: CodegenSettings) -> Config {
    let mut engine = Config::new();
    engine
        .wasm_component_model(true)
        .concurrency_support(false)
        .epoch_interruption(true)
        .max_wasm_stack(STACK_BYTES)
        .async_stack_size(FIBER_BYTES)
        .cranelift_opt_level(OptLevel::Speed)
        .parallel_compilation(true)
        .memory_init_cow(true)
        // With many modules, registering unwind information costs more than it saves.
        .native_unwind_info(false)
        .wasm_backtrace_details(WasmBacktraceDetails::Disable)
        .wasm_backtrace_max_frames(NonZeroUsize::new(BACKTRACE_FRAMES_MAX))
        .shared_memory(false)
        .wasm_memory64(false)
        // Building without a garbage collector is not enough to refuse modules that need one.
        .wasm_gc(false);

    match settings.allocation {
        WasmInstancePoolingMode::Pool => {}
        WasmInstancePoolingMode::TightPool => {
            engine
                .memory_reservation(settings.memory_bytes_max)
                .memory_guard_size(SMALL_GUARD_BYTES);
        }
        WasmInstancePoolingMode::OnDemand => {
            engine
                .memory_reservation(0)
                .memory_reservation_for_growth(GROWTH_RESERVATION_BYTES)
                .memory_guard_size(SMALL_GUARD_BYTES);
        }
    }
    engine
}

/// Sizes the pool. It fits at least one component of the maximum size, so every module that loads can run.
fn pool_config(config: &SandboxConfig) -> PoolingAllocationConfig {
    // Extra slots: one for the check at start, and those for background runs.
    let slots = config
        .concurrency
        .max(1)
        .saturating_add(1 + BACKGROUND_RUNS_MAX as u32);
    let memories = slots.saturating_mul(2).max(MEMORIES_MAX);
    let resident_bytes = memory_kept_bytes(config.memory_bytes_total, memories, has_pagemap_scan());

    let mut pool = PoolingAllocationConfig::new();
    pool.total_component_instances(slots)
        .total_core_instances(slots.saturating_mul(CORE_INSTANCES_MAX))
        .total_memories(memories)
        .total_tables(slots.saturating_mul(4).max(TABLES_MAX))
        // The allocator of a directly run handler needs a second stack during a host call.
        .total_stacks(slots.saturating_mul(2))
        .max_component_instance_size(INSTANCE_BYTES_MAX)
        .max_core_instance_size(INSTANCE_BYTES_MAX)
        .max_core_instances_per_component(CORE_INSTANCES_MAX)
        .max_memories_per_component(MEMORIES_MAX)
        .max_tables_per_component(TABLES_MAX)
        .max_memories_per_module(2)
        .max_tables_per_module(TABLES_OF_MODULE_MAX)
        .table_elements(TABLE_ELEMENTS_MAX)
        .max_memory_size(config.memory_bytes_max as usize)
        .linear_memory_keep_resident(resident_bytes)
        .table_keep_resident(TABLE_KEPT_BYTES)
        .decommit_batch_size(DECOMMIT_BATCH)
        .pagemap_scan(Enabled::Auto);
    pool
}

/// How much of each memory stays resident between jobs. Without the kernel's scan for written
/// pages, each job would pay for a copy of all of it.
fn memory_kept_bytes(bytes_total: u64, memories: u32, has_scan: bool) -> usize {
    let share = if has_scan {
        bytes_total / MEMORY_KEPT_DIVISOR / u64::from(memories)
    } else {
        0
    };
    share.clamp(MEMORY_KEPT_BYTES_MIN, MEMORY_KEPT_BYTES_MAX) as usize
}

/// `(module (func (export "spin") (loop (br 0))))`
const ENDLESS_LOOP_MODULE: &[u8] = b"\0asm\x01\0\0\0\x01\x04\x01\x60\0\0\x03\x02\x01\0\x07\x08\x01\x04spin\0\0\x0a\x09\x01\x07\0\x03\x40\x0c\0\x0b\x0b";

/// Runs an endless loop and checks that it is stopped. Otherwise a runner must not start.
pub(crate) fn check_interruption(engine: &Engine) -> Result<(), SandboxSetupError> {
    let (sender, receiver) = std::sync::mpsc::channel();
    let engine = engine.clone();
    std::thread::Builder::new()
        .name("epoch-check".to_owned())
        .spawn(move || {
            // The receiver is gone after a timeout.
            let _ = sender.send(run_endless_loop(&engine));
        })
        .map_err(|error| SandboxSetupError::Engine(format!("cannot start a thread: {error}")))?;

    match receiver.recv_timeout(SELF_CHECK_TIMEOUT) {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(SandboxSetupError::Engine(format!(
            "the check of interruption failed: {error:#}"
        ))),
        Err(_) => Err(SandboxSetupError::NotInterrupted),
    }
}

fn run_endless_loop(engine: &Engine) -> wasmtime::Result<()> {
    let module = wasmtime::Module::new(engine, ENDLESS_LOOP_MODULE)?;
    let mut store = Store::new(engine, ());
    store.set_epoch_deadline(1);
    store.epoch_deadline_trap();

    let instance = wasmtime::Instance::new(&mut store, &module, &[])?;
    let spin = instance.get_typed_func::<(), ()>(&mut store, "spin")?;
    match spin.call(&mut store, ()) {
        Err(error) if error.downcast_ref::<Trap>() == Some(&Trap::Interrupt) => Ok(()),
        Err(error) => Err(error),
        Ok(()) => Err(wasmtime::Error::msg("an endless loop returned")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_share_a_quarter_of_the_memory_for_jobs() {
        let cases = [
            (64, 256, true),
            (4, 256, true),
            (1, 256, true),
            (12, 4_000, true),
            (64, 256, false),
        ];
        let kept_mib =
            cases.map(|(gib, memories, scan)| memory_kept_bytes(gib << 30, memories, scan) >> 20);
        assert_eq!(kept_mib, [8, 4, 2, 2, 2]);
    }
}
