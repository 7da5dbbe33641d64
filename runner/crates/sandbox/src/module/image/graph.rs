//! How the core modules of a component are wired: which definition each import and each canonical function refers to.

use std::collections::HashMap;

use wasm_encoder::RawSection;
use wasm_encoder::reencode::{self, Reencode, ReencodeComponent};
use wasmparser::{CanonicalFunction, ComponentAlias, ExternalKind, TypeRef};

use super::binary::{id, items, reader, sections};
use super::variables;

/// The index spaces of a core module, except that of its one memory.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Space {
    Functions,
    Tables,
    Globals,
}

/// A definition, whichever imports and exports lead to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Item {
    Memory,
    /// The core function that this canonical definition makes, counted from 0.
    Canonical(usize),
    /// With the number of its instance, and its index there.
    Defined(usize, Space, u32),
    /// The initial value of a variable, which the image has: the index of its module, and its position there.
    Initial(usize, u32),
}

/// An instantiated core module.
pub(super) struct Instance<'a> {
    pub(super) sections: Vec<RawSection<'a>>,
    /// The initial values that it needs from the image.
    pub(super) initials: Vec<Item>,
    /// By index space.
    pub(super) imports: [Vec<(Item, TypeRef)>; 3],
    /// The number of the section that instantiates it.
    pub(super) place: usize,
    /// Whether it can be part of the main module, which needs nothing from other instances.
    pub(super) is_main: bool,
}

#[derive(Default)]
pub(super) struct Graph<'a> {
    pub(super) instances: Vec<Instance<'a>>,
    /// The component's index spaces of core items.
    pub(super) spaces: [Vec<Item>; 3],
    /// What canonical definitions refer to, such as an allocator.
    pub(super) operands: Vec<Item>,
    /// For each canonical function, whether it refers to a function of an instance.
    needs_instance: Vec<bool>,
    /// The exports of each core instance, also of those that only list items.
    exports: Vec<HashMap<&'a str, Item>>,
}

impl<'a> Graph<'a> {
    /// Reads the sections of a valid component. `None` if it uses a feature that is not linked.
    pub(super) fn of(component: &[RawSection<'a>]) -> Option<Self> {
        let (mut graph, mut modules) = (Self::default(), Vec::new());
        for (place, section) in component.iter().enumerate() {
            match section.id {
                id::MODULE => modules.push(section.data),
                id::CORE_INSTANCES => {
                    for instance in items(section.data)? {
                        let exports = match instance {
                            wasmparser::Instance::Instantiate { module_index, args } => {
                                let module = module_index as usize;
                                graph.instantiate(
                                    module,
                                    sections(modules.get(module)?)?,
                                    &args,
                                    place,
                                )?
                            }
                            wasmparser::Instance::FromExports(exports) => {
                                let item =
                                    |export: &wasmparser::Export<'a>| match space(export.kind)? {
                                        Some(space) => Some((
                                            export.name,
                                            graph.spaces[space as usize][export.index as usize],
                                        )),
                                        None => Some((export.name, Item::Memory)),
                                    };
                                exports.iter().map(item).collect::<Option<_>>()?
                            }
                        };
                        graph.exports.push(exports);
                    }
                }
                id::ALIASES => {
                    for alias in items(section.data)? {
                        if let ComponentAlias::CoreInstanceExport {
                            kind,
                            instance_index,
                            name,
                        } = alias
                            && let Some(space) = space(kind)?
                        {
                            graph.spaces[space as usize]
                                .push(graph.exports[instance_index as usize][name]);
                        }
                    }
                }
                id::FUNCTIONS => items(section.data)?
                    .into_iter()
                    .try_for_each(|function| graph.define(function))?,
                _ => {}
            }
        }
        Some(graph)
    }

