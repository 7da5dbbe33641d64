//! Reports what a test can't try on this machine. `make test` ends with the list.

use std::fs::OpenOptions;
use std::io::{self, Write};

/// Prints the reason with the name of the running test, and adds both to the file that `HOURHAND_TEST_NOT_TRIED` names.
pub fn not_tried(reason: &str) {
    let thread = std::thread::current();
    let line = format!("{}: {reason}\n", thread.name().unwrap_or("a test"));
    announce(&format!("not tried: {}", line.trim_end()));

    let Some(path) = std::env::var_os("HOURHAND_TEST_NOT_TRIED") else {
        return;
    };
    let list = OpenOptions::new().append(true).create(true).open(path);
    // One write, so that the lines of tests that run at once don't mix.
    list.and_then(|mut list| list.write_all(line.as_bytes()))
        .expect("add to the list");
}

/// Prints a line that shows even if the test passes. `cargo test` captures only the macros such as `eprintln!`.
pub fn announce(line: &str) {
    let _ = writeln!(io::stderr(), "{line}");
}
