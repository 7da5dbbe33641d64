//! The Rust sources of the runner and its crates, for tests that read code.

use std::fs;
use std::path::Path;

use crate::paths;

/// Every source file with its text. The name is the crate's directory and the path below `src`, such as `redis/lib.rs`.
/// Files of the crate `hourhand` have the path alone.
pub fn all() -> Vec<(String, String)> {
    let runner = paths::repository().join("runner");
    let mut found = Vec::new();
    collect(&runner.join("src"), "", &mut found);

    for entry in fs::read_dir(runner.join("crates")).expect("the crates") {
        let entry = entry.expect("an entry");
        collect(
            &entry.path().join("src"),
            &format!("{}/", entry.file_name().display()),
            &mut found,
        );
    }

    assert!(found.len() > 300, "found only {} files", found.len());
    found
}

fn collect(directory: &Path, prefix: &str, found: &mut Vec<(String, String)>) {
    for entry in fs::read_dir(directory).expect("a source directory") {
        let entry = entry.expect("an entry");
        let path = entry.path();
        let name = format!("{prefix}{}", entry.file_name().display());

        if path.is_dir() {
            collect(&path, &format!("{name}/"), found);
        } else if name.ends_with(".rs") {
            found.push((name, fs::read_to_string(&path).expect("a source file")));
        }
    }
}
