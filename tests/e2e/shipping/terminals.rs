//! The servers that the reader of a tutorial leaves running in other terminals.

use std::fs::{self, File};
use std::process::Child;

use super::newcomer::{Newcomer, WITHIN};
use crate::harness::waiting::eventually;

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
    let mut receiver = Terminal(shell.stderr(File::create(&path).expect("a log")).spawn().expect("a shell"));
    let url = eventually("the receiver listens", WITHIN, || {
        let log = fs::read_to_string(&path).ok()?;
        assert_eq!(receiver.0.try_wait().expect("its status"), None, "{log}");
        Some(log.split_once("receiving jobs at ")?.1.split_once('\n')?.0.to_owned())
    });
    reader.types(&format!("sed -i 's|http://127.0.0.1:7677|{url}|' hourhand.env"));
    receiver
}
