//! Rewrites an engine before it is compiled: it imports its memory from the image, and its core modules become one.
//!
//! Python is a dozen shared libraries that fill one table. wasmtime sets each element of an imported table at each
//! instantiation, which took half of a job's time. One module needs no table: see `fold`.
//! Only instances that need an allocator of the others stay apart.

use std::collections::{BTreeMap, BTreeSet};

use wasm_encoder::reencode::{ReencodeComponent, RoundtripReencoder};
use wasm_encoder::{self as encoder, ExportKind, RawSection};
use wasmparser::{
    CanonicalFunction, ComponentAlias, ComponentExternalKind, Validator, WasmFeatures,
};

use super::binary::{id, items, sections};
use super::fold::folded;
use super::graph::{Graph, Item, Operands, Space};
use super::merge::{kind, merged, name};
use super::{IMAGE, INITIAL, READ_MEMORY, memory_of};

/// The engine as the compiler gets it. `None` if it is invalid, or uses a feature that is not linked.
pub(crate) fn linked(engine: &[u8]) -> Option<Vec<u8>> {
    let types = Validator::new_with_features(WasmFeatures::default() - WasmFeatures::GC)
        .validate_all(engine)
        .ok()?;
    let sections = sections(engine)?;
    let graph = Graph::of(&sections)?;
    let memory = graph
        .instances
        .iter()
        .find_map(|instance| memory_of(instance.section(id::MEMORIES)?))?;

    let mut linker = Linker::new(&graph, memory);
    for (section_index, section) in sections.iter().enumerate() {
        linker.add(section_index, section)?;
    }
    linker.main()?;

    linker.export_memory(
        types.as_ref().component_type_count(),
        types.as_ref().component_function_count(),
    );
    Some(linker.component.finish())
}

struct Linker<'a> {
    graph: &'a Graph<'a>,
    memory: encoder::MemoryType,
    /// The items that are used outside of the module that will define them.
    wanted: BTreeSet<Item>,
    component: encoder::Component,
    /// The sizes of the new component's index spaces.
    modules: u32,
    core_instances: u32,
    core_items: [u32; 3],
    canonicals: usize,
    /// The new core instance of each old one.
    instances: BTreeMap<usize, u32>,
    /// The new index of each item that has one so far.
    indexes: BTreeMap<Item, u32>,
}

impl<'a> Linker<'a> {
    /// Begins with the image as core module 0 and core instance 0.
    fn new(graph: &'a Graph<'a>, memory: encoder::MemoryType) -> Self {
        let separate = graph.instances.iter().filter(|instance| !instance.is_main);
        let imports = separate
            .flat_map(|instance| instance.imports.iter().flatten())
            .map(|(item, _)| item);

        let mut image = encoder::ModuleType::new();
        image.ty().function([], [encoder::ValType::I32]);
        image
            .export("memory", memory.into())
            .export("read", encoder::EntityType::Function(0));
        let initials = || {
            graph
                .instances
                .iter()
                .flat_map(|instance| &instance.initials)
        };
        for item in initials() {
            image.export(&name(*item), INITIAL.into());
        }
        let mut types = encoder::CoreTypeSection::new();
        types.ty().module(&image);

        let mut component = encoder::Component::new();
        component
            .section(&types)
            .section(
                encoder::ComponentImportSection::new()
                    .import(IMAGE, encoder::ComponentTypeRef::Module(0)),
            )
            .section(
                encoder::InstanceSection::new()
                    .instantiate(0, Vec::<(&str, encoder::ModuleArg)>::new()),
            )
            .section(&alias(0, ExportKind::Memory, "memory"));

        let mut linker = Self {
            graph,
            memory,
            wanted: imports.chain(&graph.operands).copied().collect(),
            component,
            modules: 1,
            core_instances: 1,
            core_items: [0; 3],
            canonicals: 0,
            instances: BTreeMap::new(),
            indexes: BTreeMap::from([(Item::Memory, 0)]),
        };

        for item in initials() {
            let section = alias(0, ExportKind::Global, &name(*item));
            linker.component.section(&section);
            linker.note(*item, Space::Globals);
        }
        linker
    }

    /// Translates a section of the old component. Indexes of items other than core items stay.
    fn add(&mut self, section_index: usize, section: &RawSection<'_>) -> Option<()> {
        let graph = self.graph;
        match section.id {
            id::CUSTOM | id::MODULE => {}
            id::CORE_INSTANCES => {
                for (number, instance) in graph.instances.iter().enumerate() {
                    if instance.place == section_index && !instance.is_main {
                        self.main()?;
                        self.instantiate(&[number])?;
                    }
                }
            }
            id::ALIASES => {
                let mut aliases = encoder::ComponentAliasSection::new();
                for alias in items(section.data)? {
                    match alias {
                        // Core items get new aliases at their first use.
                        ComponentAlias::CoreInstanceExport { .. } => {}
                        ComponentAlias::InstanceExport { kind, .. }
                            if kind != ComponentExternalKind::Module =>
                        {
                            aliases.alias(RoundtripReencoder.component_alias(alias).ok()?);
                        }
                        _ => return None,
                    }
                }
                self.component.section(&aliases);
            }
            id::FUNCTIONS => {
                for function in items(section.data)? {
                    self.define(function)?;
                }
            }
            _ => {
                if !has_no_core_index(section)? {
                    return None;
                }
                self.component.section(section);
            }
        }
        Some(())
    }

