//! Reads files of the handlers directory. Anyone with write access could replace a file with a pipe or a device, so
//! files are opened non-blocking and must be regular.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::scan::FileId;

/// Opens a regular file, links followed.
///
/// # Errors
/// When it cannot be opened, or is a directory, a pipe or a device.
pub(crate) fn open(path: &Path) -> io::Result<File> {
    let file = OpenOptions::new()
        .read(true)
        .custom_flags(libc::O_NONBLOCK | libc::O_CLOEXEC)
        .open(path)?;
    if file.metadata()?.is_file() {
        return Ok(file);
    }

    Err(io::Error::new(
        io::ErrorKind::InvalidInput,
        "expected a regular file, got a directory, pipe or device",
    ))
}

/// The whole file, if it has at most `bytes_max`.
pub(crate) fn whole(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    hourhand_util::file::read_open(&open(path)?, bytes_max)
}

/// Reads the whole file; `None` unless it matches `scanned` both before and after the read.
pub(crate) fn unchanged(
    path: &Path,
    scanned: &FileId,
    is_same: impl Fn(&FileId, &FileId) -> bool,
) -> io::Result<Option<Vec<u8>>> {
    let mut file = open(path)?;
    let matches_scan =
        |file: &File| Ok::<_, io::Error>(is_same(&FileId::of(&file.metadata()?), scanned));
    if !matches_scan(&file)? {
        return Ok(None);
    }

    let mut bytes = Vec::with_capacity(scanned.len as usize);
    (&mut file).take(scanned.len + 1).read_to_end(&mut bytes)?;

    let is_unchanged = matches_scan(&file)? && bytes.len() as u64 == scanned.len;
    Ok(is_unchanged.then_some(bytes))
}
