//! Turns the globals and tables of a merged module that never change into constants and jump tables.
//!
//! Shared libraries read each other's addresses from mutable globals, which only their finished start-up code sets. And
//! wasmtime fills each element of a table at its first use, so again in each job.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;

use wasm_encoder::reencode::{self, Reencode, utils};
use wasm_encoder::{self as encoder, BlockType, Instruction};
use wasmparser::{
    self as parser, ElementItems, ElementKind, ExternalKind, FuncType, Operator as Op, Parser,
    Payload, TypeRef,
};

use super::constant_i32;

/// The most entries of all jump tables together. The engine of JavaScript needs a quarter of it.
const JUMPS_MAX: usize = 1 << 20;

/// What a module defines, and what its reachable code uses.
#[derive(Default)]
struct WasmConstantFolder<'a> {
    types: Vec<FuncType>,
    /// The type of each function, including the imported ones.
    function_types: Vec<u32>,
    imported_functions: u32,
    imported_globals: u32,
    bodies: Vec<parser::FunctionBody<'a>>,
    reachable: BTreeSet<u32>,
    /// The globals that are set or exported.
    variables: BTreeSet<u32>,
    /// The function in each element of the tables that are not exported.
    tables: BTreeMap<u32, Vec<Option<u32>>>,
    /// The table and the type of each new function that replaces indirect calls.
    dispatchers: Vec<(u32, u32)>,
}

/// Rewrites the module with constants and jump tables. `None` if it does more with tables or
/// references than indirect calls.
pub(super) fn fold_constants(module: &[u8]) -> Option<encoder::Module> {
    let mut folder = WasmConstantFolder::default();
    let mut roots = Vec::new();
    for payload in Parser::new(0).parse_all(module) {
        folder.read_section(payload.ok()?, &mut roots)?;
    }
    folder.mark_reachable(roots)?;

    let mut value_types = folder
        .types
        .iter()
        .flat_map(|ty| ty.params().iter().chain(ty.results()));
    let jumps: usize = folder
        .dispatchers
        .iter()
        .map(|(table, _)| folder.tables[table].len())
        .sum();
    if jumps > JUMPS_MAX || value_types.any(parser::ValType::is_reference_type) {
        return None;
    }

    let mut out = encoder::Module::new();
    folder
        .parse_core_module(&mut out, Parser::new(0), module)
        .ok()?;
    Some(out)
}

impl<'a> WasmConstantFolder<'a> {
    /// Notes a section. `roots` gets the functions that can run without a direct call.
    fn read_section(&mut self, payload: Payload<'a>, roots: &mut Vec<u32>) -> Option<()> {
        match payload {
            Payload::TypeSection(types) => {
                self.types = types
                    .into_iter_err_on_gc_types()
                    .collect::<Result<_, _>>()
                    .ok()?;
            }
            Payload::ImportSection(imports) => {
                for import in imports.into_imports() {
                    match import.ok()?.ty {
                        TypeRef::Func(ty) => self.function_types.push(ty),
                        TypeRef::Global(_) => self.imported_globals += 1,
                        TypeRef::Memory(_) => {}
                        _ => return None,
                    }
                }
                self.imported_functions = self.function_types.len() as u32;
            }
            Payload::FunctionSection(types) => {
                self.function_types.extend(types.into_iter().flatten())
            }
            Payload::TableSection(tables) => {
                for (index, parser::Table { ty, init }) in (0..).zip(tables.into_iter().flatten()) {
                    let is_plain = !ty.table64 && matches!(init, parser::TableInit::RefNull);
                    if !is_plain || ty.initial > JUMPS_MAX as u64 {
                        return None;
                    }
                    self.tables.insert(index, vec![None; ty.initial as usize]);
                }
            }
            Payload::GlobalSection(globals) => {
                let mut globals = globals.into_iter().flatten();
                if globals.any(|global| global.ty.content_type.is_reference_type()) {
                    return None;
                }
            }
            Payload::ExportSection(exports) => {
                for export in exports.into_iter().flatten() {
                    match export.kind {
                        ExternalKind::Func => roots.push(export.index),
                        ExternalKind::Global => _ = self.variables.insert(export.index),
                        ExternalKind::Table => _ = self.tables.remove(&export.index),
                        _ => return None,
                    }
                }
            }
            Payload::StartSection { func, .. } => roots.push(func),
            Payload::ElementSection(segments) => {
                for segment in segments.into_iter().flatten() {
                    self.read_element_segment(segment, roots)?;
                }
            }
            Payload::CodeSectionEntry(body) => self.bodies.push(body),
            _ => {}
        }
        Some(())
    }

    /// Copies the functions of an active segment into its table, and adds them to `roots`.
    fn read_element_segment(
        &mut self,
        segment: parser::Element<'_>,
        roots: &mut Vec<u32>,
    ) -> Option<()> {
        let ElementKind::Active {
            table_index,
            offset_expr,
        } = segment.kind
        else {
            return None;
        };
        let ElementItems::Functions(functions) = segment.items else {
            return None;
        };

        let functions = Vec::from_iter(functions.into_iter().map(Result::ok));
        if let Some(table) = self.tables.get_mut(&table_index.unwrap_or(0)) {
            let start = constant_i32(&offset_expr)?.cast_unsigned() as usize;
            let elements = table.get_mut(start..start + functions.len())?;
            elements.copy_from_slice(&functions);
        }
        roots.extend(functions.into_iter().flatten());
        Some(())
    }

