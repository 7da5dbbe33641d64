//! Reads whole files up to a size. A pipe or a device has no size, and a file may grow, so the read itself is limited too.

use std::fs::File;
use std::io::{self, Read};
use std::path::Path;

/// The bytes of the file at `path`.
///
/// # Errors
/// As [`read_open`].
pub fn read(path: &Path, bytes_max: u64) -> io::Result<Vec<u8>> {
    read_open(&File::open(path)?, bytes_max)
}

/// The bytes of an open file.
///
/// # Errors
/// When it cannot be read, or [`io::ErrorKind::FileTooLarge`] when it has more than `bytes_max`.
pub fn read_open(file: &File, bytes_max: u64) -> io::Result<Vec<u8>> {
    let too_large = |got: &str| {
        let message = format!("too large: expected at most {bytes_max} bytes, got {got}");
        Err(io::Error::new(io::ErrorKind::FileTooLarge, message))
    };

    let size = file.metadata()?.len();
    if size > bytes_max {
        return too_large(&size.to_string());
    }

    let mut bytes = Vec::with_capacity(size as usize);
    file.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return too_large("more");
    }
    Ok(bytes)
}

/// Whether a process of this machine has the file open for writing. `None` if that can't be seen: it needs Linux, and a
/// file of this process's user.
pub fn is_open_for_writing(path: &Path) -> Option<bool> {
    #[cfg(target_os = "linux")]
    {
        use std::os::fd::AsRawFd;
        use std::os::unix::fs::OpenOptionsExt;
        const F_SETSIG: libc::c_int = 10;

        let file = File::options()
            .read(true)
            .custom_flags(libc::O_NONBLOCK)
            .open(path)
            .ok()?;

        // Linux refuses a read lease while there is a writer. The lease ends when `file` is dropped.
        // A writer that opens the file before then triggers a signal: SIGURG is ignored, while the
        // default signal would end this process.
        // SAFETY: the descriptor is open, and both calls take a number.
        let has_lease = unsafe {
            libc::fcntl(file.as_raw_fd(), F_SETSIG, libc::SIGURG) == 0
                && libc::fcntl(file.as_raw_fd(), libc::F_SETLEASE, libc::F_RDLCK) == 0
        };
        if has_lease {
            return Some(false);
        }
        if io::Error::last_os_error().raw_os_error() == Some(libc::EAGAIN) {
            return Some(true);
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_over_the_limit_is_refused_and_so_is_one_without_an_end() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, "four").unwrap();
        let message = |path: &Path| read(path, 3).unwrap_err().to_string();
        assert_eq!(read(file.path(), 4).unwrap(), b"four");
        assert_eq!(
            message(file.path()),
            "too large: expected at most 3 bytes, got 4"
        );
        assert_eq!(
            message(Path::new("/dev/zero")),
            "too large: expected at most 3 bytes, got more"
        );
    }
}
