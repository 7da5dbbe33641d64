//! Reads and writes values in the layout of the canonical ABI. Every address, length and case is checked.
//!
//! `types.rs` says which parts each Rust type has.

use std::borrow::Cow;
use std::ops::Range;

use wasmtime::{Error, Result, Val};

use super::types::{FromGuest, ToGuest};

/// A call or a result has more bytes than the host copies at once.
#[derive(Debug, thiserror::Error)]
#[error("too much data at once")]
pub(crate) struct TooMuchAtOnce;

/// The space that a value of a type takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Bytes in memory.
    pub(super) size: usize,
    pub(super) align: usize,
    /// Core arguments, if it is not passed in memory.
    pub(super) flat: usize,
}

impl Layout {
    /// A text or a list: an address and a length.
    pub(super) const LIST: Self = Self {
        size: 8,
        align: 4,
        flat: 2,
    };

    pub(super) const fn number(bytes: usize) -> Self {
        Self {
            size: bytes,
            align: bytes,
            flat: 1,
        }
    }

    /// The fields, one after the other.
    pub(crate) const fn record(mut fields: &[Self]) -> Self {
        let mut all = Self {
            size: 0,
            align: 1,
            flat: 0,
        };
        while let [field, rest @ ..] = fields {
            all.size = all.size.next_multiple_of(field.align) + field.size;
            all.align = larger(all.align, field.align);
            all.flat += field.flat;
            fields = rest;
        }
        Self {
            size: all.size.next_multiple_of(all.align),
            ..all
        }
    }

    /// One byte for the case, and room for any of the payloads.
    pub(crate) const fn variant(mut payloads: &[Self]) -> Self {
        let mut any = Self::record(&[]);
        while let [payload, rest @ ..] = payloads {
            any.size = larger(any.size, payload.size);
            any.align = larger(any.align, payload.align);
            any.flat = larger(any.flat, payload.flat);
            payloads = rest;
        }
        Self::record(&[Self::number(1), any])
    }

    /// The layout of the field that this function selects.
    pub(crate) const fn of_field<R, T: ToGuest>(_select: fn(&R) -> &T) -> Self {
        T::LAYOUT
    }

    /// The layout of the payload of the case that this function builds.
    pub(crate) const fn of_payload<V, T: ToGuest>(_build: fn(T) -> V) -> Self {
        T::LAYOUT
    }
}

const fn larger(a: usize, b: usize) -> usize {
    if a > b { a } else { b }
}

/// The place of a value in `memory`.
fn place(memory: &[u8], at: u32, align: usize, bytes: usize) -> Result<Range<usize>> {
    let at = at as usize;
    if !at.is_multiple_of(align) {
        return Err(Error::msg(format!(
            "address {at} is not aligned to {align} bytes"
        )));
    }
    match at.checked_add(bytes) {
        Some(end) if end <= memory.len() => Ok(at..end),
        _ => Err(Error::msg(format!(
            "{bytes} bytes at address {at} are out of bounds of memory"
        ))),
    }
}

/// Reads the parts of a value, one after the other.
pub(crate) struct Reader<'a> {
    memory: &'a [u8],
    /// The core arguments of a call, while the value is read from them and not from memory.
    flat: Option<&'a [Val]>,
    /// The index of the next argument, or the next address.
    next: usize,
    /// How many bytes may still be copied. Many texts may be the same piece of memory.
    bytes_left: usize,
}

