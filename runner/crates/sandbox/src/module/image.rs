//! Separates a large component into its code and the image of its memory.
//!
//! A handler in JavaScript or Python is an interpreter, with the handler's program in its memory. So its versions differ
//! in their data alone. Without the data they are the same component, the *engine*, which is compiled once. Its compiled
//! code imports a core module, the *image*, which defines the memory with its contents: see `link`.
//!
//! Only components of a plain shape are separated: see [`Separated::of`]. All others are compiled whole.

mod binary;
mod fold;
mod graph;
mod link;
mod merge;

use std::borrow::Cow;

use wasm_encoder::reencode::{Reencode, RoundtripReencoder};
use wasm_encoder::{self as encoder, RawSection, Section};

use self::binary::{HEADER_BYTES, ITEMS_MAX, data_section, id, items, raw, reader, sections};
use self::graph::Item;
pub(crate) use self::link::linked;
use super::module_info::{self, Form};
use crate::limits::engine::{CORE_INSTANCES_MAX, TABLES_OF_MODULE_MAX};

/// The engine's import of the image.
pub(crate) const IMAGE: &str = "hourhand-image";
/// The engine's export that returns its whole memory.
pub(crate) const READ_MEMORY: &str = "hourhand-read-memory";
/// Part of the cache keys: change it with the way in which engines are linked.
pub(crate) const RULE: u32 = 3;
/// The last section of an engine. It makes the bytes decide how they are compiled, as their hash is the key of the code.
const MARK: &[u8] = b"\0\x10\x0fhourhand.engine";
/// A component with less code compiles in a moment, and most likely is no interpreter.
const CODE_BYTES_MIN: usize = 2 << 20;
/// An image has no gaps, so that instances can map it. It may be this many times as large as its data, or as large as
/// the images that wasmtime makes of any module.
const IMAGE_PER_DATA_MAX: usize = 4;
const IMAGE_BYTES_FREE: usize = 16 << 20;
/// A module with so few globals may point into the heap with them, as the adapter of WASI does. Their initial values
/// count as data. The hundreds of a library are addresses of its code and constants.
const VARIABLES_MAX: usize = 4;
/// The type of a variable's initial value in the image.
const INITIAL: encoder::GlobalType = encoder::GlobalType {
    val_type: encoder::ValType::I32,
    mutable: false,
    shared: false,
};
const PAGE_BYTES: usize = 64 << 10;

/// A component whose memory can be taken out.
pub(crate) struct Separated<'a> {
    bytes: &'a [u8],
    sections: Vec<RawSection<'a>>,
    /// The sections of each core module.
    modules: Vec<Vec<RawSection<'a>>>,
    /// The index of the one that defines the memory.
    owner: usize,
    memory: encoder::MemoryType,
    /// The most pages that an import of the memory asks for.
    pages_imported: u64,
    /// The offset and contents of each data segment.
    data: Vec<(usize, &'a [u8])>,
    /// The initial size of each table of an instance.
    pub(crate) tables: Vec<u64>,
}

impl<'a> Separated<'a> {
    /// `None` unless the component has much code and one memory, whose data is at constant offsets. Each of its core
    /// modules must be at the top level, and be instantiated at most once.
    pub(crate) fn of(bytes: &'a [u8]) -> Option<Self> {
        if bytes.len() < CODE_BYTES_MIN || module_info::form_of(bytes)? != Form::Component {
            return None;
        }
        let sections = sections(bytes)?;
        let (mut modules, mut instances) = (Vec::new(), Vec::new());
        for section in &sections {
            match section.id {
                id::MODULE if modules.len() < CORE_INSTANCES_MAX as usize => {
                    (module_info::form_of(section.data)? == Form::Core).then_some(())?;
                    modules.push(binary::sections(section.data)?);
                }
                id::CORE_INSTANCES => {
                    for instance in reader(section.data)? {
                        if let wasmparser::Instance::Instantiate { module_index, .. } =
                            instance.ok()?
                        {
                            instances.push(module_index);
                        }
                    }
                }
                // Toolchains use these to give names to the types of an export.
                id::COMPONENT => {
                    let harmless = [id::CUSTOM, id::TYPES, id::COMPONENT_IMPORTS, id::EXPORTS];
                    binary::sections(section.data)?
                        .iter()
                        .all(|s| harmless.contains(&s.id))
                        .then_some(())?;
                }
                id::CUSTOM
                | id::INSTANCES..=id::FUNCTIONS
                | id::COMPONENT_IMPORTS
                | id::EXPORTS => {}
                _ => return None,
            }
        }
        instances.sort_unstable();
        if instances.len() >= CORE_INSTANCES_MAX as usize || !instances.is_sorted_by(|a, b| a < b) {
            return None;
        }
        let (mut code_bytes, mut tables, mut memories) = (0, Vec::new(), Vec::new());
        let mut pages_imported = 0;
        for index in instances {
            for section in modules.get(index as usize)? {
                match section.id {
                    id::CODE => code_bytes += section.data.len(),
                    id::IMPORTS => {
                        pages_imported =
                            pages_imported.max(imported_pages(section.data)?.unwrap_or(0))
                    }
                    id::TABLES => {
                        tables.extend(
                            items::<wasmparser::Table<'_>>(section.data)?
                                .iter()
                                .map(|t| t.ty.initial),
                        );
                    }
                    id::MEMORIES => memories.push((index, memory_of(section.data)?)),
                    _ => {}
                }
                (tables.len() + memories.len() < ITEMS_MAX).then_some(())?;
            }
        }
        let [(index, memory)] = memories[..] else {
            return None;
        };
        let owner = index as usize;
        let data = data_of(&modules[owner])?;
        let data_bytes: usize = data.iter().map(|(_, bytes)| bytes.len()).sum();
        let end = data
            .iter()
            .map(|(offset, bytes)| offset + bytes.len())
            .max()?;
        let fits = end as u64 <= memory.minimum.saturating_mul(PAGE_BYTES as u64)
            && end <= IMAGE_BYTES_FREE + IMAGE_PER_DATA_MAX * data_bytes
            && pages_imported <= memory.minimum;
        let is_plain = !memory.memory64 && !memory.shared && memory.page_size_log2.is_none();
        (code_bytes >= CODE_BYTES_MIN
            && fits
            && is_plain
            && tables.len() <= TABLES_OF_MODULE_MAX as usize)
            .then_some(Self {
                bytes,
                sections,
                modules,
                owner,
                memory,
                pages_imported,
                data,
                tables,
            })
    }

