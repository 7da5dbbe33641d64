//! Signs that a module which loads may not work as its author meant.

/// The Rust SDK exports a function whose name is this prefix followed by the kind.
pub(crate) const SDK_EXPORT_PREFIX: &str = "the handler of the kind ";
const WASM_BINDGEN_PREFIX: &str = "__wbindgen_";

const WASM_BINDGEN: &str = "it contains wasm-bindgen, which panics when it is called, because the sandbox has no JavaScript. \
    `cargo tree --target wasm32-wasip1 --invert wasm-bindgen` names the crate: replace reqwest with ctx.http(), and turn off \
    features such as js or wasmbind";

/// What the exports and sections of a file's core modules show of its build.
#[derive(Debug, Clone, Default)]
pub(crate) struct ToolchainTraces {
    has_rust_handler: bool,
    has_wasm_bindgen: bool,
    pub(super) has_handlers_section: bool,
}

impl ToolchainTraces {
    pub(super) fn record_export(&mut self, name: &str) {
        self.has_rust_handler |= name.starts_with(SDK_EXPORT_PREFIX);
        self.has_wasm_bindgen |= name.starts_with(WASM_BINDGEN_PREFIX);
    }

    /// Whether a module of the Rust SDK has lost the section with its handlers' settings.
    pub(super) fn is_stripped(&self) -> bool {
        self.has_rust_handler && !self.has_handlers_section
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
