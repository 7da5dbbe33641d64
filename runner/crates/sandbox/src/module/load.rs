//! Loads a module from its bytes: checks, wraps, compiles and links it.

use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use hourhand_core::outcome::capped;
use hourhand_util::units::exact_size;
use wasmtime::Engine;
use wasmtime_wasi::p2::bindings::CommandPre;

use super::cache::CodeCache;
use super::code::CompiledCode;
use super::code_store::{CompiledCodeProvider, LinkableCode};
use super::development::{DevelopmentBuild, EXTRA_MEMORY_BYTES_MAX, is_development_build};
use super::hash::sha256_of;
use super::image::IMAGE_IMPORT;
use super::module_info::{self, WasmModuleInfo};
use super::script::SqlScript;
use super::{check, file_type, newer_sdk, size_limits, unsupported};
use crate::attempt::bindings::InterpreterPre;
use crate::attempt::direct::CoreModuleHandler;
use crate::attempt::guest::GuestInstanceData;
use crate::attempt::imports;
use crate::attempt::preview1::{self, LinkedWasiProgram};
use crate::capabilities::HostLinkers;
use crate::limits::engine::CodegenSettings;
use crate::{HandlerFileFormat, HandlerMetadata, ModuleEntryPoint, SandboxConfig};

/// Why a module is not loaded. The message names the cause and, if there is one, the fix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum ModuleLoadError {
    /// The file ends too early: it may still be being written.
    #[error("{0}")]
    Incomplete(String),
    /// This runner cannot run it.
    #[error("{0}")]
    Refused(String),
    /// It starts with more memory than the settings of this runner allow.
    #[error("{0}")]
    TooLarge(String),
    /// It does not compile.
    #[error("it does not compile: {0}")]
    Compile(String),
    /// The machine lacked memory or processes to compile the module. The module may be fine, so a retry is worthwhile.
    #[error("it could not be compiled now, and is retried: {0}")]
    Transient(String),
}

const LOAD_MESSAGE_BYTES_MAX: usize = 1_000;

impl ModuleLoadError {
    /// Splits the error into a letter for its variant, and its text.
    pub(crate) fn parts(&self) -> (u8, &str) {
        match self {
            Self::Incomplete(text) => (b'i', text),
            Self::Refused(text) => (b'r', text),
            Self::TooLarge(text) => (b'l', text),
            Self::Compile(text) => (b'c', text),
            Self::Transient(text) => (b'u', text),
        }
    }

    /// Rebuilds an error from the result of `parts`.
    pub(crate) fn from_parts(letter: u8, text: String) -> Option<Self> {
        match letter {
            b'i' => Some(Self::Incomplete(text)),
            b'r' => Some(Self::Refused(text)),
            b'l' => Some(Self::TooLarge(text)),
            b'c' => Some(Self::Compile(text)),
            b'u' => Some(Self::Transient(text)),
            _ => None,
        }
    }

    /// Reduces the message to one printable line of limited length. It may contain names that the module chose, and is
    /// printed to terminals.
    pub(crate) fn sanitised(self) -> Self {
        let (letter, text) = self.parts();
        let line = text
            .split_whitespace()
            .take(LOAD_MESSAGE_BYTES_MAX)
            .collect::<Vec<_>>()
            .join(" ");
        let printable = line
            .chars()
            .map(|c| if c.is_control() { '\u{FFFD}' } else { c })
            .collect();
        Self::from_parts(letter, capped(printable, LOAD_MESSAGE_BYTES_MAX)).unwrap_or(self)
    }
}

/// A version of a handler, compiled and linked. Cheap to clone.
#[derive(Clone)]
pub struct HandlerModule(Arc<LoadedModuleData>);

struct LoadedModuleData {
    entry: HandlerEntryPoint,
    /// Keeps an interpreter's code in memory, for other versions and handlers.
    _code: Option<Arc<CompiledCode>>,
    name: String,
    declared: Vec<HandlerMetadata>,
    warnings: Vec<&'static str>,
    is_stripped: bool,
    sha256: String,
    compilation: CompilationInfo,
    initial_memory_bytes: u64,
    files_needed: AtomicU64,
    imports_http: bool,
    is_interpreted: bool,
    development_build: Option<DevelopmentBuild>,
}

/// The function that runs a job.
pub(crate) enum HandlerEntryPoint {
    /// The handler of `hourhand:job`.
    Component(InterpreterPre<GuestInstanceData>),
    /// The `hourhand:job` handler of a core module that is not wrapped.
    Direct(CoreModuleHandler),
    /// A command's `wasi:cli/run`.
    Command(CommandPre<GuestInstanceData>),
    /// A plain program's `_start`.
    Program(LinkedWasiProgram),
    /// The statements of a `.sql` file.
    SqlScript(SqlScript),
    /// A request to the application. The grants have its URL.
    Webhook,
}

