//! Real photographs, fetched once and not committed.

use std::fs;
use std::path::PathBuf;
use std::process::Command;

use crate::paths;

/// Four photographs: two PNGs and two JPEGs.
pub fn photographs() -> Vec<PathBuf> {
    let root = paths::repository();
    let directory = root.join("target/photographs");

    if !directory.is_dir() {
        let output = Command::new(root.join("scripts/test/photographs.sh"))
            .output()
            .expect("run the script");
        assert!(
            output.status.success(),
            "fetch photographs:\n{}",
            String::from_utf8_lossy(&output.stderr)
        );
    }

    let entries = fs::read_dir(&directory).expect("the directory of photographs");
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.expect("a file").path()).collect();
    paths.sort();
    assert_eq!(paths.len(), 4, "{paths:?}");
    paths
}
