//! Reads and writes sections of the binary format, within bounds: this runs in the runner's own process.

use wasm_encoder::{self as encoder, Encode, RawSection, Section};
use wasmparser::{BinaryReader, FromReader, SectionLimited};

use crate::module::file_type::HEADER_BYTES;

/// The maximum number of sections, and of the items that are read from one.
pub(super) const ITEMS_MAX: usize = 100_000;

/// The ids of sections.
pub(super) mod id {
    pub(crate) const CUSTOM: u8 = 0;
    // Of core modules.
    pub(crate) const CORE_TYPES: u8 = 1;
    pub(crate) const IMPORTS: u8 = 2;
    pub(crate) const CORE_FUNCTIONS: u8 = 3;
    pub(crate) const TABLES: u8 = 4;
    pub(crate) const MEMORIES: u8 = 5;
    pub(crate) const GLOBALS: u8 = 6;
    pub(crate) const CORE_EXPORTS: u8 = 7;
    pub(crate) const START: u8 = 8;
    pub(crate) const ELEMENTS: u8 = 9;
    pub(crate) const CODE: u8 = 10;
    pub(crate) const DATA: u8 = 11;
    pub(crate) const DATA_COUNT: u8 = 12;
    // Of components.
    pub(crate) const MODULE: u8 = 1;
    pub(crate) const CORE_INSTANCES: u8 = 2;
    pub(crate) const COMPONENT: u8 = 4;
    pub(crate) const INSTANCES: u8 = 5;
    pub(crate) const ALIASES: u8 = 6;
    pub(crate) const TYPES: u8 = 7;
    pub(crate) const FUNCTIONS: u8 = 8;
    pub(crate) const COMPONENT_IMPORTS: u8 = 10;
    pub(crate) const EXPORTS: u8 = 11;
}

pub(super) fn data_section<'a>(
    segments: impl IntoIterator<Item = (usize, &'a [u8])>,
) -> EncodedDataSection {
    let segments: Vec<_> = segments.into_iter().collect();
    let mut section = Vec::new();
    segments.len().encode(&mut section);
    for (offset, bytes) in segments {
        // An active segment of memory 0.
        section.push(0);
        encoder::ConstExpr::i32_const((offset as u32).cast_signed()).encode(&mut section);
        bytes.encode(&mut section);
    }
    EncodedDataSection(section)
}

/// A data section. The encoder's own takes its contents byte by byte, which is slow in a build without optimisation.
pub(super) struct EncodedDataSection(Vec<u8>);

impl Encode for EncodedDataSection {
    fn encode(&self, sink: &mut Vec<u8>) {
        self.0[..].encode(sink);
    }
}

impl Section for EncodedDataSection {
    fn id(&self) -> u8 {
        id::DATA
    }
}

pub(super) fn raw_section(id: u8, data: &[u8]) -> RawSection<'_> {
    RawSection { id, data }
}

/// The sections of a module or a component.
pub(super) fn read_sections(bytes: &[u8]) -> Option<Vec<RawSection<'_>>> {
    let mut reader = BinaryReader::new(bytes.get(HEADER_BYTES..)?, 0);
    let mut sections = Vec::new();

    while !reader.eof() && sections.len() < ITEMS_MAX {
        let id = reader.read_u8().ok()?;
        let length = reader.read_var_u32().ok()?;
        let data = reader.read_bytes(length as usize).ok()?;
        sections.push(raw_section(id, data));
    }
    reader.eof().then_some(sections)
}

/// A reader for the items of a section. `None` if the section is invalid or has too many.
pub(super) fn section_reader<T>(section: &[u8]) -> Option<SectionLimited<'_, T>> {
    let reader = SectionLimited::new(BinaryReader::new(section, 0)).ok()?;
    (reader.count() as usize <= ITEMS_MAX).then_some(reader)
}

pub(super) fn read_items<'a, T: FromReader<'a>>(section: &'a [u8]) -> Option<Vec<T>> {
    section_reader(section)?
        .into_iter()
        .collect::<Result<_, _>>()
        .ok()
}
