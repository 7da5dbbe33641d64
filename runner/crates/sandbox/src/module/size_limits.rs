//! Refuses modules with too many or too large functions, before they are compiled.
//!
//! The time to compile a function grows faster than its length. No toolchain writes functions as long as this. The
//! compile process limits time and memory for the rest.

use hourhand_util::units::exact_size;
use wasmparser::{Parser, Payload};

use crate::ModuleLoadError;

/// The maximum size of a function body, in bytes. The largest that we have seen, in Python's interpreter, has 420 KiB.
const FUNCTION_BYTES_MAX: u64 = 2 << 20;
/// Functions of all core modules together. Python and JavaScript with their libraries have up to 20,000.
const FUNCTIONS_MAX: u64 = 250_000;

/// Refuses modules that would keep the compiler busy for too long.
pub(crate) fn check(bytes: &[u8]) -> Result<(), ModuleLoadError> {
    check_with(bytes, FUNCTION_BYTES_MAX, FUNCTIONS_MAX)
}

fn check_with(
    bytes: &[u8],
    function_bytes_max: u64,
    functions_max: u64,
) -> Result<(), ModuleLoadError> {
    let mut function_count = 0;
    let mut longest_bytes = 0;
    for payload in Parser::new(0).parse_all(bytes) {
        match payload {
            Ok(Payload::CodeSectionStart { count, .. }) => function_count += u64::from(count),
            Ok(Payload::CodeSectionEntry(body)) => {
                longest_bytes = longest_bytes.max(body.range().len() as u64)
            }
            Ok(_) => {}
            // Other checks report malformed modules.
            Err(_) => break,
        }
    }

    if longest_bytes > function_bytes_max {
        return Err(ModuleLoadError::Refused(format!(
            "it has a function of {}, and at most {} are compiled: split it, or generate data in its place",
            exact_size(longest_bytes),
            exact_size(function_bytes_max)
        )));
    }
    if function_count > functions_max {
        return Err(ModuleLoadError::Refused(format!(
            "it has {function_count} functions, and at most {functions_max} are compiled: split it into several handlers"
        )));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use wasm_encoder::{CodeSection, Function, FunctionSection, Instruction, Module, TypeSection};

    use super::*;

    fn module(functions: u32, nops: usize) -> Vec<u8> {
        let mut types = TypeSection::new();
        let mut section = FunctionSection::new();
        let mut code = CodeSection::new();
        types.ty().function([], []);

        for _ in 0..functions {
            section.function(0);
            let mut function = Function::new([]);
            for _ in 0..nops {
                function.instruction(&Instruction::Nop);
            }
            function.instruction(&Instruction::End);
            code.function(&function);
        }

        let mut module = Module::new();
        module.section(&types).section(&section).section(&code);
        module.finish()
    }

    #[test]
    fn function_size_and_count_are_refused_only_above_their_limits() {
        // The count of locals and the `end` opcode add two bytes to a body.
        assert_eq!(check_with(&module(3, 98), 100, 3), Ok(()));
        let long = check_with(&module(1, 99), 100, 3).unwrap_err().to_string();
        assert!(
            long.contains("a function of 101 bytes") && long.contains("100 bytes"),
            "{long}"
        );
        let many = check_with(&module(4, 1), 100, 3).unwrap_err().to_string();
        assert!(many.contains("4 functions"), "{many}");
        assert!(check(&module(1, 3 << 20)).is_err());
        assert_eq!(check(&module(20_000, 1)), Ok(()));
    }
}
