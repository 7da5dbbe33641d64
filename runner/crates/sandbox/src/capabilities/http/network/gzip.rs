//! Decompresses a gzip body in small steps, so that a decompression bomb meets its limit early.

use std::io::{self, Write};

use bytes::{Buf, Bytes};
use flate2::write::GzDecoder;
use http::HeaderMap;
use http::header::{CONTENT_ENCODING, CONTENT_LENGTH};

/// What each member of a gzip stream begins with.
const GZIP_MAGIC_BYTE: u8 = 0x1f;

pub(super) struct GzipDecoder {
    decoder: GzDecoder<Vec<u8>>,
    /// The rest of the body is no gzip. Some servers add a line break or zeros, which other clients ignore too.
    has_trailing_garbage: bool,
    /// Received bytes that are not decompressed yet.
    input: Bytes,
    compressed_bytes: usize,
    decompressed_bytes: usize,
}

impl GzipDecoder {
    /// The decoder for a body in gzip. Removes the headers that describe the compressed body.
    pub(super) fn from_headers(headers: &mut HeaderMap) -> Option<Box<Self>> {
        let mut encodings = headers
            .get_all(CONTENT_ENCODING)
            .iter()
            .map(|value| value.as_bytes());
        let is_gzip = |name: &[u8]| {
            name.eq_ignore_ascii_case(b"gzip") || name.eq_ignore_ascii_case(b"x-gzip")
        };
        let is_only_gzip = encodings.next().is_some_and(is_gzip) && encodings.next().is_none();
        if !is_only_gzip {
            return None;
        }

        headers.remove(CONTENT_ENCODING);
        headers.remove(CONTENT_LENGTH);

        Some(Box::new(Self {
            decoder: GzDecoder::new(Vec::new()),
            has_trailing_garbage: false,
            input: Bytes::new(),
            compressed_bytes: 0,
            decompressed_bytes: 0,
        }))
    }

    /// Adds compressed bytes, after [`Self::next_chunk`] has used up the earlier ones.
    pub(super) fn feed(&mut self, compressed: Bytes) {
        self.compressed_bytes += compressed.len();
        self.input = compressed;
    }

    /// The next decompressed bytes, some 64 KiB at most; `None` if the decoder needs more input.
    pub(super) fn next_chunk(&mut self) -> io::Result<Option<Bytes>> {
        while !self.input.is_empty() && !self.has_trailing_garbage {
            let used = self.decoder.write(&self.input)?;
            self.input.advance(used);
            self.decoder.flush()?;
            if let Some(output) = self.take_output() {
                return Ok(Some(output));
            }

            // A body may have several members.
            if used == 0 {
                self.decoder.try_finish()?;
                match self.input[0] {
                    GZIP_MAGIC_BYTE => self.decoder = GzDecoder::new(Vec::new()),
                    _ => self.has_trailing_garbage = true,
                }
            }
        }
        Ok(None)
    }

    /// Checks that the body was complete, and returns its last bytes.
    pub(super) fn finish(&mut self) -> io::Result<Option<Bytes>> {
        if self.compressed_bytes > 0 {
            self.decoder.try_finish()?;
        }
        Ok(self.take_output())
    }

    /// The size that counts against the limit so far: compressed or decompressed, whichever is larger.
    pub(super) fn counted_bytes(&self) -> usize {
        self.compressed_bytes.max(self.decompressed_bytes)
    }

    fn take_output(&mut self) -> Option<Bytes> {
        let output = std::mem::take(self.decoder.get_mut());
        self.decompressed_bytes += output.len();
        (!output.is_empty()).then(|| output.into())
    }
}
