//! Explains why a module doesn't compile or link, if it needs WASI 0.3 or a proposal that the sandbox has switched off.
//!
//! This runs only after a failure, so it never refuses a module that loads. The validator names a proposal only in its text.

use super::module_info::WasmModuleInfo;
use crate::ModuleLoadError;

struct DisabledProposal {
    /// Each of these identifies the proposal in an error.
    texts: &'static [&'static str],
    name: &'static str,
    fix: &'static str,
}

const DISABLED_PROPOSALS: [DisabledProposal; 6] = [
    DisabledProposal {
        texts: &[
            "exceptions proposal",
            "exceptions support",
            "exceptions feature",
            "exception handling feature",
        ],
        name: "WebAssembly exceptions",
        fix: "build it with panic = \"abort\" in Rust, or with -fno-exceptions and without setjmp in C and C++",
    },
    DisabledProposal {
        texts: &[
            "gc feature",
            "gc support",
            "gc proposal",
            "`gc` proposal",
            "gc types",
        ],
        name: "garbage collection (WasmGC) or externref",
        fix: "build it for wasm32-wasip1 with a compiler that needs neither, or run the job behind a webhook",
    },
    DisabledProposal {
        texts: &["threads support", "threads must be enabled"],
        name: "atomic instructions",
        fix: "build it for wasm32-wasip1, without +atomics or -pthread",
    },
    DisabledProposal {
        texts: &["wide arithmetic"],
        name: "wide arithmetic",
        fix: "build it without +wide-arithmetic or -mwide-arithmetic",
    },
    DisabledProposal {
        texts: &["stack switching"],
        name: "stack switching",
        fix: "build it without that feature, or run the job behind a webhook",
    },
    DisabledProposal {
        texts: &["component model async"],
        name: "async components, as WASI 0.3 has them",
        fix: "build it for wasm32-wasip1 or wasm32-wasip2",
    },
];

/// The error with its cause and fix in front. Any other error stays as it is.
pub(super) fn explain(error: ModuleLoadError, info: &WasmModuleInfo) -> ModuleLoadError {
    let (ModuleLoadError::Compile(text) | ModuleLoadError::Refused(text)) = &error else {
        return error;
    };

    let mut interfaces = info.imports.iter().chain(&info.exports);
    if let Some(interface) =
        interfaces.find(|name| name.starts_with("wasi:") && name.contains("@0.3."))
    {
        return ModuleLoadError::Refused(format!(
            "it uses WASI 0.3 ({interface}), which the sandbox does not offer; build it for wasm32-wasip1 or wasm32-wasip2, \
             without crates for WASI 0.3"
        ));
    }

    let is_named =
        |proposal: &&DisabledProposal| proposal.texts.iter().any(|part| text.contains(part));
    match DISABLED_PROPOSALS.iter().find(is_named) {
        Some(DisabledProposal { name, fix, .. }) => ModuleLoadError::Refused(format!(
            "it uses {name}, which the sandbox does not offer; {fix} ({text})"
        )),
        None => error,
    }
}
