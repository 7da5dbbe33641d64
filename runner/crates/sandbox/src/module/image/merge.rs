//! Writes the code of several instances as one core module.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use wasm_encoder::reencode::{self, Reencode};
use wasm_encoder::{self as encoder, ConstExpr, Encode, Instruction};
use wasmparser::{BinaryReader, CustomSectionReader, KnownCustom, Name};

use super::INITIAL;
use super::binary::{id, items, reader};
use super::graph::{Graph, Instance, Item, Space};

const SPACES: [Space; 3] = [Space::Functions, Space::Tables, Space::Globals];

/// The name under which merged modules import and export an item.
pub(super) fn name(item: Item) -> String {
    format!("{item:?}")
}

/// A core module in place of these instances, and its imports. It exports those of `wanted` that it defines.
pub(super) fn merged(
    graph: &Graph<'_>,
    members: &[usize],
    wanted: &BTreeSet<Item>,
    memory: encoder::MemoryType,
) -> Option<(encoder::Module, Vec<Item>)> {
    let mut out = Sections::default();
    let mut renumberings = Vec::new();
    // The new index of each item, and the next one of each space. Imports come first.
    let (mut indexes, mut next) = (BTreeMap::new(), [0; 3]);
    let mut add = |item: Item, space: Space| {
        let is_new = !indexes.contains_key(&item);
        if is_new {
            indexes.insert(item, next[space as usize]);
            next[space as usize] += 1;
        }
        is_new
    };
    let (mut imported, mut types) = (vec![Item::Memory], 0);
    out.imports.import("", &name(Item::Memory), memory);
    for instance in members.iter().map(|number| &graph.instances[*number]) {
        let mut renumbering = Renumbering {
            first_type: types,
            ..Renumbering::default()
        };
        if let Some(section) = instance.section(id::CORE_TYPES) {
            types += items::<wasmparser::RecGroup>(section)?
                .iter()
                .map(|group| group.types().len() as u32)
                .sum::<u32>();
        }
        for space in SPACES {
            for (item, ty) in &instance.imports[space as usize] {
                if !matches!(item, Item::Defined(number, ..) if members.contains(number))
                    && add(*item, space)
                {
                    out.imports
                        .import("", &name(*item), renumbering.entity_type(*ty).ok()?);
                    imported.push(*item);
                }
            }
        }
        for item in &instance.initials {
            add(*item, Space::Globals);
            out.imports.import("", &name(*item), INITIAL);
            imported.push(*item);
        }
        renumberings.push(renumbering);
    }
    let mut spaces = Vec::new();
    for number in members {
        let instance = &graph.instances[*number];
        for (space, id) in SPACES
            .into_iter()
            .zip([id::CORE_FUNCTIONS, id::TABLES, id::GLOBALS])
        {
            let defined = instance
                .section(id)
                .map_or(Some(0), |section| BinaryReader::new(section, 0).read().ok())?;
            let mut all: Vec<Item> = instance.imports[space as usize]
                .iter()
                .map(|(item, _)| *item)
                .collect();
            for index in all.len() as u32..all.len() as u32 + defined {
                all.push(Item::Defined(*number, space, index));
                add(Item::Defined(*number, space, index), space);
            }
            spaces.push(all);
        }
    }
    let mut constants = BTreeMap::new();
    for ((number, mut renumbering), spaces) in members
        .iter()
        .zip(renumberings)
        .zip(spaces.chunks(SPACES.len()))
    {
        renumbering.indexes = spaces
            .iter()
            .map(|all| all.iter().map(|item| indexes[item]).collect())
            .collect();
        (renumbering.first_element, renumbering.constants) = (out.elements.len(), constants);
        out.add(&graph.instances[*number], &mut renumbering, &indexes)?;
        constants = renumbering.constants;
    }
    for item in wanted {
        if let Item::Defined(number, space, _) = item
            && members.contains(number)
        {
            out.exports
                .export(&name(*item), kind(*space), indexes[item]);
        }
    }
    Some((out.finish(), imported))
}

pub(super) fn kind(space: Space) -> encoder::ExportKind {
    match space {
        Space::Functions => encoder::ExportKind::Func,
        Space::Tables => encoder::ExportKind::Table,
        Space::Globals => encoder::ExportKind::Global,
    }
}

