//! The servers that the reader of a tutorial leaves running in other terminals.

use std::fs::{self, File};
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Stdio};

use super::newcomer::{Newcomer, WITHIN};
use hourhand_harness::waiting::eventually_within;

/// Its process is killed when it is dropped.
pub(super) struct Terminal(pub(super) Child);

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Starts the receiver on a free port, and writes that port into the variables.
pub(super) fn serves(reader: &mut Newcomer, line: &str) -> Terminal {
    let path = reader.home.path().join("receiver.log");
    let mut shell = reader.shell(&format!("exec {line} --listen 127.0.0.1:0"));
    let mut receiver = Terminal(
        shell
            .stderr(File::create(&path).expect("a log"))
            .spawn()
            .expect("a shell"),
    );
    let url = eventually_within("the receiver listens", WITHIN, || {
        let log = fs::read_to_string(&path).ok()?;
        assert_eq!(receiver.0.try_wait().expect("its status"), None, "{log}");
        Some(
            log.split_once("receiving jobs at ")?
                .1
                .split_once('\n')?
                .0
                .to_owned(),
        )
    });
    reader.types(&format!(
        "sed -i 's|http://127.0.0.1:7677|{url}|' hourhand.env"
    ));
    receiver
}

/// A terminal with `hourhand dev`.
pub(super) struct Dev {
    terminal: Terminal,
    screen: PathBuf,
    lines_read: usize,
}

impl Dev {
    pub(super) fn start(reader: &Newcomer, line: &str) -> Self {
        let screen = reader.home.path().join("dev.log");
        let mut shell = reader.shell(&format!("exec {line} 2>&1"));
        shell
            .stdin(Stdio::piped())
            .stdout(File::create(&screen).expect("a log"));
        Self {
            terminal: Terminal(shell.spawn().expect("a shell")),
            screen,
            lines_read: 0,
        }
    }

    /// Types the lines of the form `KIND {..}`, and waits for the others in order. A page may leave lines out.
    pub(super) fn follows(&mut self, transcript: &str) {
        for line in transcript.lines() {
            if line
                .split_once(' ')
                .is_some_and(|(_, payload)| payload.starts_with('{'))
            {
                writeln!(self.terminal.0.stdin.as_mut().expect("a pipe"), "{line}")
                    .expect("type a job");
            } else {
                self.waits_for(line);
            }
        }
    }

    fn waits_for(&mut self, shown: &str) {
        let skipped = eventually_within(shown, WITHIN, || {
            let screen = fs::read_to_string(&self.screen).ok()?;
            assert_eq!(
                self.terminal.0.try_wait().expect("its status"),
                None,
                "{screen}"
            );
            assert!(
                !screen.contains("NOT BUILT") && !screen.contains("NOT LOADED"),
                "{screen}"
            );
            screen
                .lines()
                .skip(self.lines_read)
                .position(|line| stable_words(line) == stable_words(shown))
        });
        self.lines_read += skipped + 1;
    }
}

/// The words of a line of `dev`, without the job's id, durations and hashes. A result stays whole.
fn stable_words(line: &str) -> Vec<&str> {
    let (event, result) = line.split_once(" late): ").unwrap_or((line, ""));
    let varies = |word: &str| {
        word.contains(|c: char| c.is_ascii_digit()) || word.chars().all(|c| c.is_ascii_hexdigit())
    };
    event
        .split(' ')
        .skip(1)
        .filter(|word| !varies(word))
        .chain([result])
        .collect()
}