    /// The component without its data and its custom sections.
    pub(crate) fn engine(&self) -> Vec<u8> {
        // Not the initial size: that differs between versions.
        let mut engine = self.rebuilt(self.pages_imported, None);
        engine.extend(MARK);
        engine
    }

    /// The core module with the memory. It has none of the component's code.
    pub(crate) fn image(&self) -> Vec<u8> {
        let end = self
            .data
            .iter()
            .map(|(offset, bytes)| offset + bytes.len())
            .max()
            .unwrap_or(0);
        let mut contents = vec![0; end];
        for (offset, bytes) in &self.data {
            contents[*offset..][..bytes.len()].copy_from_slice(bytes);
        }
        // Returns the address of the pair (0, size of the memory), which it puts into a new page.
        let mut read = encoder::Function::new([(1, encoder::ValType::I32)]);
        let mut code = read.instructions();
        code.i32_const(1)
            .memory_grow(0)
            .i32_const(PAGE_BYTES as i32)
            .i32_mul()
            .local_tee(0)
            .local_get(0);
        code.i32_store(encoder::MemArg {
            offset: 4,
            align: 2,
            memory_index: 0,
        })
        .local_get(0)
        .end();
        let mut types = encoder::TypeSection::new();
        types.ty().function([], [encoder::ValType::I32]);
        let mut exports = encoder::ExportSection::new();
        exports
            .export("memory", encoder::ExportKind::Memory, 0)
            .export("read", encoder::ExportKind::Func, 0);
        let mut globals = encoder::GlobalSection::new();
        for (number, module) in self.modules.iter().enumerate() {
            for (position, value) in variables(module) {
                exports.export(
                    &merge::name(Item::Initial(number, position)),
                    encoder::ExportKind::Global,
                    globals.len(),
                );
                globals.global(INITIAL, &encoder::ConstExpr::i32_const(value));
            }
        }
        let mut module = encoder::Module::new();
        module
            .section(&types)
            .section(encoder::FunctionSection::new().function(0))
            .section(encoder::MemorySection::new().memory(self.memory))
            .section(&globals)
            .section(&exports)
            .section(encoder::CodeSection::new().function(&read))
            .section(&data_section([(0, &contents[..])]));
        module.finish()
    }

    /// The whole component again, with other contents of its memory, and one more custom section.
    pub(crate) fn with_memory(&self, contents: &[u8], name: &str, custom: &[u8]) -> Vec<u8> {
        let mut whole = self.rebuilt((contents.len() / PAGE_BYTES) as u64, Some(contents));
        encoder::CustomSection {
            name: Cow::from(name),
            data: Cow::from(custom),
        }
        .append_to(&mut whole);
        whole
    }

    /// Without `contents`, it has no custom sections either, and its variables are 0.
    fn rebuilt(&self, pages: u64, contents: Option<&[u8]>) -> Vec<u8> {
        let memory = encoder::MemoryType {
            minimum: pages,
            ..self.memory
        };
        let mut modules = self.modules.iter().enumerate().map(|(number, sections)| {
            let mut module = encoder::Module::new();
            for section in sections {
                match (section.id, contents) {
                    (id::GLOBALS, None) if let Some(globals) = without_values(section.data) => {
                        module.section(&globals)
                    }
                    _ if number != self.owner => module.section(section),
                    (id::MEMORIES, _) => {
                        module.section(encoder::MemorySection::new().memory(memory))
                    }
                    (id::DATA, Some(contents)) => module.section(&data_section(segments(contents))),
                    (id::DATA | id::DATA_COUNT, _) => &mut module,
                    _ => module.section(section),
                };
            }
            module
        });
        let mut whole = self.bytes[..HEADER_BYTES].to_vec();
        for section in self
            .sections
            .iter()
            .filter(|section| section.id != id::CUSTOM || contents.is_some())
        {
            let module = if section.id == id::MODULE {
                modules.next()
            } else {
                None
            };
            raw(
                section.id,
                module
                    .as_ref()
                    .map_or(section.data, encoder::Module::as_slice),
            )
            .append_to(&mut whole);
        }
        whole
    }
}

