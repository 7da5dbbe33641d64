//! `handler upgrade`: replaces a Rust project's copy of the SDK with that of this binary.

use std::fs;
use std::path::{Path, PathBuf};

use clap::Args;
use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_commands::context::CommandContext;
use hourhand_commands::print::output::print_note;
use semver::Version;
use serde_json::json;

use crate::new_files::replace_dir;
use crate::rust_sdk::edits::find_edits;
use crate::rust_sdk::{RUST_SDK_DIR, is_sdk_dir, rust_sdk_files};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Flags of `handler upgrade`.
#[derive(Debug, Args)]
pub struct UpgradeSdkArgs {
    /// Directory of the project, or any directory in it
    #[arg(default_value = ".")]
    dir: PathBuf,
    /// Replace the copy even if it is newer, or if you have edited it
    #[arg(long)]
    force: bool,
}

/// Runs `handler upgrade`.
pub(super) fn run(
    context: &mut CommandContext,
    args: &UpgradeSdkArgs,
) -> Result<ExitCode, ActionError> {
    let root = find_root(&args.dir)?;
    let sdk_dir = root.join(RUST_SDK_DIR);
    if !args.force {
        check_replaceable(&sdk_dir)?;
    }

    let files = rust_sdk_files();
    let is_current = |(path, text): &(String, String)| {
        fs::read(root.join(path)).is_ok_and(|found| found == text.as_bytes())
    };
    let is_changed = args.force || !files.iter().all(is_current);
    if is_changed {
        replace_dir(&root, RUST_SDK_DIR, &files)?;
    }

    let shown = sdk_dir.display().to_string();
    if context.out.is_json() {
        context
            .out
            .json_line(&json!({"dir": shown, "version": VERSION, "changed": is_changed}));
    } else if is_changed {
        context
            .out
            .line(&format!("{shown} now has version {VERSION}"));
        context.out.flush();
        print_note(
            "the next build updates Cargo.lock: commit both. If you vendor your crates, run `cargo vendor` first",
        );
    } else {
        context
            .out
            .line(&format!("{shown} already has version {VERSION}"));
    }
    Ok(ExitCode::Done)
}

/// The nearest directory that has a copy of the SDK.
fn find_root(dir: &Path) -> Result<PathBuf, ActionError> {
    let absolute = dir
        .canonicalize()
        .map_err(|error| ActionError::usage(format!("{}: {error}", dir.display())))?;

    let root = absolute
        .ancestors()
        .find(|dir| is_sdk_dir(&dir.join(RUST_SDK_DIR)));
    root.map(Path::to_owned).ok_or_else(|| {
        ActionError::usage(format!(
            "{}: expected a Rust project with a {RUST_SDK_DIR} directory, got none. If the SDK comes from git or a checkout, \
             change that to version {VERSION}. For TypeScript or Python, run `hourhand init --client-only --lang LANG`",
            absolute.display()
        ))
    })
}

/// Fails if a replacement of this copy would be a downgrade, or lose edits.
pub(crate) fn check_replaceable(sdk_dir: &Path) -> Result<(), ActionError> {
    let shown = sdk_dir.display();
    if let Some(version) = version_of(sdk_dir)
        && Version::parse(VERSION).is_ok_and(|own| own < version)
    {
        return Err(ActionError::conflict(format!(
            "{shown} has version {version}, and this binary only {VERSION}: upgrade Hourhand, or run `hourhand handler upgrade --force`"
        )));
    }

    match find_edits(sdk_dir) {
        Ok(None) => Ok(()),
        Ok(Some(edits)) => Err(ActionError::conflict(format!(
            "{shown} has local edits ({edits}), so nothing was written: save them, and run `hourhand handler upgrade --force`"
        ))),
        Err(error) => Err(ActionError::failed(format!("cannot read {shown}: {error}"))),
    }
}

fn version_of(sdk_dir: &Path) -> Option<Version> {
    let text = fs::read_to_string(sdk_dir.join("Cargo.toml")).ok()?;
    let manifest: toml::Table = toml::from_str(&text).ok()?;
    manifest
        .get("package")?
        .get("version")?
        .as_str()?
        .parse()
        .ok()
}
