//! The modules that tests run: those of `guest-examples`, built when they are missing or older than their
//! source.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::LazyLock;
use std::time::SystemTime;

use crate::not_tried::announce;
use crate::output::text;
use crate::paths;

/// What the modules are built from.
const SOURCES: [&str; 4] = ["guest-examples", "sdk", "wit", "scripts/build/guests.sh"];

/// The module of an example, ready to be copied into a handlers directory.
pub fn guest(name: &str) -> PathBuf {
    static BUILT: LazyLock<Result<(), String>> = LazyLock::new(build_if_stale);
    if let Err(printed) = &*BUILT {
        panic!("the example handlers were not built:\n{printed}");
    }

    let module = directory().join(name).with_extension("wasm");
    assert!(
        module.is_file(),
        "guest-examples has no handler {name}: {}",
        module.display()
    );
    module
}

fn directory() -> PathBuf {
    paths::repository().join("target/guests")
}

/// Returns the output of a failed build. Each test may be a process of its own, so a lock lets one of them build.
fn build_if_stale() -> Result<(), String> {
    if is_fresh() {
        return Ok(());
    }

    fs::create_dir_all(directory()).expect("a directory for the modules");
    let lock = File::create(directory().join(".lock")).expect("a lock file");
    lock.lock().expect("the lock of the modules");
    if is_fresh() {
        return Ok(());
    }

    announce("building the example handlers for wasm32-wasip1");
    let script = paths::repository().join("scripts/build/guests.sh");
    let output = Command::new(script).output().expect("run guests.sh");
    if !output.status.success() {
        return Err(text(&output.stderr));
    }
    Ok(())
}

fn is_fresh() -> bool {
    let stamp = fs::metadata(directory().join(".built"));
    let Ok(built) = stamp.and_then(|stamp| stamp.modified()) else {
        return false;
    };

    let root = paths::repository();
    SOURCES
        .iter()
        .all(|source| newest(&root.join(source)) < built)
}

/// When the newest file at or below `path` was written.
fn newest(path: &Path) -> SystemTime {
    let metadata = fs::metadata(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    if metadata.is_file() {
        return metadata.modified().expect("a time of modification");
    }

    let entries = fs::read_dir(path).unwrap_or_else(|error| panic!("{}: {error}", path.display()));
    let mut latest = SystemTime::UNIX_EPOCH;
    for entry in entries {
        let entry = entry.expect("a directory's entry");
        if entry.file_name() != "target" {
            latest = latest.max(newest(&entry.path()));
        }
    }
    latest
}
