//! Compiles modules, with limits on time and memory.
//!
//! A compiler cannot be stopped, and a small module can keep one busy for hours or make it allocate gigabytes. So a
//! runner starts its own binary as a compile process, which reads the module and writes the compiled code. That costs
//! some 20 ms a module. The process has a memory limit, is killed at its timeout, and may crash without harm to the
//! runner. It is also killed before its container reaches its memory limit, at which Kubernetes would kill the runner too.
//!
//! If the compile process can't be started, the module is compiled later. Threads of this process compile only if no
//! binary is set ([`set_compiler_binary`]), as in most tests. A compilation that times out is then left running at low
//! priority.

use std::io::{self, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::{Arc, OnceLock, mpsc};
use std::thread::{Scope, ScopedJoinHandle};
use std::time::Duration;

use hourhand_core::clock;
use hourhand_util::memory;
use hourhand_util::units::exact_size;
use parking_lot::Mutex;
use rayon::ThreadPool;
use wasmtime::Engine;

use super::cache;
use super::code::{CompiledCode, CompilerInput};
use super::compile_process::{COMMAND, CompileProcessArguments, lower_priority, thread_count};
use crate::ModuleLoadError;
use crate::limits::engine::CodegenSettings;

/// The most that a compile process may write, in bytes.
const CODE_BYTES_MAX: u64 = 256 << 20;
/// For how long, and at which interval, a failed start of a compile process is retried.
const START_RETRY_WINDOW: Duration = Duration::from_secs(3);
const START_RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// A compile process that has written everything must end within this time.
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of bytes read from the stderr of a compile process.
const STDERR_BYTES_MAX: u64 = 64 << 10;
/// The exit code of a process whose program could not be executed or linked.
const EXIT_NOT_STARTED: i32 = 127;
/// A compile process is killed when its container has less memory free than this, in bytes.
const FREE_BYTES_MIN: u64 = 32 << 20;
/// The fastest that a compile process is taken to fill memory, in bytes a millisecond.
const FILL_BYTES_PER_MS_MAX: u64 = 2 << 20;
/// The shortest interval between two checks of the container's memory, in milliseconds.
const MEMORY_POLL_MS_MIN: u64 = 5;
const EXIT_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// The time limit includes the wait for cores, so the module may not be the cause.
const TIMEOUT_ADVICE: &str = "if the machine's CPU was busy, load it again under less load; otherwise make its functions smaller";

/// The binary of the compile process.
static COMPILER_BINARY: OnceLock<PathBuf> = OnceLock::new();

/// From now on, modules are compiled by processes that run `program`, which must be a `hourhand` of this very build.
/// Only the first call has an effect.
pub fn set_compiler_binary(program: PathBuf) {
    // A second call names the same binary.
    let _ = COMPILER_BINARY.set(program);
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct CompileLimits {
    pub(crate) time_max: Duration,
    /// Memory of the compile process, in bytes.
    pub(crate) memory_bytes_max: u64,
}

/// Compiled code, both loaded and in the cache file format.
pub(crate) struct CompilerOutput {
    pub(crate) code: CompiledCode,
    pub(crate) cache_file: Vec<u8>,
}

pub(crate) struct WasmCompiler {
    engine: Engine,
    settings: CodegenSettings,
    pub(crate) limits: CompileLimits,
    /// The thread pool that compiles when there is no compile process. Separate from rayon's global pool.
    pub(crate) threads: Mutex<Option<Arc<ThreadPool>>>,
}

impl WasmCompiler {
    pub(crate) fn new(engine: &Engine, settings: CodegenSettings, limits: CompileLimits) -> Self {
        Self {
            engine: engine.clone(),
            settings,
            limits,
            threads: Mutex::new(None),
        }
    }

    /// Compiles `module`; `source` makes the compiler's input from it.
    pub(crate) fn compile(
        &self,
        module: &[u8],
        source: impl FnOnce() -> Result<CompilerInput, ModuleLoadError>,
    ) -> Result<CompilerOutput, ModuleLoadError> {
        if let Some(program) = COMPILER_BINARY.get() {
            let child = self.start_child(program)?;
            return self.compile_in_child(child, module);
        }

        let code = self.compile_in_threads(source()?)?;
        Ok(CompilerOutput {
            code: self.load_code(&code)?,
            cache_file: cache::add_header(&code),
        })
    }

    /// Starts a compile process, with retries: a missing resource (a process, a file descriptor) may be free again in a moment.
    fn start_child(&self, program: &Path) -> Result<Child, ModuleLoadError> {
        let started_at = clock::monotonic();
        loop {
            let error = match self.try_start_child(program) {
                Ok(child) => return Ok(child),
                Err(error) => error,
            };

            if clock::monotonic().duration_since(started_at) >= START_RETRY_WINDOW {
                let message = format!("cannot start {} ({error})", program.display());
                return Err(ModuleLoadError::Transient(message));
            }
            std::thread::sleep(START_RETRY_INTERVAL);
        }
    }

    fn try_start_child(&self, program: &Path) -> io::Result<Child> {
        let task = CompileProcessArguments {
            settings: self.settings,
            compatibility: cache::engine_compatibility(&self.engine),
            memory_bytes_max: self.limits.memory_bytes_max,
            time_max: self.limits.time_max,
            parent_pid: std::process::id(),
        };

        Command::new(program)
            .arg0("hourhand")
            .arg(COMMAND)
            .args(task.to_args())
            .env_clear()
            .current_dir("/")
            // Its own process group, so that Ctrl-C in a terminal reaches only the runner.
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
    }

    /// Sends the module to a compile process, and loads the code that it returns.
    fn compile_in_child(
        &self,
        mut child: Child,
        module: &[u8],
    ) -> Result<CompilerOutput, ModuleLoadError> {
        let (stdout_sender, stdout_receiver) = mpsc::channel();
        let output = std::thread::scope(|scope| {
            let spawned = spawn_pipe_threads(scope, &mut child, module, stdout_sender);
            let stderr_reader = spawned.map_err(|error| {
                // Killing the process also ends the pipe threads that did start.
                let _ = wait_or_kill(&mut child, None);
                ModuleLoadError::Transient(format!(
                    "no thread for the pipes of the compile process ({error})"
                ))
            })?;

            // The process must end before an error is returned, or the scope would wait for it.
            let stdout = self.wait_for_stdout(&stdout_receiver);
            let exit_timeout = stdout.is_ok().then_some(EXIT_TIMEOUT);
            let status = wait_or_kill(&mut child, exit_timeout);
            let stderr = stderr_reader.join().unwrap_or_default();

            let stdout = stdout?;
            let status = status.map_err(|error| {
                ModuleLoadError::Transient(format!("the compile process is lost: {error}"))
            })?;
            Ok(Output {
                status,
                stdout,
                stderr,
            })
        })?;

        if !output.status.success() {
            let stderr = String::from_utf8_lossy(&output.stderr);
            return Err(self.explain_failure(output.status, &output.stdout, &stderr));
        }
        self.load_output(output.stdout)
    }

    /// Waits for the output of a compile process, while there is time and its container has memory.
    ///
    /// A lower memory limit for the process would not work: it counts memory that is never touched,
    /// and not the memory of jobs that start meanwhile.
    fn wait_for_stdout(
        &self,
        stdout: &mpsc::Receiver<Vec<u8>>,
    ) -> Result<Vec<u8>, ModuleLoadError> {
        let started_at = clock::monotonic();
        loop {
            let ms_until_full = spare_memory_bytes()? / FILL_BYTES_PER_MS_MAX;
            let poll_interval = Duration::from_millis(ms_until_full.max(MEMORY_POLL_MS_MIN));
            let elapsed = clock::monotonic().duration_since(started_at);
            let time_left = self.limits.time_max.saturating_sub(elapsed);

            match stdout.recv_timeout(poll_interval.min(time_left)) {
                Ok(bytes) => return Ok(bytes),
                Err(mpsc::RecvTimeoutError::Timeout) if poll_interval < time_left => {}
                Err(_) => return Err(self.timeout_error()),
            }
        }
    }

    fn load_output(&self, stdout: Vec<u8>) -> Result<CompilerOutput, ModuleLoadError> {
        if stdout.len() as u64 > CODE_BYTES_MAX {
            let max = exact_size(CODE_BYTES_MAX);
            return Err(ModuleLoadError::Compile(format!(
                "its compiled code is larger than {max}"
            )));
        }

        let damaged =
            || ModuleLoadError::Transient("its compiled code arrived incomplete".to_owned());
        let code = cache::verify_and_strip_header(&stdout).ok_or_else(damaged)?;
        Ok(CompilerOutput {
            code: self.load_code(code)?,
            cache_file: stdout,
        })
    }

    /// Loads compiled code into the engine that will run it. This can fail because the compiler doesn't check the pool's limits.
    fn load_code(&self, code: &[u8]) -> Result<CompiledCode, ModuleLoadError> {
        // SAFETY: the code comes from our own binary, through threads of this process or a private pipe. Its hash is
        // right, and wasmtime checks version and settings.
        unsafe { CompiledCode::deserialize(&self.engine, code) }.map_err(|error| {
            ModuleLoadError::Refused(format!("it does not fit into the sandbox: {error:#}"))
        })
    }

    fn timeout_error(&self) -> ModuleLoadError {
        let max = self.limits.time_max.as_secs_f64();
        ModuleLoadError::Compile(format!(
            "it takes more than {max} s and was stopped: {TIMEOUT_ADVICE}"
        ))
    }

    fn explain_failure(&self, status: ExitStatus, stdout: &[u8], stderr: &str) -> ModuleLoadError {
        if let Some(error) = super::compile_process::decode_refusal(status, stdout) {
            return error;
        }

        let last_line = stderr
            .lines()
            .rfind(|line| !line.trim().is_empty())
            .unwrap_or("it wrote no message");
        let text = match status.signal() {
            // The words of `default_alloc_error_hook` in Rust's `std::alloc`.
            Some(libc::SIGABRT) if stderr.contains("memory allocation") => {
                self.memory_limit_message()
            }
            Some(libc::SIGKILL | libc::SIGTERM | libc::SIGINT | libc::SIGHUP) => {
                let reason = "the compile process was killed, most likely because the machine had no memory left";
                return ModuleLoadError::Transient(reason.to_owned());
            }
            Some(libc::SIGXCPU) => return self.timeout_error(),
            Some(signal) => format!("the compiler crashed (signal {signal}: {last_line})"),
            None if status.code() == Some(EXIT_NOT_STARTED) => {
                return ModuleLoadError::Transient(format!(
                    "the compile process did not start ({last_line}). Under an emulator, set HOURHAND_LAUNCHER to a script \
                     that starts this binary"
                ));
            }
            None => format!("the compiler ended with {status}: {last_line}"),
        };
        ModuleLoadError::Compile(text)
    }

    fn memory_limit_message(&self) -> String {
        let max = exact_size(self.limits.memory_bytes_max);
        format!("compiling it takes more than {max} of memory: make its functions smaller")
    }

    /// Compiles in this process, and stops waiting at the timeout. The compiler then goes on at low priority, and other
    /// modules get new threads.
    fn compile_in_threads(&self, source: CompilerInput) -> Result<Vec<u8>, ModuleLoadError> {
        let threads = self.thread_pool()?;
        let (sender, receiver) = mpsc::channel();
        let engine = self.engine.clone();
        threads.spawn(move || {
            let compiled = catch_unwind(AssertUnwindSafe(|| source.compile(&engine)));
            // The receiver is gone after a timeout.
            let _ = sender.send(compiled);
        });

        match receiver.recv_timeout(self.limits.time_max) {
            Ok(Ok(compiled)) => {
                compiled.map_err(|error| ModuleLoadError::Compile(format!("{error:#}")))
            }
            Ok(Err(_)) => Err(ModuleLoadError::Compile("the compiler panicked".to_owned())),
            Err(_) => {
                *self.threads.lock() = None;
                let max = self.limits.time_max.as_secs_f64();
                Err(ModuleLoadError::Compile(format!(
                    "it takes more than {max} s: {TIMEOUT_ADVICE}"
                )))
            }
        }
    }

    fn thread_pool(&self) -> Result<Arc<ThreadPool>, ModuleLoadError> {
        let mut threads = self.threads.lock();
        if let Some(threads) = &*threads {
            return Ok(Arc::clone(threads));
        }

        let pool = rayon::ThreadPoolBuilder::new()
            .num_threads(thread_count())
            .thread_name(|n| format!("compile-{n}"))
            .start_handler(|_| lower_priority())
            .build()
            .map_err(|error| {
                ModuleLoadError::Transient(format!("cannot start the compile threads: {error}"))
            })?;
        Ok(Arc::clone(threads.insert(Arc::new(pool))))
    }
}

/// Starts threads that write `module` to the child's stdin, send its stdout to `stdout_sender`, and
/// read its stderr. Returns the last of these.
fn spawn_pipe_threads<'scope>(
    scope: &'scope Scope<'scope, '_>,
    child: &mut Child,
    module: &'scope [u8],
    stdout_sender: mpsc::Sender<Vec<u8>>,
) -> io::Result<ScopedJoinHandle<'scope, Vec<u8>>> {
    let stdin = child.stdin.take();
    let stdout = child.stdout.take();
    let stderr = child.stderr.take();
    let thread = || std::thread::Builder::new().name("compile-pipe".to_owned());

    thread().spawn_scoped(scope, move || {
        if let Some(mut stdin) = stdin {
            // The process may exit before it has read everything. Its exit status gives the reason.
            let _ = stdin.write_all(module);
        }
    })?;
    thread().spawn_scoped(scope, move || {
        // The receiver is gone after a timeout.
        let _ = stdout_sender.send(read_at_most(stdout, CODE_BYTES_MAX + 1));
    })?;
    thread().spawn_scoped(scope, move || read_at_most(stderr, STDERR_BYTES_MAX))
}

