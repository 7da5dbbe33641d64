//! Compiles modules, with limits on time and memory.
//!
//! A compiler cannot be stopped, and a small module can keep one busy for hours or make it allocate gigabytes. So a
//! runner starts its own binary as a compile process, which reads the module and writes the compiled code. That costs
//! some 20 ms a module. The process has a memory limit, is killed at its timeout, and may crash without harm to the
//! runner. It is also killed before its container reaches its memory limit, at which Kubernetes would kill the runner too.
//!
//! If the compile process can't be started, the module is compiled later. Threads of this process compile only if no
//! binary is set ([`compile_with`]), as in most tests. A compilation that times out is then left running at low
//! priority.

use std::io::{self, Read, Write};
use std::os::unix::process::{CommandExt, ExitStatusExt};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use hourhand_util::memory;
use hourhand_util::units::exact_size;
use parking_lot::Mutex;
use rayon::ThreadPool;
use wasmtime::Engine;

use super::cache;
use super::code::{Code, Source};
use super::compile_process::{COMMAND, CompileTask};
use crate::LoadError;
use crate::limits::engine::CodeSettings;

/// The most that a compile process may write, in bytes.
const CODE_BYTES_MAX: u64 = 256 << 20;
/// For how long, and at which interval, a failed start of a compile process is retried.
const START_TRIES: Duration = Duration::from_secs(3);
const START_EVERY: Duration = Duration::from_millis(100);
/// A compile process that has written everything must end within this time.
const LAST_WORDS: Duration = Duration::from_secs(5);
/// The maximum number of bytes read from the stderr of a compile process.
const SAID_BYTES_MAX: u64 = 64 << 10;
/// The exit code of a process whose program could not be executed or linked.
const NOT_STARTED: i32 = 127;
/// A compile process is killed when its container has less memory free than this, in bytes.
const LEFT_FREE_BYTES: u64 = 32 << 20;
/// The fastest that a compile process is taken to fill memory, in bytes a millisecond.
const FILLS_BYTES_MAX: u64 = 2 << 20;

/// The binary of the compile process.
static PROGRAM: OnceLock<PathBuf> = OnceLock::new();

