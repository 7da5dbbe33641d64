//! Separates a large component into its code and the image of its memory.
//!
//! A handler in JavaScript or Python is an interpreter, with the handler's program in its memory. So its versions differ
//! in their data alone. Without the data they are the same component, the *engine*, which is compiled once. Its compiled
//! code imports a core module, the *image*, which defines the memory with its contents: see `link`.
//!
//! Only components of a plain shape are separated: see [`SplitInterpreterComponent::parse`]. All others are compiled whole.
//!
//! That shape is the one that wit-component gives the interpreters. After an upgrade of either,
//! building a handler fails with "it is no engine" or "cannot be linked" if the shape has changed.
//! Then find the new section with `wasm-tools objdump`, accept it here and in `link`, and raise
//! [`LINK_VERSION`].

mod binary;
mod fold;
mod graph;
mod link;
mod merge;

use std::borrow::Cow;

use wasm_encoder::reencode::{Reencode, RoundtripReencoder};
use wasm_encoder::{self as encoder, RawSection, Section};

use self::binary::{
    ITEMS_MAX, data_section, id, raw_section, read_items, read_sections, section_reader,
};
use self::graph::WasmDefinitionId;
pub(crate) use self::link::link_interpreter;
use super::file_type::HEADER_BYTES;
use super::module_info::{self, WasmEncoding};
use crate::limits::engine::{CORE_INSTANCES_MAX, TABLES_OF_MODULE_MAX};

/// The engine's import of the image.
pub(crate) const IMAGE_IMPORT: &str = "hourhand-image";
/// The engine's export that returns its whole memory.
pub(crate) const READ_MEMORY_EXPORT: &str = "hourhand-read-memory";
/// Part of the cache keys: change it with the way in which engines are linked.
pub(crate) const LINK_VERSION: u32 = 3;
/// The last section of an engine. It makes the bytes decide how they are compiled, as their hash is the key of the code.
const ENGINE_MARKER: &[u8] = b"\0\x10\x0fhourhand.engine";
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
const INITIAL_VALUE_TYPE: encoder::GlobalType = encoder::GlobalType {
    val_type: encoder::ValType::I32,
    mutable: false,
    shared: false,
};
const PAGE_BYTES: usize = 64 << 10;
/// The shortest run of zeros that is left out between two data segments, in bytes.
const GAP_BYTES_MIN: usize = 256;

/// A component whose memory can be taken out.
pub(crate) struct SplitInterpreterComponent<'a> {
    bytes: &'a [u8],
    sections: Vec<RawSection<'a>>,
    /// The sections of each core module.
    modules: Vec<Vec<RawSection<'a>>>,
    /// The index of the module that defines the memory.
    memory_owner: usize,
    memory: encoder::MemoryType,
    /// The most pages that an import of the memory asks for.
    pages_imported: u64,
    /// The offset and contents of each data segment.
    data: Vec<(usize, &'a [u8])>,
    /// The initial size of each table of an instance.
    pub(crate) table_sizes: Vec<u64>,
}

impl<'a> SplitInterpreterComponent<'a> {
    /// `None` unless the component has much code and one memory, whose data is at constant offsets. Each of its core
    /// modules must be at the top level, and be instantiated at most once.
    pub(crate) fn parse(bytes: &'a [u8]) -> Option<Self> {
        if bytes.len() < CODE_BYTES_MIN
            || module_info::encoding_from_header(bytes)? != WasmEncoding::Component
        {
            return None;
        }

        let sections = read_sections(bytes)?;
        let modules = core_modules(&sections)?;
        let mut totals = WasmCoreInstanceSizes::default();
        for index in instantiated_modules(&sections)? {
            totals.add(index, modules.get(index)?)?;
        }

        let [(memory_owner, memory)] = totals.memories[..] else {
            return None;
        };
        let data = data_segments(&modules[memory_owner])?;
        let data_bytes: usize = data.iter().map(|(_, bytes)| bytes.len()).sum();
        let image_bytes = end_of_data(&data)?;

        let fits_memory = image_bytes as u64 <= memory.minimum.saturating_mul(PAGE_BYTES as u64)
            && totals.pages_imported <= memory.minimum;
        let is_dense = image_bytes <= IMAGE_BYTES_FREE + IMAGE_PER_DATA_MAX * data_bytes;
        let is_plain_memory = !memory.memory64 && !memory.shared && memory.page_size_log2.is_none();
        let has_much_code = totals.code_bytes >= CODE_BYTES_MIN;
        let fits_one_module = totals.table_sizes.len() <= TABLES_OF_MODULE_MAX as usize;
        if !(fits_memory && is_dense && is_plain_memory && has_much_code && fits_one_module) {
            return None;
        }

        Some(Self {
            bytes,
            sections,
            modules,
            memory_owner,
            memory,
            pages_imported: totals.pages_imported,
            data,
            table_sizes: totals.table_sizes,
        })
    }

