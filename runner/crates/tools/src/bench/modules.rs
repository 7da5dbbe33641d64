//! Built-in handlers for the benchmark. They are plain WASI commands, so a measurement needs no build and no handler file.

/// How long a [`sleeping_module`] sleeps, in milliseconds.
pub(super) const SLEEP_MS: u64 = 3_000;
/// The approximate size of the [`large_module`], in bytes.
const LARGE_MODULE_BYTES: usize = 100_000;

/// Type codes of WebAssembly: `i32`, a block without a result, and a function.
const I32: u8 = 0x7f;
const NO_VALUE: u8 = 0x40;
const FUNC: u8 = 0x60;

// Opcodes.
const UNREACHABLE: u8 = 0x00;
const IF: u8 = 0x04;
const END: u8 = 0x0b;
const CALL: u8 = 0x10;
const LOCAL_GET: u8 = 0x20;
const LOCAL_SET: u8 = 0x21;
const I32_CONST: u8 = 0x41;
const I32_ADD: u8 = 0x6a;
const I32_MUL: u8 = 0x6c;

const CUSTOM_SECTION: u8 = 0;
const TYPE_SECTION: u8 = 1;
const IMPORT_SECTION: u8 = 2;
const FUNCTION_SECTION: u8 = 3;
const MEMORY_SECTION: u8 = 5;
const EXPORT_SECTION: u8 = 7;
const CODE_SECTION: u8 = 10;
const DATA_SECTION: u8 = 11;

// Kinds of imports and exports.
const EXTERN_FUNCTION: u8 = 0;
const EXTERN_MEMORY: u8 = 2;

/// The module name of the imports.
const WASI: &str = "wasi_snapshot_preview1";
/// The type of `_start`: no parameters, no result. It is the first type in each module.
const START_TYPE: &[u8] = &[FUNC, 0, 0];

/// Bytes that are in a module's memory when it starts.
struct WasmDataSegment<'a> {
    address: u8,
    bytes: &'a [u8],
}

/// A module that prints 16 random bytes, so that each run has a unique result.
pub(super) fn nonce_module() -> Vec<u8> {
    let types = [
        START_TYPE,
        &[FUNC, 2, I32, I32, 1, I32],
        &[FUNC, 4, I32, I32, I32, I32, 1, I32],
    ];
    let imports = [
        encode_wasi_import("random_get", 1),
        encode_wasi_import("fd_write", 2),
    ];

    // The random bytes go to address 16. Address 0 holds the iovec that points to them.
    let iovec = WasmDataSegment {
        address: 0,
        bytes: &[16, 0, 0, 0, 16, 0, 0, 0],
    };
    let get_random_bytes = encode_checked_call(&[16, 16], 0);
    // The arguments: stdout, that one iovec, and address 8 for the written length.
    let write_to_stdout = encode_checked_call(&[1, 0, 1, 8], 1);

    let body = [get_random_bytes, write_to_stdout].concat();
    encode_module(&types, &imports, &[body], Some(iovec))
}

/// A module that sleeps for [`SLEEP_MS`].
pub(super) fn sleeping_module() -> Vec<u8> {
    let types = [START_TYPE, &[FUNC, 4, I32, I32, I32, I32, 1, I32]];
    let imports = [encode_wasi_import("poll_oneoff", 1)];

    // A clock subscription at address 0: the monotonic clock (id 1), and the timeout in nanoseconds.
    let mut clock = vec![1, 0, 0, 0, 0, 0, 0, 0];
    clock.extend((SLEEP_MS * 1_000_000).to_le_bytes());
    let data = WasmDataSegment {
        address: 16,
        bytes: &clock,
    };

    let poll_clock = encode_checked_call(&[0, 64, 1, 128], 0);
    encode_module(&types, &imports, &[poll_clock], Some(data))
}

/// A module of 100 kB that does nothing. It has as much code to compile as a real handler.
pub(super) fn large_module() -> Vec<u8> {
    // Filler in functions that are never called: `x = x * 3 + addend`, repeated.
    let mut filler = Vec::new();
    for addend in 0..12 {
        filler.extend([LOCAL_GET, 0, I32_CONST, 3, I32_MUL]);
        filler.extend([I32_CONST, addend, I32_ADD, LOCAL_SET, 0]);
    }

    let function_count = LARGE_MODULE_BYTES / (filler.len() + 4);
    let mut bodies = vec![Vec::new()];
    bodies.resize(function_count, filler);
    encode_module(&[START_TYPE, &[FUNC, 1, I32, 0]], &[], &bodies, None)
}

