//! Decodes text files: in UTF-8, or in UTF-16 with a byte order mark, as PowerShell writes it.
//!
//! Settings, manifests, fixtures, pins, secrets and files of jobs are all read through [`TextReader`]. A file in another
//! encoding is an error that names it. No message quotes the text, which may be a secret.

use std::io::{self, Read};
use std::ops::Range;

/// Bytes that are decoded at once.
const CHUNK_BYTES: usize = 8 << 10;
/// Bytes that show how a text is encoded.
const HEAD_BYTES: usize = 4;
/// The UTF-16 code units that begin a character of two units.
const HIGH_SURROGATES: Range<u16> = 0xd800..0xdc00;

/// Reads text as UTF-8 without its byte order mark. Bytes that are not UTF-8 pass unchanged: see [`not_utf8`].
pub struct TextReader<R> {
    input: R,
    encoding: Option<Encoding>,
    /// Bytes of the input that are not decoded yet.
    raw: Vec<u8>,
    /// Decoded text, and how much of it was read.
    text: Vec<u8>,
    used: usize,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Encoding {
    Utf8,
    Utf16Le,
    Utf16Be,
}

impl<R: Read> TextReader<R> {
    pub fn new(input: R) -> Self {
        Self {
            input,
            encoding: None,
            raw: Vec::new(),
            text: Vec::new(),
            used: 0,
        }
    }

    /// Reads the first bytes and detects the encoding.
    fn begin(&mut self) -> io::Result<Encoding> {
        while self.raw.len() < HEAD_BYTES {
            if read_some(&mut self.input, &mut self.raw)? == 0 {
                break;
            }
        }

        let (encoding, bom_bytes) = match self.raw[..] {
            [0xff, 0xfe, 0, 0, ..] | [0, 0, 0xfe, 0xff, ..] => {
                return Err(invalid(
                    "expected UTF-8, got UTF-32: save the file as UTF-8",
                ));
            }
            // Not guessed: a secret may be any bytes.
            [_, 0, ..] | [0, _, ..] => {
                return Err(invalid(
                    "expected UTF-8, got UTF-16 without a byte order mark: save the file as UTF-8",
                ));
            }
            [0xef, 0xbb, 0xbf, ..] => (Encoding::Utf8, 3),
            [0xff, 0xfe, ..] => (Encoding::Utf16Le, 2),
            [0xfe, 0xff, ..] => (Encoding::Utf16Be, 2),
            _ => (Encoding::Utf8, 0),
        };

        self.raw.drain(..bom_bytes);
        if encoding == Encoding::Utf8 {
            self.text = std::mem::take(&mut self.raw);
        }
        self.encoding = Some(encoding);
        Ok(encoding)
    }

    /// Decodes the next bytes of UTF-16. Half a character waits for its other half.
    fn decode(&mut self, unit_from_bytes: fn([u8; 2]) -> u16) -> io::Result<()> {
        self.text.clear();
        self.used = 0;

        while self.text.is_empty() {
            let mut units: Vec<u16> = self
                .raw
                .chunks_exact(2)
                .map(|pair| unit_from_bytes([pair[0], pair[1]]))
                .collect();
            let ends_within_character = units
                .last()
                .is_some_and(|last| HIGH_SURROGATES.contains(last));
            if ends_within_character {
                units.pop();
            }

            if units.is_empty() {
                if read_some(&mut self.input, &mut self.raw)? > 0 {
                    continue;
                }
                if self.raw.is_empty() {
                    return Ok(());
                }
                return Err(invalid(
                    "expected UTF-16, got a file that ends within a character",
                ));
            }

            self.raw.drain(..units.len() * 2);
            let text = String::from_utf16(&units)
                .map_err(|_| invalid("expected UTF-16, got half a character"))?;
            self.text = text.into_bytes();
        }
        Ok(())
    }
}

impl<R: Read> Read for TextReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let encoding = match self.encoding {
            Some(encoding) => encoding,
            None => self.begin()?,
        };

