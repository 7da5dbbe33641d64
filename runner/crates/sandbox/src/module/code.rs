//! Compiled code in the two forms that the sandbox runs: components, and core modules.

use wasmtime::component::Component;
use wasmtime::{Engine, Module, Precompiled, ResourcesRequired};

use super::module_info::{WasmEncoding, WasmModuleInfo};
use super::{check, image, return_checks, sections, stack_pointer, wrap};
use crate::attempt::direct;
use crate::{ModuleEntryPoint, ModuleLoadError};

/// The input of the compiler.
pub(crate) enum CompilerInput {
    /// A component, or a core module wrapped as one.
    Component(Vec<u8>),
    /// A core module that runs as such: a plain WASI program, or a handler that needs no wrapper.
    Core(Vec<u8>),
}

impl CompilerInput {
    /// Chooses the form in which a module of this role is compiled.
    pub(crate) fn from_module(
        bytes: &[u8],
        info: &WasmModuleInfo,
        role: ModuleEntryPoint,
    ) -> Result<Self, ModuleLoadError> {
        match info.encoding {
            WasmEncoding::Component if image::is_engine(bytes) => Self::from_interpreter(bytes),
            WasmEncoding::Component => Ok(Self::Component(bytes.to_vec())),
            WasmEncoding::Core if check::is_plain_program(info, role) => {
                Ok(Self::Core(bytes.to_vec()))
            }
            WasmEncoding::Core
                if role == ModuleEntryPoint::Handler && direct::can_run_unwrapped(info) =>
            {
                // The wrapped result is discarded: wrapping only validates the module's world and function types.
                wrap::core_module(bytes, info, role)?;
                let exported =
                    stack_pointer::add_export(bytes).map_err(sections::invalid_wasm_error)?;
                Ok(Self::Core(exported))
            }
            WasmEncoding::Core => wrap::core_module(bytes, info, role).map(Self::Component),
        }
    }

    /// Links an interpreter without its data (an *engine*, see `image`), which imports its memory.
    pub(crate) fn from_interpreter(bytes: &[u8]) -> Result<Self, ModuleLoadError> {
        let linked = image::link_interpreter(bytes).map(Self::Component);
        linked
            .ok_or_else(|| ModuleLoadError::Compile("its core modules cannot be linked".to_owned()))
    }

    /// Compiles it, in the form that [`CompiledCode::deserialize`] reads.
    pub(crate) fn compile(&self, engine: &Engine) -> wasmtime::Result<Vec<u8>> {
        match self {
            Self::Component(bytes) => return_checks::compile_with_checks(bytes, |with_checks| {
                engine.precompile_component(with_checks)
            }),
            Self::Core(bytes) => return_checks::compile_with_checks(bytes, |with_checks| {
                engine.precompile_module(with_checks)
            }),
        }
    }
}

/// Compiled code that can be linked.
pub(crate) enum CompiledCode {
    Component(Component),
    Core(Module),
}

impl CompiledCode {
    /// Reads compiled code.
    ///
    /// # Safety
    /// The bytes were written by this binary and are unchanged: they hold native code.
    pub(crate) unsafe fn deserialize(engine: &Engine, bytes: &[u8]) -> wasmtime::Result<Self> {
        match Engine::detect_precompiled(bytes) {
            // SAFETY: as the caller promises.
            Some(Precompiled::Module) => {
                unsafe { Module::deserialize(engine, bytes) }.map(Self::Core)
            }
            // SAFETY: as the caller promises.
            _ => unsafe { Component::deserialize(engine, bytes) }.map(Self::Component),
        }
    }

    /// Builds the copy-on-write image of the initial memory, so that the first job doesn't have to.
    pub(crate) fn prepare_memory(&self) -> wasmtime::Result<()> {
        match self {
            Self::Component(component) => component.initialize_copy_on_write_image(),
            Self::Core(module) => module.initialize_copy_on_write_image(),
        }
    }

    /// The resources that one instance needs; `None` if they can't be determined.
    pub(crate) fn resources_required(&self) -> Option<ResourcesRequired> {
        match self {
            Self::Component(component) => component.resources_required(),
            Self::Core(module) => Some(module.resources_required()),
        }
    }
}
