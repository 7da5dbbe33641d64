//! The command with which the build of a package compiles interpreters into the directory where this binary finds them.
//!
//! It has no limits on time and memory: its input is ours, and a cross build runs it under an emulator.

use std::ffi::OsString;
use std::fs::{self, DirBuilder, File, Permissions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;
use std::process::ExitCode;

use hourhand_util::private_dir;
use wasmtime::error::Context;

use super::{DIR_IN_PREFIX, ShippedInterpreters};
use crate::MEMORY_BYTES_DEFAULT;
use crate::limits::engine::{CodegenSettings, WasmInstancePoolingMode};
use crate::module::cache;
use crate::module::code::CompilerInput;
use crate::module::hash::sha256_of;
use crate::module::image::SplitInterpreterComponent;

/// The first argument of the command. The others are files of engines, or of modules that were made from them.
pub const COMPILE_ENGINES_COMMAND: &str = "__compile-engines";

/// Each runner with enough address space has this allocation, whose code doesn't depend on the memory limit.
const USUAL_SETTINGS: CodegenSettings = CodegenSettings {
    allocation: WasmInstancePoolingMode::Pool,
    memory_bytes_max: MEMORY_BYTES_DEFAULT,
};

/// Runs [`COMPILE_ENGINES_COMMAND`].
pub fn run_compile_engines(files: &[OsString]) -> ExitCode {
    for file in files {
        if let Err(error) = compile_and_install(Path::new(file)) {
            // Without stderr, the exit code still reports the failure.
            let _ = writeln!(io::stderr(), "error: {}: {error:#}", file.display());
            return ExitCode::FAILURE;
        }
    }
    ExitCode::SUCCESS
}

fn compile_and_install(file: &Path) -> wasmtime::Result<()> {
    let bytes = fs::read(file)?;
    let interpreter = SplitInterpreterComponent::parse(&bytes)
        .context("it is no engine: expected the component of an interpreter, with one memory")?
        .without_data();

    let shipped = ShippedInterpreters::locate(USUAL_SETTINGS)?;
    let code =
        CompilerInput::from_interpreter(&interpreter)?.compile(&shipped.baseline_compiler)?;

    let dir = shipped.prefix.join(DIR_IN_PREFIX);
    let created = DirBuilder::new().recursive(true).mode(0o755).create(&dir);
    created.with_context(|| format!("cannot create {}", dir.display()))?;

    let path = shipped.path(&sha256_of(&interpreter));
    let make_readable = |file: &File| file.set_permissions(Permissions::from_mode(0o644));
    private_dir::write_atomically(&path, &cache::add_header(&code), make_readable)
        .with_context(|| format!("cannot write {}", path.display()))
}
