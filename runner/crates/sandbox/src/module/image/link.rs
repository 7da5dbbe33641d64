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

use super::binary::{id, read_items, read_sections};
use super::fold::fold_constants;
use super::graph::{ComponentLinkGraph, FunctionIndexMapper, WasmDefinitionId, WasmIndexSpace};
use super::merge::{export_kind, link_name, merge_instances};
use super::{IMAGE_IMPORT, INITIAL_VALUE_TYPE, READ_MEMORY_EXPORT, single_memory};

/// The engine as the compiler gets it. `None` if it is invalid, or uses a feature that is not linked.
pub(crate) fn link_interpreter(engine: &[u8]) -> Option<Vec<u8>> {
    let types = Validator::new_with_features(WasmFeatures::default() - WasmFeatures::GC)
        .validate_all(engine)
        .ok()?;
    let sections = read_sections(engine)?;
    let graph = ComponentLinkGraph::from_sections(&sections)?;
    let memory = graph
        .instances
        .iter()
        .find_map(|instance| single_memory(instance.section(id::MEMORIES)?))?;

    let mut linker = InterpreterStaticLinker::new(&graph, memory);
    for (section_index, section) in sections.iter().enumerate() {
        linker.add_section(section_index, section)?;
    }
    linker.instantiate_main_once()?;

    linker.export_memory(
        types.as_ref().component_type_count(),
        types.as_ref().component_function_count(),
    );
    Some(linker.component.finish())
}

struct InterpreterStaticLinker<'a> {
    graph: &'a ComponentLinkGraph<'a>,
    memory: encoder::MemoryType,
    /// The items that are used outside of the module that will define them.
    exported_items: BTreeSet<WasmDefinitionId>,
    component: encoder::Component,
    /// The sizes of the new component's index spaces.
    modules: u32,
    core_instances: u32,
    core_items: [u32; 3],
    canonicals: usize,
    /// The new core instance of each old one.
    instances: BTreeMap<usize, u32>,
    /// The new index of each item that has one so far.
    indexes: BTreeMap<WasmDefinitionId, u32>,
}

impl<'a> InterpreterStaticLinker<'a> {
    /// Begins with the image as core module 0 and core instance 0.
    fn new(graph: &'a ComponentLinkGraph<'a>, memory: encoder::MemoryType) -> Self {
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
                .flat_map(|instance| &instance.initial_values)
        };
        for item in initials() {
            image.export(&link_name(*item), INITIAL_VALUE_TYPE.into());
        }
        let mut types = encoder::CoreTypeSection::new();
        types.ty().module(&image);

        let mut component = encoder::Component::new();
        component
            .section(&types)
            .section(
                encoder::ComponentImportSection::new()
                    .import(IMAGE_IMPORT, encoder::ComponentTypeRef::Module(0)),
            )
            .section(
                encoder::InstanceSection::new()
                    .instantiate(0, Vec::<(&str, encoder::ModuleArg)>::new()),
            )
            .section(&alias_section(0, ExportKind::Memory, "memory"));

        let mut linker = Self {
            graph,
            memory,
            exported_items: imports.chain(&graph.operands).copied().collect(),
            component,
            modules: 1,
            core_instances: 1,
            core_items: [0; 3],
            canonicals: 0,
            instances: BTreeMap::new(),
            indexes: BTreeMap::from([(WasmDefinitionId::Memory, 0)]),
        };

