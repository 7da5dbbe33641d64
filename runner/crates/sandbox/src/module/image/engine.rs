//! What an engine has beyond the sections of its component: the import of the image, and the export that reads it.

use wasm_encoder::reencode::{Reencode, ReencodeComponent};
use wasm_encoder::{self as encoder, RawSection};
use wasmparser::{BinaryReader, ComponentAlias, ComponentExternalKind};

use super::binary::{id, items};
use super::{IMAGE, READ_MEMORY};

/// Makes room for the image as the first core module and the first core instance.
pub(super) struct Shift;

impl Reencode for Shift {
    type Error = std::convert::Infallible;
}

impl ReencodeComponent for Shift {
    fn module_index(&mut self, index: u32) -> u32 {
        index.saturating_add(1)
    }

    fn instance_index(&mut self, index: u32) -> u32 {
        index.saturating_add(1)
    }
}

/// An engine that is being written, with the sizes of the index spaces to which [`READ_MEMORY`] adds.
#[derive(Default)]
pub(super) struct Engine {
    component: encoder::Component,
    types: u32,
    functions: u32,
    core_functions: u32,
    core_memories: u32,
}

impl Engine {
    pub(super) fn importing_image(memory: encoder::MemoryType) -> Self {
        let mut image = encoder::ModuleType::new();
        image.ty().function([], [encoder::ValType::I32]);
        image.export("memory", memory.into()).export("read", encoder::EntityType::Function(0));
        let mut types = encoder::CoreTypeSection::new();
        types.ty().module(&image);
        let mut engine = Self::default();
        engine.add(&types);
        engine
            .add(encoder::ComponentImportSection::new().import(IMAGE, encoder::ComponentTypeRef::Module(0)));
        engine.add(encoder::InstanceSection::new().instantiate(0, Vec::<(&str, encoder::ModuleArg)>::new()));
        engine
    }

    pub(super) fn add(&mut self, section: &impl encoder::ComponentSection) {
        self.component.section(section);
    }

    /// Counts the items that a section defines. `None` if one is a core module.
    pub(super) fn count(&mut self, section: &RawSection<'_>) -> Option<()> {
        let mut kinds = Vec::new();
        match section.id {
            id::TYPES => {
                self.types = self.types.checked_add(BinaryReader::new(section.data, 0).read().ok()?)?
            }
            id::FUNCTIONS => {
                for function in items(section.data)? {
                    match function {
                        wasmparser::CanonicalFunction::Lift { .. } => kinds.push(ComponentExternalKind::Func),
                        _ => self.core_functions += 1,
                    }
                }
            }
            id::COMPONENT_IMPORTS => {
                kinds.extend(
                    items::<wasmparser::ComponentImport<'_>>(section.data)?.iter().map(|i| i.ty.kind()),
                );
            }
            id::EXPORTS => {
                kinds.extend(items::<wasmparser::ComponentExport<'_>>(section.data)?.iter().map(|e| e.kind));
            }
            id::ALIASES => {
                for alias in items(section.data)? {
                    match alias {
                        ComponentAlias::InstanceExport { kind, .. } => kinds.push(kind),
                        ComponentAlias::CoreInstanceExport { kind, .. } => {
                            self.core_functions += u32::from(kind == wasmparser::ExternalKind::Func);
                            self.core_memories += u32::from(kind == wasmparser::ExternalKind::Memory);
                        }
                        ComponentAlias::Outer { .. } => return None,
                    }
                }
            }
            _ => {}
        }
        for kind in kinds {
            match kind {
                ComponentExternalKind::Type => self.types = self.types.checked_add(1)?,
                ComponentExternalKind::Func => self.functions += 1,
                ComponentExternalKind::Module => return None,
                _ => {}
            }
        }
        Some(())
    }

    pub(super) fn exporting_memory(mut self) -> Vec<u8> {
        let mut aliases = encoder::ComponentAliasSection::new();
        for (kind, name) in [(encoder::ExportKind::Func, "read"), (encoder::ExportKind::Memory, "memory")] {
            aliases.alias(encoder::Alias::CoreInstanceExport { instance: 0, kind, name });
        }
        let mut types = encoder::ComponentTypeSection::new();
        types.defined_type().list(encoder::PrimitiveValType::U8);
        let list = encoder::ComponentValType::Type(self.types);
        types.function().params(Vec::<(&str, encoder::ComponentValType)>::new()).result(Some(list));
        let mut functions = encoder::CanonicalFunctionSection::new();
        let options = [encoder::CanonicalOption::Memory(self.core_memories)];
        functions.lift(self.core_functions, self.types.saturating_add(1), options);
        let mut exports = encoder::ComponentExportSection::new();
        exports.export(READ_MEMORY, encoder::ComponentExportKind::Func, self.functions, None);
        self.component.section(&aliases).section(&types).section(&functions).section(&exports);
        self.component.finish()
    }
}
