//! The ways to read a text: as it is, and with its escapes decoded, as JSON, string literals and URLs have them.

use std::borrow::Cow;
use std::iter::successors;

/// How deep JSON may be nested in strings of JSON.
const LAYERS_MAX: usize = 3;
/// The length of one UTF-16 escape, such as `\u0022`.
const UTF16_ESCAPE_BYTES: usize = 6;

/// A text with some of its escapes decoded.
pub(super) struct UnescapedText<'a> {
    pub(super) bytes: Cow<'a, [u8]>,
    /// The position in the original of each byte, and of the end. Empty if nothing was decoded.
    original_offsets: Vec<usize>,
}

/// `text` itself and all its decodings. A text without escapes is not copied.
pub(super) fn decodings(text: &[u8]) -> impl Iterator<Item = UnescapedText<'_>> {
    let plain = UnescapedText {
        bytes: Cow::Borrowed(text),
        original_offsets: Vec::new(),
    };
    let layers = successors(Some(plain), |layer| {
        layer.decoded(b'\\', decode_backslash_escape)
    });
    layers
        .take(1 + LAYERS_MAX)
        .flat_map(|layer| [layer.decoded(b'%', decode_hex_byte), Some(layer)])
        .flatten()
}

/// Decodes the escape at the start of a text, without its first byte. Adds its bytes to the list, and returns its length.
type EscapeDecoder = fn(&[u8], &mut Vec<u8>) -> Option<usize>;

impl UnescapedText<'_> {
    /// Maps an offset in the decoded text to the original.
    pub(super) fn original_offset(&self, offset: usize) -> usize {
        self.original_offsets.get(offset).copied().unwrap_or(offset)
    }

    /// Decodes the escapes that begin with `sign`; `None` if the text has none.
    fn decoded(&self, sign: u8, decode: EscapeDecoder) -> Option<Self> {
        let text = &*self.bytes;
        if !text.contains(&sign) {
            return None;
        }

        let mut bytes = Vec::with_capacity(text.len());
        let mut original_offsets = Vec::with_capacity(text.len() + 1);
        let mut offset = 0;
        while offset < text.len() {
            let escape_length = if text[offset] == sign {
                decode(&text[offset + 1..], &mut bytes)
            } else {
                None
            };
            if escape_length.is_none() {
                bytes.push(text[offset]);
            }
            original_offsets.resize(bytes.len(), self.original_offset(offset));
            offset += 1 + escape_length.unwrap_or(0);
        }
        original_offsets.push(self.original_offset(offset));

        (bytes.len() < text.len()).then_some(Self {
            bytes: Cow::Owned(bytes),
            original_offsets,
        })
    }
}

fn decode_hex_byte(text: &[u8], bytes: &mut Vec<u8>) -> Option<usize> {
    bytes.push(parse_hex(text.get(..2)?)? as u8);
    Some(2)
}

fn decode_backslash_escape(text: &[u8], bytes: &mut Vec<u8>) -> Option<usize> {
    let (character, length) = match text {
        [b'x', rest @ ..] => return Some(1 + decode_hex_byte(rest, bytes)?),
        [b'u', b'{', rest @ ..] => {
            let digits = rest.iter().take(7).position(|byte| *byte == b'}')?;
            (char::from_u32(parse_hex(&rest[..digits])?)?, 3 + digits)
        }
        [b'u', rest @ ..] => {
            // A character may be a surrogate pair of two escapes.
            let second = rest
                .get(4..10)
                .and_then(|next| parse_hex(next.strip_prefix(b"\\u")?));
            let units = [parse_hex(rest.get(..4)?)?]
                .into_iter()
                .chain(second)
                .map(|unit| unit as u16);
            let character = char::decode_utf16(units).next()?.ok()?;
            (character, UTF16_ESCAPE_BYTES * character.len_utf16() - 1)
        }
        [b'n', ..] => ('\n', 1),
        [b'r', ..] => ('\r', 1),
        [b't', ..] => ('\t', 1),
        [same @ (b'"' | b'\'' | b'/' | b'\\'), ..] => (char::from(*same), 1),
        _ => return None,
    };

    bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
    Some(length)
}

fn parse_hex(digits: &[u8]) -> Option<u32> {
    digits.iter().try_fold(0, |sum, digit| {
        Some(sum * 16 + char::from(*digit).to_digit(16)?)
    })
}
