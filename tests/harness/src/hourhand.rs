//! A deployment for one test: a handlers directory, a store's URL, and the real binary on them.

use std::borrow::Borrow;
use std::ffi::OsStr;
use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, SystemTime};

use serde_json::Value;
use tempfile::TempDir;

use super::cache_dir::CacheDir;
use super::doctor::assert_healthy;
use super::guests::guest;
use super::job_probe::JobProbe;
use super::not_tried::not_tried;
use super::test_store::WriteLock;
use super::waiting::{PATIENCE, eventually, eventually_within, poll};
use crate::paths;

const JOBS_FILE: &str = "jobs.ndjson";

/// One test's deployment. Dropping it runs `doctor`, which must find no problem in the store.
pub struct Hourhand {
    pub store: String,
    pub dir: TempDir,
    pub cache: CacheDir,
    /// Numbers the log files.
    process_count: AtomicU32,
    /// The lease of its runners, unless they get one as a flag.
    lease: Option<&'static str>,
}

impl Drop for Hourhand {
    fn drop(&mut self) {
        // The runners have ended by now. A failed test needs no second failure.
        if !std::thread::panicking() {
            // An empty file overrides any settings that the test has left in its directory.
            fs::write(self.dir.path().join("doctor.toml"), "").expect("a file");
            assert_healthy(self.command(&["--config", "doctor.toml"]));
        }
    }
}

impl Hourhand {
    /// A deployment on this store with these example handlers in its directory.
    pub fn new(store: &str, handlers: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let deployment = Self {
            store: store.to_owned(),
            dir,
            cache: CacheDir::new(),
            process_count: 0.into(),
            lease: None,
        };

        fs::create_dir(deployment.handlers()).expect("a handlers directory");
        for name in handlers {
            deployment.install(name, name);
        }
        deployment
    }

    /// Like [`new`](Self::new), with a lease that outlasts the test, so no runner counts as lost on a busy machine. The jobs of a
    /// killed runner are reclaimed only when another one starts with its state directory.
    pub fn patient(store: &str, handlers: &[&str]) -> Self {
        let mut deployment = Self::new(store, handlers);
        deployment.lease = Some("1h");
        deployment
    }

    /// The handlers directory.
    pub fn handlers(&self) -> PathBuf {
        self.dir.path().join("handlers")
    }

    /// Puts the example `name` into the directory as `kind`, atomically.
    pub fn install(&self, name: &str, kind: &str) {
        let staged = self.handlers().join(format!(".{kind}.staged"));
        fs::copy(guest(name), &staged).expect("copy the module");
        fs::rename(&staged, self.handlers().join(format!("{kind}.wasm")))
            .expect("rename the module");
    }

    /// Moves a file into the handlers directory. It has an old modification time, so a runner reads it at once.
    pub fn install_backdated(&self, name: &str, bytes: impl AsRef<[u8]>) {
        let staged = self.handlers().join(".staged");
        fs::write(&staged, bytes).expect("write the file");

        let file = File::options()
            .write(true)
            .open(&staged)
            .expect("open the file");
        file.set_modified(SystemTime::UNIX_EPOCH)
            .expect("set its time");
        drop(file);

        fs::rename(staged, self.handlers().join(name)).expect("rename the file");
    }

    /// Writes the manifest of the module `name`.
    pub fn manifest(&self, name: &str, text: &str) {
        fs::write(self.handlers().join(format!("{name}.toml")), text).expect("write a manifest");
    }

    /// Writes `hourhand.toml`.
    pub fn settings(&self, text: &str) {
        fs::write(self.dir.path().join("hourhand.toml"), text).expect("write the settings");
    }

    /// A command for this store, in a clean environment. `HOURHAND_TEST_BIN` selects another build.
    pub fn command(&self, args: &[&str]) -> Command {
        let other_binary = std::env::var_os("HOURHAND_TEST_BIN");
        let mut command = Command::new(other_binary.map_or_else(paths::binary, PathBuf::from));

        command
            .args(args)
            .current_dir(self.dir.path())
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", self.dir.path())
            .env("HOURHAND_CACHE_DIR", self.cache.updated_path())
            .env("HOURHAND_STATE_DIR", self.dir.path().join("state"))
            .env("HOURHAND_STORE", &self.store)
            // Otherwise the runners of all tests would bind the same port.
            .env("HOURHAND_HTTP", "off")
            .envs(self.lease.map(|lease| ("HOURHAND_LEASE", lease)))
            .stdin(Stdio::null());
        command
    }