    /// Visits these functions and all that they call, and records the globals that they set and
    /// their indirect calls. `None` if one uses a table in another way.
    fn mark_reachable(&mut self, mut pending: Vec<u32>) -> Option<()> {
        while let Some(function) = pending.pop() {
            if function < self.imported_functions || !self.reachable.insert(function) {
                continue;
            }

            let body = &self.bodies[(function - self.imported_functions) as usize];
            for operator in body.get_operators_reader().ok()? {
                match operator.ok()? {
                    Op::Call { function_index } | Op::ReturnCall { function_index } => {
                        pending.push(function_index)
                    }
                    Op::GlobalSet { global_index } => _ = self.variables.insert(global_index),
                    Op::CallIndirect {
                        table_index: table,
                        type_index: ty,
                    } if self.tables.contains_key(&table)
                        && self.find_dispatcher(table, ty).is_none() =>
                    {
                        self.dispatchers.push((table, ty));
                    }
                    Op::TableGet { .. }
                    | Op::TableSet { .. }
                    | Op::TableGrow { .. }
                    | Op::TableFill { .. }
                    | Op::TableCopy { .. }
                    | Op::TableInit { .. }
                    | Op::ElemDrop { .. }
                    | Op::RefFunc { .. }
                    | Op::ReturnCallIndirect { .. } => return None,
                    _ => {}
                }
            }
        }
        Some(())
    }

    /// Each library has its own copy of a type.
    fn is_same_type(&self, one: u32, other: u32) -> bool {
        self.types[one as usize] == self.types[other as usize]
    }

    /// The index of the function that replaces indirect calls of this type through this table.
    fn find_dispatcher(&self, table: u32, ty: u32) -> Option<u32> {
        let position = self
            .dispatchers
            .iter()
            .position(|&(own_table, own_ty)| own_table == table && self.is_same_type(own_ty, ty))?;
        Some((self.function_types.len() + position) as u32)
    }

    /// A function that takes the operands of an indirect call. Its tail call leaves no frame on the stack.
    fn build_dispatcher(&self, table: u32, ty: u32) -> encoder::Function {
        let mut callees = Vec::new();
        let mut jumps = Vec::new();
        for element in &self.tables[&table] {
            match *element {
                Some(callee) if self.is_same_type(self.function_types[callee as usize], ty) => {
                    jumps.push(Some(callees.len() as u32));
                    callees.push(callee);
                }
                _ => jumps.push(None),
            }
        }

        // One block for each callee, and an outermost one for all other elements.
        let trap_label = callees.len() as u32;
        let mut function = encoder::Function::new([]);
        let mut code = function.instructions();
        for _ in 0..=trap_label {
            code.block(BlockType::Empty);
        }

        // The index of the element follows the callee's arguments.
        let argument_count = self.types[ty as usize].params().len() as u32;
        let labels = jumps.iter().map(|jump| jump.unwrap_or(trap_label));
        code.local_get(argument_count).br_table(labels, trap_label);

        for callee in callees {
            code.end();
            for local in 0..argument_count {
                code.local_get(local);
            }
            code.return_call(callee);
        }

        // The table is empty now, so this call traps.
        code.end();
        for local in 0..=argument_count {
            code.local_get(local);
        }
        code.call_indirect(table, ty).end();

        function
    }
}

type ReencodeResult<T = ()> = Result<T, reencode::Error>;

impl Reencode for WasmConstantFolder<'_> {
    type Error = Infallible;

    fn parse_type_section(
        &mut self,
        out: &mut encoder::TypeSection,
        types: parser::TypeSectionReader<'_>,
    ) -> ReencodeResult {
        utils::parse_type_section(self, out, types)?;
        for (_, ty) in self.dispatchers.clone() {
            let ty = self.func_type(self.types[ty as usize].clone())?;
            out.ty().function(
                [ty.params(), &[encoder::ValType::I32]].concat(),
                ty.results().iter().copied(),
            );
        }
        Ok(())
    }

    fn parse_function_section(
        &mut self,
        out: &mut encoder::FunctionSection,
        types: parser::FunctionSectionReader<'_>,
    ) -> ReencodeResult {
        utils::parse_function_section(self, out, types)?;
        for position in 0..self.dispatchers.len() {
            out.function((self.types.len() + position) as u32);
        }
        Ok(())
    }

    fn parse_global(
        &mut self,
        out: &mut encoder::GlobalSection,
        mut global: parser::Global<'_>,
    ) -> ReencodeResult {
        let index = self.imported_globals + out.len();
        global.ty.mutable &= self.variables.contains(&index);
        utils::parse_global(self, out, global)
    }

    fn parse_element(
        &mut self,
        out: &mut encoder::ElementSection,
        segment: parser::Element<'_>,
    ) -> ReencodeResult {
        if let ElementKind::Active { table_index, .. } = segment.kind
            && self.tables.contains_key(&table_index.unwrap_or(0))
        {
            // Dispatchers replace this table, so it stays empty.
            return Ok(());
        }
        utils::parse_element(self, out, segment)
    }

    fn parse_code_section(
        &mut self,
        out: &mut encoder::CodeSection,
        bodies: parser::CodeSectionReader<'_>,
    ) -> ReencodeResult {
        let mut unused = encoder::Function::new([]);
        unused.instructions().unreachable().end();

        for (function, body) in (self.imported_functions..).zip(bodies) {
            if self.reachable.contains(&function) {
                self.parse_function_body(out, body?)?;
            } else {
                out.function(&unused);
            }
        }

        for (table, ty) in &self.dispatchers {
            out.function(&self.build_dispatcher(*table, *ty));
        }
        Ok(())
    }

    fn instruction<'a>(&mut self, operator: Op<'a>) -> ReencodeResult<Instruction<'a>> {
        if let Op::CallIndirect {
            table_index,
            type_index,
        } = operator
            && let Some(dispatcher) = self.find_dispatcher(table_index, type_index)
        {
            return Ok(Instruction::Call(dispatcher));
        }
        utils::instruction(self, operator)
    }
}

#[cfg(test)]
mod tests;
