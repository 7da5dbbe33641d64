//! The file and its companions `-wal` and `-shm`, as the file system sees them.
//!
//! Nothing here opens the file: closing a descriptor releases all locks that the process has on the file, including SQLite's.

use std::fs::{File, Permissions};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

/// The identity of a file: its device, its inode, and its creation time, because inodes are reused.
pub(crate) type FileId = (u64, u64, Option<SystemTime>);

/// The file that a path leads to.
pub(crate) fn file_of(path: &Path) -> Option<FileId> {
    std::fs::metadata(path)
        .ok()
        .map(|file| (file.dev(), file.ino(), file.created().ok()))
}

/// The paths of the file and its companions.
#[derive(Debug, Clone)]
pub(crate) struct Paths {
    file: PathBuf,
    /// The write-ahead log.
    pub(crate) log: PathBuf,
    /// The index of the log, which all programs on the file share in memory.
    index: PathBuf,
}

/// The files of these paths at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Files {
    pub(crate) file: Option<FileId>,
    pub(crate) log: Option<FileId>,
    pub(crate) index: Option<FileId>,
}

impl Paths {
    pub(crate) fn of(file: &Path) -> Self {
        Self {
            file: file.to_owned(),
            log: beside(file, "-wal"),
            index: beside(file, "-shm"),
        }
    }

    pub(crate) fn look(&self) -> Files {
        Files {
            file: file_of(&self.file),
            log: file_of(&self.log),
            index: file_of(&self.index),
        }
    }

    /// Whether all files of a store in use exist.
    pub(crate) fn are_whole(&self) -> bool {
        let Files { file, log, index } = self.look();
        file.is_some() && log.is_some() && index.is_some()
    }

    /// Whether the write-ahead log of `ours` was deleted while the file remains, and no new log has been written since.
    /// Then jobs that are only in the deleted log would be lost without a checkpoint.
    pub(crate) fn miss_the_log(&self, ours: &Files) -> bool {
        let now = self.look();
        now.file == ours.file && now.log != ours.log && bytes_of(&self.log) == 0
    }
}

/// Lets a new, empty file follow the permissions of its directory. If root created the file, the directory's owner
/// becomes its owner. If the directory is setgid and group-writable (mode 2770), the group may write the file.
pub(crate) fn share(new: &Path) -> io::Result<()> {
    const GROUP_SHARES: u32 = 0o2020;
    let directory = new.parent().unwrap_or(Path::new("/")).metadata()?;
    // `O_PATH` does not really open the file, so it affects no locks. `O_NOFOLLOW` guards against another user's symlink.
    let file = File::options()
        .read(true)
        .custom_flags(libc::O_PATH | libc::O_NOFOLLOW)
        .open(new)?;
    let metadata = file.metadata()?;
    let is_ours = metadata.is_file() && metadata.nlink() == 1 && metadata.len() == 0;
    let path = format!("/proc/self/fd/{}", file.as_raw_fd());
    if is_ours && directory.mode() & GROUP_SHARES == GROUP_SHARES {
        std::fs::set_permissions(&path, Permissions::from_mode(0o660))?;
    }
    if is_ours && metadata.uid() == 0 && directory.uid() != 0 {
        chown(&path, Some(directory.uid()), None)?;
    }
    Ok(())
}

/// An error message if `new` must not be created, because its name with trailing white space already exists. Early
/// versions treated a newline at the end of a setting as part of the name.
pub(crate) fn has_longer_name(new: &Path) -> Option<String> {
    let name = new.file_name()?.as_encoded_bytes();
    let directory = new
        .parent()
        .filter(|directory| !directory.as_os_str().is_empty());
    let longer = std::fs::read_dir(directory.unwrap_or(Path::new(".")))
        .ok()?
        .flatten()
        .find(|entry| {
            let entry = entry.file_name();
            let rest = entry
                .as_encoded_bytes()
                .strip_prefix(name)
                .unwrap_or_default();
            !rest.is_empty() && rest.trim_ascii().is_empty()
        })?;
    Some(format!(
        "{} does not exist, but {:?} does, with white space at the end of its name, which settings no longer have: stop \
         the programs that use it, and rename it, with its companions (-wal, -shm)",
        new.display(),
        longer.path()
    ))
}

/// The size of a file in bytes; 0 if it does not exist.
pub(crate) fn bytes_of(path: &Path) -> u64 {
    std::fs::metadata(path).map_or(0, |file| file.len())
}

/// A companion of the file. SQLite puts it beside the target of a symbolic link.
pub(crate) fn beside(path: &Path, suffix: &str) -> PathBuf {
    let mut name = std::fs::canonicalize(path)
        .unwrap_or_else(|_| path.to_owned())
        .into_os_string();
    name.push(suffix);
    PathBuf::from(name)
}

/// A path that is the same from every working directory. The file need not exist.
pub(crate) fn settled(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let folder = path
        .parent()
        .and_then(|folder| std::fs::canonicalize(folder).ok());
    match (folder, path.file_name()) {
        (Some(folder), Some(name)) => folder.join(name),
        _ => path,
    }
}