        if self.used == self.text.len() {
            match encoding {
                Encoding::Utf8 => return self.input.read(buffer),
                Encoding::Utf16Le => self.decode(u16::from_le_bytes)?,
                Encoding::Utf16Be => self.decode(u16::from_be_bytes)?,
            }
        }

        let read = (&self.text[self.used..]).read(buffer)?;
        self.used += read;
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

fn invalid(message: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

/// The text of a whole file.
///
/// # Errors
/// The encoding, when it is neither UTF-8 nor UTF-16, and the first line that shows it.
pub fn decoded(bytes: &[u8]) -> Result<String, String> {
    let mut text = Vec::with_capacity(bytes.len());
    TextReader::new(bytes)
        .read_to_end(&mut text)
        .map_err(|error| error.to_string())?;

    String::from_utf8(text).map_err(|error| {
        let bytes = error.as_bytes();
        let valid_prefix = &bytes[..error.utf8_error().valid_up_to()];
        let line = valid_prefix.iter().filter(|byte| **byte == b'\n').count() + 1;
        format!("line {line}: {}", not_utf8(bytes))
    })
}

/// The message for bytes that are not UTF-8, with their likely encoding.
pub fn not_utf8(bytes: &[u8]) -> String {
    let got = match bytes {
        [0x1f, 0x8b, ..] => "a file compressed with gzip: decompress it first",
        [b'P', b'K', 3, 4, ..] => "a ZIP archive or a spreadsheet: save it as text in UTF-8",
        _ => "Windows-1252 or another older encoding: save the file as UTF-8",
    };
    format!("expected UTF-8, got {got}")
}

/// A hint for a syntax error, if the text has a character that is typically pasted from a web page, a chat or a word processor.
/// Such characters are fine in quotes and comments. Empty if there is none.
pub fn pasted(text: &str) -> &'static str {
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

/// As [`pasted`], for the line that contains the byte at `offset`.
pub fn pasted_at(text: &str, offset: usize) -> &'static str {
    let before = &text.as_bytes()[..offset.min(text.len())];
    let line_start = match before.iter().rposition(|byte| *byte == b'\n') {
        Some(newline) => newline + 1,
        None => 0,
    };

    let line = text[line_start..].lines().next().unwrap_or_default();
    pasted(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &str = "a = 'Zoë 😀'\r\n";

    fn utf16(text: &str, bytes: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(bytes).collect()
    }

    /// Gives one byte a read, as the slowest pipe would.
    struct Slow<'a>(&'a [u8]);

    impl Read for Slow<'_> {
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
            assert_eq!(decoded(&bytes).as_deref(), Ok(TEXT), "{bytes:?}");
            let mut slowly = String::new();
            TextReader::new(Slow(&bytes))
                .read_to_string(&mut slowly)
                .expect("text");
            assert_eq!(slowly, TEXT, "{bytes:?}");
        }

        let long = "é😀".repeat(3 * CHUNK_BYTES);
        assert_eq!(
            decoded(&utf16(&format!("\u{feff}{long}"), u16::to_le_bytes)),
            Ok(long)
        );

        for short in ["", "a", "ab"] {
            assert_eq!(decoded(short.as_bytes()).as_deref(), Ok(short));
            let marked = utf16(&format!("\u{feff}{short}"), u16::to_le_bytes);
            assert_eq!(decoded(&marked).as_deref(), Ok(short));
        }
    }

    #[test]
    fn what_was_pasted_with_a_text_is_named_outside_of_quotes_and_comments() {
        for (text, part) in [
            ("```toml", "code fence"),
            ("lease = “5s”", "curly"),
            ("lease\u{a0}= \"5s\"", "no-break space"),
            ("{\"kind\":\u{200b}\"k\"}", "invisible"),
        ] {
            assert!(pasted(text).contains(part), "{text}");
        }
        assert_eq!(pasted("a = \"`“\u{a0}\" # don’t"), "");
        assert_eq!(pasted_at("``\na = \n``", 5), "");
        assert_ne!(pasted_at("a\n“é”\n", 5), "");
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
            let message = decoded(bytes).expect_err(part);
            assert!(
                message.contains(part) && !message.contains("secr"),
                "{message}"
            );
        }
    }
}
