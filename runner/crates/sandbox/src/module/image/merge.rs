//! Writes the code of several instances as one core module.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use wasm_encoder::reencode::{self, Reencode};
use wasm_encoder::{self as encoder, ConstExpr, Encode, Instruction};
use wasmparser::{BinaryReader, CustomSectionReader, KnownCustom, Name};

use super::INITIAL_VALUE_TYPE;
use super::binary::{id, read_items, section_reader};
use super::graph::{ComponentLinkGraph, LinkGraphCoreInstance, WasmDefinitionId, WasmIndexSpace};

const SPACES: [WasmIndexSpace; 3] = [
    WasmIndexSpace::Functions,
    WasmIndexSpace::Tables,
    WasmIndexSpace::Globals,
];

/// The name under which merged modules import and export an item.
pub(super) fn link_name(item: WasmDefinitionId) -> String {
    format!("{item:?}")
}

/// A core module in place of these instances, and its imports. It exports those of `wanted` that it defines.
pub(super) fn merge_instances(
    graph: &ComponentLinkGraph<'_>,
    members: &[usize],
    wanted: &BTreeSet<WasmDefinitionId>,
    memory: encoder::MemoryType,
) -> Option<(encoder::Module, Vec<WasmDefinitionId>)> {
    let mut out = MergedModuleSections::default();
    let mut indexes = MergedWasmIndexAllocator::default();

    // Imports come first in each index space.
    out.import(WasmDefinitionId::Memory, memory.into());
    let mut renumberers = Vec::new();
    let mut next_type = 0;
    for &number in members {
        let instance = &graph.instances[number];
        let mut renumberer = WasmIndexRenumberer {
            first_type: next_type,
            ..WasmIndexRenumberer::default()
        };
        next_type += type_count(instance)?;
        out.add_imports(instance, members, &mut renumberer, &mut indexes)?;
        renumberers.push(renumberer);
    }

    // An instance imports only from earlier ones, whose definitions have their indexes by then.
    for (&number, renumberer) in members.iter().zip(&mut renumberers) {
        for space in SPACES {
            let new_indexes = indexes.add_definitions(&graph.instances[number], number, space)?;
            renumberer.indexes.push(new_indexes);
        }
    }

    let mut constants = BTreeMap::new();
    for (&number, mut renumberer) in members.iter().zip(renumberers) {
        renumberer.first_element = out.elements.len();
        renumberer.constants = constants;
        out.add_instance(&graph.instances[number], &mut renumberer, &indexes.by_item)?;
        constants = renumberer.constants;
    }

    for item in wanted {
        if let WasmDefinitionId::Defined(number, space, _) = item
            && members.contains(number)
        {
            out.exports.export(
                &link_name(*item),
                export_kind(*space),
                indexes.by_item[item],
            );
        }
    }
    Some((out.finish(), out.imported_items))
}

fn type_count(instance: &LinkGraphCoreInstance<'_>) -> Option<u32> {
    let Some(section) = instance.section(id::CORE_TYPES) else {
        return Some(0);
    };
    let groups = read_items::<wasmparser::RecGroup>(section)?;
    Some(groups.iter().map(|group| group.types().len() as u32).sum())
}

/// Gives each function, table and global its index in the merged module.
#[derive(Default)]
struct MergedWasmIndexAllocator {
    by_item: BTreeMap<WasmDefinitionId, u32>,
    /// The next free index of each space.
    next: [u32; 3],
}

impl MergedWasmIndexAllocator {
    /// Gives the item the next index, unless it has one. Returns whether the item is new.
    fn insert(&mut self, item: WasmDefinitionId, space: WasmIndexSpace) -> bool {
        let is_new = !self.by_item.contains_key(&item);
        if is_new {
            self.by_item.insert(item, self.next[space as usize]);
            self.next[space as usize] += 1;
        }
        is_new
    }

    /// Gives indexes to the items that an instance defines in one space. Returns the new index for
    /// each of its old ones, including those of its imports.
    fn add_definitions(
        &mut self,
        instance: &LinkGraphCoreInstance<'_>,
        instance_number: usize,
        space: WasmIndexSpace,
    ) -> Option<Vec<u32>> {
        let section_id = match space {
            WasmIndexSpace::Functions => id::CORE_FUNCTIONS,
            WasmIndexSpace::Tables => id::TABLES,
            WasmIndexSpace::Globals => id::GLOBALS,
        };
        let defined_count: u32 = match instance.section(section_id) {
            Some(section) => BinaryReader::new(section, 0).read().ok()?,
            None => 0,
        };

        let imports = &instance.imports[space as usize];
        let mut new_indexes = Vec::from_iter(imports.iter().map(|(item, _)| self.by_item[item]));

        let first_defined = imports.len() as u32;
        for old_index in first_defined..first_defined + defined_count {
            let item = WasmDefinitionId::Defined(instance_number, space, old_index);
            self.insert(item, space);
            new_indexes.push(self.by_item[&item]);
        }
        Some(new_indexes)
    }
}

