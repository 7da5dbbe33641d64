//! Finds the compiled code of a module: in memory, in the package, in the cache, or by compiling it.
//!
//! Code is kept by the hash of exactly the bytes that were compiled. So modules can share an
//! interpreter (an *engine*, see `image`), and none can change the code of another.

use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Duration;

use hourhand_core::clock;
use hourhand_util::loop_monitor::LoopMonitor;
use parking_lot::Mutex;
use wasmtime::{Engine, ResourcesRequired};

use super::cache::CodeCache;
use super::code::{CompiledCode, CompilerInput};
use super::compile::{CompileLimits, CompilerOutput, WasmCompiler};
use super::hash::sha256_of;
use super::image::SplitInterpreterComponent;
use super::module_info::WasmModuleInfo;
use super::shipped::ShippedInterpreters;
use crate::limits::engine::{CodegenSettings, MEMORIES_MAX, TABLE_ELEMENTS_MAX, TABLES_MAX};
use crate::{CompilationInfo, ModuleEntryPoint, ModuleLoadError, SandboxConfig};

/// Compiled code whose memory is prepared, so that the first job doesn't have to.
pub(crate) struct LinkableCode {
    pub(crate) code: Arc<CompiledCode>,
    /// The memory image to link, if the code is an interpreter.
    pub(crate) image: Option<wasmtime::Module>,
    pub(crate) compilation: CompilationInfo,
}

pub(crate) struct CompiledCodeProvider {
    engine: Engine,
    cache: Option<CodeCache>,
    /// `None` if this binary's path is unknown, as without `/proc`.
    shipped: Option<ShippedInterpreters>,
    /// The interpreters of loaded modules, by their hash.
    interpreters: Mutex<HashMap<String, Weak<CompiledCode>>>,
    /// Compiles one module at a time: each compilation uses all threads, and gigabytes of memory.
    compiler: Mutex<WasmCompiler>,
    compile_time_max: Duration,
    loops: LoopMonitor,
    /// Whether modules must fit the pool.
    is_pooled: bool,
}

impl CompiledCodeProvider {
    pub(crate) fn new(
        engine: &Engine,
        settings: CodegenSettings,
        cache: Option<CodeCache>,
        config: &SandboxConfig,
        is_pooled: bool,
    ) -> Self {
        let limits = CompileLimits {
            time_max: config.compile_time_max,
            memory_bytes_max: config.compile_memory_bytes_max,
        };
        Self {
            engine: engine.clone(),
            cache,
            shipped: ShippedInterpreters::locate(settings).ok(),
            interpreters: Mutex::default(),
            compiler: Mutex::new(WasmCompiler::new(engine, settings, limits)),
            compile_time_max: limits.time_max,
            loops: config.loops.clone(),
            is_pooled,
        }
    }

    /// Whether the module loads without the compiler.
    pub(crate) fn is_compiled(&self, bytes: &[u8], sha256: &str) -> bool {
        if self.is_cached(sha256) {
            return true;
        }
        let Some(component) = SplitInterpreterComponent::parse(bytes) else {
            return false;
        };

        let interpreter_sha256 = sha256_of(&component.without_data());
        self.loaded_interpreter(&interpreter_sha256).is_some()
            || self.is_shipped(&interpreter_sha256)
            || self.is_cached(&interpreter_sha256)
    }

    fn is_shipped(&self, interpreter_sha256: &str) -> bool {
        self.shipped
            .as_ref()
            .is_some_and(|shipped| shipped.has_usable_file(interpreter_sha256))
    }

    fn is_cached(&self, sha256: &str) -> bool {
        self.cache
            .as_ref()
            .is_some_and(|cache| cache.contains(sha256))
    }

    /// Removes old code from the cache.
    pub(crate) fn trim(&self) {
        if let Some(cache) = &self.cache {
            cache.trim();
        }
    }

    /// The code of a module with this hash.
    pub(crate) fn for_module(
        &self,
        bytes: &[u8],
        info: &WasmModuleInfo,
        role: ModuleEntryPoint,
        sha256: &str,
    ) -> Result<LinkableCode, ModuleLoadError> {
        if !self.is_cached(sha256)
            && let Some(component) = SplitInterpreterComponent::parse(bytes)
        {
            let started_at = clock::monotonic();
            let result = self.for_interpreter(&component);

            // The whole module may compile, or gives an error with the offsets of its file.
            let should_try_whole = matches!(result, Err(ModuleLoadError::Compile(_)))
                && clock::monotonic().duration_since(started_at) < self.compile_time_max;
            if !should_try_whole {
                return result;
            }
        }

        let check_fit = |code: &CompiledCode| self.check_resources(code.resources_required());
        let (code, compile_ms) = self.get_or_compile(
            bytes,
            sha256,
            || CompilerInput::from_module(bytes, info, role),
            check_fit,
        )?;
        let compilation = CompilationInfo {
            compile_ms,
            ..check_fit(&code)?
        };
        code.prepare_memory().map_err(memory_error)?;

        Ok(LinkableCode {
            code,
            image: None,
            compilation,
        })
    }