    /// The component without its data and its custom sections.
    pub(crate) fn without_data(&self) -> Vec<u8> {
        // Not the initial size: that differs between versions.
        let mut engine = self.rebuild(self.pages_imported, None);
        engine.extend(ENGINE_MARKER);
        engine
    }

    /// The core module with the memory. It has none of the component's code.
    pub(crate) fn memory_image(&self) -> Vec<u8> {
        let mut contents = vec![0; end_of_data(&self.data).unwrap_or(0)];
        for (offset, bytes) in &self.data {
            contents[*offset..][..bytes.len()].copy_from_slice(bytes);
        }

        let mut types = encoder::TypeSection::new();
        types.ty().function([], [encoder::ValType::I32]);
        let mut exports = encoder::ExportSection::new();
        exports
            .export("memory", encoder::ExportKind::Memory, 0)
            .export("read", encoder::ExportKind::Func, 0);

        let mut globals = encoder::GlobalSection::new();
        for (module_index, module) in self.modules.iter().enumerate() {
            for (position, value) in variables(module) {
                let name = merge::link_name(WasmDefinitionId::Initial(module_index, position));
                exports.export(&name, encoder::ExportKind::Global, globals.len());
                globals.global(INITIAL_VALUE_TYPE, &encoder::ConstExpr::i32_const(value));
            }
        }

        let mut module = encoder::Module::new();
        module
            .section(&types)
            .section(encoder::FunctionSection::new().function(0))
            .section(encoder::MemorySection::new().memory(self.memory))
            .section(&globals)
            .section(&exports)
            .section(encoder::CodeSection::new().function(&read_memory_function()))
            .section(&data_section([(0, &contents[..])]));
        module.finish()
    }

    /// The whole component again, with other contents of its memory, and one more custom section.
    pub(crate) fn with_memory(&self, contents: &[u8], name: &str, custom: &[u8]) -> Vec<u8> {
        let pages = (contents.len() / PAGE_BYTES) as u64;
        let mut component = self.rebuild(pages, Some(contents));

        let section = encoder::CustomSection {
            name: Cow::from(name),
            data: Cow::from(custom),
        };
        section.append_to(&mut component);
        component
    }

    /// Encodes the component with a memory of `pages` that holds `contents`. Without `contents`, it
    /// has no custom sections either, and its variables are 0.
    fn rebuild(&self, pages: u64, contents: Option<&[u8]>) -> Vec<u8> {
        let mut component = self.bytes[..HEADER_BYTES].to_vec();
        let mut module_index = 0;

        for section in &self.sections {
            match section.id {
                id::CUSTOM if contents.is_none() => {}
                id::MODULE => {
                    let module = self.rebuild_module(module_index, pages, contents);
                    raw_section(id::MODULE, module.as_slice()).append_to(&mut component);
                    module_index += 1;
                }
                _ => section.append_to(&mut component),
            }
        }
        component
    }

    /// Encodes one core module for [`Self::rebuild`].
    fn rebuild_module(&self, index: usize, pages: u64, contents: Option<&[u8]>) -> encoder::Module {
        let memory = encoder::MemoryType {
            minimum: pages,
            ..self.memory
        };

        let mut module = encoder::Module::new();
        for section in &self.modules[index] {
            match (section.id, contents) {
                (id::GLOBALS, None) if let Some(globals) = zero_variables(section.data) => {
                    module.section(&globals)
                }
                _ if index != self.memory_owner => module.section(section),
                (id::MEMORIES, _) => module.section(encoder::MemorySection::new().memory(memory)),
                (id::DATA, Some(contents)) => {
                    module.section(&data_section(non_zero_segments(contents)))
                }
                (id::DATA | id::DATA_COUNT, _) => continue,
                _ => module.section(section),
            };
        }
        module
    }
}

