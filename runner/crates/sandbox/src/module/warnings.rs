//! Warnings about a module that loads, but may not work as its author meant.

/// The Rust SDK exports a function whose name is this prefix followed by the kind.
pub(crate) const SDK_EXPORT_PREFIX: &str = "the handler of the kind ";
const WASM_BINDGEN_PREFIX: &str = "__wbindgen_";

const STRIPPED: &str = "its section hourhand.handlers was stripped, so it has lost its kinds and all settings of #[handler], such \
    as max_attempts, timeout, cron and steps. Deploy the module as Cargo builds it (strip = true in the profile is safe), or keep \
    the sections hourhand.handlers and component-type";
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

    /// Neither is a refusal: a stripped module may have had only default settings, and a crate may never call wasm-bindgen.
    pub(super) fn warnings(&self) -> Vec<&'static str> {
        let mut warnings = Vec::new();

        if self.has_rust_handler && !self.has_handlers_section {
            warnings.push(STRIPPED);
        }
        if self.has_wasm_bindgen {
            warnings.push(WASM_BINDGEN);
        }
        warnings
    }
}
