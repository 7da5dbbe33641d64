//! Reads and writes values in the layout of the canonical ABI. Every address, length and case is checked.
//!
//! `types.rs` defines which parts each Rust type has.

use std::borrow::Cow;
use std::ops::Range;

use wasmtime::{Error, Result, Val};

use super::types::{FromGuest, ToGuest};

/// The size of an address, and of a length, in a 32-bit guest.
const POINTER_BYTES: usize = 4;

/// A call or a result has more bytes than the host copies at once.
#[derive(Debug, thiserror::Error)]
#[error("too much data at once")]
pub(crate) struct GuestCopyLimitError;

/// The space that a value of a type takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct AbiLayout {
    /// Bytes in memory.
    pub(super) size: usize,
    pub(super) align: usize,
    /// The number of core arguments, if the value is not passed in memory.
    pub(super) flat_count: usize,
}

impl AbiLayout {
    /// A text or a list: an address and a length.
    pub(super) const LIST: Self = Self {
        size: 8,
        align: 4,
        flat_count: 2,
    };

    pub(super) const fn number(bytes: usize) -> Self {
        Self {
            size: bytes,
            align: bytes,
            flat_count: 1,
        }
    }

    /// The fields, one after the other.
    pub(crate) const fn record(mut fields: &[Self]) -> Self {
        let mut record = Self {
            size: 0,
            align: 1,
            flat_count: 0,
        };
        while let [field, rest @ ..] = fields {
            record.size = record.size.next_multiple_of(field.align) + field.size;
            record.align = const_max(record.align, field.align);
            record.flat_count += field.flat_count;
            fields = rest;
        }

        Self {
            size: record.size.next_multiple_of(record.align),
            ..record
        }
    }

