//! Reads a module's imports, exports, memories and metadata, without compiling or running it.

use hourhand_util::units::exact_size;
use wasmparser::{Encoding, KnownCustom, Parser, Payload, TypeRef};

use super::handler_metadata;
use super::warnings::ToolchainTraces;
use crate::{HandlerMetadata, ModuleLoadError};

/// The custom section with the metadata of the handlers.
pub(crate) const HANDLERS_SECTION: &str = "hourhand.handlers";
/// The maximum number of imports and exports of a module, and the maximum total size of their names, in bytes.
const NAMES_MAX: usize = 100_000;
const NAME_BYTES_MAX: usize = 16 << 20;
/// The deepest nesting of components. The validator has the same limit on their total number.
const DEPTH_MAX: usize = 1_000;
/// The maximum number of producers (tools) kept for messages, and the maximum length of one, in bytes.
const PRODUCERS_MAX: usize = 32;
const PRODUCER_BYTES_MAX: usize = 256;
/// The default and largest size of a memory's page: 64 KiB.
const PAGE_SIZE_LOG2: u32 = 16;

/// Core module or component.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WasmEncoding {
    /// A core module, as the target `wasm32-wasip1` makes it. Some are wrapped as components: see `code`.
    Core,
    /// A component. It runs unchanged.
    Component,
}

/// What a module serves as.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ModuleEntryPoint {
    /// It exports the handler of `hourhand:job`.
    Handler,
    /// It is a plain WASI command, with stdin, stdout and an exit code.
    Command,
}

#[derive(Debug, Clone)]
pub(crate) struct WasmModuleInfo {
    pub(crate) encoding: WasmEncoding,
    /// `module` or `module.name` for a core module; interface names for a component.
    pub(crate) imports: Vec<String>,
    pub(crate) exports: Vec<String>,
    /// Bytes of the names of imports and exports.
    name_bytes: usize,
    /// Whether a memory has 64-bit addresses, or is shared between threads.
    pub(crate) memory64: bool,
    pub(crate) shared_memory: bool,
    /// Whether it is an unlinked object file.
    pub(crate) object_file: bool,
    /// The initial size of its largest memory, in bytes.
    pub(crate) memory_bytes_initial: u64,
    /// The metadata of its handlers, or why that is invalid. Such a file is still a module.
    pub(crate) declared: Result<Vec<HandlerMetadata>, ModuleLoadError>,
    /// Language and tools with their versions, for messages.
    pub(crate) producers: Vec<String>,
    pub(crate) traces: ToolchainTraces,
}

impl WasmModuleInfo {
    fn new() -> Self {
        Self {
            encoding: WasmEncoding::Core,
            imports: Vec::new(),
            exports: Vec::new(),
            name_bytes: 0,
            memory64: false,
            shared_memory: false,
            object_file: false,
            memory_bytes_initial: 0,
            declared: Ok(Vec::new()),
            producers: Vec::new(),
            traces: ToolchainTraces::default(),
        }
    }
}

/// The encoding by the header alone: the rest may be invalid.
pub(crate) fn encoding_from_header(bytes: &[u8]) -> Option<WasmEncoding> {
    match bytes.get(..8)? {
        b"\0asm\x01\0\0\0" => Some(WasmEncoding::Core),
        b"\0asm\x0d\0\x01\0" => Some(WasmEncoding::Component),
        _ => None,
    }
}

/// Reads `bytes`, which begin with the magic word of WebAssembly.
///
/// # Errors
/// [`ModuleLoadError::Incomplete`] if the bytes end too early, [`ModuleLoadError::Refused`] if they are not valid.
pub(crate) fn read(bytes: &[u8]) -> Result<WasmModuleInfo, ModuleLoadError> {
    let mut info = WasmModuleInfo::new();
    let mut depth = 0_usize;

    for payload in Parser::new(0).parse_all(bytes) {
        let payload = payload.map_err(|error| parse_error(&error, bytes.len()))?;
        let outermost = depth == 0;
        match payload {
            Payload::Version { encoding, .. } if outermost => {
                depth += 1;
                info.encoding = match encoding {
                    Encoding::Module => WasmEncoding::Core,
                    Encoding::Component => WasmEncoding::Component,
                };
            }
            Payload::Version { .. } if depth == DEPTH_MAX => {
                return Err(ModuleLoadError::Refused(format!(
                    "its components are nested more than {DEPTH_MAX} deep"
                )));
            }
            Payload::Version { .. } => depth += 1,
            Payload::End(_) => depth = depth.saturating_sub(1),
            section => {
                let is_top_level = depth == 1;
                read_section(&mut info, section, is_top_level, bytes.len())?;
            }
        }
    }

    if let Ok(declared) = &info.declared
        && let Err(error) = handler_metadata::check_unique_kinds(declared)
    {
        info.declared = Err(error);
    }
    Ok(info)
}