        for item in initials() {
            let section = alias_section(0, ExportKind::Global, &link_name(*item));
            linker.component.section(&section);
            linker.assign_index(*item, WasmIndexSpace::Globals);
        }
        linker
    }

    /// Translates a section of the old component. Indexes of items other than core items stay.
    fn add_section(&mut self, section_index: usize, section: &RawSection<'_>) -> Option<()> {
        let graph = self.graph;
        match section.id {
            id::CUSTOM | id::MODULE => {}
            id::CORE_INSTANCES => {
                for (number, instance) in graph.instances.iter().enumerate() {
                    if instance.section_index == section_index && !instance.is_main {
                        self.instantiate_main_once()?;
                        self.instantiate_merged(&[number])?;
                    }
                }
            }
            id::ALIASES => self.add_aliases(section.data)?,
            id::FUNCTIONS => {
                for function in read_items(section.data)? {
                    self.add_canonical_function(function)?;
                }
            }
            _ => {
                if !is_copyable(section)? {
                    return None;
                }
                self.component.section(section);
            }
        }
        Some(())
    }

    /// Copies the aliases of a section. `None` if one of them cannot be linked.
    fn add_aliases(&mut self, section: &[u8]) -> Option<()> {
        let mut aliases = encoder::ComponentAliasSection::new();
        for alias in read_items(section)? {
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
        Some(())
    }

    /// Copies a canonical definition, with the new indexes of the core functions that it refers to.
    fn add_canonical_function(&mut self, function: CanonicalFunction) -> Option<()> {
        let makes_core_function = !matches!(function, CanonicalFunction::Lift { .. });
        let functions = &self.graph.spaces[WasmIndexSpace::Functions as usize];
        let mut section = encoder::CanonicalFunctionSection::new();
        FunctionIndexMapper(|index| self.resolve_index(functions[index as usize]))
            .parse_component_canonical(&mut section, function)
            .ok()?;
        self.component.section(&section);

        if makes_core_function {
            self.assign_index(
                WasmDefinitionId::Canonical(self.canonicals),
                WasmIndexSpace::Functions,
            );
            self.canonicals += 1;
        }
        Some(())
    }

    /// Instantiates the main module, as late as possible: its imports must be defined by then.
    fn instantiate_main_once(&mut self) -> Option<()> {
        let instances = &self.graph.instances;
        let members: Vec<usize> = (0..instances.len())
            .filter(|number| instances[*number].is_main)
            .collect();
        match members.first() {
            Some(first) if !self.instances.contains_key(first) => self.instantiate_merged(&members),
            _ => Some(()),
        }
    }

    /// Merges the old instances with these numbers into one core module, and instantiates it.
    fn instantiate_merged(&mut self, members: &[usize]) -> Option<()> {
        let (module, imports) =
            merge_instances(self.graph, members, &self.exported_items, self.memory)?;
        let module = fold_constants(module.as_slice()).unwrap_or(module);

        let mut arguments = Vec::new();
        for item in imports {
            let kind = match item {
                WasmDefinitionId::Memory => ExportKind::Memory,
                WasmDefinitionId::Canonical(_) => ExportKind::Func,
                WasmDefinitionId::Initial(..) => ExportKind::Global,
                WasmDefinitionId::Defined(_, space, _) => export_kind(space),
            };
            arguments.push((link_name(item), kind, self.resolve_index(item)?));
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
    fn resolve_index(&mut self, item: WasmDefinitionId) -> Option<u32> {
        if let WasmDefinitionId::Defined(number, space, _) = item
            && !self.indexes.contains_key(&item)
        {
            self.instantiate_main_once()?;
            let instance = *self.instances.get(&number)?;
            let section = alias_section(instance, export_kind(space), &link_name(item));
            self.component.section(&section);
            self.assign_index(item, space);
        }
        self.indexes.get(&item).copied()
    }

    fn assign_index(&mut self, item: WasmDefinitionId, space: WasmIndexSpace) {
        self.indexes.insert(item, self.core_items[space as usize]);
        self.core_items[space as usize] += 1;
    }

    /// Adds the export [`READ_MEMORY_EXPORT`]. The counts are the sizes of the component's index spaces.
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
            self.core_items[WasmIndexSpace::Functions as usize],
            function_type,
            [encoder::CanonicalOption::Memory(0)],
        );
        let mut export = encoder::ComponentExportSection::new();
        export.export(
            READ_MEMORY_EXPORT,
            encoder::ComponentExportKind::Func,
            function_count,
            None,
        );

        self.component
            .section(&alias_section(0, ExportKind::Func, "read"))
            .section(&types)
            .section(&lift)
            .section(&export);
    }
}

fn alias_section(instance: u32, kind: ExportKind, name: &str) -> encoder::ComponentAliasSection {
    let mut section = encoder::ComponentAliasSection::new();
    section.alias(encoder::Alias::CoreInstanceExport {
        instance,
        kind,
        name,
    });
    section
}

/// Whether a section can be copied: it refers to no core module, and to no destructor of a resource.
fn is_copyable(section: &RawSection<'_>) -> Option<bool> {
    let is_module = |kind| kind == ComponentExternalKind::Module;
    Some(match section.id {
        id::TYPES => !read_items(section.data)?
            .iter()
            .any(|ty| matches!(ty, wasmparser::ComponentType::Resource { .. })),
        id::EXPORTS => !read_items::<wasmparser::ComponentExport<'_>>(section.data)?
            .iter()
            .any(|export| is_module(export.kind)),
        id::INSTANCES => !read_items(section.data)?
            .iter()
            .any(|instance| match instance {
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