/// The sections of each core module of a component. `None` if there are too many modules, or the
/// component has a section that cannot be linked.
fn core_modules<'a>(component: &[RawSection<'a>]) -> Option<Vec<Vec<RawSection<'a>>>> {
    let mut modules = Vec::new();

    for section in component {
        match section.id {
            id::MODULE if modules.len() < CORE_INSTANCES_MAX as usize => {
                if module_info::encoding_from_header(section.data)? != WasmEncoding::Core {
                    return None;
                }
                modules.push(read_sections(section.data)?);
            }
            // Toolchains use nested components to give names to the types of an export.
            id::COMPONENT => {
                let harmless = [id::CUSTOM, id::TYPES, id::COMPONENT_IMPORTS, id::EXPORTS];
                let nested = read_sections(section.data)?;
                if !nested.iter().all(|section| harmless.contains(&section.id)) {
                    return None;
                }
            }
            id::CUSTOM
            | id::CORE_INSTANCES
            | id::INSTANCES..=id::FUNCTIONS
            | id::COMPONENT_IMPORTS
            | id::EXPORTS => {}
            _ => return None,
        }
    }
    Some(modules)
}

/// The sorted indexes of the core modules that a component instantiates. `None` if there are too
/// many, or one is instantiated twice.
fn instantiated_modules(component: &[RawSection<'_>]) -> Option<Vec<usize>> {
    let mut indexes = Vec::new();
    for section in component {
        if section.id != id::CORE_INSTANCES {
            continue;
        }
        for instance in section_reader(section.data)? {
            if let wasmparser::Instance::Instantiate { module_index, .. } = instance.ok()? {
                indexes.push(module_index as usize);
            }
            if indexes.len() >= CORE_INSTANCES_MAX as usize {
                return None;
            }
        }
    }

    indexes.sort_unstable();
    let are_unique = indexes.is_sorted_by(|a, b| a < b);
    are_unique.then_some(indexes)
}

/// The code, tables and memories of all core instances of a component.
#[derive(Default)]
struct WasmCoreInstanceSizes {
    code_bytes: usize,
    /// The most pages that an import of a memory asks for.
    pages_imported: u64,
    table_sizes: Vec<u64>,
    /// Each memory, with the index of the module that defines it.
    memories: Vec<(usize, encoder::MemoryType)>,
}

impl WasmCoreInstanceSizes {
    /// Adds an instance of a module. `None` if a section is invalid, or there are too many items.
    fn add(&mut self, module_index: usize, module: &[RawSection<'_>]) -> Option<()> {
        for section in module {
            match section.id {
                id::CODE => self.code_bytes += section.data.len(),
                id::IMPORTS => {
                    let pages = imported_pages(section.data)?.unwrap_or(0);
                    self.pages_imported = self.pages_imported.max(pages);
                }
                id::TABLES => {
                    for table in read_items::<wasmparser::Table<'_>>(section.data)? {
                        self.table_sizes.push(table.ty.initial);
                    }
                }
                id::MEMORIES => self
                    .memories
                    .push((module_index, single_memory(section.data)?)),
                _ => {}
            }

            if self.table_sizes.len() + self.memories.len() >= ITEMS_MAX {
                return None;
            }
        }
        Some(())
    }
}

/// The address after the highest data segment; `None` without segments.
fn end_of_data(data: &[(usize, &[u8])]) -> Option<usize> {
    data.iter()
        .map(|(offset, bytes)| offset + bytes.len())
        .max()
}

/// A core function that returns the whole memory as a `list<u8>`: it puts the pair (0, size of the
/// memory) into a new page, and returns the address of that pair.
fn read_memory_function() -> encoder::Function {
    let length_field = encoder::MemArg {
        offset: 4,
        align: 2,
        memory_index: 0,
    };
    let mut function = encoder::Function::new([(1, encoder::ValType::I32)]);
    let mut code = function.instructions();

    // The old size of the memory is also the address of the new page.
    code.i32_const(1).memory_grow(0);
    code.i32_const(PAGE_BYTES as i32).i32_mul().local_tee(0);
    code.local_get(0).i32_store(length_field);
    code.local_get(0).end();

    function
}

/// The globals of a section with at most [`VARIABLES_MAX`], each with its initial value if it is a variable.
fn few_globals(section: &[u8]) -> Option<Vec<(wasmparser::Global<'_>, Option<i32>)>> {
    let globals = section_reader::<wasmparser::Global<'_>>(section)?;
    if globals.count() as usize > VARIABLES_MAX {
        return None;
    }

    let mut with_values = Vec::new();
    for global in globals {
        let global = global.ok()?;
        let value = if global.ty.mutable {
            constant_i32(&global.init_expr)
        } else {
            None
        };
        with_values.push((global, value));
    }
    Some(with_values)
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

/// The section of globals, with 0 as the initial value of each variable.
fn zero_variables(section: &[u8]) -> Option<encoder::GlobalSection> {
    let mut globals = encoder::GlobalSection::new();
    for (global, value) in few_globals(section)? {
        let original = RoundtripReencoder.const_expr(global.init_expr).ok()?;
        let ty = RoundtripReencoder.global_type(global.ty).ok()?;
        let initial = match value {
            Some(_) => encoder::ConstExpr::i32_const(0),
            None => original,
        };
        globals.global(ty, &initial);
    }
    Some(globals)
}

/// The value of an expression that is only a number.
fn constant_i32(expression: &wasmparser::ConstExpr<'_>) -> Option<i32> {
    let mut operators = expression.get_operators_reader();
    let wasmparser::Operator::I32Const { value } = operators.read().ok()? else {
        return None;
    };
    operators.is_end_then_eof().then_some(value)
}

/// Whether these bytes are to be compiled as an engine.
pub(crate) fn is_engine(bytes: &[u8]) -> bool {
    bytes.ends_with(ENGINE_MARKER)
}

/// The memory of a section that defines exactly one.
fn single_memory(section: &[u8]) -> Option<encoder::MemoryType> {
    let [memory] = read_items(section)?[..] else {
        return None;
    };
    RoundtripReencoder.memory_type(memory).ok()
}

/// The data segments of the module that defines the memory. It must have imports, but none of a memory.
fn data_segments<'a>(owner: &[RawSection<'a>]) -> Option<Vec<(usize, &'a [u8])>> {
    let single_section = |id: u8| {
        let mut found = owner.iter().filter(|section| section.id == id);
        match (found.next(), found.next()) {
            (Some(section), None) => Some(section.data),
            _ => None,
        }
    };
    let imports_memory = imported_pages(single_section(id::IMPORTS)?)?.is_some();
    if imports_memory {
        return None;
    }

    let with_offset = |segment: wasmparser::Data<'a>| {
        let wasmparser::DataKind::Active {
            memory_index: 0,
            offset_expr,
        } = segment.kind
        else {
            return None;
        };
        Some((
            constant_i32(&offset_expr)?.cast_unsigned() as usize,
            segment.data,
        ))
    };
    read_items(single_section(id::DATA)?)?
        .into_iter()
        .map(with_offset)
        .collect()
}

