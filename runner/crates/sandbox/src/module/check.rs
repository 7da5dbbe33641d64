//! Whether a module can serve as a handler. Refusals name the cause and the fix in one line.
//!
//! Each check covers one kind of file that people put into the handlers directory, before anything is compiled. Files
//! that are not WebAssembly are refused in `file_type`.

use super::module_info::{ModuleEntryPoint, WasmEncoding, WasmModuleInfo};
use crate::ModuleLoadError;

/// The version of `hourhand:job` that this runner serves.
pub const INTERFACE_VERSION: &str = "0.1.0";

pub(crate) const HOW_TO_BUILD: &str =
    "build it with hourhand-sdk, crate-type cdylib: cargo build --release --target wasm32-wasip1";
const HOW_TO_BUILD_EITHER: &str = "build it with hourhand-sdk, crate-type cdylib, or give it a main function: \
     cargo build --release --target wasm32-wasip1; other languages: docs/handlers/wasi.md";
const HANDLER_PREFIX: &str = "hourhand:job/handler@";
const COMMAND_PREFIX: &str = "wasi:cli/run@";
const HTTP_PREFIXES: [&str; 3] = [
    "wasi:http/incoming-handler@",
    "wasi:http/handler@",
    "wasi:http/middleware@",
];
const WASI_PREVIEW1: &str = "wasi_snapshot_preview1.";

/// What the module serves as.
///
/// # Errors
/// [`ModuleLoadError::Refused`] when it cannot serve.
pub(crate) fn determine_role(info: &WasmModuleInfo) -> Result<ModuleEntryPoint, ModuleLoadError> {
    const WITHOUT_THREADS: &str =
        "build it for wasm32-wasip1, without threads (no -pthread, no wasm32-wasip1-threads)";

    if info.object_file {
        return refused(
            "it is an object file that was not linked",
            "link it: leave out -c, or take the linker's output",
        );
    }
    if info.shared_memory {
        return refused(
            "it uses threads (a shared memory), which the sandbox does not offer",
            WITHOUT_THREADS,
        );
    }
    if info.memory64 {
        return refused(
            "it uses 64-bit memory, which the sandbox does not offer",
            "build it for wasm32-wasip1, not for wasm64",
        );
    }

    if let Some(version) = handler_version(info) {
        if !is_supported_version(&version) {
            return refuse_version(&version);
        }
        refuse_foreign_imports(info)?;
        return Ok(ModuleEntryPoint::Handler);
    }

    refuse_foreign_imports(info)?;
    match info.encoding {
        WasmEncoding::Core => core_role(info),
        WasmEncoding::Component => component_role(info),
    }
}

fn core_role(info: &WasmModuleInfo) -> Result<ModuleEntryPoint, ModuleLoadError> {
    let exports = |name: &str| info.exports.iter().any(|export| export == name);
    if exports("_start") {
        return match info.imports.iter().find(|import| !is_wasi(import)) {
            None if is_plain_program(info, ModuleEntryPoint::Command) => {
                Ok(ModuleEntryPoint::Command)
            }
            None => refuse_old_libc(info).map(|()| ModuleEntryPoint::Command),
            Some(import) => refused(
                &format!(
                    "it is a command (exports _start) that imports {import}, and commands are given WASI only"
                ),
                "leave that import out",
            ),
        };
    }

    let cause = if exports("_initialize") {
        "it is a WASI library (exports _initialize) without a handler (hourhand:job/handler)"
    } else if exports("__heap_base") && info.imports.is_empty() {
        "it exports no handler (hourhand:job/handler) and uses no WASI: built for wasm32-unknown-unknown?"
    } else {
        "it exports no handler (hourhand:job/handler) and is no command (_start)"
    };
    refused(cause, HOW_TO_BUILD_EITHER)
}

/// Whether the module is a plain program: a command that runs unchanged, without an adapter to WASI 0.2.
pub(crate) fn is_plain_program(info: &WasmModuleInfo, role: ModuleEntryPoint) -> bool {
    role == ModuleEntryPoint::Command
        && info.encoding == WasmEncoding::Core
        && info
            .imports
            .iter()
            .all(|import| import.starts_with(WASI_PREVIEW1))
}

/// Whether the import belongs to WASI preview 1 or 0.2, which every module may import.
fn is_wasi(import: &str) -> bool {
    import.starts_with(WASI_PREVIEW1) || (import.starts_with("wasi:") && import.contains("@0.2."))
}

/// Refuses commands that import WASI 0.2 and were built with a C library from before 2023. That library's allocator
/// claims all existing memory at its first use, including the adapter's state. The command would compute wrong results.
fn refuse_old_libc(info: &WasmModuleInfo) -> Result<(), ModuleLoadError> {
    const FIRST_FIXED_CLANG: [u32; 3] = [15, 0, 7];

    let find_tool = |name: &str| info.producers.iter().find(|tool| tool.contains(name));
    let Some(clang) = find_tool("clang ") else {
        return Ok(());
    };
    let is_old = clang_version(clang).is_some_and(|version| version < FIRST_FIXED_CLANG);
    // Rust brings its own C library.
    if !is_old || find_tool("rustc ").is_some() {
        return Ok(());
    }

    refused(
        &format!(
            "it is a command built with {clang}, whose C library misuses memory that WASI 0.2 needs"
        ),
        "build it with a compiler and a wasi-libc of 2023 or newer, such as zig cc: see docs/handlers/wasi.md",
    )
}

