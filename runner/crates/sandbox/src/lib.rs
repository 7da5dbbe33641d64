//! The sandbox: compiles modules, limits what they may use, and runs each job in a fresh instance.
//!
//! Only this crate imports wasmtime. A process has one [`Sandbox`], a version of a handler one
//! [`HandlerModule`], and a job one instance, which is dropped after the job whatever happened.

mod attempt;
mod capabilities;
pub mod grants;
mod journal;
mod limits;
mod module;
mod scrub;
mod trace;

use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::BootTime;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_util::loop_monitor::LoopMonitor;
use hourhand_util::units::exact_size;

use self::attempt::run::SharedSandboxResources;
use self::capabilities::files::thread_pools::FileThreadPools;
use self::capabilities::http;
use self::limits::core_scheduler::CoreScheduler;
use self::limits::engine::WasmInstancePoolingMode;
use self::limits::limiter::OpenFileBudget;
use self::limits::memory_budget::MemoryBudget;
use self::limits::ticker::EpochTicker;
use self::limits::{engine, kernel};
use self::module::cache::CodeCache;
use self::module::load::{HandlerEntryPoint, ModuleLoader};

pub use attempt::exceeded_limit::ExceededLimitPolicy;
pub use attempt::log::{AttemptLogFields, JobLog};
pub use attempt::run::{GuestJob, SandboxAttemptReport};
pub use attempt::script::StatementPrepareFailure;
pub use attempt::stop::{AttemptStopReason, StopSignal};
pub use attempt::webhook::retry_after_ms;
pub use capabilities::HOST_CALLS_MAX;
pub use capabilities::gateway::{
    AttemptGrantsAndServices, HostServiceError, HostServices, HttpMock,
};
pub use capabilities::http::probe::WebhookProbeResult;
pub use capabilities::http::webhook::WebhookDeliveryStatus;
pub use capabilities::http::{
    DnsResolver, HttpConnectionStats, HttpProxy, HttpSendError, HttpSettingError, ProxyBypassList,
    RunnerHttpClient,
};
pub use capabilities::jobs::{AttemptId, EnqueueRefusedError, recheck_enqueued_jobs};
pub use capabilities::steps::{AttemptedWorkflowStep, WorkflowRunHistory};
pub use journal::{Journal, JournalError, JournalRecorder, RecordedOutputs, RecordingScope};
pub use limits::guest_threads::build_guest_runtime;
pub use limits::kernel::has_pagemap_scan;
pub use module::check::INTERFACE_VERSION;
pub use module::compile::set_compiler_binary;
pub use module::compile_process::{COMMAND as COMPILE_COMMAND, run_compile_process};
pub use module::development::{is_development_build, mark_development_build};
pub use module::format::HandlerFileFormat;
pub use module::handler_metadata::{BuildTimeEnvRead, HandlerMetadata, RequestedGrants};
pub use module::hash::sha256_of;
pub use module::inspect::{
    ModuleInspection, check_sections, inspect, is_module_stripped, read_handler_metadata,
    read_module_warnings,
};
pub use module::load::{CompilationInfo, HandlerModule, ModuleLoadError};
pub use module::module_info::{ModuleEntryPoint, WasmEncoding};
pub use module::script::{SCRIPT_BYTES_MAX, SqlScript, SqlScriptCheckError, check_script};
pub use module::shipped::command::{COMPILE_ENGINES_COMMAND, run_compile_engines};
pub use module::snapshot::{InterpreterSnapshotError, PreparedInterpreter};
pub use scrub::SecretScrubber;
pub use trace::{
    AttemptTrace, HttpAndSqlSpans, OpenSpanGuard, SpanAttributeValue, TraceContext, TraceSpan,
};

