//! Reads and writes values in guest memory, in the layout of the canonical ABI. Every address, length, discriminant and
//! string is validated.

use std::ops::Range;

use wasmtime::{Error, Result};

/// The size of a pair of strings in a list, in bytes.
pub(super) const PAIR_BYTES: usize = 16;

/// A call or a result has more bytes than the host copies at once.
#[derive(Debug, thiserror::Error)]
#[error("too much data at once")]
pub(crate) struct TooMuchAtOnce;

/// A string or a list: its address, and the number of its elements.
#[derive(Debug, Clone, Copy)]
pub(super) struct Span {
    pub(super) at: u32,
    pub(super) length: u32,
}

/// The byte range of a value in `memory`, checked for alignment and bounds.
fn place(memory: &[u8], at: u32, align: u32, bytes: usize) -> Result<Range<usize>> {
    if !at.is_multiple_of(align) {
        return Err(Error::msg(format!("address {at} is not aligned to {align} bytes")));
    }
    match (at as usize).checked_add(bytes) {
        Some(end) if end <= memory.len() => Ok(at as usize..end),
        _ => Err(Error::msg(format!("{bytes} bytes at address {at} are out of bounds of memory"))),
    }
}

pub(super) fn write(memory: &mut [u8], at: u32, align: u32, bytes: &[u8]) -> Result<()> {
    let place = place(memory, at, align, bytes.len())?;
    memory[place].copy_from_slice(bytes);
    Ok(())
}

/// Checks that `case` is a valid discriminant for a variant with `cases` cases.
pub(super) fn checked_case(case: u32, cases: usize) -> Result<usize> {
    match case as usize {
        case if case < cases => Ok(case),
        _ => Err(Error::msg(format!("unexpected discriminant {case}: expected less than {cases}"))),
    }
}

/// Reads the fields of a value, one after the other.
pub(super) struct Reader<'a> {
    memory: &'a [u8],
    /// The fields that are not read yet.
    rest: Range<usize>,
    /// How many bytes may still be copied. A limit is needed because many strings may point to the same memory.
    bytes_left: usize,
}

impl<'a> Reader<'a> {
    pub(super) fn new(memory: &'a [u8], bytes_max: usize) -> Self {
        Self { memory, rest: 0..0, bytes_left: bytes_max }
    }

    /// Starts reading a value of `bytes` bytes at address `at`.
    pub(super) fn go_to(&mut self, at: u32, align: u32, bytes: usize) -> Result<()> {
        self.rest = place(self.memory, at, align, bytes)?;
        Ok(())
    }

    fn number<const N: usize>(&mut self) -> Result<[u8; N]> {
        let at = self.rest.start.next_multiple_of(N);
        self.rest.start = at + N;
        let found = self.memory.get(at..self.rest.end).and_then(<[u8]>::first_chunk);
        found.copied().ok_or_else(|| Error::msg("a field is outside of its value"))
    }

    fn u32(&mut self) -> Result<u32> {
        self.number().map(u32::from_le_bytes)
    }

    pub(super) fn u64(&mut self) -> Result<u64> {
        self.number().map(u64::from_le_bytes)
    }

    fn span(&mut self) -> Result<Span> {
        Ok(Span { at: self.u32()?, length: self.u32()? })
    }

    /// Reads the discriminant of a variant with this alignment. Its payload follows.
    pub(super) fn case(&mut self, cases: usize, align: usize) -> Result<usize> {
        self.rest.start = self.rest.start.next_multiple_of(align);
        let [case] = self.number()?;
        self.rest.start = self.rest.start.next_multiple_of(align);
        checked_case(case.into(), cases)
    }

    pub(super) fn option_u32(&mut self) -> Result<Option<u32>> {
        Ok((self.case(2, 4)? == 1).then_some(self.u32()?))
    }

    pub(super) fn option_u64(&mut self) -> Result<Option<u64>> {
        Ok((self.case(2, 8)? == 1).then_some(self.u64()?))
    }

    pub(super) fn option_text(&mut self) -> Result<Option<String>> {
        let span = (self.case(2, 4)? == 1).then_some(self.span()?);
        span.map(|span| self.text_at(span)).transpose()
    }

    pub(super) fn bytes(&mut self) -> Result<Vec<u8>> {
        self.span().and_then(|span| self.bytes_at(span))
    }

    pub(super) fn text(&mut self) -> Result<String> {
        self.span().and_then(|span| self.text_at(span))
    }

    pub(super) fn pairs(&mut self) -> Result<Vec<(String, String)>> {
        let Span { at, length } = self.span()?;
        let after = self.rest.clone();
        self.go_to(at, 4, (length as usize).saturating_mul(PAIR_BYTES))?;
        self.count((length as usize).saturating_mul(size_of::<(String, String)>()))?;
        let pairs = (0..length).map(|_| Ok((self.text()?, self.text()?))).collect();
        self.rest = after;
        pairs
    }

    pub(super) fn bytes_at(&mut self, span: Span) -> Result<Vec<u8>> {
        let place = place(self.memory, span.at, 1, span.length as usize)?;
        self.count(place.len())?;
        Ok(self.memory[place].to_vec())
    }

    pub(super) fn text_at(&mut self, span: Span) -> Result<String> {
        String::from_utf8(self.bytes_at(span)?).map_err(|error| error.utf8_error().into())
    }

    fn count(&mut self, bytes: usize) -> Result<()> {
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(TooMuchAtOnce)?;
        Ok(())
    }
}

/// Assembles a value from its fields.
pub(super) struct Writer(Vec<u8>);

impl Writer {
    pub(super) fn with_capacity(bytes: usize) -> Self {
        Self(Vec::with_capacity(bytes))
    }

    fn align(&mut self, to: usize) -> &mut Self {
        self.0.resize(self.0.len().next_multiple_of(to), 0);
        self
    }

    pub(super) fn u32(&mut self, number: u32) -> &mut Self {
        self.align(4).0.extend(number.to_le_bytes());
        self
    }

    pub(super) fn u64(&mut self, number: u64) -> &mut Self {
        self.align(8).0.extend(number.to_le_bytes());
        self
    }

    pub(super) fn span(&mut self, span: Span) -> &mut Self {
        self.u32(span.at).u32(span.length)
    }

    /// Writes the discriminant of a variant with this alignment. Its payload follows.
    pub(super) fn case(&mut self, case: u8, align: u32) -> &mut Self {
        self.align(align as usize).0.push(case);
        self.align(align as usize)
    }

    pub(super) fn bytes(&self) -> &[u8] {
        &self.0
    }
}
