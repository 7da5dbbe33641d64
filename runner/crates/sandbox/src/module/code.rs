//! Compiled code in the two forms that the sandbox runs: components, and core modules.

use wasmtime::component::Component;
use wasmtime::{Engine, Module, Precompiled, ResourcesRequired};

use super::module_info::{Form, ModuleInfo};
use super::{check, image, return_checks, sections, stack_pointer, wrap};
use crate::attempt::direct;
use crate::{LoadError, Role};

/// The input of the compiler.
pub(crate) enum Source {
    /// A component, or a core module wrapped as one.
    Component(Vec<u8>),
    /// A core module that runs as such: a plain WASI program, or a handler that needs no wrapper.
    Core(Vec<u8>),
}

impl Source {
    /// Chooses the form in which a module of this role is compiled.
    pub(crate) fn of(bytes: &[u8], info: &ModuleInfo, role: Role) -> Result<Self, LoadError> {
        match info.form {
            Form::Component if image::is_engine(bytes) => Self::engine(bytes),
            Form::Component => Ok(Self::Component(bytes.to_vec())),
            Form::Core if check::is_plain_program(info, role) => Ok(Self::Core(bytes.to_vec())),
            Form::Core if role == Role::Handler && direct::is_possible(info) => {
                // The wrapped result is discarded: wrapping only validates the module's world and function types.
                wrap::core_module(bytes, info, role)?;
                let exported = stack_pointer::exported(bytes).map_err(sections::invalid)?;
                Ok(Self::Core(exported))
            }
            Form::Core => wrap::core_module(bytes, info, role).map(Self::Component),
        }
    }

    /// Links an interpreter without its data (an *engine*, see `image`), which imports its memory.
    pub(crate) fn engine(bytes: &[u8]) -> Result<Self, LoadError> {
        let linked = image::linked(bytes).map(Self::Component);
        linked.ok_or_else(|| LoadError::Compile("its core modules cannot be linked".to_owned()))
    }

    /// Compiles it, in the form that [`Code::deserialize`] reads.
    pub(crate) fn compile(&self, engine: &Engine) -> wasmtime::Result<Vec<u8>> {
        match self {
            Self::Component(bytes) => return_checks::compiled(bytes, |with_checks| {
                engine.precompile_component(with_checks)
            }),
            Self::Core(bytes) => {
                return_checks::compiled(bytes, |with_checks| engine.precompile_module(with_checks))
            }
        }
    }
}

/// Compiled code that can be linked.
pub(crate) enum Code {
    Component(Component),
    Core(Module),
}

impl Code {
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