    /// Runs a command to its end.
    pub fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().expect("run the binary")
    }

    /// Runs a command on a pseudo-terminal, and returns all its output.
    pub fn on_terminal(&self, args: &[&str]) -> String {
        let shown = self.terminal(args).output().expect("run script").stdout;
        String::from_utf8(shown).expect("UTF-8 on the terminal")
    }

    /// A command that runs on a pseudo-terminal.
    pub fn terminal(&self, args: &[&str]) -> Command {
        let command = self.command(args);
        let words = std::iter::once(command.get_program()).chain(command.get_args());
        let quoted: Vec<String> = words.map(shell_quote).collect();

        let mut terminal = self.wrapper_command("script", &command);
        terminal.args(["-qec", &quoted.join(" "), "/dev/null"]);
        terminal
    }

    /// A command for a program that starts `inner`, with the environment of `inner`.
    fn wrapper_command(&self, program: &str, inner: &Command) -> Command {
        let mut wrapper = Command::new(program);
        wrapper
            .current_dir(self.dir.path())
            .env_clear()
            .stdin(Stdio::null());

        for (name, value) in inner.get_envs() {
            if let Some(value) = value {
                wrapper.env(name, value);
            }
        }
        wrapper
    }

    /// Runs a command that must succeed, and returns its stdout.
    #[track_caller]
    pub fn ok(&self, args: &[&str]) -> String {
        let output = self.run(args);
        assert!(
            output.status.success(),
            "{args:?}: {}\n{}{}",
            output.status,
            String::from_utf8_lossy(&output.stdout),
            String::from_utf8_lossy(&output.stderr)
        );
        String::from_utf8(output.stdout).expect("UTF-8 on stdout")
    }

    /// Runs a command with `--json` that must succeed, and parses its stdout.
    #[track_caller]
    pub fn json(&self, args: &[&str]) -> Value {
        let args = [args, &["--json"]].concat();
        let text = self.ok(&args);
        serde_json::from_str(&text).unwrap_or_else(|e| panic!("{args:?}: {e}: {text}"))
    }

    /// Runs a command that may fail. Returns its exit code, and its stdout followed by its stderr.
    pub fn code_and_output(&self, args: &[&str]) -> (Option<i32>, String) {
        let output = self.run(args);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("UTF-8");
        (output.status.code(), printed)
    }

    /// Writes these jobs to `jobs.ndjson`.
    pub fn write_jobs(&self, jobs: impl IntoIterator<Item = impl Borrow<Value>>) {
        let lines: String = jobs
            .into_iter()
            .map(|job| format!("{}\n", job.borrow()))
            .collect();
        fs::write(self.dir.path().join(JOBS_FILE), lines).expect("write the jobs");
    }

    /// Enqueues these jobs with one command, through `jobs.ndjson`.
    #[track_caller]
    pub fn enqueue_all(&self, jobs: impl IntoIterator<Item = impl Borrow<Value>>) {
        self.write_jobs(jobs);
        self.ok(&["enqueue", "--ndjson", JOBS_FILE]);
    }

    /// Like [`enqueue_all`](Self::enqueue_all), for jobs that are already serialized.
    #[track_caller]
    pub fn enqueue_ndjson(&self, lines: impl AsRef<[u8]>) {
        fs::write(self.dir.path().join(JOBS_FILE), lines).expect("write the jobs");
        self.ok(&["enqueue", "--ndjson", JOBS_FILE]);
    }

    /// The output of `job show`.
    #[track_caller]
    pub fn job(&self, id: &str) -> Value {
        self.json(&["job", "show", id])
    }

    /// Waits until the job is in this state, and returns the job.
    #[track_caller]
    pub fn job_in(&self, id: &str, state: &str) -> Value {
        self.job_in_within(id, state, PATIENCE)
    }

    /// Like [`job_in`](Self::job_in), for a job that can take longer than [`PATIENCE`].
    #[track_caller]
    pub fn job_in_within(&self, id: &str, state: &str, within: Duration) -> Value {
        let within = within.max(PATIENCE);
        let mut last = Value::Null;
        let found = poll(within, || {
            if let Some(probe) = JobProbe::open(&self.store) {
                probe.wait_for(id, state);
            }
            last = self.job(id);
            (last["state"] == state).then_some(())
        });

        assert!(
            found.is_some(),
            "job {id} is not {state} within {within:?}: {last:#}"
        );
        last
    }

    /// Starts a runner and waits until it serves.
    pub fn runner(&self, args: &[&str]) -> Runner {
        self.runner_with(args, &[])
    }

    /// Like [`runner`](Self::runner), with these environment variables.
    pub fn runner_with(&self, args: &[&str], variables: &[(&str, &str)]) -> Runner {
        let runner = self.runner_configured(args, |command| {
            command.envs(variables.iter().copied());
        });
        runner.logs("the runner serves");
        self.cache.share_code();
        runner
    }

    /// Starts a runner without waiting for it.
    pub fn runner_unready(&self, args: &[&str]) -> Runner {
        self.runner_configured(args, |_| ())
    }

    /// Starts a runner without waiting for it. `configure` can change the command first.
    pub fn runner_configured(&self, args: &[&str], configure: impl FnOnce(&mut Command)) -> Runner {
        let mut all = vec!["run", "--handlers", "handlers"];
        all.extend(args);
        self.spawn_subcommand(&all, configure)
    }

    /// Starts `watch`, and waits until it is ready.
    pub fn watch(&self, args: &[&str]) -> Runner {
        let mut all = vec!["watch"];
        all.extend(args);
        let watch = self.spawn_subcommand(&all, |_| {});
        watch.logs("watching the store");
        watch
    }

    /// Starts `dashboard` on a free port.
    pub fn dashboard(&self) -> Runner {
        self.spawn_subcommand(
            &["dashboard", "--http", "127.0.0.1:0", "--log", "info"],
            |_| {},
        )
    }

    /// Starts a long-running `hourhand` command.
    fn spawn_subcommand(&self, args: &[&str], configure: impl FnOnce(&mut Command)) -> Runner {
        self.spawn_logged(self.command(args), configure)
    }

    /// Starts any command in the background, with its output in a new log file.
    pub fn spawn_logged(
        &self,
        mut command: Command,
        configure: impl FnOnce(&mut Command),
    ) -> Runner {
        let number = self.process_count.fetch_add(1, Ordering::Relaxed);
        let log = self.dir.path().join(format!("runner-{number}.log"));
        let file = File::create(&log).expect("a log file");
        command
            .stdout(file.try_clone().expect("a second handle"))
            .stderr(file);
        configure(&mut command);

        let child = command.spawn().expect("start a runner");
        Runner { child, log }
    }

    /// Like [`runner`](Self::runner), but the runner and its compiler have only one core.
    pub fn runner_on_one_core(&self, args: &[&str]) -> Runner {
        let inner = self.command(&["run", "--handlers", "handlers"]);
        let mut command = self.wrapper_command("taskset", &inner);
        command
            .args(["--cpu-list", &current_core()])
            .arg(inner.get_program())
            .args(inner.get_args())
            .args(args);

        let runner = self.spawn_logged(command, |_| {});
        runner.logs("the runner serves");
        self.cache.share_code();
        runner
    }

    /// Starts a runner as process 1 of a PID namespace, as in a container, and waits until it serves. Reports the test as not tried
    /// and returns `None` if this machine allows no such namespace.
    pub fn runner_as_pid_1(&self, args: &[&str]) -> Option<Runner> {
        const CONTAINER: [&str; 5] = ["--pid", "--fork", "--mount-proc", "--kill-child", "--"];
        let allowed = Command::new("unshare").args(CONTAINER).arg("true").output();
        if !allowed.is_ok_and(|output| output.status.success()) {
            not_tried("this machine allows no PID namespace");
            return None;
        }

        let inner = self.command(&["run", "--handlers", "handlers"]);
        let mut command = self.wrapper_command("unshare", &inner);
        command
            .args(CONTAINER)
            .arg(inner.get_program())
            .args(inner.get_args())
            .args(args);

        let runner = self.spawn_logged(command, |_| {});
        runner.logs("the runner serves");
        Some(runner)
    }

    /// Waits until the counts of a queue satisfy `wanted`, and returns them.
    #[track_caller]
    pub fn counts(&self, queue: &str, what: &str, wanted: impl Fn(&Value) -> bool) -> Value {
        self.counts_within(queue, what, PATIENCE, wanted)
    }

    /// Like [`counts`](Self::counts), for work that can take longer than [`PATIENCE`].
    #[track_caller]
    pub fn counts_within(
        &self,
        queue: &str,
        what: &str,
        within: Duration,
        wanted: impl Fn(&Value) -> bool,
    ) -> Value {
        eventually_within(what, within, || {
            let stats = self.json(&["stats"]);
            let queues = stats["queues"].as_array()?;
            let counts = queues.iter().find(|counts| counts["queue"] == queue)?;

            wanted(counts).then(|| counts.clone())
        })
    }

    /// The jobs on all pages of `job list`.
    pub fn all_jobs(&self, args: &[&str]) -> Vec<Value> {
        let mut jobs = Vec::new();
        let mut cursor: Option<String> = None;

        loop {
            let mut all = vec!["job", "list", "--limit", "1000"];
            all.extend(args);
            if let Some(cursor) = &cursor {
                all.extend(["--cursor", cursor]);
            }

            let page = self.json(&all);
            jobs.extend(page["items"].as_array().expect("items").iter().cloned());
            match page["cursor"].as_str() {
                Some(next) => cursor = Some(next.to_owned()),
                None => return jobs,
            }
        }
    }

    /// Pauses a process until SIGCONT. It stops between two writes, because a paused write would keep an embedded store locked.
    pub fn freeze(&self, process: &Runner) {
        let _lock = self
            .store
            .strip_prefix("sqlite://")
            .map(|file| WriteLock::take(Path::new(file)));
        process.signal(libc::SIGSTOP);

        eventually("all threads have stopped", || {
            let threads =
                fs::read_dir(format!("/proc/{}/task", process.child.id())).expect("a live process");
            let mut states = threads
                .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok());
            states.all(|state| state.contains(") T ")).then_some(())
        });
    }
}

