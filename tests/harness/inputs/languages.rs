//! The examples in other languages, built when they are missing or older than their source.

use std::path::{Path, PathBuf};
use std::process::Command;

/// The module of `examples/<language>`. What it takes to build it is installed on the first call.
pub fn language(language: &str) -> PathBuf {
    script(language);
    root().join("target/languages").join(language).with_extension("wasm")
}

/// The directory of what it takes, once something of that language was built.
pub fn tools(language: &str) -> PathBuf {
    Path::new(script("--tools").trim_end()).join(language)
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn script(argument: &str) -> String {
    let output = Command::new(root().join("scripts/languages.sh"))
        .arg(argument)
        .output()
        .expect("run scripts/languages.sh");
    assert!(output.status.success(), "{argument}:\n{}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("text")
}