/// The maximum number of concurrent background runs (replays), in addition to the runs of jobs.
pub const BACKGROUND_RUNS_MAX: usize = 4;
/// Background runs get an extra memory budget: the budget of all jobs divided by this number.
pub const BACKGROUND_MEMORY_DIVISOR: u64 = 4;
/// The memory that a handler may be given, in bytes.
pub const MEMORY_BYTES: RangeInclusive<u64> = (64 << 10)..=(4 << 30);
/// The memory of a handler, in bytes, unless its manifest or the operator names another size.
const MEMORY_BYTES_DEFAULT: u64 = 128 << 20;

/// Settings of a sandbox.
#[derive(Debug, Clone)]
pub struct SandboxConfig {
    /// Whether a module that is [marked](mark_development_build) gets more time, memory and stack, and files and lines in
    /// its call stacks. Only for a developer's own machine.
    pub allows_development_builds: bool,
    /// Jobs that run at once. The pool of instances is made for as many.
    pub concurrency: u32,
    /// How many guests compute at once.
    pub cores: usize,
    /// The largest memory that any handler may have, in bytes.
    pub memory_bytes_max: u64,
    /// Memory of all jobs together, in bytes.
    pub memory_bytes_total: u64,
    /// Where compiled code is kept between starts; `None` for nowhere.
    pub cache_dir: Option<PathBuf>,
    /// How long a module may take to compile.
    pub compile_time_max: Duration,
    /// Memory of the compile process, in bytes ([`set_compiler_binary`]).
    pub compile_memory_bytes_max: u64,
    /// Where HTTP requests of guests run; `None` for the threads of the guests.
    pub io_runtime: Option<tokio::runtime::Handle>,
    /// Resolves the names in HTTP requests; `None` for the resolver of this machine.
    pub resolver: Option<Arc<dyn DnsResolver>>,
    /// The proxy for HTTP requests.
    pub proxy: Option<HttpProxy>,
    /// The monitor to which the epoch thread reports that it is alive.
    pub loops: LoopMonitor,
}

/// The resource limits of one job.
#[derive(Debug, Clone, PartialEq)]
pub struct JobLimits {
    /// The time from instantiation to the end, in milliseconds. Waits for a core or a database connection don't count.
    pub timeout_ms: u64,
    /// All memories and tables together, in bytes.
    pub memory_bytes: u64,
    /// The result, in bytes.
    pub output_bytes: usize,
    /// stdout, stderr and log lines together, in bytes. More is cut from the middle.
    pub log_bytes: usize,
    /// What follows a failure at a limit on counts or bytes.
    pub on_limit: ExceededLimitPolicy,
}

impl Default for JobLimits {
    fn default() -> Self {
        Self {
            timeout_ms: hourhand_core::job::TIMEOUT_MS_DEFAULT,
            memory_bytes: MEMORY_BYTES_DEFAULT,
            output_bytes: 1 << 20,
            log_bytes: 64 << 10,
            on_limit: ExceededLimitPolicy::Permanent,
        }
    }
}

impl Default for SandboxConfig {
    fn default() -> Self {
        Self {
            allows_development_builds: false,
            concurrency: 128,
            cores: std::thread::available_parallelism().map_or(2, usize::from),
            memory_bytes_max: MEMORY_BYTES_DEFAULT,
            memory_bytes_total: 4 << 30,
            cache_dir: None,
            // Generous, because the compile process gets only a part of busy cores.
            compile_time_max: Duration::from_secs(600),
            compile_memory_bytes_max: 4 << 30,
            io_runtime: None,
            resolver: None,
            proxy: None,
            loops: LoopMonitor::default(),
        }
    }
}

/// Why the sandbox cannot start.
#[derive(Debug, thiserror::Error)]
pub enum SandboxSetupError {
    /// The engine or one of its threads could not be made.
    #[error("the sandbox could not be set up: {0}")]
    Engine(String),
    /// A setting is out of range.
    #[error("{0}")]
    Setting(String),
    /// The check at start could not stop an endless loop.
    #[error("the sandbox cannot stop an endless loop on this machine: no handler may run")]
    NotInterrupted,
}

