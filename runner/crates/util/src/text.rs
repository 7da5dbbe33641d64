//! Decodes text files: in UTF-8, or in UTF-16 with a byte order mark, as PowerShell writes it.
//!
//! Settings, manifests, fixtures, pins, secrets and files of jobs are all read through [`Utf8TranscodingReader`]. A file in another
//! encoding is an error that names it. No message quotes the text, which may be a secret.

use std::io::{self, Read};
use std::ops::Range;

/// Bytes that are decoded at once.
const CHUNK_BYTES: usize = 8 << 10;
/// Bytes that show how a text is encoded.
const HEAD_BYTES: usize = 4;
/// The UTF-16 code units that begin a character of two units.
const HIGH_SURROGATES: Range<u16> = 0xd800..0xdc00;

/// A file is neither UTF-8 nor UTF-16. The message does not quote it.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct TextEncodingError(String);

hourhand_core::error_into_string!(TextEncodingError);

/// Reads text as UTF-8 without its byte order mark. Bytes that are not UTF-8 pass unchanged: see [`not_utf8_message`].
pub struct Utf8TranscodingReader<R> {
    input: R,
    encoding: Option<TextEncoding>,
    /// Bytes of the input that are not decoded yet.
    undecoded: Vec<u8>,
    /// Decoded text, and how much of it was read.
    decoded: Vec<u8>,
    consumed: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum TextEncoding {
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl<R: Read> Utf8TranscodingReader<R> {
    pub fn new(input: R) -> Self {
        Self {
            input,
            encoding: None,
            undecoded: Vec::new(),
            decoded: Vec::new(),
            consumed: 0,
        }
    }

    /// Reads the first bytes and detects the encoding.
    fn detect_encoding(&mut self) -> io::Result<TextEncoding> {
        while self.undecoded.len() < HEAD_BYTES {
            if read_some(&mut self.input, &mut self.undecoded)? == 0 {
                break;
            }
        }

        let (encoding, bom_bytes) = match self.undecoded[..] {
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
                return Err(invalid_data(
                    "expected UTF-8, got UTF-32: save the file as UTF-8",
                ));
            }
            // Not guessed: a secret may be any bytes.
            [_, 0, ..] | [0, _, ..] => {
                return Err(invalid_data(
                    "expected UTF-8, got UTF-16 without a byte order mark: save the file as UTF-8",
                ));
            }
            [0xef, 0xbb, 0xbf, ..] => (TextEncoding::Utf8, 3),
            [0xff, 0xfe, ..] => (TextEncoding::Utf16Le, 2),
            [0xfe, 0xff, ..] => (TextEncoding::Utf16Be, 2),
            _ => (TextEncoding::Utf8, 0),
        };

        self.undecoded.drain(..bom_bytes);
        if encoding == TextEncoding::Utf8 {
            self.decoded = std::mem::take(&mut self.undecoded);
        }
        self.encoding = Some(encoding);
        Ok(encoding)
    }

    /// Decodes the next bytes of UTF-16. Half a character waits for its other half.
    fn decode_utf16(&mut self, unit_from_bytes: fn([u8; 2]) -> u16) -> io::Result<()> {
        self.decoded.clear();
        self.consumed = 0;

        while self.decoded.is_empty() {
            let (pairs, _) = self.undecoded.as_chunks();
            let mut units: Vec<u16> = pairs.iter().copied().map(unit_from_bytes).collect();
            let ends_within_character = units
                .last()
                .is_some_and(|last| HIGH_SURROGATES.contains(last));
            if ends_within_character {
                units.pop();
            }

            if units.is_empty() {
                if read_some(&mut self.input, &mut self.undecoded)? > 0 {
                    continue;
                }
                if self.undecoded.is_empty() {
                    return Ok(());
                }
                return Err(invalid_data(
                    "expected UTF-16, got a file that ends within a character",
                ));
            }

            self.undecoded.drain(..units.len() * 2);
            let text = String::from_utf16(&units)
                .map_err(|_| invalid_data("expected UTF-16, got half a character"))?;
            self.decoded = text.into_bytes();
        }
        Ok(())
    }
}

impl<R: Read> Read for Utf8TranscodingReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => self.detect_encoding()?,
        };

        if self.consumed == self.decoded.len() {
            match encoding {
                TextEncoding::Utf8 => return self.input.read(buffer),
                TextEncoding::Utf16Le => self.decode_utf16(u16::from_le_bytes)?,
                TextEncoding::Utf16Be => self.decode_utf16(u16::from_be_bytes)?,
            }
        }

        let read = (&self.decoded[self.consumed..]).read(buffer)?;
        self.consumed += read;
        Ok(read)
    }
}

/// Appends one read to `bytes`, and retries if interrupted. Returns the number of bytes, which is 0 at the end.
fn read_some(mut input: impl Read, bytes: &mut Vec<u8>) -> io::Result<usize> {
    let before = bytes.len();
    bytes.resize(before + CHUNK_BYTES, 0);

    let read = loop {
        match input.read(&mut bytes[before..]) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            read => break read,
        }
    };

    bytes.truncate(before + *read.as_ref().unwrap_or(&0));
    read
}