pub(super) fn export_kind(space: WasmIndexSpace) -> encoder::ExportKind {
    match space {
        WasmIndexSpace::Functions => encoder::ExportKind::Func,
        WasmIndexSpace::Tables => encoder::ExportKind::Table,
        WasmIndexSpace::Globals => encoder::ExportKind::Global,
    }
}

#[derive(Default)]
struct MergedModuleSections {
    types: encoder::TypeSection,
    imports: encoder::ImportSection,
    /// The item behind each of `imports`.
    imported_items: Vec<WasmDefinitionId>,
    functions: encoder::FunctionSection,
    tables: encoder::TableSection,
    globals: encoder::GlobalSection,
    exports: encoder::ExportSection,
    /// An instance with a start function is merged with no other.
    start: Option<encoder::StartSection>,
    elements: encoder::ElementSection,
    code: encoder::CodeSection,
    /// For the frames of a trap.
    function_names: BTreeMap<u32, String>,
}

impl MergedModuleSections {
    fn import(&mut self, item: WasmDefinitionId, ty: encoder::EntityType) {
        self.imports.import("", &link_name(item), ty);
        self.imported_items.push(item);
    }

    /// Imports each item that the instance needs and none of `members` defines, once.
    fn add_imports(
        &mut self,
        instance: &LinkGraphCoreInstance<'_>,
        members: &[usize],
        renumberer: &mut WasmIndexRenumberer,
        indexes: &mut MergedWasmIndexAllocator,
    ) -> Option<()> {
        for space in SPACES {
            for &(item, ty) in &instance.imports[space as usize] {
                let is_internal = matches!(item, WasmDefinitionId::Defined(number, ..) if members.contains(&number));
                if !is_internal && indexes.insert(item, space) {
                    self.import(item, renumberer.entity_type(ty).ok()?);
                }
            }
        }

        for &item in &instance.initial_values {
            indexes.insert(item, WasmIndexSpace::Globals);
            self.import(item, INITIAL_VALUE_TYPE.into());
        }
        Some(())
    }

    /// Appends the definitions of an instance. `None` if it has a section that cannot be merged.
    fn add_instance(
        &mut self,
        instance: &LinkGraphCoreInstance<'_>,
        renumberer: &mut WasmIndexRenumberer,
        indexes: &BTreeMap<WasmDefinitionId, u32>,
    ) -> Option<()> {
        for section in &instance.sections {
            let data = section.data;
            match section.id {
                id::CORE_TYPES => renumberer
                    .parse_type_section(&mut self.types, section_reader(data)?)
                    .ok()?,
                id::CORE_FUNCTIONS => renumberer
                    .parse_function_section(&mut self.functions, section_reader(data)?)
                    .ok()?,
                id::TABLES => renumberer
                    .parse_table_section(&mut self.tables, section_reader(data)?)
                    .ok()?,
                id::GLOBALS => self.add_globals(data, instance, renumberer, indexes)?,
                id::START => {
                    let old_index = BinaryReader::new(data, 0).read().ok()?;
                    let function_index = renumberer.function_index(old_index).ok()?;
                    self.start = Some(encoder::StartSection { function_index });
                }
                id::ELEMENTS => renumberer
                    .parse_element_section(&mut self.elements, section_reader(data)?)
                    .ok()?,
                id::CODE => renumberer
                    .parse_code_section(&mut self.code, section_reader(data)?)
                    .ok()?,
                id::CUSTOM => self.add_names(
                    data,
                    &renumberer.indexes[WasmIndexSpace::Functions as usize],
                ),
                id::IMPORTS | id::MEMORIES | id::CORE_EXPORTS => {}
                _ => return None,
            }
        }
        Some(())
    }

