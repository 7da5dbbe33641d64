//! How the core modules of a component are wired: which definition each import and each canonical function refers to.

use std::collections::HashMap;

use wasm_encoder::RawSection;
use wasm_encoder::reencode::{self, Reencode, ReencodeComponent};
use wasmparser::{CanonicalFunction, ComponentAlias, ExternalKind, TypeRef};

use super::binary::{id, read_items, read_sections, section_reader};
use super::variables;

/// The index spaces of a core module, except that of its one memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WasmIndexSpace {
    Functions,
    Tables,
    Globals,
}

/// A definition, whichever imports and exports lead to it.
///
/// Its `Debug` text is the name of an import in cached code. After a change to the variants here or
/// in [`WasmIndexSpace`], raise [`super::LINK_VERSION`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum WasmDefinitionId {
    Memory,
    /// The core function that this canonical definition makes, counted from 0.
    Canonical(usize),
    /// With the number of its instance, and its index there.
    Defined(usize, WasmIndexSpace, u32),
    /// The initial value of a variable, which the image has: the index of its module, and its position there.
    Initial(usize, u32),
}

/// An instantiated core module.
pub(super) struct LinkGraphCoreInstance<'a> {
    pub(super) sections: Vec<RawSection<'a>>,
    /// The initial values that it needs from the image.
    pub(super) initial_values: Vec<WasmDefinitionId>,
    /// By index space.
    pub(super) imports: [Vec<(WasmDefinitionId, TypeRef)>; 3],
    /// The number of the section that instantiates it.
    pub(super) section_index: usize,
    /// Whether it can be part of the main module, which needs nothing from other instances.
    pub(super) is_main: bool,
}

#[derive(Default)]
pub(super) struct ComponentLinkGraph<'a> {
    pub(super) instances: Vec<LinkGraphCoreInstance<'a>>,
    /// The component's index spaces of core items.
    pub(super) spaces: [Vec<WasmDefinitionId>; 3],
    /// What canonical definitions refer to, such as an allocator.
    pub(super) operands: Vec<WasmDefinitionId>,
    /// For each canonical function, whether it refers to a function of an instance.
    needs_instance: Vec<bool>,
    /// The exports of each core instance, also of those that only list items.
    exports: Vec<HashMap<&'a str, WasmDefinitionId>>,
}

impl<'a> ComponentLinkGraph<'a> {
    /// Reads the sections of a valid component. `None` if it uses a feature that is not linked.
    pub(super) fn from_sections(component: &[RawSection<'a>]) -> Option<Self> {
        let mut graph = Self::default();
        let mut modules = Vec::new();

        for (section_index, section) in component.iter().enumerate() {
            match section.id {
                id::MODULE => modules.push(section.data),
                id::CORE_INSTANCES => {
                    for instance in read_items(section.data)? {
                        let exports = match instance {
                            wasmparser::Instance::Instantiate { module_index, args } => {
                                let module = module_index as usize;
                                let sections = read_sections(modules.get(module)?)?;
                                graph.add_instance(module, sections, &args, section_index)?
                            }
                            wasmparser::Instance::FromExports(exports) => {
                                graph.resolve_listed_exports(&exports)?
                            }
                        };
                        graph.exports.push(exports);
                    }
                }
                id::ALIASES => {
                    for alias in read_items(section.data)? {
                        if let ComponentAlias::CoreInstanceExport {
                            kind,
                            instance_index,
                            name,
                        } = alias
                            && let Some(space) = index_space(kind)?
                        {
                            let item = graph.exports[instance_index as usize][name];
                            graph.spaces[space as usize].push(item);
                        }
                    }
                }
                id::FUNCTIONS => {
                    for function in read_items(section.data)? {
                        graph.add_canonical_function(function)?;
                    }
                }
                _ => {}
            }
        }
        Some(graph)
    }

    /// The exports of an instance that has no module, and only lists items of the component.
    fn resolve_listed_exports(
        &self,
        exports: &[wasmparser::Export<'a>],
    ) -> Option<HashMap<&'a str, WasmDefinitionId>> {
        let mut resolved = HashMap::new();
        for export in exports {
            let item = match index_space(export.kind)? {
                Some(space) => self.spaces[space as usize][export.index as usize],
                None => WasmDefinitionId::Memory,
            };
            resolved.insert(export.name, item);
        }
        Some(resolved)
    }

    /// Returns the exports of the new instance.
    fn add_instance(
        &mut self,
        module: usize,
        sections: Vec<RawSection<'a>>,
        args: &[wasmparser::InstantiationArg<'_>],
        section_index: usize,
    ) -> Option<HashMap<&'a str, WasmDefinitionId>> {
        let initial_values = variables(&sections)
            .iter()
            .map(|(position, _)| WasmDefinitionId::Initial(module, *position))
            .collect();
        let mut instance = LinkGraphCoreInstance {
            sections,
            initial_values,
            imports: Default::default(),
            section_index,
            is_main: false,
        };

        if let Some(imports) = instance.section(id::IMPORTS) {
            for import in section_reader::<wasmparser::Imports<'_>>(imports)?.into_imports() {
                let import = import.ok()?;
                let space = match import.ty {
                    TypeRef::Func(_) => WasmIndexSpace::Functions,
                    TypeRef::Table(_) => WasmIndexSpace::Tables,
                    TypeRef::Global(_) => WasmIndexSpace::Globals,
                    TypeRef::Memory(_) => continue,
                    _ => return None,
                };
                let arg = args.iter().find(|arg| arg.name == import.module)?;
                let item = self.exports[arg.index as usize][import.name];
                instance.imports[space as usize].push((item, import.ty));
            }
        }
        instance.is_main = self.can_join_main(&instance);

        let exports = instance.resolve_exports(self.instances.len())?;
        self.instances.push(instance);
        Some(exports)
    }