fn read_section(
    info: &mut WasmModuleInfo,
    payload: Payload<'_>,
    is_top_level: bool,
    file_bytes: usize,
) -> Result<(), ModuleLoadError> {
    let malformed = |error| parse_error(&error, file_bytes);

    match payload {
        Payload::ImportSection(imports) => {
            for import in imports.into_imports() {
                let import = import.map_err(malformed)?;
                info.traces.record_import(import.module);
                if let TypeRef::Memory(memory) = import.ty {
                    record_memory(info, memory);
                }
                if is_top_level {
                    count_name(info, import.module.len() + import.name.len() + 1)?;
                    info.imports
                        .push(format!("{}.{}", import.module, import.name));
                }
            }
        }
        Payload::MemorySection(memories) => {
            for memory in memories {
                record_memory(info, memory.map_err(malformed)?);
            }
        }
        Payload::ExportSection(exports) => {
            for export in exports {
                let name = export.map_err(malformed)?.name;
                info.traces.record_export(name);
                if is_top_level {
                    count_name(info, name.len())?;
                    info.exports.push(name.to_owned());
                }
            }
        }
        Payload::ComponentImportSection(imports) if is_top_level => {
            for import in imports {
                let name = import.map_err(malformed)?.name.name;
                count_name(info, name.len())?;
                info.imports.push(name.to_owned());
            }
        }
        Payload::ComponentExportSection(exports) if is_top_level => {
            for export in exports {
                let name = export.map_err(malformed)?.name.name;
                count_name(info, name.len())?;
                info.exports.push(name.to_owned());
            }
        }
        Payload::CustomSection(section) => {
            info.object_file |= is_top_level && section.name() == "linking";
            if section.name() == HANDLERS_SECTION {
                info.traces.has_handlers_section = true;
                if let Ok(declared) = &mut info.declared
                    && let Err(refusal) = handler_metadata::append_section(declared, section.data())
                {
                    info.declared = Err(refusal);
                }
            } else if let KnownCustom::Producers(producers) = section.as_known() {
                record_producers(info, producers);
            }
        }
        _ => {}
    }
    Ok(())
}

fn record_memory(info: &mut WasmModuleInfo, memory: wasmparser::MemoryType) {
    info.memory64 |= memory.memory64;
    info.shared_memory |= memory.shared;

    let page_size_log2 = memory.page_size_log2.unwrap_or(PAGE_SIZE_LOG2);
    let page_bytes = 1 << page_size_log2.min(PAGE_SIZE_LOG2);
    let initial_bytes = memory.initial.saturating_mul(page_bytes);
    info.memory_bytes_initial = info.memory_bytes_initial.max(initial_bytes);
}

/// Counts an import or export whose name has `bytes` bytes. Enforces the limits, because this parsing runs in the runner's own process.
fn count_name(info: &mut WasmModuleInfo, bytes: usize) -> Result<(), ModuleLoadError> {
    info.name_bytes = info.name_bytes.saturating_add(bytes);
    if info.imports.len() + info.exports.len() >= NAMES_MAX {
        return Err(ModuleLoadError::Refused(format!(
            "it has more than {NAMES_MAX} imports and exports: export only what is called from outside"
        )));
    }
    if info.name_bytes > NAME_BYTES_MAX {
        let max = exact_size(NAME_BYTES_MAX as u64);
        return Err(ModuleLoadError::Refused(format!(
            "the names of its imports and exports take more than {max}"
        )));
    }
    Ok(())
}

/// An invalid section is ignored: it is only for messages.
fn record_producers(info: &mut WasmModuleInfo, producers: wasmparser::ProducersSectionReader<'_>) {
    for field in producers.into_iter().flatten() {
        for value in field.values.into_iter().flatten() {
            if info.producers.len() >= PRODUCERS_MAX {
                return;
            }
            if value.name.len() + value.version.len() >= PRODUCER_BYTES_MAX {
                continue;
            }

            let producer = format!("{} {}", value.name, value.version)
                .trim()
                .to_owned();
            if !info.producers.contains(&producer) {
                info.producers.push(producer);
            }
        }
    }
}