/// The sandbox of this process.
pub struct Sandbox {
    shared: SharedSandboxResources,
    loader: ModuleLoader,
    is_pooled: bool,
    memory_bytes_max: u64,
}

impl Sandbox {
    /// Builds the engine and its pool, and checks that an endless loop is stopped.
    ///
    /// # Errors
    /// [`SandboxSetupError`] when a setting is out of range or the machine lacks a resource.
    pub fn new(mut config: SandboxConfig) -> Result<Arc<Self>, SandboxSetupError> {
        check_memory_settings(&config)?;
        if config.allows_development_builds {
            let with_extra = config.memory_bytes_max + module::development::EXTRA_MEMORY_BYTES_MAX;
            config.memory_bytes_max = with_extra.min(4 << 30);
            config.memory_bytes_total = config.memory_bytes_total.max(config.memory_bytes_max);
        }

        let (engine, settings) = engine::build(&config)?;
        let is_pooled = settings.allocation != WasmInstancePoolingMode::OnDemand;

        let http = Arc::new(http::HttpLeaseGate::new(config.io_runtime.clone()));
        let ticker_gate = Arc::clone(&http);
        let ticker = EpochTicker::start(&engine, &config.loops, move || {
            ticker_gate.stop_if_expired()
        })?;
        engine::check_interruption(&engine)?;

        let cache_dir = config.cache_dir.as_deref();
        let cache = cache_dir.and_then(|dir| open_cache_or_warn(dir, &engine));
        let loader = ModuleLoader::new(&engine, settings, cache, &config, is_pooled)
            .map_err(SandboxSetupError::Engine)?;

        Ok(Arc::new(Self {
            shared: SharedSandboxResources {
                engine,
                memory_budget: Arc::new(MemoryBudget::new(config.memory_bytes_total)),
                file_thread_pools: FileThreadPools::default(),
                file_budget: Arc::new(OpenFileBudget::new(kernel::job_files_max())),
                cores: CoreScheduler::new(config.cores),
                background_cores: CoreScheduler::new(1),
                background_memory_budget: Arc::new(MemoryBudget::for_background_runs(
                    config.memory_bytes_total / BACKGROUND_MEMORY_DIVISOR,
                    config.memory_bytes_total,
                )),
                ticker,
                http_lease_gate: http,
                network: http::PooledHttpClient::new(config.resolver.clone(), config.proxy.clone()),
            },
            loader,
            is_pooled,
            memory_bytes_max: config.memory_bytes_max,
        }))
    }

    /// Checks, compiles and links a module; `name` is its file name without `.wasm`. Compiled code is taken from the
    /// cache if it is there. Blocks for seconds where the module is large: call it outside the async runtimes. Modules
    /// are compiled one at a time. Cached ones do not wait for that.
    ///
    /// # Errors
    /// [`ModuleLoadError`] with the cause and the fix.
    pub fn load(&self, name: &str, bytes: &[u8]) -> Result<HandlerModule, ModuleLoadError> {
        self.loader.load(name, bytes)
    }

    /// Like `load`, for a file of any format.
    ///
    /// # Errors
    /// [`ModuleLoadError`] with the cause and the fix.
    pub fn load_as(
        &self,
        format: HandlerFileFormat,
        name: &str,
        bytes: &[u8],
    ) -> Result<HandlerModule, ModuleLoadError> {
        match format {
            HandlerFileFormat::Wasm => self.load(name, bytes),
            HandlerFileFormat::Sql => {
                let script = SqlScript::parse(bytes)?;
                Ok(HandlerModule::native(
                    name,
                    bytes,
                    HandlerEntryPoint::SqlScript(script),
                ))
            }
            HandlerFileFormat::Webhook => Ok(HandlerModule::native(
                name,
                bytes,
                HandlerEntryPoint::Webhook,
            )),
        }
    }

