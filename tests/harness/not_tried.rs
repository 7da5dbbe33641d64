//! Reports what a test can't try on this machine. `make test` ends with the list.

use std::fs::OpenOptions;
use std::io::Write;

/// Prints the reason, and adds it with the name of the running test to the file that `HOURHAND_TEST_NOT_TRIED` names.
#[allow(clippy::print_stdout, reason = "for a test that is run alone")]
pub(crate) fn not_tried(reason: &str) {
    println!("not tried: {reason}");
    let Some(list) = std::env::var_os("HOURHAND_TEST_NOT_TRIED") else {
        return;
    };
    // One write, so that the lines of tests that run at once don't mix.
    let line = format!(
        "{}: {reason}\n",
        std::thread::current().name().unwrap_or("a test")
    );
    let mut list = OpenOptions::new()
        .append(true)
        .create(true)
        .open(list)
        .expect("the list");
    list.write_all(line.as_bytes()).expect("add to the list");
}