    /// Returns the exports of the new instance.
    fn instantiate(
        &mut self,
        module: usize,
        sections: Vec<RawSection<'a>>,
        args: &[wasmparser::InstantiationArg<'_>],
        place: usize,
    ) -> Option<HashMap<&'a str, Item>> {
        let initials = variables(&sections)
            .iter()
            .map(|(position, _)| Item::Initial(module, *position))
            .collect();
        let mut instance = Instance {
            sections,
            initials,
            imports: Default::default(),
            place,
            is_main: false,
        };
        if let Some(imports) = instance.section(id::IMPORTS) {
            for import in reader::<wasmparser::Imports<'_>>(imports)?.into_imports() {
                let import = import.ok()?;
                let space = match import.ty {
                    TypeRef::Func(_) => Space::Functions,
                    TypeRef::Table(_) => Space::Tables,
                    TypeRef::Global(_) => Space::Globals,
                    TypeRef::Memory(_) => continue,
                    _ => return None,
                };
                let arg = args.iter().find(|arg| arg.name == import.module)?;
                instance.imports[space as usize]
                    .push((self.exports[arg.index as usize][import.name], import.ty));
            }
        }
        // A start function keeps its place in the order, and so must all that follows it.
        let has_started = self
            .instances
            .iter()
            .chain([&instance])
            .any(|one| one.section(id::START).is_some());
        // So must two instances that fill the same table.
        let fills_after = |other: &Instance<'_>| {
            instance
                .filled_tables()
                .any(|a| other.filled_tables().any(|b| a == b))
        };
        instance.is_main = !has_started
            && !self
                .instances
                .iter()
                .any(|other| !other.is_main && fills_after(other))
            && instance
                .imports
                .iter()
                .flatten()
                .all(|(item, _)| match *item {
                    Item::Memory | Item::Initial(..) => true,
                    Item::Canonical(number) => !self.needs_instance[number],
                    Item::Defined(number, ..) => self.instances[number].is_main,
                });
        let mut exports = HashMap::new();
        for export in instance
            .section(id::CORE_EXPORTS)
            .map_or(Some(Vec::new()), items::<wasmparser::Export<'a>>)?
        {
            let item = space(export.kind)?.map_or(Item::Memory, |space| {
                let imported = instance.imports[space as usize].get(export.index as usize);
                imported.map_or(
                    Item::Defined(self.instances.len(), space, export.index),
                    |(item, _)| *item,
                )
            });
            exports.insert(export.name, item);
        }
        self.instances.push(instance);
        Some(exports)
    }

    fn define(&mut self, function: CanonicalFunction) -> Option<()> {
        let (is_core, before) = (
            !matches!(function, CanonicalFunction::Lift { .. }),
            self.operands.len(),
        );
        let mut note = Operands(|index| {
            self.operands
                .push(self.spaces[Space::Functions as usize][index as usize]);
            Some(index)
        });
        note.parse_component_canonical(&mut Default::default(), function)
            .ok()?;
        if is_core {
            self.spaces[Space::Functions as usize].push(Item::Canonical(self.needs_instance.len()));
            self.needs_instance.push(self.operands.len() > before);
        }
        Some(())
    }
}

impl<'a> Instance<'a> {
    /// The imported tables that its elements may go into.
    fn filled_tables(&self) -> impl Iterator<Item = Item> {
        let tables = self
            .section(id::ELEMENTS)
            .map(|_| &self.imports[Space::Tables as usize]);
        tables.into_iter().flatten().map(|(table, _)| *table)
    }

    pub(super) fn section(&self, id: u8) -> Option<&'a [u8]> {
        self.sections
            .iter()
            .find(|section| section.id == id)
            .map(|section| section.data)
    }
}

/// Encodes a canonical definition, with a new index for each core function that it refers to.
pub(super) struct Operands<F>(pub(super) F);

impl<F: FnMut(u32) -> Option<u32>> Reencode for Operands<F> {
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

impl<F: FnMut(u32) -> Option<u32>> ReencodeComponent for Operands<F> {}

/// `Some(None)` for the memory.
fn space(kind: ExternalKind) -> Option<Option<Space>> {
    match kind {
        ExternalKind::Func => Some(Some(Space::Functions)),
        ExternalKind::Table => Some(Some(Space::Tables)),
        ExternalKind::Global => Some(Some(Space::Globals)),
        ExternalKind::Memory => Some(None),
        _ => None,
    }
}