/// How the code was compiled, and what it needs of the pool.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CompilationInfo {
    /// The time of the compilation, in milliseconds; `None` for code from the cache or the package.
    pub compile_ms: Option<u64>,
    /// Memories of one instance.
    pub memories: u32,
    /// Tables of one instance.
    pub tables: u32,
    /// Initial elements of its largest table.
    pub table_elements: u64,
}

impl HandlerModule {
    /// Whether it runs JavaScript or Python.
    pub(crate) fn is_interpreted(&self) -> bool {
        self.0.is_interpreted
    }

    pub(crate) fn development_build(&self) -> Option<&DevelopmentBuild> {
        self.0.development_build.as_ref()
    }

    /// The memory that its jobs get above their limit, in bytes. A development build begins with a larger stack.
    pub(crate) fn extra_memory_bytes(&self) -> u64 {
        match self.0.development_build {
            Some(_) => self.0.initial_memory_bytes.min(EXTRA_MEMORY_BYTES_MAX),
            None => 0,
        }
    }

    /// A handler that the runner executes itself, and that needs no compiler.
    pub(crate) fn native(name: &str, bytes: &[u8], entry: HandlerEntryPoint) -> Self {
        Self(Arc::new(LoadedModuleData {
            entry,
            _code: None,
            name: name.to_owned(),
            declared: Vec::new(),
            warnings: Vec::new(),
            is_stripped: false,
            sha256: sha256_of(bytes),
            compilation: CompilationInfo {
                compile_ms: Some(0),
                ..CompilationInfo::default()
            },
            initial_memory_bytes: 0,
            files_needed: AtomicU64::new(0),
            imports_http: false,
            is_interpreted: false,
            development_build: None,
        }))
    }

    /// The format of its file.
    pub fn format(&self) -> HandlerFileFormat {
        match self.0.entry {
            HandlerEntryPoint::SqlScript(_) => HandlerFileFormat::Sql,
            HandlerEntryPoint::Webhook => HandlerFileFormat::Webhook,
            _ => HandlerFileFormat::Wasm,
        }
    }

    /// Its statements, if it is a `.sql` handler.
    pub fn script(&self) -> Option<&SqlScript> {
        if let HandlerEntryPoint::SqlScript(script) = &self.0.entry {
            Some(script)
        } else {
            None
        }
    }

    /// The metadata of its handlers; may be empty.
    pub fn declared(&self) -> &[HandlerMetadata] {
        &self.0.declared
    }

    /// Why it may not work as its author meant, each with the remedy.
    pub fn warnings(&self) -> &[&'static str] {
        &self.0.warnings
    }

    /// Whether it was built with the Rust SDK, and has lost the section with its handlers' settings.
    pub fn is_stripped(&self) -> bool {
        self.0.is_stripped
    }

    /// The hash of the file's bytes: 64 hex digits.
    pub fn sha256(&self) -> &str {
        &self.0.sha256
    }

    /// The name that it serves by, for messages: its file name without the extension, and without `.next`.
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// How it was compiled, and what it needs of the pool.
    pub fn compilation(&self) -> &CompilationInfo {
        &self.0.compilation
    }

    /// The memory with which each job starts.
    pub fn initial_memory_bytes(&self) -> u64 {
        self.0.initial_memory_bytes
    }

    /// The expected number of open files of a job: the peak of the module's jobs so far.
    pub fn files_needed(&self) -> u64 {
        self.0.files_needed.load(Relaxed)
    }

    /// Whether it can create objects of `wasi:http`, which needs no grant.
    pub(crate) fn imports_http(&self) -> bool {
        self.0.imports_http
    }

    /// Updates the peak with the files that one job needed.
    pub(crate) fn record_files_wanted(&self, files: u64) {
        if files > 0 {
            self.0.files_needed.fetch_max(files, Relaxed);
        }
    }

    pub(crate) fn entry_point(&self) -> &HandlerEntryPoint {
        &self.0.entry
    }
}

impl std::fmt::Debug for HandlerModule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Module")
            .field("name", &self.0.name)
            .field("sha256", &self.0.sha256)
            .finish()
    }
}

/// Loads modules for one engine.
pub(crate) struct ModuleLoader {
    linkers: HostLinkers,
    program_linker: wasmtime::Linker<GuestInstanceData>,
    pub(crate) code: CompiledCodeProvider,
    memory_bytes_max: u64,
    memory_bytes_total: u64,
    allows_development_builds: bool,
}

impl ModuleLoader {
    pub(crate) fn new(
        engine: &Engine,
        settings: CodegenSettings,
        cache: Option<CodeCache>,
        config: &SandboxConfig,
        is_pooled: bool,
    ) -> Result<Self, String> {
        let text = |error: wasmtime::Error| format!("{error:#}");
        Ok(Self {
            linkers: imports::build_linkers(engine).map_err(text)?,
            program_linker: preview1::program_linker(engine).map_err(text)?,
            code: CompiledCodeProvider::new(engine, settings, cache, config, is_pooled),
            memory_bytes_max: config.memory_bytes_max,
            memory_bytes_total: config.memory_bytes_total,
            allows_development_builds: config.allows_development_builds,
        })
    }