    /// Copies a canonical definition, with the new indexes of the core functions that it refers to.
    fn define(&mut self, function: CanonicalFunction) -> Option<()> {
        let makes_core_function = !matches!(function, CanonicalFunction::Lift { .. });
        let functions = &self.graph.spaces[Space::Functions as usize];
        let mut section = encoder::CanonicalFunctionSection::new();
        Operands(|index| self.index(functions[index as usize]))
            .parse_component_canonical(&mut section, function)
            .ok()?;
        self.component.section(&section);

        if makes_core_function {
            self.note(Item::Canonical(self.canonicals), Space::Functions);
            self.canonicals += 1;
        }
        Some(())
    }

    /// Instantiates the main module, as late as possible: its imports must be defined by then.
    fn main(&mut self) -> Option<()> {
        let instances = &self.graph.instances;
        let members: Vec<usize> = (0..instances.len())
            .filter(|number| instances[*number].is_main)
            .collect();
        match members.first() {
            Some(first) if !self.instances.contains_key(first) => self.instantiate(&members),
            _ => Some(()),
        }
    }

    /// Merges the old instances with these numbers into one core module, and instantiates it.
    fn instantiate(&mut self, members: &[usize]) -> Option<()> {
        let (module, imports) = merged(self.graph, members, &self.wanted, self.memory)?;
        let module = folded(module.as_slice()).unwrap_or(module);

        let mut arguments = Vec::new();
        for item in imports {
            let kind = match item {
                Item::Memory => ExportKind::Memory,
                Item::Canonical(_) => ExportKind::Func,
                Item::Initial(..) => ExportKind::Global,
                Item::Defined(_, space, _) => kind(space),
            };
            arguments.push((name(item), kind, self.index(item)?));
        }

        // One instance lists the arguments, and the next one is that of the module.
        let arguments_instance = encoder::ModuleArg::Instance(self.core_instances);
        let module_instance = self.core_instances + 1;
        let mut instances = encoder::InstanceSection::new();
        instances
            .export_items(arguments)
            .instantiate(self.modules, [("", arguments_instance)]);
        self.component
            .section(&encoder::ModuleSection(&module))
            .section(&instances);

        for &number in members {
            self.instances.insert(number, module_instance);
        }
        self.modules += 1;
        self.core_instances += 2;
        Some(())
    }

    /// The index of an item in the new component. `None` if it can't have one yet.
    fn index(&mut self, item: Item) -> Option<u32> {
        if let Item::Defined(number, space, _) = item
            && !self.indexes.contains_key(&item)
        {
            self.main()?;
            let instance = *self.instances.get(&number)?;
            let section = alias(instance, kind(space), &name(item));
            self.component.section(&section);
            self.note(item, space);
        }
        self.indexes.get(&item).copied()
    }

    fn note(&mut self, item: Item, space: Space) {
        self.indexes.insert(item, self.core_items[space as usize]);
        self.core_items[space as usize] += 1;
    }

    /// Adds the export [`READ_MEMORY`]. The counts are the sizes of the component's index spaces.
    fn export_memory(&mut self, type_count: u32, function_count: u32) {
        let list_type = encoder::ComponentValType::Type(type_count);
        let function_type = type_count + 1;
        let mut types = encoder::ComponentTypeSection::new();
        types.defined_type().list(encoder::PrimitiveValType::U8);
        types
            .function()
            .params(Vec::<(&str, encoder::ComponentValType)>::new())
            .result(Some(list_type));

        let mut lift = encoder::CanonicalFunctionSection::new();
        lift.lift(
            self.core_items[Space::Functions as usize],
            function_type,
            [encoder::CanonicalOption::Memory(0)],
        );
        let mut export = encoder::ComponentExportSection::new();
        export.export(
            READ_MEMORY,
            encoder::ComponentExportKind::Func,
            function_count,
            None,
        );

        self.component
            .section(&alias(0, ExportKind::Func, "read"))
            .section(&types)
            .section(&lift)
            .section(&export);
    }
}

fn alias(instance: u32, kind: ExportKind, name: &str) -> encoder::ComponentAliasSection {
    let mut section = encoder::ComponentAliasSection::new();
    section.alias(encoder::Alias::CoreInstanceExport {
        instance,
        kind,
        name,
    });
    section
}

/// Whether a section can be copied: it refers to no core module, and to no destructor of a resource.
fn has_no_core_index(section: &RawSection<'_>) -> Option<bool> {
    let is_module = |kind| kind == ComponentExternalKind::Module;
    Some(match section.id {
        id::TYPES => !items(section.data)?
            .iter()
            .any(|ty| matches!(ty, wasmparser::ComponentType::Resource { .. })),
        id::EXPORTS => !items::<wasmparser::ComponentExport<'_>>(section.data)?
            .iter()
            .any(|export| is_module(export.kind)),
        id::INSTANCES => !items(section.data)?.iter().any(|instance| match instance {
            wasmparser::ComponentInstance::Instantiate { args, .. } => {
                args.iter().any(|arg| is_module(arg.kind))
            }
            wasmparser::ComponentInstance::FromExports(exports) => {
                exports.iter().any(|export| is_module(export.kind))
            }
        }),
        id::COMPONENT | id::COMPONENT_IMPORTS => true,
        _ => false,
    })
}
