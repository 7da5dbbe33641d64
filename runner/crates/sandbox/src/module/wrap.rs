//! Wraps a core module as a component.

use wasi_preview1_component_adapter_provider::{
    WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME, WASI_SNAPSHOT_PREVIEW1_COMMAND_ADAPTER,
    WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER,
};
use wit_component::ComponentEncoder;

use super::module_info::WasmModuleInfo;
use super::sections;
use crate::{ModuleEntryPoint, ModuleLoadError};

/// Part of the cache keys: change it with the versions of wit-component and the adapter in Cargo.toml, and with
/// the rule for which modules are wrapped, or what the others get.
pub(crate) const WRAPPER: &str = "wit-component 0.254, adapter 48.0.12, wasi 0.2.12, direct 3";

/// Wraps the core module of a handler, or a command that needs WASI 0.2.
pub(crate) fn core_module(
    bytes: &[u8],
    info: &WasmModuleInfo,
    role: ModuleEntryPoint,
) -> Result<Vec<u8>, ModuleLoadError> {
    let prepared = sections::prepare_for_wrapping(bytes, role)?;
    let adapter = match role {
        ModuleEntryPoint::Handler => WASI_SNAPSHOT_PREVIEW1_REACTOR_ADAPTER,
        ModuleEntryPoint::Command => WASI_SNAPSHOT_PREVIEW1_COMMAND_ADAPTER,
    };

    ComponentEncoder::default()
        .validate(true)
        .module(&prepared)
        .and_then(|encoder| encoder.adapter(WASI_SNAPSHOT_PREVIEW1_ADAPTER_NAME, adapter))
        .and_then(|mut encoder| encoder.encode())
        .map_err(|error| explain_error(&format!("{error:#}"), info, role))
}

/// Chooses a fix by words in wit-component's message. If those change, the fix is only less exact.
fn explain_error(error: &str, info: &WasmModuleInfo, role: ModuleEntryPoint) -> ModuleLoadError {
    let first_line = error.lines().next().unwrap_or_default();
    let is_type_error = error.contains("type mismatch")
        || error.contains("has type")
        || error.contains("expected type");

    let fix = if role == ModuleEntryPoint::Command {
        "rebuild it for wasm32-wasip1 or wasm32-wasip2"
    } else if is_type_error {
        "its handler has another signature than hourhand:job asks for: build it with the hourhand-sdk of this \
         runner's version"
    } else if error.contains("import") {
        "it imports what the sandbox does not offer: build it for wasm32-wasip1"
    } else {
        "rebuild it with the hourhand-sdk of this runner's version"
    };

    let tools = if info.producers.is_empty() {
        String::new()
    } else {
        format!(" (made by {})", info.producers.join(", "))
    };
    ModuleLoadError::Refused(format!("cannot be wrapped: {first_line}{tools}; {fix}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Otherwise the cache would keep serving code with the old adapter in it.
    #[test]
    fn the_cache_key_names_the_locked_versions() {
        let lock_file = include_str!("../../../../../Cargo.lock");

        for (label, package) in [
            ("wit-component ", "wit-component"),
            ("adapter ", "wasi-preview1-component-adapter-provider"),
        ] {
            let mut parts = WRAPPER.split(", ");
            let version = parts.find_map(|part| part.strip_prefix(label)).unwrap();
            let entry = format!("name = \"{package}\"\nversion = \"{version}");
            assert!(lock_file.contains(&entry), "update {package} in WRAPPER");
        }
    }
}
