//! Development builds: quick to make, slower to run, and with the files and lines of their code.
//!
//! The tools mark such a module. Only a sandbox that [allows them](crate::SandboxConfig::allows_development_builds) reads
//! the mark, so no module can loosen its limits in production, or make a runner parse its debug information.

use std::collections::HashMap;
use std::path::Path;

use addr2line::Location;
use addr2line::gimli::{Dwarf, EndianSlice, LittleEndian};
use wasm_encoder::{CustomSection, Section};
use wasmparser::{FunctionBody, Parser, Payload, TypeRef};
use wasmtime::FrameInfo;

use super::return_checks;

/// The name of the custom section that marks a development build.
const MARK: &str = "hourhand.development";
/// How many times longer such a build may compute.
pub(crate) const CPU_TIME_FACTOR: u32 = 5;
/// How many times more of the engine's stack it may use.
pub(crate) const ENGINE_STACK_FACTOR: usize = 5;
/// The most memory that such a build gets above its limit, in bytes.
pub(crate) const EXTRA_MEMORY_BYTES_MAX: u64 = 64 << 20;

/// Marks a module as a development build.
pub fn mark_development_build(module: &mut Vec<u8>) {
    let section = CustomSection {
        name: MARK.into(),
        data: (&[]).into(),
    };
    section.append_to(module);
}

/// Whether a module has that mark.
pub fn is_development_build(module: &[u8]) -> bool {
    let mut payloads = Parser::new(0).parse_all(module).map_while(Result::ok);
    payloads
        .any(|payload| matches!(payload, Payload::CustomSection(section) if section.name() == MARK))
}

/// A call in the source code.
pub(crate) struct SourceCall {
    /// The function's name, which may be mangled.
    pub(crate) symbol: String,
    /// The file and the line.
    pub(crate) location: Option<String>,
}

impl SourceCall {
    /// A call of which only the function's name is known. `None` in a module without names.
    pub(crate) fn from_name(frame: &FrameInfo) -> Option<Self> {
        Some(Self {
            symbol: frame.func_name()?.to_owned(),
            location: None,
        })
    }
}

/// The file of a development build. The engine runs a rewritten copy, to which its debug information doesn't apply.
pub(crate) struct DevelopmentBuild(pub(super) Vec<u8>);

/// The parts of a module that lead from a frame to its line.
#[derive(Default)]
struct CodeAndDebugSections<'a> {
    imported_functions: u32,
    /// Where the code section begins. Debug information counts from there.
    code_start: usize,
    bodies: Vec<FunctionBody<'a>>,
    custom: HashMap<&'a str, &'a [u8]>,
}

type LineFinder<'a> = addr2line::Context<EndianSlice<'a, LittleEndian>>;

impl DevelopmentBuild {
    /// The calls in these frames, including inlined ones. A frame without debug information has only its name.
    pub(crate) fn source_calls(&self, frames: &[FrameInfo]) -> Vec<SourceCall> {
        let sections = CodeAndDebugSections::read(&self.0).unwrap_or_default();
        let finder = sections.line_finder();

        let mut calls = Vec::new();
        for frame in frames {
            let found = finder
                .as_ref()
                .and_then(|finder| calls_at(finder, sections.address_of(frame)?));
            match found {
                Some(found) if !found.is_empty() => calls.extend(found),
                _ => calls.extend(SourceCall::from_name(frame)),
            }
        }
        calls
    }
}

impl<'a> CodeAndDebugSections<'a> {
    fn read(module: &'a [u8]) -> wasmparser::Result<Self> {
        let mut sections = Self::default();

        for payload in Parser::new(0).parse_all(module) {
            match payload? {
                Payload::ImportSection(imports) => {
                    for import in imports.into_imports() {
                        sections.imported_functions +=
                            u32::from(matches!(import?.ty, TypeRef::Func(_)));
                    }
                }
                Payload::CodeSectionStart { range, .. } => sections.code_start = range.start,
                Payload::CodeSectionEntry(body) => sections.bodies.push(body),
                Payload::CustomSection(section) => {
                    _ = sections.custom.insert(section.name(), section.data())
                }
                // In a component, the handler's module comes first.
                Payload::End(_) => break,
                _ => {}
            }
        }
        Ok(sections)
    }

    fn line_finder(&self) -> Option<LineFinder<'a>> {
        let dwarf = Dwarf::load(|id| {
            let data = self.custom.get(id.name()).copied().unwrap_or_default();
            Ok::<_, ()>(EndianSlice::new(data, LittleEndian))
        });
        LineFinder::from_dwarf(dwarf.ok()?).ok()
    }

    /// The address of a frame's instruction in the debug information. `None` for a frame of the WASI adapter.
    fn address_of(&self, frame: &FrameInfo) -> Option<u64> {
        frame
            .func_name()
            .filter(|name| rustc_demangle::try_demangle(name).is_ok())?;

        let index = frame.func_index().checked_sub(self.imported_functions)?;
        let body = self.bodies.get(index as usize)?;
        let offset = return_checks::offset_without_checks(body, frame.func_offset()?).ok()?;
        Some((body.range().start - self.code_start + offset) as u64)
    }
}

fn calls_at(finder: &LineFinder<'_>, address: u64) -> Option<Vec<SourceCall>> {
    let mut frames = finder.find_frames(address).skip_all_loads().ok()?;

    let mut calls = Vec::new();
    while let Some(frame) = frames.next().ok()? {
        let location = frame.location.and_then(describe_location);
        let symbol = frame.function?.raw_name().ok()?.into_owned();
        calls.push(SourceCall { symbol, location });
    }
    Some(calls)
}

/// The file and the line. Code that the compiler has merged from several lines has no line.
fn describe_location(location: Location<'_>) -> Option<String> {
    let file = shorten_path(location.file?);
    Some(match location.line {
        Some(line) => format!("{file}:{line}"),
        None => file,
    })
}

/// A file of a downloaded crate begins with the crate's name, and one below the current directory is relative to it.
fn shorten_path(file: &str) -> String {
    if let Some((_, in_cache)) = file.split_once("/registry/src/")
        && let Some((_registry, in_crate)) = in_cache.split_once('/')
    {
        return in_crate.to_owned();
    }

    let path = Path::new(file);
    let current_dir = std::env::current_dir().unwrap_or_default();
    path.strip_prefix(current_dir)
        .unwrap_or(path)
        .display()
        .to_string()
}