/// The globals of a section with at most [`VARIABLES_MAX`], each with its initial value if it is a variable.
fn few_globals(section: &[u8]) -> Option<Vec<(wasmparser::Global<'_>, Option<i32>)>> {
    let globals = reader::<wasmparser::Global<'_>>(section)
        .filter(|all| all.count() as usize <= VARIABLES_MAX)?;
    let with_value = |global: wasmparser::Result<_>| {
        let global: wasmparser::Global<'_> = global.ok()?;
        let value = number(&global.init_expr).filter(|_| global.ty.mutable);
        Some((global, value))
    };
    globals.into_iter().map(with_value).collect()
}

/// The variables of a module: the position of each among the globals that it defines, and its initial value.
fn variables(module: &[RawSection<'_>]) -> Vec<(u32, i32)> {
    let globals = module
        .iter()
        .find(|section| section.id == id::GLOBALS)
        .and_then(|section| few_globals(section.data));
    (0..)
        .zip(globals.unwrap_or_default())
        .filter_map(|(position, (_, value))| Some((position, value?)))
        .collect()
}

fn without_values(section: &[u8]) -> Option<encoder::GlobalSection> {
    let mut globals = encoder::GlobalSection::new();
    for (global, value) in few_globals(section)? {
        let own = RoundtripReencoder.const_expr(global.init_expr).ok()?;
        let ty = RoundtripReencoder.global_type(global.ty).ok()?;
        globals.global(ty, &value.map_or(own, |_| encoder::ConstExpr::i32_const(0)));
    }
    Some(globals)
}

/// The value of an expression that is only a number.
fn number(expression: &wasmparser::ConstExpr<'_>) -> Option<i32> {
    let mut operators = expression.get_operators_reader();
    let wasmparser::Operator::I32Const { value } = operators.read().ok()? else {
        return None;
    };
    operators.is_end_then_eof().then_some(value)
}

/// Whether these bytes are to be compiled as an engine.
pub(crate) fn is_engine(bytes: &[u8]) -> bool {
    bytes.ends_with(MARK)
}

/// The memory of a section that defines exactly one.
fn memory_of(section: &[u8]) -> Option<encoder::MemoryType> {
    let [memory] = items(section)?[..] else {
        return None;
    };
    RoundtripReencoder.memory_type(memory).ok()
}

/// The data segments of the module that defines the memory. It must have imports, but none of a memory.
fn data_of<'a>(owner: &[RawSection<'a>]) -> Option<Vec<(usize, &'a [u8])>> {
    let only = |id: u8| {
        let mut found = owner.iter().filter(|section| section.id == id);
        found
            .next()
            .filter(|_| found.next().is_none())
            .map(|section| section.data)
    };
    imported_pages(only(id::IMPORTS)?)?
        .is_none()
        .then_some(())?;
    let placed = |segment: wasmparser::Data<'a>| {
        let wasmparser::DataKind::Active {
            memory_index: 0,
            offset_expr,
        } = segment.kind
        else {
            return None;
        };
        Some((number(&offset_expr)?.cast_unsigned() as usize, segment.data))
    };
    items(only(id::DATA)?)?.into_iter().map(placed).collect()
}

/// The largest minimum of the memories in a section of imports, if it has any.
fn imported_pages(imports: &[u8]) -> Option<Option<u64>> {
    let mut pages = None;
    for import in reader::<wasmparser::Imports<'_>>(imports)?.into_imports() {
        if let wasmparser::TypeRef::Memory(memory) = import.ok()?.ty {
            pages = pages.max(Some(memory.initial));
        }
    }
    Some(pages)
}

/// The parts of a memory that are not zero.
fn segments(contents: &[u8]) -> Vec<(usize, &[u8])> {
    // The larger the memory, the larger the gaps: a module has a limited number of segments.
    let zeros = vec![0; (contents.len() / ITEMS_MAX + 1).max(256)];
    let mut ranges: Vec<std::ops::Range<usize>> = Vec::new();
    for (number, piece) in contents.chunks(zeros.len()).enumerate() {
        let start = number * zeros.len();
        match ranges.last_mut() {
            _ if zeros.starts_with(piece) => {}
            Some(last) if last.end == start => last.end += piece.len(),
            _ => ranges.push(start..start + piece.len()),
        }
    }
    ranges
        .into_iter()
        .map(|range| (range.start, &contents[range]))
        .collect()
}
