//! One scan of the handlers directory. It reads names, the metadata of modules and manifests, pins, rollbacks, and manifests
//! without a module, which may be webhooks. It reads no other contents, and looks at no other files.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hourhand_core::clock::monotonic;
use parking_lot::Mutex;

use super::module_path::{self, WasWebhookPredicate};
use super::strays::{self, StrayFileTracker};
use super::writers::FileWriteTracker;
use crate::directory::file_check;
use crate::versions::candidate::manifest_path_of;
use crate::versions::pins::{self, VersionPin};
use crate::versions::rolled_back::RolledBackVersions;
use crate::versions::version::VersionKey;
use crate::{HandlerRegistryConfig, IgnoredFile, PAIRING_TIMEOUT};

/// A fingerprint of a file's metadata. It changes whenever the file changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileFingerprint {
    device: u64,
    inode: u64,
    pub(crate) len: u64,
    modified_ns: i128,
    /// The ctime. Programs can't set it, so it reveals a change that kept the length and restored the modification time.
    changed_ns: i128,
}

impl FileFingerprint {
    pub(crate) fn from_metadata(metadata: &Metadata) -> Self {
        let ns = |seconds: i64, ns: i64| i128::from(seconds) * 1_000_000_000 + i128::from(ns);
        Self {
            device: metadata.dev(),
            inode: metadata.ino(),
            len: metadata.len(),
            modified_ns: ns(metadata.mtime(), metadata.mtime_nsec()),
            changed_ns: ns(metadata.ctime(), metadata.ctime_nsec()),
        }
    }

    /// Whether both are the same inode, whatever the contents.
    pub(crate) fn same_file(&self, other: &Self) -> bool {
        (self.device, self.inode) == (other.device, other.inode)
    }

    /// Whether both are the same inode with the same length. The timestamps may differ.
    pub(crate) fn same_file_and_length(&self, other: &Self) -> bool {
        (self.device, self.inode, self.len) == (other.device, other.inode, other.len)
    }

    /// When it was written, in milliseconds since 1970.
    pub(crate) fn modified_ms(&self) -> u64 {
        u64::try_from(self.modified_ns / 1_000_000).unwrap_or(0)
    }

    /// How long ago it was written, in milliseconds; 0 for a time in the future.
    pub(crate) fn age_ms(&self, wall_ms: u64) -> u64 {
        wall_ms.saturating_sub(self.modified_ms())
    }

    /// The time from its last write to its last move or other change, in milliseconds; `None` if the write is later.
    pub(crate) fn mtime_to_ctime_ms(&self) -> Option<u64> {
        u64::try_from(self.changed_ns - self.modified_ns)
            .ok()
            .map(|ns| ns.div_ceil(1_000_000))
    }

    #[cfg(test)]
    pub(crate) fn fake(inode: u64, len: u64, modified_ms: u64) -> Self {
        let modified_ns = i128::from(modified_ms) * 1_000_000;
        Self {
            device: 1,
            inode,
            len,
            modified_ns,
            changed_ns: modified_ns,
        }
    }
}

/// What exists at a path, following symlinks.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum PathState {
    Missing,
    File(FileFingerprint),
    /// Its metadata cannot be read, for this reason. That is not the same as no file.
    Unreadable(PathAccessError),
}

/// Why the file at a path cannot be read now.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum PathAccessError {
    #[error("it is still being written")]
    BeingWritten,
    #[error("it is a link to a missing file")]
    BrokenLink,
    #[error("{0}")]
    Io(String),
}

impl PathState {
    pub(crate) fn at(path: &Path) -> Self {
        let error = match fs::metadata(path) {
            Ok(metadata) if metadata.is_file() => {
                return Self::File(FileFingerprint::from_metadata(&metadata));
            }
            Ok(_) => return Self::Missing,
            Err(error) => error,
        };
        if error.kind() != io::ErrorKind::NotFound {
            return Self::Unreadable(PathAccessError::Io(error.to_string()));
        }

        match fs::symlink_metadata(path) {
            Ok(_) => Self::Unreadable(PathAccessError::BrokenLink),
            Err(_) => Self::Missing,
        }
    }
}

