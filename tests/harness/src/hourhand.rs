//! A deployment for one test: a handlers directory, a store's URL, and the real binary on them.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::time::Duration;

use serde_json::Value;
use tempfile::TempDir;

use super::cache_dir::CacheDir;
use super::doctor::assert_healthy;
use super::guests::guest;
use super::job_probe::JobProbe;
use super::not_tried::not_tried;
use super::test_store::WriteLock;
use super::waiting::{PATIENCE, eventually, poll};
use crate::paths;

/// One test's world. When it ends, the doctor must find nothing wrong in its store.
pub struct Hourhand {
    pub store: String,
    pub dir: TempDir,
    pub cache: CacheDir,
    process_count: std::sync::atomic::AtomicU32,
    /// The lease of its runners, unless they get one as a flag.
    lease: Option<&'static str>,
}

impl Drop for Hourhand {
    fn drop(&mut self) {
        // The runners are gone by now, and a test that has failed tells enough.
        if !std::thread::panicking() {
            // Whatever settings the test has left in its directory, these are none.
            fs::write(self.dir.path().join("doctor.toml"), "").expect("a file");
            assert_healthy(self.command(&["--config", "doctor.toml"]));
        }
    }
}

impl Hourhand {
    /// A deployment on this store with these example handlers in its directory.
    pub fn new(store: &str, handlers: &[&str]) -> Self {
        let dir = tempfile::tempdir().expect("a directory for the test");
        let this = Self {
            store: store.to_owned(),
            dir,
            cache: CacheDir::new(),
            process_count: 0.into(),
            lease: None,
        };
        fs::create_dir(this.handlers()).expect("a handlers directory");
        for name in handlers {
            this.install(name, name);
        }
        this
    }

