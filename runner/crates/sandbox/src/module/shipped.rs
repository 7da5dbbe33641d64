//! The compiled interpreters (*engines*, see `image`) that a package installs with the binary.
//!
//! `PREFIX/bin/hourhand` has them in `PREFIX/lib/hourhand/engines`, in the file format of the cache. They are native
//! code, so no setting names another place, and only root and the binary's owner may be able to change them.

pub(crate) mod command;

use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use hourhand_util::private_dir::{OTHERS_WRITE, ROOT_UID};
use wasmtime::error::Context;
use wasmtime::{Engine, Module, ensure};

use super::cache;
use super::code::CompiledCode;
use crate::limits::engine::{self, CodegenSettings};

const DIR_IN_PREFIX: &str = "lib/hourhand/engines";
/// Part of each file's name. wasmtime accepts code of its earlier patch releases, which may lack a security fix.
const VERSION: &str = env!("CARGO_PKG_VERSION");
const EMPTY_MODULE: &[u8] = b"\0asm\x01\0\0\0";

pub(crate) struct ShippedInterpreters {
    /// The parent of the binary's directory.
    prefix: PathBuf,
    binary_owner: u32,
    /// Has the settings of this process, and the oldest processor that packages are for.
    baseline_compiler: Engine,
}

impl ShippedInterpreters {
    /// The interpreters of this binary for these settings. Their directory may be missing.
    pub(crate) fn locate(settings: CodegenSettings) -> wasmtime::Result<Self> {
        let binary = std::env::current_exe()?;
        let prefix = binary.ancestors().nth(2).unwrap_or(Path::new("/"));

        Ok(Self {
            prefix: prefix.to_owned(),
            binary_owner: fs::metadata(&binary)?.uid(),
            baseline_compiler: engine::build_for_baseline_processor(settings)?,
        })
    }

    /// Whether this process may use a file for the interpreter with this hash, damaged or not.
    pub(crate) fn has_usable_file(&self, sha256: &str) -> bool {
        self.usable_file(sha256).is_ok()
    }

    /// The code of the interpreter with this hash. Logs the reason if its file exists and is not used.
    pub(crate) fn get(&self, sha256: &str, engine: &Engine) -> Option<CompiledCode> {
        let error = match self.load(sha256, engine) {
            Ok(code) => return Some(code),
            Err(error) => error,
        };

        let io_error = error.downcast_ref::<io::Error>();
        let is_missing = io_error.is_some_and(|error| error.kind() == io::ErrorKind::NotFound);
        if !is_missing {
            let error = format!("{error:#}");
            tracing::warn!(
                file = %self.path(sha256).display(), error,
                "cannot use the compiled engine of the package: the first load is slow"
            );
        }
        None
    }

    fn load(&self, sha256: &str, engine: &Engine) -> wasmtime::Result<CompiledCode> {
        let file = fs::read(self.usable_file(sha256)?)?;
        let code = cache::verify_and_strip_header(&file)
            .context("the file is damaged: install the package again")?;

        // SAFETY: only users who can change this binary can write the file. Its hash is right, and wasmtime checks
        // version, settings and processor again.
        unsafe { CompiledCode::deserialize(engine, code) }
    }

    /// The path of an interpreter's file, if it is readable, no other user can change it, and its code fits this processor.
    fn usable_file(&self, sha256: &str) -> wasmtime::Result<PathBuf> {
        // A missing file is reported first, because permissions don't matter then.
        fs::File::open(self.path(sha256))?;

        // From the top down, so that no part can be replaced after its check. The prefix itself may be /tmp.
        let mut path = self.prefix.clone();
        for name in &self.path_in_prefix(sha256) {
            path.push(name);
            let metadata = fs::symlink_metadata(&path)?;
            check_writers(metadata.uid(), metadata.mode(), self.binary_owner)
                .with_context(|| path.display().to_string())?;
        }

        // wasmtime compares its settings with the processor before it loads any module.
        Module::new(&self.baseline_compiler, EMPTY_MODULE)
            .context("this processor is too old for it")?;
        Ok(path)
    }

    fn path(&self, sha256: &str) -> PathBuf {
        self.prefix.join(self.path_in_prefix(sha256))
    }

    fn path_in_prefix(&self, sha256: &str) -> PathBuf {
        let compatibility = cache::engine_compatibility(&self.baseline_compiler);
        Path::new(DIR_IN_PREFIX).join(format!("{VERSION}-{sha256}-{compatibility:016x}.code"))
    }
}

/// Rejects a file or directory that users besides root and the binary's owner can write. A symbolic link has mode 777.
fn check_writers(owner: u32, mode: u32, binary_owner: u32) -> wasmtime::Result<()> {
    ensure!(
        owner == ROOT_UID || owner == binary_owner,
        "expected root or the binary's owner ({binary_owner}) as its owner, got user {owner}: change it with chown"
    );
    ensure!(
        mode & OTHERS_WRITE == 0,
        "expected that only its owner can write it, got mode {:03o}: run chmod go-w on it, or replace it if it is a link",
        mode & 0o777
    );
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_root_and_the_owner_of_the_binary_may_write_shipped_code() {
        for (owner, mode, binary_owner, is_accepted) in [
            (0, 0o644, 0, true),
            (0, 0o755, 1_000, true),
            (1_000, 0o644, 1_000, true),
            (1_000, 0o444, 0, false),
            (1_001, 0o755, 1_000, false),
            (0, 0o664, 0, false),
            (0, 0o1757, 0, false),
        ] {
            let result = check_writers(owner, mode, binary_owner);
            assert_eq!(result.is_ok(), is_accepted, "{owner} {mode:o}");
        }
    }
}
