//! The state of a path, by its metadata: missing, unreadable, or a file with a fingerprint.

use std::fs::{self, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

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
        // Each scan probes for files that most modules don't have. In this order, that takes one system call.
        let mut metadata = fs::symlink_metadata(path);
        let is_link = metadata.as_ref().is_ok_and(Metadata::is_symlink);
        if is_link {
            metadata = fs::metadata(path);
        }

        match metadata {
            Ok(metadata) if metadata.is_file() => {
                Self::File(FileFingerprint::from_metadata(&metadata))
            }
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                Self::Unreadable(PathAccessError::Io(error.to_string()))
            }
            Err(_) if is_link => Self::Unreadable(PathAccessError::BrokenLink),
            Ok(_) | Err(_) => Self::Missing,
        }
    }
}