    /// Whether the compiled code of this module, which has this hash, is cached or came with the package.
    pub fn has_cached_code(&self, bytes: &[u8], sha256: &str) -> bool {
        self.loader.code.is_compiled(bytes, sha256)
    }

    /// Lets an interpreter (`engine`) load a program, for a snapshot: see [`PreparedInterpreter`]. `log`
    /// receives the program's log lines. Blocking.
    ///
    /// # Errors
    /// [`InterpreterSnapshotError`] when the engine does not load, or the program fails or takes longer than `time_max`.
    pub fn prepare_snapshot<'a>(
        &self,
        engine: &'a [u8],
        program: &[u8],
        time_max: Duration,
        log: fn(&str),
    ) -> Result<PreparedInterpreter<'a>, InterpreterSnapshotError> {
        module::snapshot::prepare(self, engine, program, time_max, log)
    }

    /// Removes old code from the cache. Blocking: call it when no module is waiting to be loaded.
    pub fn trim_cache(&self) {
        self.loader.code.trim();
    }

    /// Allows HTTP requests until `until`. After that deadline, other runners may have reclaimed the jobs. The deadline
    /// is in boot time because this machine may be suspended when it passes.
    pub fn allow_requests_until(&self, until: BootTime) {
        self.shared.http_lease_gate.allow_until(until);
    }

    /// How many more jobs of a kind may start while it is short of cores. `None` if it isn't.
    pub fn max_starts_by_cores(&self, kind: &str) -> Option<usize> {
        self.shared.cores.demand.max_starts(kind)
    }

    /// The connections of handlers' HTTP requests.
    pub fn http_connections(&self) -> HttpConnectionStats {
        self.shared.network.connection_stats()
    }

    /// Memory that running jobs use, in bytes.
    pub fn memory_in_use(&self) -> u64 {
        self.shared.memory_budget.in_use()
    }

    /// The memory limit of all running jobs together, in bytes.
    pub fn memory_cap(&self) -> u64 {
        self.shared.memory_budget.cap()
    }

    /// Whether a running job of this kind waits for memory.
    pub fn is_waiting_for_memory(&self, kind: &str) -> bool {
        self.shared.memory_budget.has_waiting_job(kind)
    }

    /// Files that running jobs may still open.
    pub fn files_left(&self) -> u64 {
        let files = &self.shared.file_budget;
        files.cap().saturating_sub(files.in_use())
    }

    /// False when the address space is too small for a pool. Jobs are slower then.
    pub fn is_pooled(&self) -> bool {
        self.is_pooled
    }

    /// The largest memory that any handler may have, in bytes.
    pub fn memory_bytes_max(&self) -> u64 {
        self.memory_bytes_max
    }
}

fn open_cache_or_warn(dir: &Path, engine: &wasmtime::Engine) -> Option<CodeCache> {
    match CodeCache::open(dir.to_owned(), engine) {
        Ok(cache) => Some(cache),
        Err(error) => {
            tracing::warn!(
                dir = %dir.display(), %error,
                "no cache for compiled code: each start compiles all handlers again"
            );
            RunnerProblemKind::CacheDir.begin("compiled code", error);
            None
        }
    }
}

fn check_memory_settings(config: &SandboxConfig) -> Result<(), SandboxSetupError> {
    for (setting, bytes) in [
        ("memory of a handler", config.memory_bytes_max),
        ("memory of all jobs", config.memory_bytes_total),
    ] {
        if bytes < *MEMORY_BYTES.start() {
            return Err(SandboxSetupError::Setting(format!(
                "{setting}: expected 64 KiB or more, got {}",
                exact_size(bytes)
            )));
        }
    }

    if config.memory_bytes_max > *MEMORY_BYTES.end() {
        let got = exact_size(config.memory_bytes_max);
        return Err(SandboxSetupError::Setting(format!(
            "memory of a handler: expected at most 4 GiB, got {got}"
        )));
    }
    Ok(())
}
