//! Checks a store with `hourhand doctor` at the end of a test.

use std::process::Command;

use serde_json::Value;

/// Runs `doctor` through this command. A store that is unavailable or was never created passes.
///
/// # Panics
/// If the doctor reports a problem or quarantined records.
#[track_caller]
pub fn assert_healthy(mut doctor: Command) {
    let output = doctor
        .args(["doctor", "--json"])
        .output()
        .expect("run the binary");
    let stderr = String::from_utf8_lossy(&output.stderr);
    if output.status.code() == Some(5) {
        return;
    }

    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or(Value::Null);
    // Warnings are expected, because test servers have no persistence and a busy machine is slow.
    let items = report["items"].as_array();
    let problems = items.map(|items| {
        items
            .iter()
            .filter(|item| item["severity"] != "warning")
            .collect::<Vec<_>>()
    });

    assert_eq!(problems, Some(vec![]), "{}: {stderr}", output.status);
    assert!(output.status.success(), "{}: {stderr}", output.status);

    // The source of a copy is healthy too.
    let mut notes = stderr
        .lines()
        .filter(|line| !line.starts_with("warning: runners refuse "));
    assert_eq!(notes.next(), None, "nothing was set aside");
}