/// The container's free memory beyond [`FREE_BYTES_MIN`]. Fails if less than that is free.
fn spare_memory_bytes() -> Result<u64, ModuleLoadError> {
    let Some(limit) = memory::tightest_limit() else {
        return Ok(u64::MAX);
    };
    if limit.free_bytes >= FREE_BYTES_MIN {
        return Ok(limit.free_bytes - FREE_BYTES_MIN);
    }

    let whole_mib = exact_size(limit.bytes >> 20 << 20);
    Err(ModuleLoadError::Transient(format!(
        "the compiler was stopped just below the memory limit of {whole_mib}: raise the limit of this container or \
         service"
    )))
}

/// Reads at most `max` bytes. A broken pipe ends the read; the exit status gives the reason.
fn read_at_most(pipe: Option<impl Read>, max: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        let _ = pipe.take(max).read_to_end(&mut bytes);
    }
    bytes
}

/// Waits for the process to exit. Kills it after `timeout`, or at once if that is `None`.
fn wait_or_kill(child: &mut Child, timeout: Option<Duration>) -> io::Result<ExitStatus> {
    let started_at = clock::monotonic();
    while let Some(timeout) = timeout
        && clock::monotonic().duration_since(started_at) < timeout
    {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        std::thread::sleep(EXIT_POLL_INTERVAL);
    }

    child.kill()?;
    child.wait()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SandboxConfig;
    use crate::limits::engine;

    #[test]
    fn a_child_that_cannot_be_started_is_no_fault_of_the_module() {
        let (engine, settings) = engine::build_unpooled(&SandboxConfig::default()).unwrap();
        let limits = CompileLimits {
            time_max: Duration::from_secs(100),
            memory_bytes_max: 1 << 30,
        };
        let compiler = WasmCompiler::new(&engine, settings, limits);

        let error = compiler
            .start_child(Path::new("/nowhere/hourhand"))
            .unwrap_err();
        assert!(matches!(&error, ModuleLoadError::Transient(_)), "{error}");
        let message = error.to_string();
        assert!(
            message.starts_with(
                "it could not be compiled now, and is retried: cannot start /nowhere/"
            ),
            "{message}"
        );
    }

    #[test]
    fn a_compilation_that_takes_too_long_is_left_behind_and_the_next_one_is_not_in_its_way() {
        let empty = || CompilerInput::Component(b"\0asm\x0d\0\x01\0".to_vec());
        let (engine, settings) = engine::build_unpooled(&SandboxConfig::default()).unwrap();
        let limits = CompileLimits {
            time_max: Duration::from_secs(100),
            memory_bytes_max: 1 << 30,
        };
        let mut compiler = WasmCompiler::new(&engine, settings, limits);

        // Occupy all threads of the compiler.
        let (release, busy) = mpsc::channel::<()>();
        let busy = Arc::new(Mutex::new(busy));
        for _ in 0..4 {
            let busy = Arc::clone(&busy);
            compiler.thread_pool().unwrap().spawn(move || {
                // Ends when the test drops the sender.
                let _ = busy.lock().recv();
            });
        }

        compiler.limits.time_max = Duration::from_millis(50);
        let error = compiler.compile_in_threads(empty()).map(drop).unwrap_err();
        assert!(error.to_string().contains("takes more than"), "{error}");

        compiler.limits.time_max = Duration::from_secs(100);
        assert!(compiler.compile_in_threads(empty()).is_ok());
        drop(release);
    }
}