/// The largest minimum of the memories in a section of imports: `Some(None)` if it has no memory,
/// and `None` if it is invalid.
fn imported_pages(imports: &[u8]) -> Option<Option<u64>> {
    let mut pages = None;
    for import in section_reader::<wasmparser::Imports<'_>>(imports)?.into_imports() {
        if let wasmparser::TypeRef::Memory(memory) = import.ok()?.ty {
            pages = pages.max(Some(memory.initial));
        }
    }
    Some(pages)
}

/// The parts of a memory that are not zero.
fn non_zero_segments(contents: &[u8]) -> Vec<(usize, &[u8])> {
    // The larger the memory, the larger the gaps: a module has a limited number of segments.
    let gap_bytes = (contents.len() / ITEMS_MAX + 1).max(GAP_BYTES_MIN);
    let zeros = vec![0; gap_bytes];

    let mut ranges: Vec<std::ops::Range<usize>> = Vec::new();
    for (index, piece) in contents.chunks(gap_bytes).enumerate() {
        if zeros.starts_with(piece) {
            continue;
        }
        let start = index * gap_bytes;
        match ranges.last_mut() {
            Some(last) if last.end == start => last.end += piece.len(),
            _ => ranges.push(start..start + piece.len()),
        }
    }

    ranges
        .into_iter()
        .map(|range| (range.start, &contents[range]))
        .collect()
}
