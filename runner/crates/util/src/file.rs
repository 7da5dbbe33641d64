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
    if bytes.len() as u64 > bytes_max { too_large("more") } else { Ok(bytes) }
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
        assert_eq!(message(file.path()), "too large: expected at most 3 bytes, got 4");
        assert_eq!(message(Path::new("/dev/zero")), "too large: expected at most 3 bytes, got more");
    }
}
