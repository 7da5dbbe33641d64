use wasm_encoder::ValType::I32;
use wasm_encoder::{self as encoder, ConstExpr, Elements, ExportKind, Instruction as I};
use wasmtime::{Engine, Instance, Module, Store};

use super::*;

/// Its `run(n)` executes `before`, and calls element `n` with the globals 0 and 1, which begin as 7 and 2.
fn module(before: &[I<'_>], more_exports: &[ExportKind]) -> Vec<u8> {
    let call = [
        I::GlobalGet(0),
        I::GlobalGet(1),
        I::LocalGet(0),
        I::CallIndirect {
            type_index: 1,
            table_index: 0,
        },
    ];
    let bodies = [
        (0, [before, &call].concat()),
        (1, vec![I::LocalGet(0), I::LocalGet(1), I::I32Sub]),
        (2, vec![I::LocalGet(0), I::LocalGet(1), I::I32Mul]),
        (0, vec![I::I32Const(10), I::GlobalSet(0), I::LocalGet(0)]),
    ];
    let mut functions = encoder::FunctionSection::new();
    let mut code = encoder::CodeSection::new();
    for (ty, body) in bodies {
        functions.function(ty);
        let mut function = encoder::Function::new([]);
        for instruction in &body {
            function.instruction(instruction);
        }
        code.function(function.instruction(&I::End));
    }

    let mut types = encoder::TypeSection::new();
    for count in [1, 2, 2] {
        types.ty().function(vec![I32; count], [I32]);
    }
    let element_type = encoder::RefType::FUNCREF;
    let table = encoder::TableType {
        element_type,
        table64: false,
        minimum: 4,
        maximum: None,
        shared: false,
    };
    let global = encoder::GlobalType {
        val_type: I32,
        mutable: true,
        shared: false,
    };

    let mut exports = encoder::ExportSection::new();
    exports.export("run", ExportKind::Func, 0);
    for kind in more_exports {
        exports.export(&format!("{kind:?}"), *kind, 0);
    }

    let mut elements = encoder::ElementSection::new();
    // The later segment wins. Element 0 stays null, and element 3 has another type.
    for (at, list) in [(1, vec![1, 1, 0]), (2, vec![2])] {
        elements.active(
            None,
            &ConstExpr::i32_const(at),
            Elements::Functions(list.into()),
        );
    }

    let [seven, two] = [7, 2].map(ConstExpr::i32_const);
    let mut module = encoder::Module::new();
    module
        .section(&types)
        .section(&functions)
        .section(encoder::TableSection::new().table(table));
    module.section(
        encoder::GlobalSection::new()
            .global(global, &seven)
            .global(global, &two),
    );
    module.section(&exports).section(&elements).section(&code);
    module.finish()
}

/// The result for each element, and for two beyond the table. `None` is a trap.
fn results(module: &[u8]) -> [Option<i32>; 6] {
    let module = Module::new(&Engine::default(), module).unwrap();
    [0, 1, 2, 3, 4, -1].map(|element| {
        let mut store = Store::new(module.engine(), ());
        let instance = Instance::new(&mut store, &module, &[]).unwrap();
        instance
            .get_typed_func(&mut store, "run")
            .unwrap()
            .call(&mut store, element)
            .ok()
    })
}

/// The numbers of mutable globals and of element segments.
fn count_unfolded(module: &[u8]) -> (usize, u32) {
    let types = parser::validate(module).unwrap();
    let types = types.as_ref();
    let mutable_globals = (0..2).filter(|index| types.global_at(*index).mutable);
    (mutable_globals.count(), types.element_count())
}

#[test]
fn a_folded_module_has_the_same_results_and_traps() {
    for (before, exports, [difference, product], kept) in [
        (vec![], vec![], [5, 14], (0, 0)),
        (
            vec![I::I32Const(0), I::Call(3), I::Drop],
            vec![],
            [8, 20],
            (1, 0),
        ),
        (
            vec![],
            vec![ExportKind::Global, ExportKind::Table],
            [5, 14],
            (1, 2),
        ),
    ] {
        let original = module(&before, &exports);
        let folded = fold_constants(&original).unwrap().finish();
        assert_eq!(
            results(&original),
            [None, Some(difference), Some(product), None, None, None]
        );
        assert_eq!(
            (results(&folded), count_unfolded(&folded)),
            (results(&original), kept)
        );
    }
}

#[test]
fn a_module_that_changes_its_table_stays_as_it_is() {
    let copy = [
        I::I32Const(1),
        I::I32Const(2),
        I::I32Const(1),
        I::TableCopy {
            src_table: 0,
            dst_table: 0,
        },
    ];
    let clear = [
        I::I32Const(1),
        I::RefNull(encoder::HeapType::FUNC),
        I::TableSet(0),
    ];
    for change in [&copy[..], &clear] {
        assert!(fold_constants(&module(change, &[])).is_none());
    }
}
