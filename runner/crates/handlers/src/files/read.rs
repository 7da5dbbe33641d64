//! Reads files of the handlers directory. Anyone with write access could replace a file with a pipe or a device, so
//! files are opened non-blocking and must be regular.

use std::fs::{File, OpenOptions};
use std::io::{self, Read};
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;

use super::path_state::FileFingerprint;

/// Opens a regular file, links followed.
///
/// # Errors
/// When it cannot be opened, or is a directory, a pipe or a device.
pub(crate) fn open_regular_file(path: &Path) -> io::Result<File> {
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
pub(crate) fn whole_file(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    hourhand_util::file::read_open(&open_regular_file(path)?, bytes_max)
}

/// Reads the whole file; `None` unless it matches `scanned` both before and after the read.
pub(crate) fn if_unchanged(
    path: &Path,
    scanned: &FileFingerprint,
    is_same: impl Fn(&FileFingerprint, &FileFingerprint) -> bool,
) -> io::Result<Option<Vec<u8>>> {
    let mut file = open_regular_file(path)?;
    let matches_scan = |file: &File| {
        Ok::<_, io::Error>(is_same(
            &FileFingerprint::from_metadata(&file.metadata()?),
            scanned,
        ))
    };
    if !matches_scan(&file)? {
        return Ok(None);
    }

    let mut bytes = Vec::with_capacity(scanned.len as usize);
    (&mut file).take(scanned.len + 1).read_to_end(&mut bytes)?;

    let is_unchanged = matches_scan(&file)? && bytes.len() as u64 == scanned.len;
    Ok(is_unchanged.then_some(bytes))
}