    /// The code of a component's interpreter, with the image of its memory.
    pub(crate) fn for_interpreter(
        &self,
        component: &SplitInterpreterComponent<'_>,
    ) -> Result<LinkableCode, ModuleLoadError> {
        let interpreter = component.without_data();
        let compilation = self.check_resources(Some(ResourcesRequired {
            num_memories: 1,
            max_initial_memory_size: None,
            num_tables: component.table_sizes.len() as u32,
            max_initial_table_size: component.table_sizes.iter().copied().max(),
        }))?;

        let sha256 = sha256_of(&interpreter);
        let (code, compile_ms) = match self.loaded_interpreter(&sha256) {
            Some(code) => {
                if let Some(cache) = &self.cache {
                    cache.touch(&sha256);
                }
                (code, None)
            }
            None if let Some(code) = self.shipped_interpreter(&sha256) => (code, None),
            None => self.get_or_compile(
                &interpreter,
                &sha256,
                || CompilerInput::from_interpreter(&interpreter),
                |_| Ok(compilation.clone()),
            )?,
        };

        let mut interpreters = self.interpreters.lock();
        interpreters.retain(|_, code| code.strong_count() > 0);
        interpreters.insert(sha256, Arc::downgrade(&code));
        drop(interpreters);
        drop(interpreter);

        // This needs no compile process: the only code of an image is our own.
        let image =
            wasmtime::Module::new(&self.engine, component.memory_image()).map_err(memory_error)?;
        image
            .initialize_copy_on_write_image()
            .map_err(memory_error)?;
        Ok(LinkableCode {
            code,
            image: Some(image),
            compilation: CompilationInfo {
                compile_ms,
                ..compilation
            },
        })
    }

    fn loaded_interpreter(&self, interpreter_sha256: &str) -> Option<Arc<CompiledCode>> {
        self.interpreters.lock().get(interpreter_sha256)?.upgrade()
    }

    fn shipped_interpreter(&self, interpreter_sha256: &str) -> Option<Arc<CompiledCode>> {
        let shipped = self.shipped.as_ref()?;
        shipped.get(interpreter_sha256, &self.engine).map(Arc::new)
    }

    /// The code from the cache, or compiled now; and the time of the compilation, in milliseconds.
    fn get_or_compile(
        &self,
        bytes: &[u8],
        sha256: &str,
        source: impl FnOnce() -> Result<CompilerInput, ModuleLoadError>,
        check_fit: impl Fn(&CompiledCode) -> Result<CompilationInfo, ModuleLoadError>,
    ) -> Result<(Arc<CompiledCode>, Option<u64>), ModuleLoadError> {
        let cached = || {
            self.cache
                .as_ref()
                .and_then(|cache| cache.get(sha256, &self.engine))
                .map(Arc::new)
        };
        if let Some(code) = cached() {
            return Ok((code, None));
        }

        let compiler = self.compiler.lock();
        // Another thread may have compiled it in the meantime.
        if let Some(code) = cached() {
            return Ok((code, None));
        }

        let started_at = clock::monotonic();
        let compiling = self.loops.compiling();
        let CompilerOutput { code, cache_file } = compiler.compile(bytes, source)?;
        drop(compiling);
        let compile_ms = clock::monotonic().duration_since(started_at).as_millis() as u64;

        // Code that does not fit the pool is not worth a place in the cache.
        check_fit(&code)?;
        if let Some(cache) = &self.cache {
            cache.put(sha256, &cache_file);
        }
        Ok((Arc::new(code), Some(compile_ms)))
    }

    /// Refuses a module that no job could instantiate.
    fn check_resources(
        &self,
        required: Option<ResourcesRequired>,
    ) -> Result<CompilationInfo, ModuleLoadError> {
        let Some(required) = required else {
            return Err(ModuleLoadError::Refused(
                "the component imports core modules, which the sandbox does not offer".to_owned(),
            ));
        };

        let elements = required.max_initial_table_size.unwrap_or(0);
        let is_too_large = required.num_memories > MEMORIES_MAX
            || required.num_tables > TABLES_MAX
            || (self.is_pooled && elements > TABLE_ELEMENTS_MAX as u64);
        if is_too_large {
            return Err(ModuleLoadError::Refused(format!(
                "it needs {} memories, {} tables and {elements} table elements; expected at most \
                 {MEMORIES_MAX}, {TABLES_MAX} and {TABLE_ELEMENTS_MAX}",
                required.num_memories, required.num_tables
            )));
        }

        Ok(CompilationInfo {
            compile_ms: None,
            memories: required.num_memories,
            tables: required.num_tables,
            table_elements: elements,
        })
    }
}

fn memory_error(error: wasmtime::Error) -> ModuleLoadError {
    ModuleLoadError::Compile(format!("its memory cannot be prepared: {error:#}"))
}
