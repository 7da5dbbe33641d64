//! The process that compiles one module: its arguments, its limits and its answer.
//!
//! It is this binary with [`COMMAND`] as its first argument. It reads the module from stdin and writes the compiled
//! code to stdout, in the form of the cache. If the module is refused, the reason goes to stdout, and the exit code is
//! [`EXIT_REFUSED`].

use std::ffi::OsString;
use std::io::{self, Read, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::{ExitCode, ExitStatus};
use std::time::Duration;

use super::code::CompilerInput;
use super::{cache, check, module_info};
use crate::ModuleLoadError;
use crate::limits::engine::{self, CodegenSettings, WasmInstancePoolingMode};

use rustix::process::{
    Resource, Rlimit, Signal, getrlimit, set_parent_process_death_signal, setpriority_process,
    setrlimit,
};

/// The first argument of a compile process.
pub const COMMAND: &str = "__compile";

/// Exit code: the module is refused, and the reason is on stdout.
const EXIT_REFUSED: u8 = 10;
/// Exit code: the arguments are not those of a compile process.
const EXIT_USAGE: u8 = 2;
/// Address space beyond the memory limit, in bytes: for code, stacks and reservations.
const EXTRA_ADDRESS_SPACE_BYTES: u64 = 4 << 30;
/// The CPU time allowed in addition to the timeout multiplied by the number of threads.
const EXTRA_CPU_TIME: Duration = Duration::from_secs(10);
const THREADS_MAX: usize = 4;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(crate) struct CompileProcessArguments {
    /// The settings that the code depends on.
    pub(crate) settings: CodegenSettings,
    /// [`cache::engine_compatibility`] of the engine that is to run the code.
    pub(crate) compatibility: u64,
    pub(crate) memory_bytes_max: u64,
    pub(crate) time_max: Duration,
    /// The process id of the runner.
    pub(crate) parent_pid: u32,
}

impl CompileProcessArguments {
    pub(crate) fn to_args(self) -> [String; 6] {
        [
            self.settings.allocation.as_str().to_owned(),
            self.settings.memory_bytes_max.to_string(),
            self.compatibility.to_string(),
            self.memory_bytes_max.to_string(),
            self.time_max.as_millis().to_string(),
            self.parent_pid.to_string(),
        ]
    }

    fn from_args(args: &[OsString]) -> Option<Self> {
        let args: Vec<&str> = args.iter().map(|arg| arg.to_str()).collect::<Option<_>>()?;
        let [
            allocation,
            handler_bytes,
            compatibility,
            memory,
            time,
            parent,
        ] = args[..]
        else {
            return None;
        };

        Some(Self {
            settings: CodegenSettings {
                allocation: WasmInstancePoolingMode::from_name(allocation)?,
                memory_bytes_max: handler_bytes.parse().ok()?,
            },
            compatibility: compatibility.parse().ok()?,
            memory_bytes_max: memory.parse().ok()?,
            time_max: Duration::from_millis(time.parse().ok()?),
            parent_pid: parent.parse().ok()?,
        })
    }
}

/// Compiles the module on stdin; `args` follow [`COMMAND`].
pub fn run_compile_process(args: &[OsString]) -> ExitCode {
    let Some(task) = CompileProcessArguments::from_args(args) else {
        // This message is only seen by a user who ran the command by hand.
        let _ = writeln!(
            io::stderr(),
            "{COMMAND} is for hourhand's own use: it compiles a handler for a runner"
        );
        return ExitCode::from(EXIT_USAGE);
    };

    let result = match limit_this_process(&task) {
        Ok(()) => catch_unwind(AssertUnwindSafe(|| compile_stdin(&task)))
            .unwrap_or_else(|_| Err(ModuleLoadError::Compile("the compiler panicked".to_owned()))),
        Err(error) => Err(ModuleLoadError::Transient(format!(
            "its compilation cannot be limited: {error}"
        ))),
    };
    let (output, exit_code) = match &result {
        Ok(code) => (cache::add_header(code), ExitCode::SUCCESS),
        Err(error) => (encode_refusal(error), ExitCode::from(EXIT_REFUSED)),
    };

    let mut stdout = io::stdout().lock();
    match stdout.write_all(&output).and_then(|()| stdout.flush()) {
        Ok(()) => exit_code,
        // The runner that started this process is gone.
        Err(_) => ExitCode::FAILURE,
    }
}

fn compile_stdin(task: &CompileProcessArguments) -> Result<Vec<u8>, ModuleLoadError> {
    // Build rayon's global pool before the module is parsed.
    rayon::ThreadPoolBuilder::new()
        .num_threads(thread_count())
        .build_global()
        .map_err(|error| {
            ModuleLoadError::Transient(format!("no threads to compile it ({error})"))
        })?;

    let engine = engine::build_for_compiling(task.settings)
        .map_err(|error| ModuleLoadError::Compile(error.to_string()))?;
    if cache::engine_compatibility(&engine) != task.compatibility {
        let reason = "the compile process has another version than this runner: restart the runner";
        return Err(ModuleLoadError::Transient(reason.to_owned()));
    }

    let mut module = Vec::new();
    io::stdin()
        .lock()
        .read_to_end(&mut module)
        .map_err(|error| {
            ModuleLoadError::Transient(format!("the module arrived incomplete: {error}"))
        })?;
    let info = module_info::read(&module)?;
    let role = check::determine_role(&info)?;
    let source = CompilerInput::from_module(&module, &info, role)?;
    drop(module);

    source
        .compile(&engine)
        .map_err(|error| ModuleLoadError::Compile(format!("{error:#}")))
}

pub(crate) fn thread_count() -> usize {
    std::thread::available_parallelism().map_or(1, |cores| cores.get().min(THREADS_MAX))
}

/// Gives this thread, and those that it starts, a third of a core that jobs keep busy.
///
/// The runner's threads keep the larger share, so that jobs start on time. A much smaller share would delay
/// the hot reload that replaces a looping handler.
pub(crate) fn lower_priority() {
    const NICENESS: i32 = 3;
    // Linux counts niceness by thread. If this fails, the thread keeps its priority.
    let _ = setpriority_process(None, NICENESS);
}

/// Lowers the priority of this process, lets it die with the runner, and limits its resources.
fn limit_this_process(task: &CompileProcessArguments) -> io::Result<()> {
    lower_priority();
    for signal in [libc::SIGTERM, libc::SIGINT, libc::SIGHUP] {
        // SAFETY: ignoring a signal installs no handler. A service manager sends signals to all processes of a service:
        // the runner decides when this one ends.
        unsafe { libc::signal(signal, libc::SIG_IGN) };
    }

    set_parent_process_death_signal(Some(Signal::KILL))?;
    if std::os::unix::process::parent_id() != task.parent_pid {
        // The runner was killed before this process set its parent-death signal.
        return Err(io::Error::other("the runner that started it is gone"));
    }

    let cpu_time = task.time_max * thread_count() as u32 + EXTRA_CPU_TIME;
    let address_space_bytes = task
        .memory_bytes_max
        .saturating_add(EXTRA_ADDRESS_SPACE_BYTES);
    lower_rlimit(Resource::Data, task.memory_bytes_max)?;
    lower_rlimit(Resource::As, address_space_bytes)?;
    lower_rlimit(Resource::Cpu, cpu_time.as_secs())?;
    lower_rlimit(Resource::Core, 0)
}

/// Sets a limit, unless a lower one is set already.
fn lower_rlimit(resource: Resource, max: u64) -> io::Result<()> {
    let lower = |limit: Option<u64>| Some(limit.unwrap_or(max).min(max));
    let old = getrlimit(resource);
    let new = Rlimit {
        current: lower(old.current),
        maximum: lower(old.maximum),
    };

    Ok(setrlimit(resource, new)?)
}

/// Encodes a refusal for stdout: a letter for the kind of error, then the text.
fn encode_refusal(error: &ModuleLoadError) -> Vec<u8> {
    let (letter, text) = error.parts();
    [&[letter], text.as_bytes()].concat()
}

/// The refusal that a compile process wrote, if it wrote one.
pub(crate) fn decode_refusal(status: ExitStatus, stdout: &[u8]) -> Option<ModuleLoadError> {
    if status.code() != Some(i32::from(EXIT_REFUSED)) {
        return None;
    }

    let (letter, text) = stdout.split_first()?;
    ModuleLoadError::from_parts(*letter, String::from_utf8_lossy(text).into_owned())
}

#[cfg(test)]
mod tests {
    use std::os::unix::process::ExitStatusExt;

    use super::*;

    #[test]
    fn a_task_is_read_as_it_was_written() {
        for allocation in [
            WasmInstancePoolingMode::Pool,
            WasmInstancePoolingMode::TightPool,
            WasmInstancePoolingMode::OnDemand,
        ] {
            let task = CompileProcessArguments {
                settings: CodegenSettings {
                    allocation,
                    memory_bytes_max: 7 << 20,
                },
                compatibility: u64::MAX,
                memory_bytes_max: 5,
                time_max: Duration::from_millis(1_500),
                parent_pid: 4_711,
            };
            let args: Vec<OsString> = task.to_args().map(OsString::from).into();
            assert_eq!(CompileProcessArguments::from_args(&args), Some(task));
            assert_eq!(CompileProcessArguments::from_args(&args[1..]), None);
        }
    }

    #[test]
    fn a_refusal_is_decoded_as_it_was_encoded() {
        let refused = ExitStatus::from_raw(i32::from(EXIT_REFUSED) << 8);
        for error in [
            ModuleLoadError::Incomplete("a".to_owned()),
            ModuleLoadError::Refused(String::new()),
            ModuleLoadError::Compile("ü\nb".to_owned()),
            ModuleLoadError::Transient("d".to_owned()),
        ] {
            assert_eq!(
                decode_refusal(refused, &encode_refusal(&error)),
                Some(error)
            );
        }
        assert_eq!(decode_refusal(ExitStatus::from_raw(0), b"rno"), None);
        assert_eq!(decode_refusal(refused, b""), None);
    }
}
