//! Recognises a stack overflow among the traps of a guest.
//!
//! A guest has two stacks. wasmtime's stack holds the calls, and has a trap of its own. The module's stack holds local
//! arrays, lies at the beginning of its memory, and grows down. When that one is full, its pointer wraps around to the end
//! of the address space, and the next access is out of bounds.
//!
//! The runner reads that pointer from a handler that runs directly. A component hides it, so only the address can tell.

use hourhand_util::units::exact_size;
use wasmtime::{Trap, WasmBacktrace};

use super::error_cause::cause_beginning_with;
use crate::limits::engine::{BACKTRACE_FRAMES_MAX, STACK_BYTES};

/// A function that appears this many times among the innermost frames counts as recursive.
const FRAMES_RECURSIVE: usize = 4;
/// The prefix of wasmtime's message for an out-of-bounds access. The address follows. If an upgrade
/// rewords the message, a test below fails and prints the new text.
const FAULT_PREFIX: &str = "memory fault at wasm address 0x";
/// Addresses from here on are reached by counting down from 0.
const BELOW_ZERO: u64 = 0xF000_0000;

/// Where a user sets the size of the module's stack.
pub(super) const STACK_SIZE_HINT: &str = "in Rust, raise -zstack-size in .cargo/config.toml";

/// The context of a trap after which the module's stack pointer lay outside its memory.
#[derive(Debug, thiserror::Error)]
#[error("the stack pointer has left the memory")]
pub(super) struct StackPointerWrappedError;

/// The message for the job, if this error is a stack overflow.
pub(super) fn message(error: &wasmtime::Error) -> Option<String> {
    match error.downcast_ref::<Trap>()? {
        Trap::StackOverflow => {
            let size = exact_size(STACK_BYTES as u64);
            Some(format!(
                "stack overflow ({size}): look for endless or deep recursion"
            ))
        }
        Trap::MemoryOutOfBounds
            if error.is::<StackPointerWrappedError>() || recursed_below_zero(error) =>
        {
            Some(format!(
                "stack overflow: look for large local arrays or deep recursion; {STACK_SIZE_HINT}"
            ))
        }
        _ => None,
    }
}

fn recursed_below_zero(error: &wasmtime::Error) -> bool {
    let address =
        cause_beginning_with(error, FAULT_PREFIX).and_then(|text| parse_fault_address(&text));
    let Some(trace) = error.downcast_ref::<WasmBacktrace>() else {
        return false;
    };

    // `memory.fill` and `memory.copy`, which initialise local arrays, fail without an address.
    let is_deep = trace.frames().len() >= BACKTRACE_FRAMES_MAX;
    address.map_or(is_deep, |address| address >= BELOW_ZERO) && is_recursive(trace)
}

fn is_recursive(trace: &WasmBacktrace) -> bool {
    let frames = trace.frames();
    frames.iter().any(|frame| {
        let calls = frames
            .iter()
            .filter(|other| other.func_index() == frame.func_index());
        calls.count() >= FRAMES_RECURSIVE
    })
}

/// wasmtime gives the address only in its text: `memory fault at wasm address 0xfffffff0 in ...`.
fn parse_fault_address(fault: &str) -> Option<u64> {
    let rest = fault.strip_prefix(FAULT_PREFIX)?;
    let digits = rest.split(|c: char| !c.is_ascii_hexdigit()).next()?;
    u64::from_str_radix(digits, 16).ok()
}

#[cfg(test)]
mod tests {
    use wasm_encoder as encoder;
    use wasmtime::{Engine, Instance, Module, Store};

    use super::*;

    #[test]
    fn wasmtime_still_names_the_address_of_a_fault() {
        let mut types = encoder::TypeSection::new();
        types.ty().function([], []);
        let memory = encoder::MemoryType {
            minimum: 1,
            maximum: None,
            memory64: false,
            shared: false,
            page_size_log2: None,
        };
        let access = encoder::MemArg {
            offset: 0,
            align: 0,
            memory_index: 0,
        };
        let mut start = encoder::Function::new([]);
        start
            .instructions()
            .i32_const(-16)
            .i32_const(0)
            .i32_store8(access)
            .end();
        let mut module = encoder::Module::new();
        module
            .section(&types)
            .section(encoder::FunctionSection::new().function(0))
            .section(encoder::MemorySection::new().memory(memory))
            .section(&encoder::StartSection { function_index: 0 })
            .section(encoder::CodeSection::new().function(&start));

        let engine = Engine::default();
        let module = Module::new(&engine, module.finish()).unwrap();
        let error = Instance::new(Store::new(&engine, ()), &module, &[]).unwrap_err();

        let address =
            cause_beginning_with(&error, FAULT_PREFIX).and_then(|text| parse_fault_address(&text));
        assert!(address >= Some(BELOW_ZERO), "{error:#}");
    }

    #[test]
    fn the_address_is_read_from_wasmtime_s_text() {
        let text = "memory fault at wasm address 0xfffffff0 in linear memory of size 0x110000";
        assert_eq!(parse_fault_address(text), Some(0xffff_fff0));
        assert_eq!(parse_fault_address("out of bounds memory access"), None);
    }
}
