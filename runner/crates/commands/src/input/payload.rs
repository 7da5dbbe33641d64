//! Reading a payload from an argument, a file or stdin, byte for byte.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use bytes::Bytes;
use hourhand_admin::operate::exit::ActionError;
use hourhand_core::job::PAYLOAD_BYTES_MAX;

/// Reads the payload from `PAYLOAD` (text, `@FILE` or `-`) or from `--payload-file`. Without either it is empty.
///
/// # Errors
/// When the source cannot be read, or holds more than a payload may have. The rest is not read.
pub fn read(payload: Option<&OsStr>, file: Option<&Path>) -> Result<Bytes, ActionError> {
    if let Some(path) = file {
        return read_file(path);
    }

    match payload.map(OsStrExt::as_bytes) {
        None => Ok(Bytes::new()),
        Some(b"-") => read_limited(io::stdin().lock(), "stdin"),
        Some([b'@', path @ ..]) if !path.is_empty() => {
            read_file(Path::new(OsStr::from_bytes(path)))
        }
        Some(text) => read_limited(text, "PAYLOAD"),
    }
}

fn read_file(path: &Path) -> Result<Bytes, ActionError> {
    let source_name = path.display().to_string();
    let unreadable = |error: io::Error| {
        ActionError::usage(format!(
            "cannot read the payload from {source_name}: {error}"
        ))
    };

    let file = File::open(path).map_err(unreadable)?;
    let metadata = file.metadata().map_err(unreadable)?;
    if metadata.is_dir() {
        return Err(unreadable(io::ErrorKind::IsADirectory.into()));
    }
    if metadata.is_file() && metadata.len() > PAYLOAD_BYTES_MAX as u64 {
        return Err(too_large_error(
            &source_name,
            &format!("{} bytes", metadata.len()),
        ));
    }

    read_limited(file, &source_name)
}

fn read_limited(source: impl Read, source_name: &str) -> Result<Bytes, ActionError> {
    let mut bytes = Vec::new();
    source
        .take(PAYLOAD_BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)
        .map_err(|error| {
            ActionError::usage(format!(
                "cannot read the payload from {source_name}: {error}"
            ))
        })?;

    if bytes.len() > PAYLOAD_BYTES_MAX {
        return Err(too_large_error(
            source_name,
            &format!("more than {PAYLOAD_BYTES_MAX} bytes"),
        ));
    }
    Ok(bytes.into())
}

fn too_large_error(source_name: &str, got: &str) -> ActionError {
    ActionError::usage(format!(
        "payload from {source_name}: expected at most {PAYLOAD_BYTES_MAX} bytes (1 MiB), got {got}"
    ))
}

#[cfg(test)]
mod tests {
    use hourhand_admin::operate::exit::ExitCode;

    use super::*;

    #[test]
    fn a_payload_is_read_byte_for_byte() {
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        let bytes = b" \xff\x00[]\r\n\n";
        std::fs::write(file.path(), bytes).expect("written");
        let at = format!("@{}", file.path().display());
        assert_eq!(&read(Some(OsStr::new(&at)), None).expect("read")[..], bytes);
        assert_eq!(&read(None, Some(file.path())).expect("read")[..], bytes);
        assert_eq!(
            &read(Some(OsStr::from_bytes(bytes)), None).expect("read")[..],
            bytes
        );
        assert_eq!(&read(Some(OsStr::new("@")), None).expect("read")[..], b"@");
        assert!(read(None, None).expect("read").is_empty());
    }

    #[test]
    fn a_byte_too_many_is_refused_without_reading_the_rest() {
        struct EndlessReader(usize);
        impl Read for EndlessReader {
            fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
                self.0 += buffer.len();
                assert!(self.0 <= 4 * PAYLOAD_BYTES_MAX, "reads on and on");
                Ok(buffer.len())
            }
        }
        assert_eq!(
            read_limited(EndlessReader(0), "x")
                .expect_err("endless")
                .code,
            ExitCode::Usage
        );
        assert!(read_limited(&vec![0; PAYLOAD_BYTES_MAX][..], "x").is_ok());
        let error = read(None, Some(Path::new("/dev/zero"))).expect_err("endless");
        assert!(error.message.contains("1 MiB"), "{error}");
        let file = tempfile::NamedTempFile::new().expect("a temporary file");
        file.as_file().set_len(64 << 20).expect("a sparse file");
        let error = read(None, Some(file.path())).expect_err("too large");
        assert!(error.message.contains("got 67108864 bytes"), "{error}");
    }

    #[test]
    fn a_read_error_names_the_path() {
        for path in ["/nowhere/at/all", "/"] {
            let error = read(None, Some(Path::new(path))).expect_err("unreadable");
            assert!(
                error.code == ExitCode::Usage && error.message.contains(path),
                "{error}"
            );
        }
    }
}