fn invalid_data(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// The text of a whole file.
///
/// # Errors
/// The encoding, when it is neither UTF-8 nor UTF-16, and the first line that shows it.
pub fn decode_text(bytes: &[u8]) -> Result<String, TextEncodingError> {
    let mut text = Vec::with_capacity(bytes.len());
    Utf8TranscodingReader::new(bytes)
        .read_to_end(&mut text)
        .map_err(|error| TextEncodingError(error.to_string()))?;

    String::from_utf8(text).map_err(|error| {
        let bytes = error.as_bytes();
        let valid_prefix = &bytes[..error.utf8_error().valid_up_to()];
        let line = valid_prefix.iter().filter(|byte| **byte == b'\n').count() + 1;
        TextEncodingError(format!("line {line}: {}", not_utf8_message(bytes)))
    })
}

/// The message for bytes that are not UTF-8, with their likely encoding.
pub fn not_utf8_message(bytes: &[u8]) -> String {
    let got = match bytes {
        [0x1f, 0x8b, ..] => "a file compressed with gzip: decompress it first",
        [b'P', b'K', 3, 4, ..] => "a ZIP archive or a spreadsheet: save it as text in UTF-8",
        _ => "Windows-1252 or another older encoding: save the file as UTF-8",
    };
    format!("expected UTF-8, got {got}")
}

/// A hint for a syntax error, if the text has a character that is typically pasted from a web page, a chat or a word processor.
/// Such characters are fine in quotes and comments. Empty if there is none.
pub fn paste_hint(text: &str) -> &'static str {
    let hint_for = |c: char| match c {
        '`' => Some(": delete the code fence (```)"),
        '“' | '”' | '„' | '‘' | '’' => {
            Some(": write plain quotation marks (\") instead of curly ones")
        }
        '\u{200b}' | '\u{feff}' => Some(": delete the invisible character"),
        _ if !c.is_ascii() && c.is_whitespace() => {
            Some(": replace the no-break space with a plain one")
        }
        _ => None,
    };

    let unquoted = text.split('"').step_by(2).flat_map(str::chars);
    let mut before_comment = unquoted.take_while(|c| *c != '#');
    before_comment.find_map(hint_for).unwrap_or_default()
}

/// As [`paste_hint`], for the line that contains the byte at `offset`.
pub fn paste_hint_at(text: &str, offset: usize) -> &'static str {
    let before = &text.as_bytes()[..offset.min(text.len())];
    let line_start = match before.iter().rposition(|byte| *byte == b'\n') {
        Some(newline) => newline + 1,
        None => 0,
    };

    let line = text[line_start..].lines().next().unwrap_or_default();
    paste_hint(line)
}

#[cfg(test)]
mod tests {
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
            Utf8TranscodingReader::new(OneByteReader(&bytes))
                .read_to_string(&mut slowly)
                .expect("text");
            assert_eq!(slowly, TEXT, "{bytes:?}");
        }

        let long = "é😀".repeat(3 * CHUNK_BYTES);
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
    fn pasted_characters_get_a_hint_outside_of_quotes_and_comments() {
        for (text, part) in [
            ("```toml", "code fence"),
            ("lease = “5s”", "curly"),
            ("lease\u{a0}= \"5s\"", "no-break space"),
            ("{\"kind\":\u{200b}\"k\"}", "invisible"),
        ] {
            assert!(paste_hint(text).contains(part), "{text}");
        }
        assert_eq!(paste_hint("a = \"`“\u{a0}\" # don’t"), "");
        assert_eq!(paste_hint_at("``\na = \n``", 5), "");
        assert_ne!(paste_hint_at("a\n“é”\n", 5), "");
    }

    #[test]
    fn another_encoding_is_named_and_its_text_is_not_quoted() {
        let half = [&utf16("\u{feff}secret", u16::to_le_bytes)[..], &[0x3d]].concat();
        for (bytes, part) in [
            (
                &b"a = 1\nb = 'secr\xe9t'\n"[..],
                "line 2: expected UTF-8, got Windows-1252",
            ),
            (b"\x1f\x8b\x08\x00\xffsecret", "gzip"),
            (b"PK\x03\x04\xffsecret", "ZIP"),
            (b"\xff\xfe\0\0s\0\0\0", "UTF-32"),
            (
                &utf16("secret", u16::to_le_bytes),
                "UTF-16 without a byte order mark",
            ),
            (
                &utf16("secret", u16::to_be_bytes),
                "UTF-16 without a byte order mark",
            ),
            (&half, "ends within a character"),
            (b"\xff\xfe\x00\xdcs\0", "half a character"),
        ] {
            let message = decode_text(bytes).expect_err(part).to_string();
            assert!(
                message.contains(part) && !message.contains("secr"),
                "{message}"
            );
        }
    }
}