    /// The same with a lease that outlasts the test: no runner is taken for lost, however busy the machine is. The jobs of a killed
    /// runner come back only when another one starts with its state directory.
    pub fn patient(store: &str, handlers: &[&str]) -> Self {
        let mut this = Self::new(store, handlers);
        this.lease = Some("1h");
        this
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

    /// Writes the manifest of the module `name`.
    pub fn manifest(&self, name: &str, text: &str) {
        fs::write(self.handlers().join(format!("{name}.toml")), text).expect("write a manifest");
    }

    /// Writes `hourhand.toml`.
    pub fn settings(&self, text: &str) {
        fs::write(self.dir.path().join("hourhand.toml"), text).expect("write the settings");
    }

    /// The command line on this store, in an environment of its own. `HOURHAND_TEST_BIN` names another build.
    pub fn command(&self, args: &[&str]) -> Command {
        let other = std::env::var_os("HOURHAND_TEST_BIN");
        let mut command = Command::new(other.map_or_else(paths::binary, PathBuf::from));
        command
            .args(args)
            .current_dir(self.dir.path())
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", self.dir.path())
            .env("HOURHAND_CACHE_DIR", self.cache.updated_path())
            .env("HOURHAND_STATE_DIR", self.dir.path().join("state"))
            .env("HOURHAND_STORE", &self.store)
            // Runners of all tests would want the same port.
            .env("HOURHAND_HTTP", "off")
            .envs(self.lease.map(|lease| ("HOURHAND_LEASE", lease)))
            .stdin(Stdio::null());
        command
    }

    /// Runs a command to its end.
    pub fn run(&self, args: &[&str]) -> Output {
        self.command(args).output().expect("run the binary")
    }

    /// Runs a command on a terminal of its own; all that it shows there.
    pub fn on_terminal(&self, args: &[&str]) -> String {
        let shown = self.terminal(args).output().expect("run script").stdout;
        String::from_utf8(shown).expect("UTF-8 on the terminal")
    }

    /// The command line on a terminal of its own.
    pub fn terminal(&self, args: &[&str]) -> Command {
        let command = self.command(args);
        let words = std::iter::once(command.get_program()).chain(command.get_args());
        let quoted =
            words.map(|word| format!("'{}'", word.to_str().expect("text").replace('\'', r"'\''")));
        let mut terminal = Command::new("script");
        terminal
            .args(["-qec", &quoted.collect::<Vec<_>>().join(" "), "/dev/null"])
            .current_dir(self.dir.path())
            .env_clear()
            .envs(
                command
                    .get_envs()
                    .filter_map(|(name, value)| Some((name, value?))),
            )
            .stdin(Stdio::null());
        terminal
    }

    /// Runs a command that must succeed; its stdout.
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

    /// Runs a command with `--json` that must succeed; what it printed.
    #[track_caller]
    pub fn json(&self, args: &[&str]) -> Value {
        let args: Vec<&str> = args.iter().copied().chain(["--json"]).collect();
        let text = self.ok(&args);
        serde_json::from_str(&text).unwrap_or_else(|e| panic!("{args:?}: {e}: {text}"))
    }

    /// `job show` of an id.
    #[track_caller]
    pub fn job(&self, id: &str) -> Value {
        self.json(&["job", "show", id])
    }

    /// Waits until the job is in this state; the job.
    #[track_caller]
    pub fn job_in(&self, id: &str, state: &str, within: Duration) -> Value {
        let (mut last, within) = (Value::Null, within.max(PATIENCE));
        let found = poll(within, || {
            if let Some(peek) = JobProbe::open(&self.store) {
                peek.wait_for(id, state);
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

    /// The same with these variables in its environment.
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

    /// The same with a process that is made in another way.
    pub fn runner_configured(&self, args: &[&str], make: impl FnOnce(&mut Command)) -> Runner {
        let mut all = vec!["run", "--handlers", "handlers"];
        all.extend(args);
        self.spawn_subcommand(&all, make)
    }

    /// Starts `watch`, and waits until it does.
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

    /// A command that goes on until it is stopped, with a log of its own.
    fn spawn_subcommand(&self, args: &[&str], make: impl FnOnce(&mut Command)) -> Runner {
        self.spawn_logged(self.command(args), make)
    }

    /// The same for any command.
    pub fn spawn_logged(&self, mut command: Command, make: impl FnOnce(&mut Command)) -> Runner {
        let number = self
            .process_count
            .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let log = self.dir.path().join(format!("runner-{number}.log"));
        let file = File::create(&log).expect("a log file");
        command
            .stdout(file.try_clone().expect("a second handle"))
            .stderr(file);
        make(&mut command);
        let child = command.spawn().expect("start a runner");
        Runner { child, log }
    }

    /// A runner in a container of its own, as far as process ids go: it is number 1 there. `None`, with a word about it, where this
    /// machine does not let us make one. Waits until it serves.
    pub fn runner_as_pid_1(&self, args: &[&str]) -> Option<Runner> {
        const CONTAINER: [&str; 5] = ["--pid", "--fork", "--mount-proc", "--kill-child", "--"];
        let allowed = Command::new("unshare").args(CONTAINER).arg("true").output();
        if !allowed.is_ok_and(|output| output.status.success()) {
            not_tried("this machine allows no PID namespace");
            return None;
        }
        let number = self
            .process_count
            .fetch_add(1, std::sync::atomic::Ordering::Relaxed);
        let log = self.dir.path().join(format!("runner-{number}.log"));
        let file = File::create(&log).expect("a log file");
        let inner = self.command(&["run", "--handlers", "handlers"]);
        let mut command = Command::new("unshare");
        command
            .args(CONTAINER)
            .arg(inner.get_program())
            .args(inner.get_args())
            .args(args)
            .env_clear()
            .envs(
                inner
                    .get_envs()
                    .filter_map(|(key, value)| Some((key, value?))),
            )
            .current_dir(self.dir.path())
            .stdin(Stdio::null())
            .stdout(file.try_clone().expect("a second handle"))
            .stderr(file);
        let child = command.spawn().expect("start a runner");
        let runner = Runner { child, log };
        runner.logs("the runner serves");
        Some(runner)
    }

    /// Waits until the queue counts satisfy `wanted`; the counts of that queue.
    #[track_caller]
    pub fn counts(
        &self,
        queue: &str,
        what: &str,
        within: Duration,
        wanted: impl Fn(&Value) -> bool,
    ) -> Value {
        eventually(what, within, || {
            let stats = self.json(&["stats"]);
            let found = stats["queues"]
                .as_array()?
                .iter()
                .find(|q| q["queue"] == queue)?
                .clone();
            wanted(&found).then_some(found)
        })
    }

    /// Every job of a list, page by page.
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

    /// Stops a process until SIGCONT, between two of its writes: within one, it would lock all others out of an embedded store.
    pub fn freeze(&self, process: &Runner) {
        let _lock = self
            .store
            .strip_prefix("sqlite://")
            .map(|file| WriteLock::take(Path::new(file)));
        process.signal(libc::SIGSTOP);
        eventually("all threads have stopped", PATIENCE, || {
            let threads =
                fs::read_dir(format!("/proc/{}/task", process.child.id())).expect("a live process");
            let mut states = threads
                .filter_map(|thread| fs::read_to_string(thread.ok()?.path().join("stat")).ok());
            states.all(|state| state.contains(") T ")).then_some(())
        });
    }
}

/// A runner's process. Killed when dropped.
pub struct Runner {
    pub child: Child,
    log: PathBuf,
}

impl Runner {
    /// What it has logged.
    pub fn log(&self) -> String {
        fs::read_to_string(&self.log).unwrap_or_default()
    }

    /// Waits until its log has this text. A thread of its own writes the log, so a line may come after its event.
    #[track_caller]
    pub fn logs(&self, text: &str) {
        eventually(&format!("the log has {text:?}"), PATIENCE, || {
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

    /// kill -9, and wait for the end.
    pub fn kill(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }

    /// SIGTERM, and wait for the end.
    pub fn stop(&mut self) -> ExitStatus {
        self.signal(libc::SIGTERM);
        self.wait(PATIENCE)
    }

    /// Waits for the end.
    pub fn wait(&mut self, within: Duration) -> ExitStatus {
        eventually("the runner ends", within, || {
            self.child.try_wait().expect("wait for a runner")
        })
    }

    /// A figure of its memory in MiB, such as `VmRSS:`.
    pub fn memory_mib(&self, key: &str) -> f64 {
        let status =
            fs::read_to_string(format!("/proc/{}/status", self.child.id())).expect("a live runner");
        let line = status
            .lines()
            .find(|line| line.starts_with(key))
            .expect("a line of the status");
        line.split_whitespace()
            .nth(1)
            .and_then(|kib| kib.parse::<f64>().ok())
            .expect("a number")
            / 1_024.0
    }

    /// CPU time that it has used so far.
    pub fn cpu(&self) -> Duration {
        let stat =
            fs::read_to_string(format!("/proc/{}/stat", self.child.id())).expect("a live runner");
        let fields: Vec<&str> = stat
            .rsplit(") ")
            .next()
            .unwrap_or_default()
            .split(' ')
            .collect();
        let ticks: u64 = [11, 12]
            .iter()
            .filter_map(|i| fields.get(*i)?.parse::<u64>().ok())
            .sum();
        Duration::from_millis(ticks * 10)
    }
}

impl Drop for Runner {
    #[allow(clippy::print_stderr, reason = "a failed test's evidence")]
    fn drop(&mut self) {
        self.kill();
        if std::thread::panicking() {
            let log = self.log();
            let tail = log.len().saturating_sub(4_000);
            let start = (tail..log.len())
                .find(|i| log.is_char_boundary(*i))
                .unwrap_or(0);
            eprintln!("--- log of a runner ---\n{}", &log[start..]);
        }
    }
}
