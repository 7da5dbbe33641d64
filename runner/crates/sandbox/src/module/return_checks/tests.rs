//! Where checks go, and that nothing else of a module changes.

use wasm_encoder::{
    BlockType, CodeSection, CustomSection, Function, FunctionSection, HeapType, Instruction as I,
    Module, RawSection, RefType, TableSection, TableType, TypeSection, ValType,
};
use wasmparser::Validator;

use super::*;
use crate::SandboxConfig;
use crate::limits::engine;

const CALL: I = I::Call(0);
const ZERO: I = I::I32Const(0);
const BLOCK: I = I::Block(BlockType::Empty);
/// Marks where a test expects a check.
const HERE: I = I::Nop;

/// A module with two functions: an empty one, and one that is padded with `padding` bytes and then runs `code`.
fn module(padding: usize, code: &[I<'_>]) -> Vec<u8> {
    let mut types = TypeSection::new();
    types.ty().function([], []);
    let mut functions = FunctionSection::new();
    functions.function(0).function(0);

    let mut tables = TableSection::new();
    let element_type = RefType::FUNCREF;
    tables.table(TableType {
        element_type,
        table64: false,
        minimum: 1,
        maximum: None,
        shared: false,
    });

    let mut function = Function::new([(1, ValType::I32)]);
    function.raw(vec![0x01; padding]);
    for instruction in code {
        function.instruction(instruction);
    }
    let mut bodies = CodeSection::new();
    bodies
        .function(Function::new([]).instruction(&I::End))
        .function(function.instruction(&I::End));

    let mut module = Module::new();
    module
        .section(&types)
        .section(&functions)
        .section(&tables)
        .section(&bodies);
    module.section(&CustomSection {
        name: "last".into(),
        data: b"kept".into(),
    });
    module.finish()
}

/// A large function with `code`: without its checks, and with them.
fn without_and_with_checks(code: &[I<'static>]) -> [Vec<u8>; 2] {
    [&[][..], &[I::Loop(BlockType::Empty), I::End]].map(|check| {
        let code = code.iter().flat_map(|instruction| {
            if matches!(instruction, I::Nop) {
                check
            } else {
                std::slice::from_ref(instruction)
            }
        });
        module(UNCHECKED_BYTES_MAX, &code.cloned().collect::<Vec<_>>())
    })
}

/// The function bodies and other sections of a valid module or component, without their sizes.
fn contents(bytes: &[u8]) -> Vec<&[u8]> {
    Validator::new().validate_all(bytes).unwrap();
    let content = |payload: wasmparser::Result<Payload<'_>>| match payload.unwrap() {
        Payload::ModuleSection { .. }
        | Payload::ComponentSection { .. }
        | Payload::CodeSectionStart { .. } => None,
        Payload::CodeSectionEntry(body) => Some(&bytes[body.range()]),
        other => other.as_section().map(|(_, range)| &bytes[range]),
    };
    Parser::new(0)
        .parse_all(bytes)
        .filter_map(content)
        .collect()
}

#[test]
fn each_exit_after_a_call_gets_a_check_and_no_other_branch_does() {
    let null = I::RefNull(HeapType::FUNC);
    let condition = I::If(BlockType::Empty);
    let typed_null = I::RefNull(HeapType::Concrete(0));
    let table = |target: u32, default| I::BrTable(vec![target].into(), default);

    for code in [
        vec![CALL, HERE],
        vec![
            ZERO,
            I::CallIndirect {
                type_index: 0,
                table_index: 0,
            },
            HERE,
        ],
        vec![typed_null.clone(), I::CallRef(0), HERE],
        vec![ZERO, I::BrIf(0), CALL, ZERO, HERE, I::BrIf(0), HERE],
        vec![BLOCK, ZERO, I::BrIf(0), CALL, I::Br(0), I::End, HERE],
        vec![
            CALL,
            BLOCK,
            I::Loop(BlockType::Empty),
            I::Br(1),
            HERE,
            I::Br(2),
            I::End,
            I::End,
            HERE,
        ],
        vec![
            CALL,
            ZERO,
            condition,
            HERE,
            I::Return,
            I::Else,
            HERE,
            I::Br(1),
            I::End,
            HERE,
        ],
        vec![
            CALL,
            BLOCK,
            ZERO,
            table(0, 0),
            ZERO,
            HERE,
            table(1, 0),
            ZERO,
            HERE,
            table(0, 1),
            I::End,
            HERE,
        ],
        vec![CALL, null, HERE, I::BrOnNull(0), I::Drop, HERE],
        vec![
            CALL,
            HERE,
            I::ReturnCall(0),
            typed_null,
            HERE,
            I::ReturnCallRef(0),
            HERE,
        ],
        vec![
            CALL,
            ZERO,
            HERE,
            I::ReturnCallIndirect {
                type_index: 0,
                table_index: 0,
            },
            HERE,
        ],
        // The bytes of the constant are those of `return`.
        vec![CALL, I::V128Const(0x0f0f_0f0f), I::Drop, HERE],
    ] {
        let [without, with] = without_and_with_checks(&code);
        assert_eq!(
            contents(&insert_checks(&without).unwrap().unwrap()),
            contents(&with),
            "{code:?}"
        );
    }
}

#[test]
fn small_functions_and_functions_without_calls_reach_the_compiler_unchanged() {
    // The locals, the call and `end` take six bytes.
    let largest = UNCHECKED_BYTES_MAX - 6;
    for bytes in [module(largest, &[CALL]), module(100_000, &[I::Return])] {
        assert_eq!(
            compile_with_checks(&bytes, |given| Ok(given.to_vec())).unwrap(),
            bytes
        );
    }
    assert!(
        insert_checks(&module(largest + 1, &[CALL]))
            .unwrap()
            .is_some()
    );
}

/// A component with these sections: 1 is a core module, and 4 a component.
fn component(sections: &[(u8, &[u8])]) -> Vec<u8> {
    let mut encoded = Module::new();
    for &(id, data) in sections {
        encoded.section(&RawSection { id, data });
    }
    [b"\0asm\x0d\0\x01\0", &encoded.finish()[8..]].concat()
}

#[test]
fn modules_in_nested_components_get_their_checks() {
    let [without, with] = without_and_with_checks(&[CALL, HERE]).map(|large| {
        let inner = component(&[
            (1, &module(0, &[CALL])),
            (4, &component(&[(1, &large)])),
            (1, &large),
        ]);
        component(&[(1, &large), (4, &inner), (0, b"\x04last")])
    });
    assert_eq!(
        contents(&insert_checks(&without).unwrap().unwrap()),
        contents(&with)
    );
}

#[test]
fn an_invalid_module_has_the_error_of_its_own_bytes() {
    let (engine, _) = engine::build_unpooled(&SandboxConfig::default()).unwrap();
    let compile = |bytes: &[u8]| engine.precompile_module(bytes);
    let large = |code: &[I<'_>]| module(UNCHECKED_BYTES_MAX, code);
    for invalid in [
        large(&[CALL, ZERO, I::BrIf(0), I::F32Neg]),
        large(&[CALL, I::End, I::End]),
        large(&[CALL, BLOCK]),
        large(&[CALL])[..100].to_vec(),
        // An exception would leave a function without a check.
        large(&[
            I::TryTable(BlockType::Empty, Vec::new().into()),
            CALL,
            I::End,
        ]),
    ] {
        let [ours, original] =
            [compile_with_checks(&invalid, compile), compile(&invalid)].map(Result::unwrap_err);
        assert_eq!(format!("{ours:#}"), format!("{original:#}"));
    }
}

#[test]
fn a_truncated_component_is_not_repaired() {
    let whole = component(&[(1, &module(UNCHECKED_BYTES_MAX, &[CALL]))]);
    for length in 9..whole.len() {
        assert!(insert_checks(&whole[..length]).is_err(), "{length}");
    }
}

#[test]
fn a_module_that_compiles_only_without_its_checks_is_refused() {
    let bytes = module(UNCHECKED_BYTES_MAX, &[CALL]);
    let compile = |given: &[u8]| {
        if given == bytes {
            Ok(Vec::new())
        } else {
            wasmtime::bail!("too large")
        }
    };
    assert_eq!(
        compile_with_checks(&bytes, compile)
            .unwrap_err()
            .to_string(),
        "too large"
    );
}