/// The number of the core on which this thread runs.
fn current_core() -> String {
    let stat = fs::read_to_string("/proc/thread-self/stat").expect("the thread's status");
    let after_name = stat.rsplit(") ").next().unwrap_or_default();
    after_name.split(' ').nth(36).expect("a core").to_owned()
}

fn shell_quote(word: &OsStr) -> String {
    let escaped = word.to_str().expect("text").replace('\'', r"'\''");
    format!("'{escaped}'")
}

/// A runner's process. Killed when dropped.
pub struct Runner {
    pub child: Child,
    log: PathBuf,
}

impl Runner {
    /// The log so far.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until the log contains this text. A separate thread writes the log, so a line may appear after its event.
    #[track_caller]
    pub fn logs(&self, text: &str) {
        eventually(&format!("the log has {text:?}"), || {
            self.log().contains(text).then_some(())
        });
    }

    /// Sends a signal to this process.
    pub fn signal(&self, signal: i32) {
        // SAFETY: kill() has no memory effects; the pid is our own child's, not yet waited for.
        #[allow(
            unsafe_code,
            reason = "the standard library sends no signals but SIGKILL"
        )]
        let sent = unsafe { libc::kill(self.child.id() as i32, signal) };
        assert_eq!(sent, 0, "send signal {signal}");
    }

    /// Sends SIGKILL, and waits for the exit.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// Sends SIGTERM, and waits for the exit.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.wait()
    }

    /// Waits for the exit.
    pub fn wait(&mut self) -> ExitStatus {
        eventually("the runner ends", || {
            self.child.try_wait().expect("wait for a runner")
        })
    }

    /// A memory figure from `/proc/PID/status` in MiB, such as `VmRSS:`.
    pub fn memory_mib(&self, key: &str) -> f64 {
        let status =
            fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("a live runner");
        let line = status
            .lines()
            .find(|line| line.starts_with(key))
            .expect("a line of the status");

        let value = line.split_whitespace().nth(1).expect("a value");
        let kib: f64 = value.parse().expect("a number");
        kib / 1_024.0
    }

    /// The CPU time that the process has used so far.
    pub fn cpu(&self) -> Duration {
        let stat =
            fs::read_to_string(format!("/proc/{}/stat", self.child.id())).expect("a live runner");
        let after_name = stat.rsplit(") ").next().unwrap_or_default();
        let fields: Vec<&str> = after_name.split(' ').collect();

        let user_ticks: u64 = fields[11].parse().expect("a number");
        let system_ticks: u64 = fields[12].parse().expect("a number");
        Duration::from_millis((user_ticks + system_ticks) * 10)
    }
}

impl Drop for Runner {
    #[allow(clippy::print_stderr, reason = "a failed test's evidence")]
    fn drop(&mut self) {
        self.kill();

        if std::thread::panicking() {
            let log = self.log();
            let start = log.ceil_char_boundary(log.len().saturating_sub(4_000));
            eprintln!("--- log of a runner ---\n{}", &log[start..]);
        }
    }
}