fn parse_error(error: &wasmparser::BinaryReaderError, file_bytes: usize) -> ModuleLoadError {
    // wasmparser marks a truncated file only in its message. A test below checks the wording.
    let text = error.message();
    let is_truncated = text.contains("unexpected end")
        || text.contains("unexpected eof")
        || error.offset() >= file_bytes;

    if is_truncated {
        ModuleLoadError::Incomplete(format!(
            "the file ends too early, at {file_bytes} bytes: is it still being copied?"
        ))
    } else {
        ModuleLoadError::Refused(format!("not valid WebAssembly: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn leb128(mut n: usize) -> Vec<u8> {
        let mut out = Vec::new();
        loop {
            let byte = (n & 0x7f) as u8;
            n >>= 7;
            if n == 0 {
                out.push(byte);
                return out;
            }
            out.push(byte | 0x80);
        }
    }

    fn text(text: &str) -> Vec<u8> {
        [leb128(text.len()), text.as_bytes().to_vec()].concat()
    }

    fn section(id: u8, content: &[u8]) -> Vec<u8> {
        [vec![id], leb128(content.len()), content.to_vec()].concat()
    }

    fn module(sections: &[Vec<u8>]) -> Vec<u8> {
        [b"\0asm\x01\0\0\0".to_vec(), sections.concat()].concat()
    }

    /// A section that exports the first function under each name.
    fn exports(names: impl ExactSizeIterator<Item = String>) -> Vec<u8> {
        let mut content = leb128(names.len());
        for name in names {
            content.extend([text(&name), vec![0, 0]].concat());
        }
        section(7, &content)
    }

    fn producers(values: impl ExactSizeIterator<Item = String>) -> Vec<u8> {
        let mut content = [
            text("producers"),
            leb128(1),
            text("processed-by"),
            leb128(values.len()),
        ]
        .concat();
        for value in values {
            content.extend([text(&value), text("1")].concat());
        }
        section(0, &content)
    }

    #[test]
    fn a_file_that_ends_inside_a_section_is_incomplete() {
        let whole = module(&[section(0, &text("a custom section"))]);
        let error = read(&whole[..whole.len() - 1]).unwrap_err();
        assert!(matches!(error, ModuleLoadError::Incomplete(_)), "{error}");
    }

    #[test]
    fn producers_are_deduplicated_and_limited() {
        let made = |values: Vec<String>| {
            read(&module(&[producers(values.into_iter())]))
                .unwrap()
                .producers
        };
        assert_eq!(
            made(vec!["rustc".to_owned(), "rustc".to_owned()]),
            ["rustc 1"]
        );
        assert_eq!(
            made((0..50_000).map(|n| format!("tool{n}")).collect()).len(),
            PRODUCERS_MAX
        );
        assert_eq!(
            made(vec!["x".repeat(PRODUCER_BYTES_MAX), "lld".to_owned()]),
            ["lld 1"]
        );
    }

    #[test]
    fn too_many_or_too_long_names_are_refused() {
        let exported =
            |number: usize| read(&module(&[exports((0..number).map(|n| format!("f{n}")))]));
        assert_eq!(exported(NAMES_MAX).unwrap().exports.len(), NAMES_MAX);
        let refusal = exported(NAMES_MAX + 1).unwrap_err().to_string();
        assert!(
            refusal.contains("more than 100000 imports and exports"),
            "{refusal}"
        );
        let long = exports((0..200).map(|n| format!("{n}{}", "x".repeat(99_000))));
        let long = read(&module(&[long])).unwrap_err().to_string();
        assert!(long.contains("names of its imports and exports"), "{long}");
    }

    #[test]
    fn handlers_are_counted_over_all_sections() {
        let declaring = |n: usize| {
            let line = format!("{{\"kind\":\"k{n}\"}}\n");
            section(0, &[text(HANDLERS_SECTION), line.into_bytes()].concat())
        };
        let declared = |number: usize| {
            read(&module(&(0..number).map(declaring).collect::<Vec<_>>()))
                .unwrap()
                .declared
        };
        assert_eq!(declared(256).unwrap().len(), 256);
        let refusal = declared(257).unwrap_err().to_string();
        assert!(refusal.contains("at most 256 handlers"), "{refusal}");
    }

    #[test]
    fn components_that_are_nested_too_deep_are_refused() {
        const HEADER: &[u8] = b"\0asm\x0d\0\x01\0";
        let around = |inner: Vec<u8>, _| {
            let size = [inner.len() as u8 | 0x80, (inner.len() >> 7) as u8];
            [HEADER, &[4], &size, &inner].concat()
        };
        let nested = |depth: usize| (1..depth).fold(HEADER.to_vec(), around);
        assert!(read(&nested(DEPTH_MAX)).is_ok());
        let refusal = read(&nested(DEPTH_MAX + 1)).unwrap_err();
        assert_eq!(
            refusal.to_string(),
            "its components are nested more than 1000 deep"
        );
    }
}