    /// Appends the globals of an instance. Its variables take their initial values from the image.
    fn add_globals(
        &mut self,
        section: &[u8],
        instance: &LinkGraphCoreInstance<'_>,
        renumberer: &mut WasmIndexRenumberer,
        indexes: &BTreeMap<WasmDefinitionId, u32>,
    ) -> Option<()> {
        let first_defined = instance.imports[WasmIndexSpace::Globals as usize].len() as u32;

        for (position, global) in (0..).zip(read_items::<wasmparser::Global<'_>>(section)?) {
            let mut value = renumberer.inline_globals(&global.init_expr).ok()?;
            let is_own = |item: &&WasmDefinitionId| matches!(item, WasmDefinitionId::Initial(_, other) if *other == position);
            if let Some(initial) = instance.initial_values.iter().find(is_own) {
                value.clear();
                Instruction::GlobalGet(indexes[initial]).encode(&mut value);
            }

            let ty = renumberer.global_type(global.ty).ok()?;
            self.globals.global(ty, &ConstExpr::raw(value.clone()));

            let new_index = renumberer.global_index(first_defined + position).ok()?;
            renumberer.constants.insert(new_index, value);
        }
        Some(())
    }

    /// Copies the function names of a name section. An invalid name is left out, as no custom
    /// section makes a module invalid.
    fn add_names(&mut self, section: &[u8], indexes: &[u32]) {
        let Ok(section) = CustomSectionReader::new(BinaryReader::new(section, 0)) else {
            return;
        };
        let KnownCustom::Name(parts) = section.as_known() else {
            return;
        };

        for part in parts.map_while(Result::ok) {
            let Name::Function(names) = part else {
                continue;
            };
            for naming in names.into_iter().map_while(Result::ok) {
                if let Some(index) = indexes.get(naming.index as usize) {
                    self.function_names
                        .entry(*index)
                        .or_insert_with(|| naming.name.to_owned());
                }
            }
        }
    }

    fn finish(&self) -> encoder::Module {
        let mut module = encoder::Module::new();
        module
            .section(&self.types)
            .section(&self.imports)
            .section(&self.functions)
            .section(&self.tables);
        module.section(&self.globals).section(&self.exports);
        if let Some(start) = &self.start {
            module.section(start);
        }

        let mut functions = encoder::NameMap::new();
        for (index, name) in &self.function_names {
            functions.append(*index, name);
        }
        let mut names = encoder::NameSection::new();
        names.functions(&functions);

        module
            .section(&self.elements)
            .section(&self.code)
            .section(&names);
        module
    }
}

/// Turns the indexes of an instance into those of the merged module.
#[derive(Default)]
struct WasmIndexRenumberer {
    first_type: u32,
    first_element: u32,
    /// By index space.
    indexes: Vec<Vec<u32>>,
    /// The initial value of each global that the merged module has defined so far.
    constants: BTreeMap<u32, Vec<u8>>,
}

type ReencodeResult<T = u32> = Result<T, reencode::Error>;

impl Reencode for WasmIndexRenumberer {
    type Error = Infallible;

    fn type_index(&mut self, index: u32) -> ReencodeResult {
        Ok(self.first_type + index)
    }

    fn element_index(&mut self, index: u32) -> ReencodeResult {
        Ok(self.first_element + index)
    }

    fn function_index(&mut self, index: u32) -> ReencodeResult {
        Ok(self.indexes[WasmIndexSpace::Functions as usize][index as usize])
    }

    fn table_index(&mut self, index: u32) -> ReencodeResult {
        Ok(self.indexes[WasmIndexSpace::Tables as usize][index as usize])
    }

    fn global_index(&mut self, index: u32) -> ReencodeResult {
        Ok(self.indexes[WasmIndexSpace::Globals as usize][index as usize])
    }

    /// A module may import the memory more than once.
    fn memory_index(&mut self, _: u32) -> ReencodeResult {
        Ok(0)
    }

    fn const_expr(&mut self, expression: wasmparser::ConstExpr<'_>) -> ReencodeResult<ConstExpr> {
        self.inline_globals(&expression).map(ConstExpr::raw)
    }
}

impl WasmIndexRenumberer {
    /// The instructions of an expression, with the values of globals put in, such as a library's offset in the table.
    fn inline_globals(
        &mut self,
        expression: &wasmparser::ConstExpr<'_>,
    ) -> ReencodeResult<Vec<u8>> {
        let mut operators = expression.get_operators_reader();
        let mut bytes = Vec::new();

        while !operators.is_end_then_eof() {
            match self.parse_instruction(&mut operators)? {
                Instruction::GlobalGet(index) if self.constants.contains_key(&index) => {
                    bytes.extend(&self.constants[&index])
                }
                other => other.encode(&mut bytes),
            }
        }
        Ok(bytes)
    }
}
