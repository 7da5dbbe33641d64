//! Decodes text files: in UTF-8, or in UTF-16 with a byte order mark, as PowerShell writes it.

use std::io::Read;

use encoding_rs_io::{DecodeReaderBytes, DecodeReaderBytesBuilder};

/// Reads a stream as UTF-8. See [`utf8_reader`].
pub type Utf8Reader<R> = DecodeReaderBytes<R, Vec<u8>>;

/// A file is not text. The message does not quote it, because it may be a secret.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TextEncodingError {
    /// This line, counted from 1, has bytes that are no character.
    #[error("line {0}: {NOT_UTF8}")]
    Invalid(usize),
    /// UTF-16 without its mark has such bytes, and so has a file that was extended before it was filled.
    #[error(
        "expected UTF-8, got zero bytes: save it as plain text in UTF-8, unless it is still being copied"
    )]
    ZeroBytes,
}

hourhand_core::error_into_string!(TextEncodingError);

/// The message for bytes that are not text.
pub const NOT_UTF8: &str = "expected UTF-8, got other bytes: save it as plain text in UTF-8";

/// Converts UTF-16, in which half a character becomes U+FFFD, and drops a byte order mark.
/// Other bytes pass unchanged, so the caller must check that they are UTF-8.
pub fn utf8_reader<R: Read>(input: R) -> Utf8Reader<R> {
    DecodeReaderBytesBuilder::new()
        .utf8_passthru(true)
        .strip_bom(true)
        .build(input)
}

/// The text of a whole file. No character is replaced.
///
/// # Errors
/// When it has invalid bytes, or a zero byte.
pub fn decode_text(bytes: &[u8]) -> Result<String, TextEncodingError> {
    let (text, _, is_malformed) = encoding_rs::UTF_8.decode(bytes);
    if is_malformed {
        let valid = text
            .split(char::REPLACEMENT_CHARACTER)
            .next()
            .unwrap_or_default();
        return Err(TextEncodingError::Invalid(valid.matches('\n').count() + 1));
    }
    if text.contains('\0') {
        return Err(TextEncodingError::ZeroBytes);
    }
    Ok(text.into_owned())
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::TextEncodingError::{Invalid, ZeroBytes};
    use super::*;

    const TEXT: &str = "a = 'Zoë 😀'\r\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    /// Gives one byte a read, as the slowest pipe would.
    struct OneByteReader<'a>(&'a [u8]);

    impl Read for OneByteReader<'_> {
        fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
            self.0.read(&mut buffer[..1])
        }
    }

    #[test]
    fn text_is_the_same_in_every_unicode_encoding() {
        let marked = format!("\u{feff}{TEXT}");
        for bytes in [
            TEXT.as_bytes().to_vec(),
            marked.clone().into_bytes(),
            utf16(&marked, u16::to_le_bytes),
            utf16(&marked, u16::to_be_bytes),
        ] {
            assert_eq!(decode_text(&bytes).as_deref(), Ok(TEXT), "{bytes:?}");
            let mut slowly = String::new();
            utf8_reader(OneByteReader(&bytes))
                .read_to_string(&mut slowly)
                .expect("text");
            assert_eq!(slowly, TEXT, "{bytes:?}");
        }

        let long = "é😀".repeat(20_000);
        assert_eq!(
            decode_text(&utf16(&format!("\u{feff}{long}"), u16::to_le_bytes)),
            Ok(long)
        );

        for short in ["", "a", "ab"] {
            assert_eq!(decode_text(short.as_bytes()).as_deref(), Ok(short));
            let marked = utf16(&format!("\u{feff}{short}"), u16::to_le_bytes);
            assert_eq!(decode_text(&marked).as_deref(), Ok(short));
        }
    }

    #[test]
    fn other_bytes_are_refused_with_their_line() {
        let cut_short = [&utf16("\u{feff}a\nb", u16::to_le_bytes)[..], &[0x3d]].concat();
        for (bytes, error) in [
            (&b"a = 1\nb = 'secr\xe9t'\n"[..], Invalid(2)),
            (b"\x1f\x8b\x08\x00\xffsecret", Invalid(1)),
            (&cut_short, Invalid(2)),
            (b"\xff\xfe\x00\xdcs\0", Invalid(1)),
            (b"\xff\xfe\0\0s\0\0\0", ZeroBytes),
            (&utf16("secret", u16::to_le_bytes), ZeroBytes),
            (&utf16("secret", u16::to_be_bytes), ZeroBytes),
        ] {
            assert_eq!(decode_text(bytes), Err(error), "{bytes:?}");
        }
    }
}
