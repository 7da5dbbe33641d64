//! Lets a test's processes run cargo offline, with the machine's toolchain and downloaded crates. All new crates share one target
//! directory, so their dependencies are built once.

use std::path::PathBuf;
use std::process::Command;

use crate::paths;

/// Sets the environment variables that cargo needs.
pub fn with_toolchain(command: &mut Command) -> &mut Command {
    for (variable, below_home) in [("CARGO_HOME", ".cargo"), ("RUSTUP_HOME", ".rustup")] {
        if let Some(directory) = std::env::var_os(variable) {
            command.env(variable, directory);
        } else if let Some(home) = std::env::var_os("HOME") {
            command.env(variable, PathBuf::from(home).join(below_home));
        }
    }

    command
        .env("CARGO_NET_OFFLINE", "true")
        .env("CARGO_TARGET_DIR", paths::scratch().join("new-handlers"))
}
