//! Reads and checks the output of a command.

use std::process::Output;

use serde_json::Value;

/// The bytes of stdout or stderr as text.
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Fails unless the command ended with this code and printed this text on stderr.
#[track_caller]
pub fn check(output: &Output, code: i32, stderr_part: &str) {
    let stderr = text(&output.stderr);
    assert_eq!(
        output.status.code(),
        Some(code),
        "{}{stderr}",
        text(&output.stdout)
    );
    assert!(
        stderr.contains(stderr_part),
        "{stderr_part:?} is missing in: {stderr}"
    );
    assert!(!stderr.contains("panicked"), "{stderr}");
}

/// The value of this key in each item of a list.
pub fn item_values(list: &Value, key: &str) -> Vec<Value> {
    let items = list["items"].as_array().expect("items");
    items.iter().map(|item| item[key].clone()).collect()
}