/// One entry of the directory, as a scan saw it.
#[derive(Debug, Clone)]
pub(crate) struct ScannedHandlerFiles {
    /// The path of the module file, links not resolved.
    pub(crate) path: PathBuf,
    /// The name without the extension.
    pub(crate) stem: String,
    /// The module file; missing where there is only a pin.
    pub(crate) module: PathState,
    /// Another module file of this name, in the other format.
    pub(crate) other_format: Option<PathBuf>,
    /// The manifest file.
    pub(crate) manifest: PathState,
    pub(crate) pin: Option<VersionPin>,
    /// The versions in the history. Empty without a pin.
    pub(crate) served_before_pin: Vec<VersionKey>,
    /// `None` if no versions are kept, or they can't be read.
    pub(crate) rolled_back: Option<RolledBackVersions>,
}

/// Scans the handlers directory, and tracks unfinished writes and stray files between scans.
#[derive(Debug, Default)]
pub(crate) struct HandlersDirScanner {
    pub(crate) writers: Arc<FileWriteTracker>,
    pub(crate) strays: Mutex<StrayFileTracker>,
    has_scanned: AtomicBool,
}

impl HandlersDirScanner {
    /// Lists all entries of the directory that have a module file or a pin.
    pub(crate) fn scan(
        &self,
        config: &HandlerRegistryConfig,
        was_webhook: WasWebhookPredicate<'_>,
    ) -> io::Result<Vec<ScannedHandlerFiles>> {
        let (mut names, strays) = list_directory(config, was_webhook)?;
        let is_first = !self.has_scanned.swap(true, Ordering::Relaxed);

        let grace = if is_first {
            Duration::ZERO
        } else {
            PAIRING_TIMEOUT
        };
        self.strays.lock().apply_scan(strays, grace, monotonic());

        for name in &mut names {
            let manifest = manifest_path_of(&name.path);
            self.writers
                .mark_if_being_written(&name.path, &mut name.module, is_first);
            self.writers
                .mark_if_being_written(&manifest, &mut name.manifest, is_first);
        }

        Ok(names)
    }
}

/// Groups the directory's files by handler name. Also returns the files that belong to no handler.
fn list_directory(
    config: &HandlerRegistryConfig,
    was_webhook: WasWebhookPredicate<'_>,
) -> io::Result<(Vec<ScannedHandlerFiles>, Vec<IgnoredFile>)> {
    let dir = &config.dir;
    let mut files = BTreeMap::new();
    let mut pins = BTreeMap::new();
    let mut strays = Vec::new();

    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();

        if let Some(stem) = pins::stem(&name) {
            if let Some(pin) = pins::read(dir, stem) {
                pins.insert(stem.to_owned(), pin);
            }
            files.insert(stem.to_owned(), entry.path());
        } else if let Some(stem) = file_check::stem(&name) {
            files.insert(stem.to_owned(), entry.path());
        } else if file_check::stem(&name.to_ascii_lowercase()).is_some() {
            strays.push(strays::upper_case_extension(&entry.path()));
        }
    }

    let mut names = Vec::new();
    for (stem, file) in files {
        let pin = pins.remove(&stem);
        let mut modules = module_path::existing_files(&file, was_webhook);
        let (module, path) = match modules.next() {
            Some(first) => first,
            None if pin.is_some() => (
                PathState::Missing,
                module_path::resolve_from_files(dir, &stem),
            ),
            None => {
                strays.extend(strays::unpaired_manifest(&file));
                continue;
            }
        };

        let versions = config.versions.as_ref();
        let history = match versions {
            Some(versions) if pin.is_some() => versions.history(&stem).ok(),
            _ => None,
        };
        let served = history.iter().flat_map(|history| history.served());
        let served_before_pin = served.map(|entry| entry.version.clone()).collect();

        names.push(ScannedHandlerFiles {
            served_before_pin,
            other_format: modules.next().map(|(_, path)| path),
            manifest: PathState::at(&manifest_path_of(&path)),
            rolled_back: versions.and_then(|kept| kept.rolled_back(&stem).ok()),
            stem,
            path,
            module,
            pin,
        });
    }

    Ok((names, strays))
}