    /// Loads a module, from the cache if possible. Never panics.
    pub(crate) fn load(&self, name: &str, bytes: &[u8]) -> Result<HandlerModule, ModuleLoadError> {
        // The compiler may panic on invalid input.
        catch_unwind(AssertUnwindSafe(|| {
            self.check_compile_and_link(name, bytes)
                .map_err(|error| newer_sdk::explain(error, bytes))
        }))
        .unwrap_or_else(|_| Err(ModuleLoadError::Compile("the compiler panicked".to_owned())))
        .map_err(ModuleLoadError::sanitised)
    }

    fn check_compile_and_link(
        &self,
        name: &str,
        bytes: &[u8],
    ) -> Result<HandlerModule, ModuleLoadError> {
        let (info, role) = self.read_and_check(bytes)?;
        let declared = info.declared.clone()?;

        let sha256 = sha256_of(bytes);
        let explain = |error| unsupported::explain(error, &info);
        let linkable = self
            .code
            .for_module(bytes, &info, role, &sha256)
            .map_err(explain)?;
        let entry = self.link(&linkable, role).map_err(explain)?;

        let is_for_development = self.allows_development_builds && is_development_build(bytes);
        let development_build = is_for_development.then(|| DevelopmentBuild(bytes.to_vec()));
        let imports_http = info
            .imports
            .iter()
            .any(|import| import.starts_with("wasi:http/"));
        Ok(HandlerModule(Arc::new(LoadedModuleData {
            entry,
            _code: Some(linkable.code),
            name: name.to_owned(),
            declared,
            warnings: info.traces.warnings(),
            is_stripped: info.traces.is_stripped(),
            sha256,
            compilation: linkable.compilation,
            initial_memory_bytes: info.memory_bytes_initial,
            files_needed: AtomicU64::new(0),
            imports_http,
            is_interpreted: info.traces.has_interpreter,
            development_build,
        })))
    }

    /// Everything that is checked before a module is compiled.
    pub(crate) fn read_and_check(
        &self,
        bytes: &[u8],
    ) -> Result<(WasmModuleInfo, ModuleEntryPoint), ModuleLoadError> {
        file_type::check_wasm_header(bytes)?;
        let info = module_info::read(bytes)?;
        if let Err(error) = &info.declared {
            return Err(error.clone());
        }

        let role = check::determine_role(&info)?;
        self.check_memory(&info)?;
        size_limits::check(bytes)?;
        Ok((info, role))
    }

    /// Resolves the imports of compiled code, and finds the function that runs a job.
    fn link(
        &self,
        linkable: &LinkableCode,
        role: ModuleEntryPoint,
    ) -> Result<HandlerEntryPoint, ModuleLoadError> {
        let component = match &*linkable.code {
            CompiledCode::Component(component) => component,
            CompiledCode::Core(module) if role == ModuleEntryPoint::Handler => {
                return CoreModuleHandler::link(&self.linkers.direct, module)
                    .map(HandlerEntryPoint::Direct);
            }
            CompiledCode::Core(module) => {
                return preview1::link(&self.program_linker, module)
                    .map(HandlerEntryPoint::Program);
            }
        };

        let linked = match &linkable.image {
            None => self.linkers.component.instantiate_pre(component),
            Some(image) => {
                let mut linker = self.linkers.component.clone();
                linker
                    .root()
                    .module(IMAGE_IMPORT, image)
                    .and_then(|()| linker.instantiate_pre(component))
            }
        };
        let linked = linked.map_err(|error| {
            ModuleLoadError::Refused(format!(
                "{error:#}; the sandbox offers WASI 0.2 with wasi:http and hourhand:job, nothing else"
            ))
        })?;

        if role == ModuleEntryPoint::Command {
            let command = CommandPre::new(linked).map(HandlerEntryPoint::Command);
            return command.map_err(|error| {
                ModuleLoadError::Refused(format!(
                    "its wasi:cli/run differs from that of WASI 0.2 ({error:#})"
                ))
            });
        }

        InterpreterPre::new(linked).map(HandlerEntryPoint::Component).map_err(|error| {
            ModuleLoadError::Refused(format!(
                "its handler has another signature than hourhand:job asks for ({error:#}); build it with the \
                 hourhand-sdk of this runner's version"
            ))
        })
    }

    fn check_memory(&self, info: &WasmModuleInfo) -> Result<(), ModuleLoadError> {
        let initial_size = exact_size(info.memory_bytes_initial);
        let refused = |limit: String| {
            Err(ModuleLoadError::TooLarge(format!(
                "it starts with {initial_size} of memory, and {limit}"
            )))
        };

        if info.memory_bytes_initial > self.memory_bytes_max {
            return refused(format!(
                "handlers may have {}",
                exact_size(self.memory_bytes_max)
            ));
        }
        if info.memory_bytes_initial > self.memory_bytes_total {
            let total = exact_size(self.memory_bytes_total);
            return refused(format!(
                "all jobs of this runner may have {total} together (--memory-total)"
            ));
        }
        Ok(())
    }
}