    /// Whether the next instance can be merged into the main module.
    fn can_join_main(&self, instance: &LinkGraphCoreInstance<'_>) -> bool {
        // A start function keeps its place in the order, and so must all that follows it.
        let has_start =
            |instance: &LinkGraphCoreInstance<'_>| instance.section(id::START).is_some();
        if has_start(instance) || self.instances.iter().any(has_start) {
            return false;
        }

        // So must two instances that fill the same table.
        let mut separate = self.instances.iter().filter(|other| !other.is_main);
        if separate.any(|other| instance.fills_same_table_as(other)) {
            return false;
        }

        let mut imports = instance.imports.iter().flatten();
        imports.all(|(item, _)| match *item {
            WasmDefinitionId::Memory | WasmDefinitionId::Initial(..) => true,
            WasmDefinitionId::Canonical(number) => !self.needs_instance[number],
            WasmDefinitionId::Defined(number, ..) => self.instances[number].is_main,
        })
    }

    /// Records the core functions that a canonical definition refers to, and the one that it makes.
    fn add_canonical_function(&mut self, function: CanonicalFunction) -> Option<()> {
        let makes_core_function = !matches!(function, CanonicalFunction::Lift { .. });
        let operands_before = self.operands.len();
        let functions = &mut self.spaces[WasmIndexSpace::Functions as usize];

        // The encoder only serves to visit the operands. Its output is discarded.
        let mut visitor = FunctionIndexMapper(|index| {
            self.operands.push(functions[index as usize]);
            Some(index)
        });
        visitor
            .parse_component_canonical(&mut Default::default(), function)
            .ok()?;

        if makes_core_function {
            functions.push(WasmDefinitionId::Canonical(self.needs_instance.len()));
            let has_operands = self.operands.len() > operands_before;
            self.needs_instance.push(has_operands);
        }
        Some(())
    }
}

impl<'a> LinkGraphCoreInstance<'a> {
    /// The definition behind each export of this instance, which has the number `own_number`.
    fn resolve_exports(&self, own_number: usize) -> Option<HashMap<&'a str, WasmDefinitionId>> {
        let mut resolved = HashMap::new();
        let Some(section) = self.section(id::CORE_EXPORTS) else {
            return Some(resolved);
        };

        for export in read_items::<wasmparser::Export<'a>>(section)? {
            let item = match index_space(export.kind)? {
                Some(space) => match self.imports[space as usize].get(export.index as usize) {
                    Some((imported, _)) => *imported,
                    None => WasmDefinitionId::Defined(own_number, space, export.index),
                },
                None => WasmDefinitionId::Memory,
            };
            resolved.insert(export.name, item);
        }
        Some(resolved)
    }

    fn fills_same_table_as(&self, other: &LinkGraphCoreInstance<'_>) -> bool {
        self.filled_tables()
            .any(|own| other.filled_tables().any(|table| table == own))
    }

    /// The imported tables that its elements may go into.
    fn filled_tables(&self) -> impl Iterator<Item = WasmDefinitionId> {
        let tables = match self.section(id::ELEMENTS) {
            Some(_) => self.imports[WasmIndexSpace::Tables as usize].as_slice(),
            None => &[],
        };
        tables.iter().map(|(table, _)| *table)
    }

    pub(super) fn section(&self, id: u8) -> Option<&'a [u8]> {
        self.sections
            .iter()
            .find(|section| section.id == id)
            .map(|section| section.data)
    }
}

/// Encodes a canonical definition, with a new index for each core function that it refers to.
pub(super) struct FunctionIndexMapper<F>(pub(super) F);

impl<F: FnMut(u32) -> Option<u32>> Reencode for FunctionIndexMapper<F> {
    type Error = ();

    fn function_index(&mut self, index: u32) -> Result<u32, reencode::Error<()>> {
        self.0(index).ok_or(reencode::Error::UserError(()))
    }

    fn memory_index(&mut self, _: u32) -> Result<u32, reencode::Error<()>> {
        Ok(0)
    }

    fn table_index(&mut self, _: u32) -> Result<u32, reencode::Error<()>> {
        Err(reencode::Error::UserError(()))
    }
}

impl<F: FnMut(u32) -> Option<u32>> ReencodeComponent for FunctionIndexMapper<F> {}

/// The index space of an export: `Some(None)` for the memory, `None` for a kind that is not linked.
fn index_space(kind: ExternalKind) -> Option<Option<WasmIndexSpace>> {
    match kind {
        ExternalKind::Func => Some(Some(WasmIndexSpace::Functions)),
        ExternalKind::Table => Some(Some(WasmIndexSpace::Tables)),
        ExternalKind::Global => Some(Some(WasmIndexSpace::Globals)),
        ExternalKind::Memory => Some(None),
        _ => None,
    }
}
