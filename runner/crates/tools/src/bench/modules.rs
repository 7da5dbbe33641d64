//! Built-in handlers for the benchmark. They are plain WASI commands, so a measurement needs no build and no handler file.

use wasm_encoder::{
    BlockType, CodeSection, ConstExpr, CustomSection, DataSection, EntityType, ExportKind,
    ExportSection, Function, FunctionSection, ImportSection, MemorySection, MemoryType, Module,
    Section, TypeSection, ValType,
};

/// How long a [`sleeping_module`] sleeps, in milliseconds.
pub(super) const SLEEP_MS: u64 = 3_000;
/// The approximate size of the [`large_module`], in bytes.
const LARGE_MODULE_BYTES: usize = 100_000;
/// The address of a module's data.
const DATA_ADDRESS: i32 = 16;

/// The name of a WASI function, and its arguments.
type WasiCall<'a> = (&'a str, &'a [i32]);

/// A module that prints 16 random bytes, so that each run has a unique result.
pub(super) fn nonce_module() -> Vec<u8> {
    // It points to the 16 random bytes, at address 32.
    let iovec = [32, 0, 0, 0, 16, 0, 0, 0];
    // The last writes that one iovec to stdout, and the written length to address 0.
    let calls: [WasiCall<'_>; 2] = [
        ("random_get", &[32, 16]),
        ("fd_write", &[1, DATA_ADDRESS, 1, 0]),
    ];

    encode_module(&calls, &iovec, &[])
}

/// A module that sleeps for [`SLEEP_MS`].
pub(super) fn sleeping_module() -> Vec<u8> {
    // The middle of a subscription at address 0: the monotonic clock (id 1), and the timeout in nanoseconds.
    let clock = [1, SLEEP_MS * 1_000_000].map(u64::to_le_bytes);

    encode_module(
        &[("poll_oneoff", &[0, 64, 1, 128])],
        clock.as_flattened(),
        &[],
    )
}

/// A module of 100 kB that does nothing. It has as much code to compile as a real handler.
pub(super) fn large_module() -> Vec<u8> {
    // `x = x * 3 + addend`, repeated.
    let mut filler = Function::new([]);
    for addend in 0..12 {
        filler.instructions().local_get(0).i32_const(3).i32_mul();
        filler
            .instructions()
            .i32_const(addend)
            .i32_add()
            .local_set(0);
    }
    filler.instructions().end();

    let count = LARGE_MODULE_BYTES / filler.byte_len();
    encode_module(&[], &[], &vec![filler; count])
}

/// Appends a custom section with `mark`. That changes the module's hash, but not its behaviour.
pub(super) fn with_custom_section(module: &[u8], mark: &str) -> Vec<u8> {
    let section = CustomSection {
        name: "hourhand.bench".into(),
        data: mark.as_bytes().into(),
    };

    let mut marked = module.to_vec();
    section.append_to(&mut marked);
    marked
}

/// A module whose `_start` makes these calls, and traps unless each returns 0. The `unused` functions take one `i32`.
fn encode_module(calls: &[WasiCall<'_>], data: &[u8], unused: &[Function]) -> Vec<u8> {
    const START_TYPE: u32 = 0;
    const UNUSED_TYPE: u32 = 1;

    let mut types = TypeSection::new();
    types.ty().function([], []);
    types.ty().function([ValType::I32], []);

    let mut imports = ImportSection::new();
    let mut start = Function::new([]);
    for (name, arguments) in calls {
        for argument in *arguments {
            start.instructions().i32_const(*argument);
        }
        start.instructions().call(imports.len());
        start
            .instructions()
            .if_(BlockType::Empty)
            .unreachable()
            .end();

        imports.import(
            "wasi_snapshot_preview1",
            name,
            EntityType::Function(types.len()),
        );
        types
            .ty()
            .function(vec![ValType::I32; arguments.len()], [ValType::I32]);
    }
    start.instructions().end();

    let mut functions = FunctionSection::new();
    let mut code = CodeSection::new();
    functions.function(START_TYPE);
    code.function(&start);
    for function in unused {
        functions.function(UNUSED_TYPE);
        code.function(function);
    }

    let mut memories = MemorySection::new();
    memories.memory(MemoryType {
        minimum: 1,
        maximum: None,
        memory64: false,
        shared: false,
        page_size_log2: None,
    });
    let mut segments = DataSection::new();
    segments.active(0, &ConstExpr::i32_const(DATA_ADDRESS), data.to_vec());

    // Imported functions have the first indexes.
    let mut exports = ExportSection::new();
    exports.export("memory", ExportKind::Memory, 0);
    exports.export("_start", ExportKind::Func, imports.len());

    let mut module = Module::new();
    module
        .section(&types)
        .section(&imports)
        .section(&functions)
        .section(&memories)
        .section(&exports)
        .section(&code)
        .section(&segments);
    module.finish()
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
