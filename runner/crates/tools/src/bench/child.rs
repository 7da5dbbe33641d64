//! A runner in a child process, so that the benchmark can measure its memory and CPU time, and kill it.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use hourhand_admin::operate::exit::ActionError;
use hourhand_config::RunnerSettings;

use super::BenchmarkRun;
use super::completion::poll_until;
use super::plan::BenchmarkedHandler;
use super::workspace::ScratchStore;

/// How long the runner may take to start serving.
const STARTUP_TIMEOUT: Duration = Duration::from_secs(60);

/// The child process. Dropping it kills the process.
pub(super) struct RunnerChildProcess(Child);

impl RunnerChildProcess {
    /// Starts a runner and waits until it serves the handler.
    pub(super) async fn start(
        bench: &BenchmarkRun,
        scratch: &ScratchStore,
        handler: &BenchmarkedHandler,
        concurrency: u32,
    ) -> Result<Self, ActionError> {
        let settings = bench.workspace.runner_settings(scratch, Some(handler))?;
        let start_error =
            |error: std::io::Error| ActionError::failed(format!("cannot start a runner: {error}"));
        let log_path = settings.handlers.with_file_name("runner.log");
        let log_file = File::create(&log_path).map_err(start_error)?;

        let mut command = runner_command(bench, &settings, handler, concurrency);
        command
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log_file);
        kill_on_parent_death(&mut command);
        let mut runner = Self(command.spawn().map_err(start_error)?);

        let serves_handler = async || {
            if let Some(status) = runner.0.try_wait().map_err(start_error)? {
                let log = fs::read_to_string(&log_path).unwrap_or_default();
                let last_line = log.lines().last().unwrap_or("it said nothing");
                return Err(ActionError::failed(format!(
                    "a runner ended ({status}) before it served: {last_line}"
                )));
            }

            let sessions = scratch.store.sessions().await?;
            let mut runners = sessions.iter().filter_map(|session| session.info.as_ref());
            Ok(runners.any(|info| info.pid == runner.0.id() && info.kinds.contains(&handler.kind)))
        };
        poll_until(
            "a runner in a process of its own does not serve",
            STARTUP_TIMEOUT,
            serves_handler,
        )
        .await?;

        Ok(runner)
    }

    /// The runner's resident memory.
    pub(super) fn resident_bytes(&self) -> Result<u64, ActionError> {
        super::machine::resident_bytes(self.0.id()).ok_or_else(|| {
            ActionError::failed("the system does not tell how much memory a runner has")
        })
    }

    /// The CPU time that the runner has used, in milliseconds.
    pub(super) fn cpu_ms(&self) -> Result<f64, ActionError> {
        super::machine::cpu_ms(self.0.id()).ok_or_else(|| {
            ActionError::failed("the system does not tell how much CPU time a runner has used")
        })
    }

    /// Kills the runner with SIGKILL to simulate a crash, and waits until it has exited.
    pub(super) fn kill(mut self) -> Result<(), ActionError> {
        let killed = self.0.kill().and_then(|()| self.0.wait());
        killed
            .map(drop)
            .map_err(|error| ActionError::failed(format!("cannot kill a runner: {error}")))
    }
}

impl Drop for RunnerChildProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The `hourhand run` command for a runner that serves only `handler`.
fn runner_command(
    bench: &BenchmarkRun,
    settings: &RunnerSettings,
    handler: &BenchmarkedHandler,
    concurrency: u32,
) -> Command {
    let mut command = Command::new(hourhand_commands::binary::this_binary());
    command.args([
        "run",
        "--spool=off",
        "--handlers-from=directory",
        "--log",
        "warn",
        "--log-format",
        "text",
    ]);
    if let Some(config) = bench.config_file() {
        command.arg("--config").arg(config);
    }

    for (flag, value) in [
        ("--namespace", settings.store.namespace.to_string()),
        ("--concurrency", concurrency.to_string()),
        ("--lease", format!("{}ms", settings.lease.as_millis())),
        ("--kinds", handler.kind.to_string()),
        ("--queues", handler.kind.to_string()),
        ("--name", format!("{} of its own", settings.name)),
    ] {
        command.arg(flag).arg(value);
    }

    let cache_dir = settings.handlers.with_file_name("cache");
    for (flag, dir) in [
        ("--handlers", &settings.handlers),
        ("--state-dir", &settings.state_dir),
        ("--cache-dir", &cache_dir),
    ] {
        command.arg(flag).arg(dir);
    }

    let is_embedded = settings.store.url.file().is_some();
    if is_embedded {
        command
            .arg("--durability")
            .arg(settings.store.durability.as_str());
    }

    // The URL may contain a password, and other users can't read the environment.
    command.env("HOURHAND_STORE", settings.store.url.expose());
    // The child must not notify a service manager.
    command
        .env_remove("NOTIFY_SOCKET")
        .env_remove("WATCHDOG_USEC");
    command
}

/// Makes the kernel kill the child when this process dies, so that no runner is left behind.
fn kill_on_parent_death(command: &mut Command) {
    let parent_pid = std::process::id();
    let set_death_signal = move || {
        // SAFETY: prctl with these arguments reads and writes no memory, and may be called after fork().
        #[allow(unsafe_code, reason = "the standard library does not have it")]
        if unsafe { libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGKILL) } != 0 {
            return Err(std::io::Error::last_os_error());
        }

        // The parent may have died before the signal was set.
        if std::os::unix::process::parent_id() != parent_pid {
            return Err(std::io::Error::from_raw_os_error(libc::ESRCH));
        }
        Ok(())
    };

    // SAFETY: the closure calls prctl() and getppid() alone, and allocates nothing.
    #[allow(unsafe_code, reason = "the standard library has no other way")]
    unsafe {
        command.pre_exec(set_death_signal);
    }
}
