//! `make demo` but for its build: what it shows, and that nothing of it is left, however it ends.

use std::fs::{self, File};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

use hourhand_harness::guests::guest;
use hourhand_harness::servers::redis_server::RedisServer;
use hourhand_harness::waiting::eventually;

/// A demo of the test's own, in a process group of its own, as a terminal would have it.
struct Demo {
    child: Child,
    dir: TempDir,
}

impl Demo {
    fn start(binary: &Path) -> Self {
        Self::start_on(binary, "")
    }

    fn start_on(binary: &Path, redis_url: &str) -> Self {
        // Built when they are missing, as `make demo` does.
        guest("pay_timeout");
        let dir = tempfile::tempdir().expect("a folder");
        fs::create_dir(dir.path().join("tmp")).expect("a directory for its own");
        let out = File::create(dir.path().join("out")).expect("a file");
        let child = Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../scripts/demo.sh"))
            .arg(redis_url)
            .env_clear()
            .env("PATH", std::env::var_os("PATH").unwrap_or_default())
            .env("HOME", dir.path())
            .env("TMPDIR", dir.path().join("tmp"))
            .env("HOURHAND_BIN", binary)
            // Settings of the user have no part in it.
            .env("HOURHAND_STORE", "redis://127.0.0.1:1")
            .env("REDIS_URL", "redis://127.0.0.1:1")
            .stdin(Stdio::null())
            .stdout(out.try_clone().expect("a second handle"))
            .stderr(out)
            .process_group(0)
            .spawn()
            .expect("start the demo");
        Self { child, dir }
    }

    fn shown(&self) -> String {
        fs::read_to_string(self.dir.path().join("out")).unwrap_or_default()
    }

    fn shows(&self, words: &str) {
        eventually(words, || self.shown().contains(words).then_some(()));
    }

    /// Its exit code once it has ended; fails when anything of it is left.
    #[track_caller]
    fn end(&mut self) -> Option<i32> {
        let status = eventually("the demo ends", || self.child.try_wait().expect("wait"));
        let tmp = self.dir.path().join("tmp");
        let left = processes_in(&tmp);
        // Whatever it left is not left to the machine.
        for pid in &left {
            signal(*pid, libc::SIGKILL);
        }
        assert!(left.is_empty(), "{left:?} still runs\n{}", self.shown());
        assert_eq!(
            fs::read_dir(&tmp).expect("its directory").count(),
            0,
            "its directory is left\n{}",
            self.shown()
        );
        status.code()
    }

    /// What Ctrl-C does in a terminal: to all processes in the foreground.
    fn interrupt(&self, everybody: bool) {
        let pid = self.child.id() as i32;
        assert!(
            signal(if everybody { -pid } else { pid }, libc::SIGINT),
            "the demo runs"
        );
    }
}

impl Drop for Demo {
    /// A test that failed leaves nothing running either: as long as the demo runs, its group is the test's own.
    fn drop(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            signal(-(self.child.id() as i32), libc::SIGKILL);
            let _ = self.child.wait();
        }
    }
}

/// Sends a signal to a process, or to a group for a negative number; false when there is none any more.
fn signal(to: i32, signal: i32) -> bool {
    // SAFETY: kill() has no memory effects; the process and the group are of a child of ours.
    #[allow(
        unsafe_code,
        reason = "the standard library sends no signals but SIGKILL"
    )]
    let sent = unsafe { libc::kill(to, signal) };
    sent == 0
}

/// Processes that work in a directory or below it, by id.
fn processes_in(folder: &Path) -> Vec<i32> {
    let processes = fs::read_dir("/proc")
        .expect("/proc")
        .filter_map(|entry| entry.ok().map(|e| e.path()));
    let within = processes
        .filter(|path| fs::read_link(path.join("cwd")).is_ok_and(|cwd| cwd.starts_with(folder)));
    within
        .filter_map(|path| path.file_name()?.to_str()?.parse().ok())
        .collect()
}

fn binary() -> &'static Path {
    Path::new(env!("CARGO_BIN_EXE_hourhand"))
}

/// Returns what it has shown.
fn tells_the_whole_story(mut demo: Demo) -> String {
    const TWO_SCREENS: usize = 48;
    let code = demo.end();
    let shown = demo.shown();
    assert_eq!(code, Some(0), "{shown}");

    let mut rest = shown.as_str();
    for part in [
        "order-8 cancelled",
        "orders closed: 1",
        "7|closed\n8|paid",
        "Hello, Ada",
        "Welcome back, Ada",
        "Welcome back, Grace",
        "dead",
        "timeout after 3000 ms",
    ] {
        let Some((_, after)) = rest.split_once(part) else {
            panic!("{part:?} is missing in:\n{shown}");
        };
        rest = after;
    }
    assert!(shown.lines().count() <= TWO_SCREENS, "{shown}");
    shown
}

#[test]
fn the_demo_closes_an_order_reloads_a_module_and_stops_a_loop() {
    tells_the_whole_story(Demo::start(binary()));
}

#[test]
fn the_demo_on_redis_keeps_to_a_namespace_of_its_own() {
    let redis = RedisServer::start();
    let shown = tells_the_whole_story(Demo::start_on(binary(), &redis.url()));

    let namespace = shown.split([' ', '.']).find(|it| it.starts_with("demo-"));
    let namespace = namespace.expect("the demo names its namespace");
    let keys: Vec<String> = redis::cmd("KEYS")
        .arg("*")
        .query(&mut redis.client())
        .expect("keys");
    assert!(!keys.is_empty());
    assert!(keys.iter().all(|key| key.contains(namespace)), "{keys:?}");
}

#[test]
fn ctrl_c_ends_all_of_the_demo() {
    for everybody in [true, false] {
        let mut demo = Demo::start(binary());
        demo.shows("--id order-7");
        demo.interrupt(everybody);
        assert_eq!(demo.end(), Some(130), "{}", demo.shown());
    }
}

#[test]
fn a_demo_that_fails_says_why_and_leaves_nothing_behind() {
    use std::os::unix::fs::PermissionsExt;
    let dir = tempfile::tempdir().expect("a folder");
    // A runner that runs, and commands that fail.
    let broken = dir.path().join("hourhand");
    let script = |first: &str| format!("#!/bin/sh\n{first}\nexec {} \"$@\"\n", binary().display());
    fs::write(
        &broken,
        script(r#"[ "$1" = run ] || [ "$1" = database ] || exit 5"#),
    )
    .expect("a script");
    fs::set_permissions(&broken, fs::Permissions::from_mode(0o755)).expect("executable");
    let mut demo = Demo::start(&broken);
    assert_eq!(demo.end(), Some(5), "{}", demo.shown());
    // A runner that does not start.
    fs::write(
        &broken,
        script(r#"[ "$1" != run ] || { echo no luck >&2; exit 1; }"#),
    )
    .expect("a script");
    let mut demo = Demo::start(&broken);
    assert_eq!(demo.end(), Some(1), "{}", demo.shown());
    assert!(
        demo.shown().contains("the runner ended") && demo.shown().contains("no luck"),
        "{}",
        demo.shown()
    );
}