/// Parses the version from a producer such as `Debian clang 14.0.6`.
fn clang_version(producer: &str) -> Option<[u32; 3]> {
    let (_, after) = producer.split_once("clang ")?;
    let mut numbers = after.split(|c: char| !c.is_ascii_digit()).map(str::parse);

    let major = numbers.next()?.ok()?;
    let minor = numbers.next()?.ok()?;
    let patch = numbers.next()?.ok()?;
    Some([major, minor, patch])
}

fn component_role(info: &WasmModuleInfo) -> Result<ModuleEntryPoint, ModuleLoadError> {
    let version = info
        .exports
        .iter()
        .find_map(|export| export.strip_prefix(COMMAND_PREFIX));
    match version {
        Some(version) if version.starts_with("0.2.") => return Ok(ModuleEntryPoint::Command),
        Some(version) => {
            return refused(
                &format!("it is a command of WASI {version}; this runner runs those of WASI 0.2"),
                "build it for wasm32-wasip2",
            );
        }
        None => {}
    }

    let serves_http = |export: &String| {
        HTTP_PREFIXES
            .iter()
            .any(|prefix| export.starts_with(prefix))
    };
    if info.exports.iter().any(serves_http) {
        return refused(
            "it is an HTTP component (it serves requests) and no job handler",
            HOW_TO_BUILD_EITHER,
        );
    }

    refused(
        "the component does not export hourhand:job/handler, and is no command (wasi:cli/run)",
        HOW_TO_BUILD_EITHER,
    )
}

/// The version of `hourhand:job` whose handler the module exports.
pub(crate) fn handler_version(info: &WasmModuleInfo) -> Option<String> {
    info.exports.iter().find_map(|export| {
        let rest = export.strip_prefix(HANDLER_PREFIX)?;
        Some(rest.split('#').next().unwrap_or(rest).to_owned())
    })
}

/// Whether the runner supports this interface version. Within 0.1.x, functions may be added, but types don't change.
fn is_supported_version(version: &str) -> bool {
    let served = INTERFACE_VERSION
        .rsplit_once('.')
        .map_or(INTERFACE_VERSION, |(minor, _)| minor);
    version
        .strip_prefix(served)
        .is_some_and(|rest| rest.starts_with('.'))
}

fn refuse_version<T>(version: &str) -> Result<T, ModuleLoadError> {
    refused(
        &format!("it is built for hourhand:job@{version}; this runner serves {INTERFACE_VERSION}"),
        "update the runner, or build it with the hourhand-sdk of this runner's version",
    )
}

/// Refuses modules of toolchains whose imports the sandbox does not offer.
fn refuse_foreign_imports(info: &WasmModuleInfo) -> Result<(), ModuleLoadError> {
    if info.encoding == WasmEncoding::Component {
        return Ok(());
    }
    let imports_from = |prefix: &str| info.imports.iter().any(|import| import.starts_with(prefix));

    if imports_from("__wbindgen") || imports_from("wbg.") || imports_from("./") {
        return refused(
            "it was built for JavaScript (wasm-bindgen, wasm32-unknown-unknown)",
            &format!(
                "{HOW_TO_BUILD}, and without the features of dependencies that need a browser (chrono's \
                 wasmbind, getrandom's js). Replace reqwest with ctx.http()"
            ),
        );
    }
    if imports_from("gojs.") || imports_from("go.") {
        return refused(
            "it was built for JavaScript (GOOS=js)",
            "build it as a command: GOOS=wasip1 GOARCH=wasm go build",
        );
    }

    let is_from_emscripten =
        |import: &String| import.contains("emscripten") || import.contains("invoke_");
    if imports_from("env.") && info.imports.iter().any(is_from_emscripten) {
        return refused(
            "it was built with Emscripten, whose imports (env) no sandbox offers",
            "build it as a command with clang --target=wasm32-wasip1 and a WASI sysroot, see docs/handlers/wasi.md",
        );
    }
    if imports_from("wasi_unstable.") {
        return refused(
            "it was built for an old preview of WASI (wasi_unstable)",
            "build it for wasm32-wasip1",
        );
    }
    if info.imports.iter().any(|import| import == "env.abort") && !imports_from(WASI_PREVIEW1) {
        return refused(
            "it was built with AssemblyScript, whose abort (env) the sandbox does not offer",
            "build it with its WASI shim (wasi-shim), exporting _start",
        );
    }

    let env_import = info.imports.iter().find(|name| name.starts_with("env."));
    match env_import {
        Some(import) => refused(
            &format!(
                "it imports {import}, which the sandbox does not offer (wasm32-unknown-unknown?)"
            ),
            HOW_TO_BUILD_EITHER,
        ),
        None => Ok(()),
    }
}

fn refused<T>(cause: &str, fix: &str) -> Result<T, ModuleLoadError> {
    Err(ModuleLoadError::Refused(format!("{cause}; {fix}")))
}
