//! The file and its companions `-wal` and `-shm`, as the file system sees them.
//!
//! Nothing here opens the file: closing a descriptor releases all locks that the process has on the file, including SQLite's.

use std::ffi::CString;
use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The identity of a file, whatever its path.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct FileId {
    device: u64,
    inode: u64,
    /// Distinguishes files that reuse an inode.
    created: Option<SystemTime>,
}

/// The identity of the file that a path leads to.
fn file_id(path: &Path) -> Option<FileId> {
    let metadata = std::fs::metadata(path).ok()?;
    Some(FileId {
        device: metadata.dev(),
        inode: metadata.ino(),
        created: metadata.created().ok(),
    })
}

/// The paths of the file and its companions.
#[derive(Debug, Clone)]
pub(crate) struct DatabasePaths {
    file: PathBuf,
    /// The write-ahead log.
    pub(crate) wal: PathBuf,
    /// The index of the log, which all programs on the file share in memory.
    shm: PathBuf,
}

/// The identities of the file and its companions at one moment. `None` for a missing file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct DatabaseFileIds {
    pub(crate) file: Option<FileId>,
    pub(crate) wal: Option<FileId>,
    pub(crate) shm: Option<FileId>,
}

impl DatabasePaths {
    pub(crate) fn new(file: &Path) -> Self {
        Self {
            file: file.to_owned(),
            wal: companion_path(file, "-wal"),
            shm: companion_path(file, "-shm"),
        }
    }

    pub(crate) fn current_ids(&self) -> DatabaseFileIds {
        DatabaseFileIds {
            file: file_id(&self.file),
            wal: file_id(&self.wal),
            shm: file_id(&self.shm),
        }
    }

    /// Whether all files of a store in use exist.
    pub(crate) fn all_exist(&self) -> bool {
        let ids = self.current_ids();
        ids.file.is_some() && ids.wal.is_some() && ids.shm.is_some()
    }

    /// Whether the write-ahead log of `ours` was deleted while the file remains, and no new log has been written since.
    /// Then jobs that are only in the deleted log would be lost without a checkpoint.
    pub(crate) fn was_wal_deleted(&self, ours: &DatabaseFileIds) -> bool {
        let on_disk = self.current_ids();
        on_disk.file == ours.file && on_disk.wal != ours.wal && file_size(&self.wal) == 0
    }
}

/// Lets a new, empty file follow the permissions of its directory. If root created the file, the directory's owner
/// becomes its owner. If the directory is setgid and group-writable (mode 2770), the group may write the file.
pub(crate) fn inherit_directory_permissions(new: &Path) -> io::Result<()> {
    const SETGID_AND_GROUP_WRITE: u32 = 0o2020;

    let directory = new.parent().unwrap_or(Path::new("/")).metadata()?;
    // `O_PATH` does not really open the file, so it affects no locks. `O_NOFOLLOW` guards against another user's symlink.
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_PATH | libc::O_NOFOLLOW)
        .open(new)?;
    let metadata = file.metadata()?;
    let is_our_new_file = metadata.is_file() && metadata.nlink() == 1 && metadata.len() == 0;
    if !is_our_new_file {
        return Ok(());
    }

    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    if directory.mode() & SETGID_AND_GROUP_WRITE == SETGID_AND_GROUP_WRITE {
        std::fs::set_permissions(&path, Permissions::from_mode(0o660))?;
    }
    if metadata.uid() == 0 && directory.uid() != 0 {
        chown(&path, Some(directory.uid()), None)?;
    }
    Ok(())
}

/// An error message if `new` must not be created, because its name with trailing white space already exists. Early
/// versions treated a newline at the end of a setting as part of the name.
pub(crate) fn trailing_whitespace_conflict(new: &Path) -> Option<String> {
    let name = new.file_name()?.as_encoded_bytes();
    let directory = explicit_parent(new).unwrap_or(Path::new("."));

    let mut entries = std::fs::read_dir(directory).ok()?.flatten();
    let longer = entries.find(|entry| {
        let entry_name = entry.file_name();
        let suffix = entry_name.as_encoded_bytes().strip_prefix(name);
        suffix.is_some_and(|suffix| !suffix.is_empty() && suffix.trim_ascii().is_empty())
    })?;

    Some(format!(
        "{} does not exist, but {:?} does, with white space at the end of its name, which settings no longer have: stop \
         the programs that use it, and rename it, with its companions (-wal, -shm)",
        new.display(),
        longer.path()
    ))
}

/// The directory that a path names; `None` for a bare file name.
pub(crate) fn explicit_parent(path: &Path) -> Option<&Path> {
    path.parent()
        .filter(|directory| !directory.as_os_str().is_empty())
}

/// The size of a file in bytes; 0 if it does not exist.
pub(crate) fn file_size(path: &Path) -> u64 {
    std::fs::metadata(path).map_or(0, |file| file.len())
}

/// Updates the write-ahead log's timestamp to notify subscribers of a new signal. If that fails,
/// they find the signal at their next poll.
pub(crate) fn touch_wal(wal: &Path) {
    let Ok(path) = CString::new(wal.as_os_str().as_bytes()) else {
        return;
    };
    // SAFETY: the path outlives the call, and a null pointer for the times is allowed: it means now.
    unsafe { libc::utimensat(libc::AT_FDCWD, path.as_ptr(), std::ptr::null(), 0) };
}

/// A companion of the file. SQLite puts it beside the target of a symbolic link.
pub(crate) fn companion_path(path: &Path, suffix: &str) -> PathBuf {
    let mut name = std::fs::canonicalize(path)
        .unwrap_or_else(|_| path.to_owned())
        .into_os_string();
    name.push(suffix);
    PathBuf::from(name)
}

/// A path that is the same from every working directory. The file need not exist.
pub(crate) fn absolute_path(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let directory = path
        .parent()
        .and_then(|directory| std::fs::canonicalize(directory).ok());
    match (directory, path.file_name()) {
        (Some(directory), Some(name)) => directory.join(name),
        _ => path,
    }
}
