//! The commands that build handlers. They set all that a build depends on, so it means the same on every machine.

use std::path::Path;
use std::process::Command;

use super::{CargoWorkspace, HANDLER_PROFILE, cargo};

const DEVELOPMENT_PROFILE: &str = "hourhand-dev";

/// The profile of handlers in an application's workspace that defines none. It matches the template of `handler new --member`.
const HANDLER_SETTINGS: [&str; 6] = [
    "inherits='release'",
    "opt-level=3",
    "debug=false",
    "lto=true",
    "codegen-units=1",
    "panic='abort'",
];

/// What differs from the shipped profile. Dependencies are built once, so they stay fast and small. Below level 2, loops
/// aren't vectorised and can take ten times as long, and the larger module loads more slowly.
const DEVELOPMENT_SETTINGS: [&str; 8] = [
    "opt-level=2",
    "lto='off'",
    "codegen-units=256",
    "incremental=true",
    "debug='limited'",
    "strip=false",
    "package.'*'.codegen-units=1",
    "package.'*'.debug=false",
];

/// Less optimised code needs more stack. Pages that a job doesn't touch cost nothing.
const DEVELOPMENT_STACK_BYTES_MIN: u64 = 8 << 20;
const DEVELOPMENT_STACK_FACTOR: u64 = 4;

/// The target that a crate of handlers is built for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WasmTarget {
    /// The default.
    Preview1,
    /// For a crate with the SDK's feature `postgres`, whose driver needs sockets.
    Preview2,
}

impl WasmTarget {
    pub(super) const ALL: [Self; 2] = [Self::Preview1, Self::Preview2];

    /// Its name for cargo and rustup.
    pub fn name(self) -> &'static str {
        match self {
            Self::Preview1 => "wasm32-wasip1",
            Self::Preview2 => "wasm32-wasip2",
        }
    }
}

/// What a build of Rust handlers is for. Other languages have only one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BuildPurpose {
    /// The module that runners get.
    Release,
    /// An incremental build, with files and lines.
    Development,
}

impl BuildPurpose {
    /// The purpose for a command that has a `--release` flag.
    pub fn from_flag(is_release: bool) -> Self {
        if is_release {
            Self::Release
        } else {
            Self::Development
        }
    }
}

impl CargoWorkspace {
    /// The command that builds for WebAssembly. Without further flags, it builds the default members.
    pub(in crate::local) fn build_command(
        &self,
        purpose: BuildPurpose,
        target: WasmTarget,
    ) -> Command {
        let mut command = cargo();
        command.args(["build", "--target", target.name()]);

        // These are meant for native code, and would replace the flags in .cargo/config.toml.
        for name in [
            "RUSTFLAGS",
            "CARGO_ENCODED_RUSTFLAGS",
            "CARGO_BUILD_RUSTFLAGS",
        ] {
            command.env_remove(name);
        }

        let has_profile = self
            .root_table("profile")
            .is_some_and(|profiles| profiles.contains_key(HANDLER_PROFILE));
        let is_application = self.handler_crates().is_some();
        if is_application && !has_profile {
            configure_profile(&mut command, HANDLER_PROFILE, &HANDLER_SETTINGS);
        }
        let shipped = if is_application || has_profile {
            HANDLER_PROFILE
        } else {
            "release"
        };

        match purpose {
            BuildPurpose::Release => {
                // Call stacks need the names of functions.
                configure_profile(&mut command, shipped, &["strip='debuginfo'"]);
                command.args(["--profile", shipped]);
            }
            BuildPurpose::Development => {
                configure_profile(
                    &mut command,
                    DEVELOPMENT_PROFILE,
                    &[&format!("inherits='{shipped}'")],
                );
                configure_profile(&mut command, DEVELOPMENT_PROFILE, &DEVELOPMENT_SETTINGS);

                command.args(["--profile", DEVELOPMENT_PROFILE]);
            }
        }

        let flags = added_flags(&self.dir, purpose, target);
        if !flags.is_empty() {
            // Cargo appends these to the flags for the target, and the linker takes the last size.
            // `all` keeps the key apart from the user's own. A JSON list of strings is TOML too.
            let flags = serde_json::Value::from(flags);
            command.arg(format!(
                "--config=target.'cfg(all(target_family = \"wasm\"))'.rustflags={flags}"
            ));
        }
        command
    }
}