/// Reads one case of a variant.
type ReadCase<T> = fn(&mut Reader<'_>) -> Result<T>;

impl<'a> Reader<'a> {
    pub(super) fn new(memory: &'a [u8], bytes_max: usize) -> Self {
        Self {
            memory,
            flat: None,
            next: 0,
            bytes_left: bytes_max,
        }
    }

    /// Reads a value from core arguments.
    pub(super) fn value_in<T: FromGuest>(self, arguments: &'a [Val]) -> Result<T> {
        T::read(&mut Self {
            flat: Some(arguments),
            ..self
        })
    }

    /// Reads the value at an address.
    pub(super) fn value_at<T: FromGuest>(self, at: u32) -> Result<T> {
        let next = place(self.memory, at, T::LAYOUT.align, T::LAYOUT.size)?.start;
        T::read(&mut Self { next, ..self })
    }

    /// The bits of a number of this size. A core argument may have more bits, which the caller drops.
    pub(super) fn number(&mut self, bytes: usize) -> Result<u64> {
        let outside = || Error::msg("a field is outside of its value");
        let at = self.align(bytes);
        let Some(arguments) = self.flat else {
            self.next = at + bytes;
            let mut bits = [0; 8];
            bits[..bytes].copy_from_slice(self.memory.get(at..self.next).ok_or_else(outside)?);
            return Ok(u64::from_le_bytes(bits));
        };
        self.next = at + 1;
        match arguments.get(at) {
            Some(Val::I32(number)) => Ok(number.cast_unsigned().into()),
            Some(Val::I64(number)) => Ok(number.cast_unsigned()),
            Some(Val::F32(bits)) => Ok((*bits).into()),
            Some(Val::F64(bits)) => Ok(*bits),
            _ => Err(outside()),
        }
    }

    pub(crate) fn record<T>(
        &mut self,
        layout: Layout,
        fields: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let start = self.align(layout.align);
        let record = fields(self)?;
        self.next = start
            + if self.flat.is_some() {
                layout.flat
            } else {
                layout.size
            };
        Ok(record)
    }

    pub(crate) fn variant<T>(&mut self, layout: Layout, cases: &[ReadCase<T>]) -> Result<T> {
        self.record(layout, |reader| {
            let case = reader.number(1)? as u32;
            let read = cases.get(case as usize).ok_or_else(|| {
                Error::msg(format!(
                    "unexpected discriminant {case}: expected less than {}",
                    cases.len()
                ))
            })?;
            reader.align(layout.align);
            read(reader)
        })
    }

    pub(super) fn bytes(&mut self) -> Result<Vec<u8>> {
        let (place, _) = self.elements::<u8>()?;
        Ok(self.memory[place].to_vec())
    }

    pub(super) fn list<T: FromGuest>(&mut self) -> Result<Vec<T>> {
        let (place, length) = self.elements::<T>()?;
        let mut elements = Self {
            flat: None,
            next: place.start,
            ..*self
        };
        let list = (0..length).map(|_| T::read(&mut elements)).collect();
        self.bytes_left = elements.bytes_left;
        list
    }

    /// The place and the number of a list's elements. Counts the memory that the host needs for them.
    fn elements<T: FromGuest>(&mut self) -> Result<(Range<usize>, usize)> {
        let (at, length) = (u32::read(self)?, u32::read(self)? as usize);
        let place = place(
            self.memory,
            at,
            T::LAYOUT.align,
            length.saturating_mul(T::LAYOUT.size),
        )?;
        let bytes = length.saturating_mul(size_of::<T>());
        self.bytes_left = self.bytes_left.checked_sub(bytes).ok_or(TooMuchAtOnce)?;
        Ok((place, length))
    }

    /// Skips padding, and returns the next position. Core arguments have no padding.
    fn align(&mut self, to: usize) -> usize {
        if self.flat.is_none() {
            self.next = self.next.next_multiple_of(to);
        }
        self.next
    }
}

/// Bytes that need one allocation in the guest: a value, or the elements of a list in it.
pub(super) struct Block<'a> {
    pub(super) bytes: Cow<'a, [u8]>,
    pub(super) align: usize,
    /// Where its address belongs: the number of an earlier block, and an offset in it. The value itself is block 0.
    pub(super) pointer: (usize, usize),
}

impl Block<'_> {
    pub(super) fn write(&self, memory: &mut [u8], at: u32) -> Result<()> {
        let place = place(memory, at, self.align, self.bytes.len())?;
        memory[place].copy_from_slice(&self.bytes);
        Ok(())
    }
}

/// Lays a value out in blocks. Their addresses are filled in later, because the guest's allocator is asynchronous.
#[derive(Default)]
pub(crate) struct Writer<'a> {
    /// The block that is being written, and its number.
    bytes: Vec<u8>,
    current: usize,
    /// The blocks from 1 on.
    lists: Vec<Block<'a>>,
}

impl<'a> Writer<'a> {
    /// The block of the value itself, and those of its lists.
    pub(super) fn blocks<T: ToGuest>(value: &'a T) -> (Block<'a>, Vec<Block<'a>>) {
        let mut writer = Self {
            bytes: Vec::with_capacity(T::LAYOUT.size),
            ..Self::default()
        };
        value.write(&mut writer);
        (
            Block {
                bytes: writer.bytes.into(),
                align: T::LAYOUT.align,
                pointer: (0, 0),
            },
            writer.lists,
        )
    }

    pub(super) fn number(&mut self, bytes: usize, bits: u64) {
        self.align(bytes);
        self.bytes.extend_from_slice(&bits.to_le_bytes()[..bytes]);
    }

    pub(crate) fn record(&mut self, layout: Layout, fields: impl FnOnce(&mut Self)) {
        let start = self.align(layout.align);
        fields(self);
        self.bytes.resize(start + layout.size, 0);
    }

    pub(crate) fn variant(&mut self, layout: Layout, case: u8, payload: impl FnOnce(&mut Self)) {
        self.record(layout, |writer| {
            writer.number(1, case.into());
            writer.align(layout.align);
            payload(writer);
        });
    }

    pub(super) fn bytes(&mut self, bytes: &'a [u8]) {
        self.add_block(bytes.into(), 1, bytes.len());
    }

    pub(super) fn list<T: ToGuest>(&mut self, list: &'a [T]) {
        self.add_block(Cow::default(), T::LAYOUT.align, list.len());
        let number = self.lists.len();
        let outer = std::mem::replace(&mut self.current, number);
        let outer_bytes = std::mem::replace(
            &mut self.bytes,
            Vec::with_capacity(T::LAYOUT.size * list.len()),
        );
        list.iter().for_each(|element| element.write(self));
        self.lists[number - 1].bytes = std::mem::replace(&mut self.bytes, outer_bytes).into();
        self.current = outer;
    }

    /// Writes the length of a list, and leaves room for its address. A length beyond 32 bits fails at the allocation.
    fn add_block(&mut self, bytes: Cow<'a, [u8]>, align: usize, length: usize) {
        let pointer = (self.current, self.align(4));
        self.number(4, 0);
        self.number(4, length as u64);
        self.lists.push(Block {
            bytes,
            align,
            pointer,
        });
    }

    /// Adds padding, and returns the next offset.
    fn align(&mut self, to: usize) -> usize {
        self.bytes.resize(self.bytes.len().next_multiple_of(to), 0);
        self.bytes.len()
    }
}
