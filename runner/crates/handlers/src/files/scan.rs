//! One scan of the handlers directory. It reads names, the metadata of modules and manifests, pins, and manifests
//! without a module, which may be webhooks. It reads no other contents, and looks at no other files.

use std::collections::BTreeMap;
use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use super::module_path::{self, WasWebhook};
use super::writers::Writers;
use crate::directory::file_check;
use crate::versions::candidate::manifest_of;
use crate::versions::pins::{self, Pin};

/// A fingerprint of a file's metadata. It changes whenever the file changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileId {
    device: u64,
    inode: u64,
    pub(crate) len: u64,
    modified_ns: i128,
    /// The ctime. Programs can't set it, so it reveals a change that kept the length and restored the modification time.
    changed_ns: i128,
}

impl FileId {
    pub(crate) fn of(metadata: &Metadata) -> Self {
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
    pub(crate) fn same_length(&self, other: &Self) -> bool {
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
    pub(crate) fn untouched_ms(&self) -> Option<u64> {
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
    File(FileId),
    /// Its metadata cannot be read, for this reason. That is not the same as no file.
    Unreadable(String),
}

impl PathState {
    pub(crate) fn at(path: &Path) -> Self {
        let error = match fs::metadata(path) {
            Ok(metadata) if metadata.is_file() => return Self::File(FileId::of(&metadata)),
            Ok(_) => return Self::Missing,
            Err(error) => error,
        };
        if error.kind() != io::ErrorKind::NotFound {
            return Self::Unreadable(error.to_string());
        }
        match fs::symlink_metadata(path) {
            Ok(_) => Self::Unreadable("it is a link to a missing file".to_owned()),
            Err(_) => Self::Missing,
        }
    }
}

/// One entry of the directory, as a scan saw it.
#[derive(Debug, Clone)]
pub(crate) struct ScannedName {
    /// The path of the module file, links not resolved.
    pub(crate) path: PathBuf,
    /// The name without the extension.
    pub(crate) stem: String,
    /// The module file; missing where there is only a pin.
    pub(crate) module: PathState,
    /// Another module file of this name, in the other format.
    pub(crate) ignored: Option<PathBuf>,
    /// The manifest file.
    pub(crate) manifest: PathState,
    pub(crate) pin: Option<Pin>,
}

/// What the scans of one directory remember.
#[derive(Debug, Default)]
pub(crate) struct Scanner {
    pub(crate) writers: Arc<Writers>,
    /// The files of the last scan that are ignored for the case of their extension. `None` before the first scan.
    in_upper_case: Mutex<Option<Vec<PathBuf>>>,
}

impl Scanner {
    /// Lists all entries of the directory that have a module file or a pin.
    pub(crate) fn scan(
        &self,
        dir: &Path,
        was_webhook: WasWebhook<'_>,
    ) -> io::Result<Vec<ScannedName>> {
        let mut in_upper_case = Vec::new();
        let mut names = scan(dir, was_webhook, &mut in_upper_case)?;
        let before = self.in_upper_case.lock().replace(in_upper_case.clone());
        for path in in_upper_case
            .iter()
            .filter(|path| before.as_ref().is_none_or(|known| !known.contains(path)))
        {
            tracing::warn!(file = %path.display(), "file ignored: write its extension in lower case");
        }
        for name in &mut names {
            self.writers
                .check(&name.path, &mut name.module, before.is_none());
            self.writers.check(
                &manifest_of(&name.path),
                &mut name.manifest,
                before.is_none(),
            );
        }
        Ok(names)
    }
}

fn scan(
    dir: &Path,
    was_webhook: WasWebhook<'_>,
    in_upper_case: &mut Vec<PathBuf>,
) -> io::Result<Vec<ScannedName>> {
    let (mut files, mut pins) = (BTreeMap::new(), BTreeMap::new());
    for entry in fs::read_dir(dir)? {
        let entry = entry?;
        let name = entry.file_name();
        let name = name.to_string_lossy();
        pins.extend(
            pins::stem(&name).and_then(|stem| Some((stem.to_owned(), pins::read(dir, stem)?))),
        );
        let stem = file_check::stem(&name).or_else(|| pins::stem(&name));
        if stem.is_none() && file_check::stem(&name.to_ascii_lowercase()).is_some() {
            in_upper_case.push(entry.path());
        }
        files.extend(stem.map(|stem| (stem.to_owned(), entry.path())));
    }
    let scanned = |(stem, file): (String, PathBuf)| {
        let pin = pins.remove(&stem);
        let mut modules = module_path::all(&file, was_webhook);
        let only_pinned = || {
            pin.as_ref()
                .map(|_| (PathState::Missing, module_path::of(dir, &stem)))
        };
        let (module, path) = modules.next().or_else(only_pinned)?;
        let ignored = modules.next().map(|(_, path)| path);
        let manifest = PathState::at(&manifest_of(&path));
        Some(ScannedName {
            stem,
            path,
            module,
            ignored,
            manifest,
            pin,
        })
    };
    Ok(files.into_iter().filter_map(scanned).collect())
}
