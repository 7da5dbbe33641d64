//! Other processes: this program again, in a role. A child prints lines on stderr, reads lines from stdin, and ends
//! with its parent.

use std::io::{BufRead, BufReader, Write};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{ChildStdin, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::sync::mpsc::{Receiver, channel};

use crate::support::PATIENCE;
use crate::{crashes, files, sharing, subscriber};

const ROLE: &str = "HOURHAND_TEST_ROLE";
const FILE: &str = "HOURHAND_TEST_FILE";

/// A child, seen from its parent.
pub(crate) struct Child {
    process: std::process::Child,
    input: Option<ChildStdin>,
    lines: Receiver<String>,
}

impl Child {
    /// Starts this program in a role, on a file.
    pub(crate) fn start(role: &str, file: &Path) -> Self {
        let mut process = Command::new(std::env::current_exe().expect("this program"))
            .args(["child::role", "--exact", "--nocapture", "--test-threads=1"])
            .env(ROLE, role)
            .env(FILE, file)
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("started");
        let input = process.stdin.take();
        let errors = BufReader::new(process.stderr.take().expect("its stderr"));
        let (sender, lines) = channel();
        std::thread::spawn(move || {
            for line in errors.split(b'\n').map_while(Result::ok) {
                if sender
                    .send(String::from_utf8_lossy(&line).into_owned())
                    .is_err()
                {
                    return;
                }
            }
        });
        Self {
            process,
            input,
            lines,
        }
    }

    /// The next line of its output; `None` when it has ended.
    pub(crate) fn line(&self) -> Option<String> {
        self.lines.recv_timeout(PATIENCE).ok()
    }

    /// Checks its next line.
    #[track_caller]
    pub(crate) fn expect(&self, line: &str) {
        assert_eq!(self.line().as_deref(), Some(line));
    }

    /// The lines of its output so far.
    pub(crate) fn ready_lines(&self) -> impl Iterator<Item = String> {
        self.lines.try_iter()
    }

    /// Sends it an empty line.
    pub(crate) fn nudge(&mut self) {
        self.input
            .as_mut()
            .expect("not stopped yet")
            .write_all(b"\n")
            .expect("it listens");
    }

    /// Tells it to end.
    pub(crate) fn stop(&mut self) {
        self.input = None;
    }

    /// Waits for its end, which must be a success.
    pub(crate) fn wait(&mut self) {
        let status = self.process.wait().expect("ended");
        assert!(
            status.success(),
            "{status}: {:?}",
            self.ready_lines().collect::<Vec<_>>()
        );
    }

    /// kill -9.
    pub(crate) fn kill(&mut self) {
        self.process.kill().expect("killed");
        let status = self.process.wait().expect("ended");
        assert_eq!(
            status.signal(),
            Some(libc::SIGKILL),
            "it was alive until then"
        );
    }
}

impl Drop for Child {
    fn drop(&mut self) {
        self.input = None;
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

static STOPPED: AtomicBool = AtomicBool::new(false);

/// Whether the parent wants this child to end.
pub(crate) fn is_stopped() -> bool {
    STOPPED.load(Relaxed)
}

/// Prints a line for the parent, in one write.
pub(crate) fn say(line: &str) {
    // The parent may have ended.
    let _ = std::io::stderr().write_all(format!("{line}\n").as_bytes());
}

/// The role of a child. In the parent this test does nothing.
#[test]
fn role() {
    let Ok(role) = std::env::var(ROLE) else {
        return;
    };
    let file = PathBuf::from(std::env::var_os(FILE).expect("a file"));
    let (nudge, nudges) = channel();
    std::thread::spawn(move || {
        for _ in std::io::stdin().lock().lines().map_while(Result::ok) {
            let _ = nudge.send(());
        }
        STOPPED.store(true, Relaxed);
        drop(nudge);
        std::thread::sleep(PATIENCE);
        std::process::exit(1);
    });
    match &*role {
        "sharer" => sharing::sharer(&file),
        "worker" => crashes::worker(&file),
        "holder" => crashes::holder(&file),
        "powerless" => files::powerless(&file),
        "enqueuer" => subscriber::enqueuer(&file, &nudges),
        "idler" => subscriber::idler(&file),
        _ => panic!("no role {role}"),
    }
    std::process::exit(0);
}

/// Runs a child's calls of a store.
pub(crate) fn run(work: impl Future<Output = ()>) {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(2)
        .enable_all()
        .build()
        .expect("a runtime")
        .block_on(work);
}