/// From now on, modules are compiled by processes that run `program`, which must be a `hourhand` of this very build.
/// Only the first call has an effect.
pub fn compile_with(program: PathBuf) {
    // A second call names the same binary.
    let _ = PROGRAM.set(program);
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Bounds {
    pub(crate) time_max: Duration,
    /// Memory of the compile process, in bytes.
    pub(crate) memory_bytes_max: u64,
}

/// Compiled code, both loaded and in the cache file format.
pub(crate) struct Compiled {
    pub(crate) code: Code,
    pub(crate) kept_form: Vec<u8>,
}

pub(crate) struct Compiler {
    engine: Engine,
    settings: CodeSettings,
    pub(crate) bounds: Bounds,
    /// The thread pool that compiles when there is no compile process. Separate from rayon's global pool.
    pub(crate) threads: Mutex<Option<Arc<ThreadPool>>>,
}

impl Compiler {
    pub(crate) fn new(engine: &Engine, settings: CodeSettings, bounds: Bounds) -> Self {
        Self {
            engine: engine.clone(),
            settings,
            bounds,
            threads: Mutex::new(None),
        }
    }

    /// Compiles `module`; `source` makes the compiler's input from it.
    pub(crate) fn compile(
        &self,
        module: &[u8],
        source: impl FnOnce() -> Result<Source, LoadError>,
    ) -> Result<Compiled, LoadError> {
        if let Some(program) = PROGRAM.get() {
            let child = self.start_child(program)?;
            return self.in_child(child, module);
        }
        let code = self.in_threads(source()?)?;
        Ok(Compiled {
            code: self.fitted(&code)?,
            kept_form: cache::framed(&code),
        })
    }

    /// Starts a compile process, with retries: a missing resource (a process, a file descriptor) may be free again in a moment.
    fn start_child(&self, program: &Path) -> Result<Child, LoadError> {
        let begun = hourhand_core::clock::monotonic();
        loop {
            match self.try_start_child(program) {
                Ok(child) => return Ok(child),
                Err(error)
                    if hourhand_core::clock::monotonic().duration_since(begun) >= START_TRIES =>
                {
                    return Err(LoadError::NotNow(format!(
                        "cannot start {} ({error})",
                        program.display()
                    )));
                }
                Err(_) => std::thread::sleep(START_EVERY),
            }
        }
    }

    fn try_start_child(&self, program: &Path) -> io::Result<Child> {
        let task = CompileTask {
            settings: self.settings,
            compatibility: cache::engine_compatibility(&self.engine),
            memory_bytes_max: self.bounds.memory_bytes_max,
            time_max: self.bounds.time_max,
            parent: std::process::id(),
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

    fn in_child(&self, mut child: Child, module: &[u8]) -> Result<Compiled, LoadError> {
        let (stdin, stdout, stderr) =
            (child.stdin.take(), child.stdout.take(), child.stderr.take());
        let (done, answered) = mpsc::channel();
        let (answer, status, said) = std::thread::scope(|scope| {
            let thread = || std::thread::Builder::new().name("compile-pipe".to_owned());
            let said = (|| {
                thread().spawn_scoped(scope, move || {
                    // The process may exit before it has read everything. Its exit status gives the reason.
                    let _ = stdin.map(|mut stdin| stdin.write_all(module));
                })?;
                thread().spawn_scoped(scope, move || {
                    // The receiver is gone after a timeout.
                    let _ = done.send(read_all(stdout, CODE_BYTES_MAX + 1));
                })?;
                thread().spawn_scoped(scope, move || read_all(stderr, SAID_BYTES_MAX))
            })();
            let said = said.map_err(|error| {
                // Killing the process also ends the pipe threads that did start.
                let _ = ended(&mut child, None);
                LoadError::NotNow(format!(
                    "no thread for the pipes of the compile process ({error})"
                ))
            })?;
            let answer = self.answer(&answered);
            let patience = answer.is_ok().then_some(LAST_WORDS);
            let status = ended(&mut child, patience);
            Ok((answer, status, said.join().unwrap_or_default()))
        })?;
        let answer = answer?;
        match status {
            Ok(status) if status.success() => self.taken(answer),
            Ok(status) => Err(self.failed(status, &answer, &String::from_utf8_lossy(&said))),
            Err(error) => Err(LoadError::NotNow(format!(
                "the compile process is lost: {error}"
            ))),
        }
    }

    /// Waits for the output of a compile process, while there is time and its container has memory.
    ///
    /// A lower limit of the process wouldn't do: that counts memory which is never touched, and not that of jobs which start meanwhile.
    fn answer(&self, answered: &mpsc::Receiver<Vec<u8>>) -> Result<Vec<u8>, LoadError> {
        let begun = hourhand_core::clock::monotonic();
        loop {
            let spare = match memory::tightest_limit() {
                Some(limit) => limit.free_bytes.checked_sub(LEFT_FREE_BYTES).ok_or_else(|| {
                    LoadError::NotNow(format!(
                        "the compiler was stopped just below the memory limit of {}: raise the limit of this container or \
                         service",
                        exact_size(limit.bytes >> 20 << 20)
                    ))
                })?,
                None => u64::MAX,
            };
            let next_look = Duration::from_millis((spare / FILLS_BYTES_MAX).max(5));
            let left = self
                .bounds
                .time_max
                .saturating_sub(hourhand_core::clock::monotonic().duration_since(begun));
            match answered.recv_timeout(next_look.min(left)) {
                Err(mpsc::RecvTimeoutError::Timeout) if next_look < left => {}
                answer => return answer.map_err(|_| self.too_slow()),
            }
        }
    }

    fn taken(&self, answer: Vec<u8>) -> Result<Compiled, LoadError> {
        if answer.len() as u64 > CODE_BYTES_MAX {
            let most = exact_size(CODE_BYTES_MAX);
            return Err(LoadError::Compile(format!(
                "its compiled code is larger than {most}"
            )));
        }
        let damaged = || LoadError::NotNow("its compiled code arrived incomplete".to_owned());
        let code = cache::checked(&answer).ok_or_else(damaged)?;
        Ok(Compiled {
            code: self.fitted(code)?,
            kept_form: answer,
        })
    }

    /// Loads compiled code into the engine that will run it. This can fail because the compiler doesn't check the pool's limits.
    fn fitted(&self, code: &[u8]) -> Result<Code, LoadError> {
        // SAFETY: the code comes from our own binary, through threads of this process or a private pipe. Its hash is
        // right, and wasmtime checks version and settings.
        unsafe { Code::deserialize(&self.engine, code) }.map_err(|error| {
            LoadError::Refused(format!("it does not fit into the sandbox: {error:#}"))
        })
    }

    fn too_slow(&self) -> LoadError {
        let most = self.bounds.time_max.as_secs_f64();
        LoadError::Compile(format!(
            "it takes more than {most} s and was stopped: make its functions smaller"
        ))
    }

    fn failed(&self, status: ExitStatus, answer: &[u8], said: &str) -> LoadError {
        if let Some(error) = super::compile_process::refusal(status, answer) {
            return error;
        }
        let line = said
            .lines()
            .rfind(|line| !line.trim().is_empty())
            .unwrap_or("it wrote no message");
        let text = match status.signal() {
            Some(libc::SIGABRT) if said.contains("memory allocation") => self.too_large(),
            Some(libc::SIGKILL | libc::SIGTERM | libc::SIGINT | libc::SIGHUP) => {
                let why = "the compile process was killed, most likely because the machine had no memory left";
                return LoadError::NotNow(why.to_owned());
            }
            Some(libc::SIGXCPU) => return self.too_slow(),
            Some(signal) => format!("the compiler crashed (signal {signal}: {line})"),
            None if status.code() == Some(NOT_STARTED) => {
                return LoadError::NotNow(format!(
                    "the compile process did not start ({line}). Under an emulator, set HOURHAND_LAUNCHER to a script \
                     that starts this binary"
                ));
            }
            None => format!("the compiler ended with {status}: {line}"),
        };
        LoadError::Compile(text)
    }

    fn too_large(&self) -> String {
        let most = exact_size(self.bounds.memory_bytes_max);
        format!("compiling it takes more than {most} of memory: make its functions smaller")
    }

    /// Compiles in this process, and stops waiting at the timeout. The compiler then goes on at low priority, and other
    /// modules get new threads.
    fn in_threads(&self, source: Source) -> Result<Vec<u8>, LoadError> {
        let threads = self.threads()?;
        let (done, compiled) = mpsc::channel();
        let engine = self.engine.clone();
        threads.spawn(move || {
            let compiled = catch_unwind(AssertUnwindSafe(|| source.compile(&engine)));
            // The receiver is gone after a timeout.
            let _ = done.send(compiled);
        });
        match compiled.recv_timeout(self.bounds.time_max) {
            Ok(Ok(compiled)) => compiled.map_err(|error| LoadError::Compile(format!("{error:#}"))),
            Ok(Err(_)) => Err(LoadError::Compile("the compiler panicked".to_owned())),
            Err(_) => {
                *self.threads.lock() = None;
                let most = self.bounds.time_max.as_secs_f64();
                Err(LoadError::Compile(format!(
                    "it takes more than {most} s: make its functions smaller"
                )))
            }
        }
    }

    fn threads(&self) -> Result<Arc<ThreadPool>, LoadError> {
        let mut threads = self.threads.lock();
        if let Some(threads) = &*threads {
            return Ok(Arc::clone(threads));
        }
        let fresh = rayon::ThreadPoolBuilder::new()
            .num_threads(thread_count())
            .thread_name(|n| format!("compile-{n}"))
            .start_handler(|_| give_way())
            .build()
            .map_err(|error| {
                LoadError::NotNow(format!("cannot start the compile threads: {error}"))
            })?;
        Ok(Arc::clone(threads.insert(Arc::new(fresh))))
    }
}

pub(crate) fn thread_count() -> usize {
    std::thread::available_parallelism().map_or(1, |n| n.get().min(4))
}

/// Gives this thread, and those that it starts, a low priority: a large module must not delay jobs.
pub(crate) fn give_way() {
    const NICENESS: libc::c_int = 10;
    // SAFETY: 0 means the calling thread (Linux counts niceness by thread); nothing is read or written. If it fails,
    // the thread keeps its priority.
    unsafe { libc::setpriority(libc::PRIO_PROCESS, 0, NICENESS) };
}

/// Reads at most `most` bytes. A broken pipe ends the read; the exit status of the process gives the reason.
fn read_all(pipe: Option<impl Read>, most: u64) -> Vec<u8> {
    let mut bytes = Vec::new();
    if let Some(pipe) = pipe {
        let _ = pipe.take(most).read_to_end(&mut bytes);
    }
    bytes
}

/// Waits for the process to exit. Kills it after `patience`, or at once if that is `None`.
fn ended(child: &mut Child, patience: Option<Duration>) -> io::Result<ExitStatus> {
    const LOOK_EVERY: Duration = Duration::from_millis(5);
    let asked = hourhand_core::clock::monotonic();
    while patience
        .is_some_and(|patience| hourhand_core::clock::monotonic().duration_since(asked) < patience)
    {
        if let Some(status) = child.try_wait()? {
            return Ok(status);
        }
        std::thread::sleep(LOOK_EVERY);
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
        let bounds = Bounds {
            time_max: Duration::from_secs(100),
            memory_bytes_max: 1 << 30,
        };
        let compiler = Compiler::new(&engine, settings, bounds);
        let error = compiler
            .start_child(Path::new("/nowhere/hourhand"))
            .unwrap_err();
        assert!(matches!(&error, LoadError::NotNow(_)), "{error}");
        let said = error.to_string();
        assert!(
            said.starts_with(
                "it could not be compiled now, and is retried: cannot start /nowhere/"
            ),
            "{said}"
        );
    }

    #[test]
    fn a_compilation_that_takes_too_long_is_left_behind_and_the_next_one_is_not_in_its_way() {
        let empty = || Source::Component(b"\0asm\x0d\0\x01\0".to_vec());
        let (engine, settings) = engine::build_unpooled(&SandboxConfig::default()).unwrap();
        let bounds = Bounds {
            time_max: Duration::from_secs(100),
            memory_bytes_max: 1 << 30,
        };
        let mut compiler = Compiler::new(&engine, settings, bounds);
        // Occupy all threads of the compiler.
        let (release, busy) = mpsc::channel::<()>();
        let busy = Arc::new(Mutex::new(busy));
        for _ in 0..4 {
            let busy = Arc::clone(&busy);
            compiler.threads().unwrap().spawn(move || {
                // Ends when the test drops the sender.
                let _ = busy.lock().recv();
            });
        }
        compiler.bounds.time_max = Duration::from_millis(50);
        let error = compiler.in_threads(empty()).map(drop).unwrap_err();
        assert!(error.to_string().contains("takes more than"), "{error}");
        compiler.bounds.time_max = Duration::from_secs(100);
        assert!(compiler.in_threads(empty()).is_ok());
        drop(release);
    }
}