fn configure_profile(command: &mut Command, profile: &str, settings: &[&str]) {
    for setting in settings {
        command.arg(format!("--config=profile.{profile}.{setting}"));
    }
}

/// The flags that a build adds to those for the target.
fn added_flags(dir: &Path, purpose: BuildPurpose, target: WasmTarget) -> Vec<String> {
    if purpose == BuildPurpose::Release && target == WasmTarget::Preview1 {
        return Vec::new();
    }

    let configs = cargo_configs(dir);
    let target_tables = configs
        .iter()
        .filter_map(|config| config.get("target")?.as_table());
    // The target's name, or a condition such as `cfg(target_arch = "wasm32")`.
    let is_for_wasm = |key: &str| {
        key == target.name()
            || key.starts_with("cfg(") && key.contains("\"was") && !key.contains("not(")
    };
    let target_flags: Vec<String> = target_tables
        .flatten()
        .filter(|(key, _)| is_for_wasm(key))
        .flat_map(|(_, table)| rustflags_in(table))
        .collect();

    // Cargo uses `build.rustflags` only if the target has no flags, and it now has ours.
    let mut added = match target_flags[..] {
        [] => configs
            .iter()
            .filter_map(|config| config.get("build"))
            .flat_map(rustflags_in)
            .collect(),
        _ => Vec::new(),
    };

    if target == WasmTarget::Preview2 {
        // Without it, tokio has no sockets in WebAssembly.
        added.push("--cfg=tokio_unstable".to_owned());
    }
    if purpose == BuildPurpose::Release {
        return added;
    }

    let sizes = target_flags
        .iter()
        .chain(&added)
        .filter_map(|flag| flag.split_once("stack-size=")?.1.parse::<u64>().ok());
    let bytes = sizes
        .max()
        .unwrap_or_default()
        .saturating_mul(DEVELOPMENT_STACK_FACTOR);
    added.push(format!(
        "-Clink-arg=-zstack-size={}",
        bytes.max(DEVELOPMENT_STACK_BYTES_MIN)
    ));
    added
}

/// Each .cargo/config.toml in and above `dir`.
fn cargo_configs(dir: &Path) -> Vec<toml::Value> {
    let read = |dir: &Path| {
        let text = std::fs::read_to_string(dir.join(".cargo/config.toml")).ok()?;
        toml::from_str(&text).ok()
    };
    dir.ancestors().filter_map(read).collect()
}

fn rustflags_in(table: &toml::Value) -> Vec<String> {
    match table.get("rustflags") {
        Some(toml::Value::String(flags)) => flags.split_whitespace().map(str::to_owned).collect(),
        Some(flags) => flags.clone().try_into().unwrap_or_default(),
        None => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_development_build_has_a_larger_stack_and_keeps_the_other_flags() {
        let dir = tempfile::tempdir().expect("a directory");
        std::fs::create_dir(dir.path().join(".cargo")).expect("a directory");

        for (config, expected) in [
            ("", "-Clink-arg=-zstack-size=8388608"),
            (
                "build.rustflags = '--cfg a'",
                "--cfg a -Clink-arg=-zstack-size=8388608",
            ),
            (
                "build.rustflags = '--cfg a'\ntarget.wasm32-wasip1.rustflags = ['-Clink-arg=-zstack-size=10000000']",
                "-Clink-arg=-zstack-size=40000000",
            ),
            (
                "build.rustflags = '--cfg a'\ntarget.'cfg(target_arch = \"wasm32\")'.rustflags = '--cfg b'",
                "-Clink-arg=-zstack-size=8388608",
            ),
        ] {
            std::fs::write(dir.path().join(".cargo/config.toml"), config).expect("a file");
            let flags = added_flags(dir.path(), BuildPurpose::Development, WasmTarget::Preview1);
            assert_eq!(flags.join(" "), expected);
        }
    }

    #[test]
    fn only_a_crate_with_a_driver_gets_the_flag_of_tokio() {
        let dir = tempfile::tempdir().expect("a directory");
        let flags = WasmTarget::ALL
            .map(|target| added_flags(dir.path(), BuildPurpose::Release, target).join(" "));

        assert_eq!(flags, ["", "--cfg=tokio_unstable"]);
    }
}
