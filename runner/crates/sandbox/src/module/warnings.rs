//! Signs that a module which loads may not work as its author meant.

/// The Rust SDK exports a function whose name is this prefix followed by the kind.
pub(crate) const SDK_EXPORT_PREFIX: &str = "the handler of the kind ";
/// Only the engines of JavaScript and Python import this interface.
const ENGINE_IMPORT_PREFIX: &str = "hourhand:job/crypto";
const WASM_BINDGEN_PREFIX: &str = "__wbindgen_";

const WASM_BINDGEN: &str = "it contains wasm-bindgen, which panics when it is called, because the sandbox has no JavaScript. \
    `cargo tree --target wasm32-wasip1 --invert wasm-bindgen` names the crate: replace reqwest with ctx.http(), and turn off \
    features such as js or wasmbind";

/// What the imports, exports and sections of a file's core modules show of its build.
#[derive(Debug, Clone, Default)]
pub(crate) struct ToolchainTraces {
    has_rust_sdk: bool,
    /// Whether it runs JavaScript or Python.
    pub(super) has_interpreter: bool,
    has_wasm_bindgen: bool,
    pub(super) has_handlers_section: bool,
}

impl ToolchainTraces {
    pub(super) fn record_export(&mut self, name: &str) {
        self.has_rust_sdk |= name.starts_with(SDK_EXPORT_PREFIX);
        self.has_wasm_bindgen |= name.starts_with(WASM_BINDGEN_PREFIX);
    }

    pub(super) fn record_import(&mut self, module: &str) {
        self.has_interpreter |= module.starts_with(ENGINE_IMPORT_PREFIX);
    }

    /// Whether a module of one of the SDKs has lost the section with its handlers' settings.
    pub(super) fn is_stripped(&self) -> bool {
        (self.has_rust_sdk || self.has_interpreter) && !self.has_handlers_section
    }

    /// This is no refusal, because a crate may never call wasm-bindgen.
    pub(super) fn warnings(&self) -> Vec<&'static str> {
        let mut warnings = Vec::new();
        if self.has_wasm_bindgen {
            warnings.push(WASM_BINDGEN);
        }
        warnings
    }
}