/// Appends a custom section with `mark`. That changes the module's hash, but not its behaviour.
pub(super) fn with_custom_section(module: &[u8], mark: &str) -> Vec<u8> {
    let mut custom = encode_name("hourhand.bench");
    custom.extend(mark.as_bytes());
    [module, &encode_section(CUSTOM_SECTION, &custom)].concat()
}

/// Encodes a module with one page of memory. Its first function is `_start`; all others have the second type.
fn encode_module(
    types: &[&[u8]],
    imports: &[Vec<u8>],
    bodies: &[Vec<u8>],
    data: Option<WasmDataSegment<'_>>,
) -> Vec<u8> {
    let types: Vec<Vec<u8>> = types.iter().map(|signature| signature.to_vec()).collect();
    let type_indexes: Vec<Vec<u8>> = (0..bodies.len())
        .map(|index| vec![u8::from(index > 0)])
        .collect();

    // Imported functions have the first indexes.
    let start_index = encode_leb128(imports.len());
    let exports = [
        [encode_name("memory"), vec![EXTERN_MEMORY, 0]].concat(),
        [encode_name("_start"), vec![EXTERN_FUNCTION], start_index].concat(),
    ];

    let mut code = Vec::new();
    for body in bodies {
        // The 0 is the number of local variables.
        let body = [&[0], &body[..], &[END]].concat();
        code.push([encode_leb128(body.len()), body].concat());
    }

    let mut module = b"\0asm\x01\0\0\0".to_vec();
    module.extend(encode_section(TYPE_SECTION, &encode_vector(&types)));
    module.extend(encode_section(IMPORT_SECTION, &encode_vector(imports)));
    module.extend(encode_section(
        FUNCTION_SECTION,
        &encode_vector(&type_indexes),
    ));
    module.extend(encode_section(MEMORY_SECTION, &[1, 0, 1]));
    module.extend(encode_section(EXPORT_SECTION, &encode_vector(&exports)));
    module.extend(encode_section(CODE_SECTION, &encode_vector(&code)));
    if let Some(WasmDataSegment { address, bytes }) = data {
        let length = encode_leb128(bytes.len());
        let segment = [&[0, I32_CONST, address, END], &length[..], bytes].concat();
        module.extend(encode_section(DATA_SECTION, &encode_vector(&[segment])));
    }
    module
}

fn encode_section(id: u8, content: &[u8]) -> Vec<u8> {
    [&[id], &encode_leb128(content.len())[..], content].concat()
}

fn encode_vector(items: &[Vec<u8>]) -> Vec<u8> {
    [encode_leb128(items.len()), items.concat()].concat()
}

fn encode_name(text: &str) -> Vec<u8> {
    [encode_leb128(text.len()), text.as_bytes().to_vec()].concat()
}

fn encode_wasi_import(function: &str, type_index: u8) -> Vec<u8> {
    [
        encode_name(WASI),
        encode_name(function),
        vec![EXTERN_FUNCTION, type_index],
    ]
    .concat()
}

/// Code that calls `function` with constant arguments, and traps unless the call returns 0.
fn encode_checked_call(arguments: &[u8], function: u8) -> Vec<u8> {
    let mut code = Vec::new();
    for argument in arguments {
        // `i32.const` takes signed LEB128: a number of 64 or more needs two bytes.
        code.push(I32_CONST);
        if *argument < 64 {
            code.push(*argument);
        } else {
            code.extend([argument & 0x7f | 0x80, argument >> 7]);
        }
    }

    code.extend([CALL, function, IF, NO_VALUE, UNREACHABLE, END]);
    code
}

/// Encodes a number as unsigned LEB128.
fn encode_leb128(mut value: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let low = (value & 0x7f) as u8;
        value >>= 7;
        if value == 0 {
            bytes.push(low);
            return bytes;
        }
        bytes.push(low | 0x80);
    }
}

#[cfg(test)]
mod tests {
    use hourhand_sandbox::{Sandbox, SandboxConfig};

    use super::*;

    #[test]
    fn each_module_loads_and_a_custom_section_changes_its_hash() {
        let sandbox = Sandbox::new(SandboxConfig {
            concurrency: 1,
            ..SandboxConfig::default()
        })
        .expect("one");
        let nonce = nonce_module();
        let nap = sleeping_module();
        let large = large_module();
        assert!(
            (90_000..110_000).contains(&large.len()),
            "{} bytes",
            large.len()
        );

        for (name, module) in [("nonce", &nonce), ("nap", &nap), ("large", &large)] {
            let plain = sandbox
                .load(name, module)
                .unwrap_or_else(|error| panic!("{name}: {error}"));
            let marked = sandbox
                .load(name, &with_custom_section(module, "1"))
                .expect("loads as well");
            assert_ne!(plain.sha256(), marked.sha256());
        }
    }
}
