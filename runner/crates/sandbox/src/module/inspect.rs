//! Describes a module file without running it, for `hourhand handler check`.

use std::path::Path;

use super::cache::CodeCache;
use super::hash::sha256_of;
use super::image::SplitInterpreterComponent;
use super::load::{CompilationInfo, HandlerModule, ModuleLoader};
use super::module_info::{self, ModuleEntryPoint, WasmEncoding};
use super::script::check_script;
use super::{check, file_type, return_checks, sections, size_limits};
use crate::limits::engine;
use crate::{HandlerFileFormat, HandlerMetadata, ModuleLoadError, SandboxConfig};

/// The description of a module file.
#[derive(Debug, Clone)]
pub struct ModuleInspection {
    /// The hash of its bytes: 64 hex digits.
    pub sha256: String,
    /// Its size, in bytes.
    pub size_bytes: u64,
    /// Core module or component; `None` if it is not WebAssembly.
    pub encoding: Option<WasmEncoding>,
    /// What it serves as; `None` if it cannot serve.
    pub role: Option<ModuleEntryPoint>,
    /// The version of `hourhand:job` that it was built for.
    pub interface: Option<String>,
    /// The metadata of its handlers; empty if it serves the kind in its file name.
    pub declared: Vec<HandlerMetadata>,
    /// Its imports: `module.name` of a core module, interfaces of a component.
    pub imports: Vec<String>,
    /// Its exports.
    pub exports: Vec<String>,
    /// Language and tools with their versions.
    pub producers: Vec<String>,
    /// The initial size of its largest memory, in bytes; `None` if it is not WebAssembly.
    pub memory_bytes_initial: Option<u64>,
    /// The time to compile it, and what it needs of the pool; `None` if it does not load.
    pub compilation: Option<CompilationInfo>,
    /// Why a runner does not load it.
    pub refusal: Option<ModuleLoadError>,
    /// See [`HandlerModule::warnings`].
    pub warnings: Vec<&'static str>,
}

/// The metadata of the handlers in a module, without compiling it.
///
/// # Errors
/// When it is not a module, or its metadata is invalid.
pub fn read_handler_metadata(bytes: &[u8]) -> Result<Vec<HandlerMetadata>, ModuleLoadError> {
    file_type::check_wasm_header(bytes)
        .and_then(|()| module_info::read(bytes)?.declared)
        .map_err(ModuleLoadError::sanitised)
}

/// The [warnings](HandlerModule::warnings) of a module, without compiling it. A file of another format has none.
pub fn read_module_warnings(bytes: &[u8]) -> Vec<&'static str> {
    let info = module_info::read(bytes);
    info.map(|info| info.traces.warnings()).unwrap_or_default()
}

/// Whether a module [is stripped](HandlerModule::is_stripped), without compiling it. A file of another format isn't.
pub fn is_module_stripped(bytes: &[u8]) -> bool {
    module_info::read(bytes).is_ok_and(|info| info.traces.is_stripped())
}

/// Runs the checks that come before the compiler, and rewrites the module. For the fuzzer.
///
/// # Errors
/// When a runner would refuse it.
#[doc(hidden)]
pub fn check_sections(bytes: &[u8]) -> Result<(), ModuleLoadError> {
    let checked = || {
        file_type::check_wasm_header(bytes)?;
        let info = module_info::read(bytes)?;
        let role = check::determine_role(&info)?;
        size_limits::check(bytes)?;

        if info.encoding == WasmEncoding::Core {
            sections::prepare_for_wrapping(bytes, role)?;
        }
        return_checks::insert_checks(bytes)
            .map_err(|error| ModuleLoadError::Compile(error.to_string()))?;
        info.declared.map(drop)
    };
    checked().map_err(ModuleLoadError::sanitised)
}

/// Describes a module for a runner whose handlers may have `memory_bytes_max`; `name` is its file name without the
/// extension. Compiles it, unless its engine is in `cache_dir`, and runs nothing. Blocking.
pub fn inspect(
    format: HandlerFileFormat,
    name: &str,
    bytes: &[u8],
    memory_bytes_max: u64,
    cache_dir: Option<&Path>,
) -> ModuleInspection {
    let mut inspection = ModuleInspection {
        sha256: sha256_of(bytes),
        size_bytes: bytes.len() as u64,
        encoding: module_info::encoding_from_header(bytes),
        role: None,
        interface: None,
        declared: Vec::new(),
        imports: Vec::new(),
        exports: Vec::new(),
        producers: Vec::new(),
        memory_bytes_initial: None,
        compilation: None,
        refusal: None,
        warnings: Vec::new(),
    };

    match format {
        HandlerFileFormat::Wasm => {}
        HandlerFileFormat::Sql => {
            inspection.refusal = check_script(bytes).err();
            return inspection;
        }
        HandlerFileFormat::Webhook => return inspection,
    }

    let info = match file_type::check_wasm_header(bytes).and_then(|()| module_info::read(bytes)) {
        Ok(info) => info,
        Err(refusal) => {
            inspection.refusal = Some(refusal.sanitised());
            return inspection;
        }
    };

    inspection.interface = check::handler_version(&info);
    inspection.role = check::determine_role(&info).ok();
    // Loading the module, below, reports invalid metadata.
    inspection.declared = info.declared.unwrap_or_default();
    inspection.imports = info.imports;
    inspection.exports = info.exports;
    inspection.memory_bytes_initial = Some(info.memory_bytes_initial);
    inspection.producers = info.producers;

    match try_load(name, bytes, memory_bytes_max, cache_dir) {
        Ok(module) => {
            inspection.compilation = Some(module.compilation().clone());
            inspection.warnings = module.warnings().to_vec();
        }
        Err(refusal) => inspection.refusal = Some(refusal),
    }
    inspection
}

fn try_load(
    name: &str,
    bytes: &[u8],
    memory_bytes_max: u64,
    cache_dir: Option<&Path>,
) -> Result<HandlerModule, ModuleLoadError> {
    // With the same limits as in a runner: those of a pool, with one slot.
    let config = SandboxConfig {
        concurrency: 1,
        memory_bytes_max,
        ..SandboxConfig::default()
    };
    let (engine, settings) =
        engine::build(&config).map_err(|error| ModuleLoadError::Compile(error.to_string()))?;

    // Only interpreters are cached. Other modules are compiled each time, to show how long a runner
    // needs for a new version.
    let cache_dir =
        cache_dir.filter(|dir| dir.is_dir() && SplitInterpreterComponent::parse(bytes).is_some());
    let cache = cache_dir.and_then(|dir| CodeCache::open(dir.to_owned(), &engine).ok());

    let is_pooled = true;
    let loader = ModuleLoader::new(&engine, settings, cache, &config, is_pooled)
        .map_err(ModuleLoadError::Compile)?;
    loader.load(name, bytes)
}