    /// One byte for the case, and room for any of the payloads.
    pub(crate) const fn variant(mut payloads: &[Self]) -> Self {
        let mut union = Self::record(&[]);
        while let [payload, rest @ ..] = payloads {
            union.size = const_max(union.size, payload.size);
            union.align = const_max(union.align, payload.align);
            union.flat_count = const_max(union.flat_count, payload.flat_count);
            payloads = rest;
        }
        Self::record(&[Self::number(1), union])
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

const fn const_max(a: usize, b: usize) -> usize {
    if a > b { a } else { b }
}

/// The range of a value in `memory`. Fails if it is misaligned or out of bounds.
fn checked_range(memory: &[u8], address: u32, align: usize, bytes: usize) -> Result<Range<usize>> {
    let address = address as usize;
    if !address.is_multiple_of(align) {
        return Err(Error::msg(format!(
            "address {address} is not aligned to {align} bytes"
        )));
    }

    match address.checked_add(bytes) {
        Some(end) if end <= memory.len() => Ok(address..end),
        _ => Err(Error::msg(format!(
            "{bytes} bytes at address {address} are out of bounds of memory"
        ))),
    }
}

/// Reads the parts of a value, one after the other.
pub(crate) struct GuestValueReader<'a> {
    memory: &'a [u8],
    /// The core arguments of a call, while the value is read from them and not from memory.
    core_arguments: Option<&'a [Val]>,
    /// The index of the next argument, or the next address.
    position: usize,
    /// How many bytes may still be copied. Many texts may be the same piece of memory.
    bytes_left: usize,
}

/// Reads one case of a variant.
type WitVariantCaseReadFn<T> = fn(&mut GuestValueReader<'_>) -> Result<T>;

impl<'a> GuestValueReader<'a> {
    pub(super) fn new(memory: &'a [u8], bytes_max: usize) -> Self {
        Self {
            memory,
            core_arguments: None,
            position: 0,
            bytes_left: bytes_max,
        }
    }

    /// Reads a value from core arguments.
    pub(super) fn read_from_arguments<T: FromGuest>(self, arguments: &'a [Val]) -> Result<T> {
        T::read(&mut Self {
            core_arguments: Some(arguments),
            ..self
        })
    }

    /// Reads the value at an address.
    pub(super) fn read_at<T: FromGuest>(self, address: u32) -> Result<T> {
        let next = checked_range(self.memory, address, T::LAYOUT.align, T::LAYOUT.size)?.start;
        T::read(&mut Self {
            position: next,
            ..self
        })
    }

    /// The bits of a number of this size. A core argument may have more bits, which the caller drops.
    pub(super) fn read_number(&mut self, bytes: usize) -> Result<u64> {
        let out_of_range = || Error::msg("a field is outside of its value");
        let position = self.align(bytes);
        let Some(arguments) = self.core_arguments else {
            self.position = position + bytes;
            let mut bits = [0; 8];
            let field = self
                .memory
                .get(position..self.position)
                .ok_or_else(out_of_range)?;
            bits[..bytes].copy_from_slice(field);
            return Ok(u64::from_le_bytes(bits));
        };

        self.position = position + 1;
        match arguments.get(position) {
            Some(Val::I32(number)) => Ok(number.cast_unsigned().into()),
            Some(Val::I64(number)) => Ok(number.cast_unsigned()),
            Some(Val::F32(bits)) => Ok((*bits).into()),
            Some(Val::F64(bits)) => Ok(*bits),
            _ => Err(out_of_range()),
        }
    }

    pub(crate) fn read_record<T>(
        &mut self,
        layout: AbiLayout,
        fields: impl FnOnce(&mut Self) -> Result<T>,
    ) -> Result<T> {
        let start = self.align(layout.align);
        let record = fields(self)?;

        let width = if self.core_arguments.is_some() {
            layout.flat_count
        } else {
            layout.size
        };
        self.position = start + width;
        Ok(record)
    }

    pub(crate) fn read_variant<T>(
        &mut self,
        layout: AbiLayout,
        cases: &[WitVariantCaseReadFn<T>],
    ) -> Result<T> {
        self.read_record(layout, |reader| {
            let case = reader.read_number(1)? as u32;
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

    pub(super) fn read_bytes(&mut self) -> Result<Vec<u8>> {
        let (range, _) = self.locate_elements::<u8>()?;
        Ok(self.memory[range].to_vec())
    }

    pub(super) fn read_list<T: FromGuest>(&mut self) -> Result<Vec<T>> {
        let (range, length) = self.locate_elements::<T>()?;
        let mut elements = Self {
            core_arguments: None,
            position: range.start,
            ..*self
        };
        let list = (0..length).map(|_| T::read(&mut elements)).collect();
        self.bytes_left = elements.bytes_left;
        list
    }

    /// Reads a list's address and length, and returns the range and the number of its elements.
    /// Counts the memory that the host needs for them.
    fn locate_elements<T: FromGuest>(&mut self) -> Result<(Range<usize>, usize)> {
        let address = u32::read(self)?;
        let length = u32::read(self)? as usize;
        let guest_bytes = length.saturating_mul(T::LAYOUT.size);
        let range = checked_range(self.memory, address, T::LAYOUT.align, guest_bytes)?;

        let host_bytes = length.saturating_mul(size_of::<T>());
        self.bytes_left = self
            .bytes_left
            .checked_sub(host_bytes)
            .ok_or(GuestCopyLimitError)?;
        Ok((range, length))
    }

    /// Skips padding, and returns the next position. Core arguments have no padding.
    fn align(&mut self, alignment: usize) -> usize {
        if self.core_arguments.is_none() {
            self.position = self.position.next_multiple_of(alignment);
        }
        self.position
    }
}

/// Bytes that need one allocation in the guest: a value, or the elements of a list in it.
pub(super) struct BytesToCopyToGuest<'a> {
    pub(super) bytes: Cow<'a, [u8]>,
    pub(super) align: usize,
    /// The number of the earlier block that points to this one. The value itself is block 0.
    pub(super) parent_block: usize,
    /// Where in that block the address of this one belongs.
    pub(super) pointer_offset: usize,
}

impl BytesToCopyToGuest<'_> {
    pub(super) fn write(&self, memory: &mut [u8], address: u32) -> Result<()> {
        let range = checked_range(memory, address, self.align, self.bytes.len())?;
        memory[range].copy_from_slice(&self.bytes);
        Ok(())
    }
}

/// Lays a value out in blocks. Their addresses are filled in later, because the guest's allocator is asynchronous.
#[derive(Default)]
pub(crate) struct GuestValueWriter<'a> {
    /// The block that is being written, and its number.
    bytes: Vec<u8>,
    current_block: usize,
    /// The blocks from 1 on.
    lists: Vec<BytesToCopyToGuest<'a>>,
}

impl<'a> GuestValueWriter<'a> {
    /// The block of the value itself, and those of its lists.
    pub(super) fn lay_out<T: ToGuest>(
        value: &'a T,
    ) -> (BytesToCopyToGuest<'a>, Vec<BytesToCopyToGuest<'a>>) {
        let mut writer = Self {
            bytes: Vec::with_capacity(T::LAYOUT.size),
            ..Self::default()
        };

        value.write(&mut writer);
        let root = BytesToCopyToGuest {
            bytes: writer.bytes.into(),
            align: T::LAYOUT.align,
            parent_block: 0,
            pointer_offset: 0,
        };
        (root, writer.lists)
    }

    pub(super) fn write_number(&mut self, bytes: usize, bits: u64) {
        self.align(bytes);
        self.bytes.extend_from_slice(&bits.to_le_bytes()[..bytes]);
    }

    pub(crate) fn write_record(&mut self, layout: AbiLayout, fields: impl FnOnce(&mut Self)) {
        let start = self.align(layout.align);
        fields(self);
        self.bytes.resize(start + layout.size, 0);
    }

    pub(crate) fn write_variant(
        &mut self,
        layout: AbiLayout,
        case: u8,
        payload: impl FnOnce(&mut Self),
    ) {
        self.write_record(layout, |writer| {
            writer.write_number(1, case.into());
            writer.align(layout.align);
            payload(writer);
        });
    }

    pub(super) fn write_bytes(&mut self, bytes: &'a [u8]) {
        self.add_block(bytes.into(), 1, bytes.len());
    }

    pub(super) fn write_list<T: ToGuest>(&mut self, list: &'a [T]) {
        self.add_block(Cow::default(), T::LAYOUT.align, list.len());
        let list_block = self.lists.len();

        // Switch to the new block while the elements are written.
        let list_bytes = Vec::with_capacity(T::LAYOUT.size * list.len());
        let outer_block = std::mem::replace(&mut self.current_block, list_block);
        let outer_bytes = std::mem::replace(&mut self.bytes, list_bytes);
        for element in list {
            element.write(self);
        }

        let list_bytes = std::mem::replace(&mut self.bytes, outer_bytes);
        self.lists[list_block - 1].bytes = list_bytes.into();
        self.current_block = outer_block;
    }

    /// Writes the length of a list, and leaves room for its address. A length beyond 32 bits fails at the allocation.
    fn add_block(&mut self, bytes: Cow<'a, [u8]>, align: usize, length: usize) {
        let pointer_offset = self.align(POINTER_BYTES);
        self.write_number(POINTER_BYTES, 0);
        self.write_number(POINTER_BYTES, length as u64);

        self.lists.push(BytesToCopyToGuest {
            bytes,
            align,
            parent_block: self.current_block,
            pointer_offset,
        });
    }

    /// Adds padding, and returns the next offset.
    fn align(&mut self, alignment: usize) -> usize {
        self.bytes
            .resize(self.bytes.len().next_multiple_of(alignment), 0);
        self.bytes.len()
    }
}