#[derive(Default)]
struct Sections {
    types: encoder::TypeSection,
    imports: encoder::ImportSection,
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

impl Sections {
    fn add(
        &mut self,
        instance: &Instance<'_>,
        to: &mut Renumbering,
        indexes: &BTreeMap<Item, u32>,
    ) -> Option<()> {
        for section in &instance.sections {
            let data = section.data;
            match section.id {
                id::CORE_TYPES => to.parse_type_section(&mut self.types, reader(data)?).ok()?,
                id::CORE_FUNCTIONS => to
                    .parse_function_section(&mut self.functions, reader(data)?)
                    .ok()?,
                id::TABLES => to
                    .parse_table_section(&mut self.tables, reader(data)?)
                    .ok()?,
                id::GLOBALS => {
                    let first = instance.imports[Space::Globals as usize].len() as u32;
                    for (index, global) in (first..).zip(items::<wasmparser::Global<'_>>(data)?) {
                        let mut value = to.constant(&global.init_expr).ok()?;
                        let is_own = |item: &&Item| matches!(item, Item::Initial(_, at) if first + at == index);
                        if let Some(initial) = instance.initials.iter().find(is_own) {
                            value.clear();
                            Instruction::GlobalGet(indexes[initial]).encode(&mut value);
                        }
                        self.globals.global(
                            to.global_type(global.ty).ok()?,
                            &ConstExpr::raw(value.clone()),
                        );
                        let index = to.global_index(index).ok()?;
                        to.constants.insert(index, value);
                    }
                }
                id::START => {
                    let function_index = to
                        .function_index(BinaryReader::new(data, 0).read().ok()?)
                        .ok()?;
                    self.start = Some(encoder::StartSection { function_index });
                }
                id::ELEMENTS => to
                    .parse_element_section(&mut self.elements, reader(data)?)
                    .ok()?,
                id::CODE => to.parse_code_section(&mut self.code, reader(data)?).ok()?,
                id::CUSTOM => self.add_names(data, &to.indexes[Space::Functions as usize]),
                id::IMPORTS | id::MEMORIES | id::CORE_EXPORTS => {}
                _ => return None,
            }
        }
        Some(())
    }

    /// An invalid name is left out, as no custom section makes a module invalid.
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

    fn finish(self) -> encoder::Module {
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
        let (mut functions, mut names) = (encoder::NameMap::new(), encoder::NameSection::new());
        self.function_names
            .iter()
            .for_each(|(index, name)| functions.append(*index, name));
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
struct Renumbering {
    first_type: u32,
    first_element: u32,
    /// By index space.
    indexes: Vec<Vec<u32>>,
    /// The initial value of each global that the merged module has defined so far.
    constants: BTreeMap<u32, Vec<u8>>,
}

type Renumbered<T = u32> = Result<T, reencode::Error>;

impl Reencode for Renumbering {
    type Error = Infallible;

    fn type_index(&mut self, index: u32) -> Renumbered {
        Ok(self.first_type + index)
    }

    fn element_index(&mut self, index: u32) -> Renumbered {
        Ok(self.first_element + index)
    }

    fn function_index(&mut self, index: u32) -> Renumbered {
        Ok(self.indexes[Space::Functions as usize][index as usize])
    }

    fn table_index(&mut self, index: u32) -> Renumbered {
        Ok(self.indexes[Space::Tables as usize][index as usize])
    }

    fn global_index(&mut self, index: u32) -> Renumbered {
        Ok(self.indexes[Space::Globals as usize][index as usize])
    }

    /// A module may import the memory more than once.
    fn memory_index(&mut self, _: u32) -> Renumbered {
        Ok(0)
    }

    fn const_expr(&mut self, expression: wasmparser::ConstExpr<'_>) -> Renumbered<ConstExpr> {
        self.constant(&expression).map(ConstExpr::raw)
    }
}

impl Renumbering {
    /// The instructions of an expression, with the values of globals put in, such as a library's offset in the table.
    fn constant(&mut self, expression: &wasmparser::ConstExpr<'_>) -> Renumbered<Vec<u8>> {
        let (mut operators, mut bytes) = (expression.get_operators_reader(), Vec::new());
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
