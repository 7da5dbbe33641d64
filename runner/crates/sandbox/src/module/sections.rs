//! Prepares a core module for wit-component: without its custom sections, and with our WIT world.
//!
//! - Custom sections are dropped, except for the names of functions. The world in them is checked and replaced by ours.
//! - Imports of WASI 0.2 get the patch version of our world: they mean the same.
//! - The import of `proc_exit` is renamed to `exit-with-code` of `wasi:cli/exit`, which has the same signature. The
//!   adapter would map it to `exit`, which loses the exit code.
//!
//! After an upgrade of the adapter, set the version in [`EXIT_WITH_CODE`] and in `world` to the one
//! that it imports. A test below fails if the two differ.

use wasmparser::{ImportSectionReader, Parser, Payload};

use super::file_type::HEADER_BYTES;
use super::world;
use super::world::WasiImportNeeds;
use crate::{ModuleEntryPoint, ModuleLoadError};

// The module and the name of an import, each after its length.
const PROC_EXIT: &[u8] = b"\x16wasi_snapshot_preview1\x09proc_exit";
const EXIT_WITH_CODE: &[u8] = b"\x14wasi:cli/exit@0.2.12\x0eexit-with-code";
const IMPORT_SECTION: u8 = 2;
const WASI: &str = "wasi:";
const WASI_VERSION: &str = "@0.2.";

/// The module for wit-component. The world of a handler is checked first; a command needs none.
pub(crate) fn prepare_for_wrapping(
    bytes: &[u8],
    role: ModuleEntryPoint,
) -> Result<Vec<u8>, ModuleLoadError> {
    let mut prepared = bytes[..HEADER_BYTES].to_vec();
    let mut worlds = Vec::new();
    let mut needs = WasiImportNeeds::default();

    for payload in Parser::new(0).parse_all(bytes) {
        let payload = payload.map_err(invalid_wasm_error)?;
        match &payload {
            Payload::CustomSection(custom) if custom.name() == "name" => {}
            Payload::CustomSection(custom) => {
                if custom.name().starts_with("component-type") {
                    worlds.push(custom.data());
                }
                continue;
            }
            Payload::ImportSection(imports) => {
                let renamed = rewrite_imports(bytes, imports, &mut needs)?;
                push_section(&mut prepared, IMPORT_SECTION, &renamed);
                continue;
            }
            _ => {}
        }
        if let Some((id, content)) = payload.as_section() {
            push_section(&mut prepared, id, &bytes[content]);
        }
    }

    if role == ModuleEntryPoint::Handler {
        world::check(&worlds)?;
    }
    world::embed(&mut prepared, role, needs)?;
    Ok(prepared)
}

/// The import section with `proc_exit` renamed, and with our version of WASI.
fn rewrite_imports(
    bytes: &[u8],
    imports: &ImportSectionReader<'_>,
    needs: &mut WasiImportNeeds,
) -> Result<Vec<u8>, ModuleLoadError> {
    let range = imports.range();
    let mut renamed = Vec::with_capacity(range.len());
    let mut copied_until = range.start;

    for import in imports.clone().into_imports_with_offsets() {
        let (offset, import) = import.map_err(invalid_wasm_error)?;
        let mut replace = |old: &[u8], new: &[u8]| {
            renamed.extend_from_slice(&bytes[copied_until..offset]);
            renamed.extend_from_slice(new);
            copied_until = offset + old.len();
        };

        let is_exit = import.module == "wasi_snapshot_preview1" && import.name == "proc_exit";
        if is_exit && bytes[offset..range.end].starts_with(PROC_EXIT) {
            needs.exit = true;
            replace(PROC_EXIT, EXIT_WITH_CODE);
        } else if let Some(ours) = with_our_wasi_version(import.module) {
            needs.wasi = true;
            let old = encode_name(import.module);
            if bytes[offset..range.end].starts_with(&old) {
                replace(&old, &encode_name(&ours));
            }
        }
    }

    renamed.extend_from_slice(&bytes[copied_until..range.end]);
    Ok(renamed)
}

/// Rewrites an import such as `wasi:http/types@0.2.4` to the patch version of our world; `None` outside WASI 0.2.
fn with_our_wasi_version(module: &str) -> Option<String> {
    let (interface, patch) = module.strip_prefix(WASI)?.split_once(WASI_VERSION)?;
    let ours = world::WASI_PATCH;
    let is_release = patch.bytes().all(|byte| byte.is_ascii_digit());
    is_release.then(|| format!("{WASI}{interface}{WASI_VERSION}{ours}"))
}

/// A name in the format of sections: its length, then its bytes.
fn encode_name(text: &str) -> Vec<u8> {
    let mut name = Vec::with_capacity(text.len() + 2);
    push_leb128(&mut name, text.len());
    name.extend_from_slice(text.as_bytes());
    name
}

pub(super) fn invalid_wasm_error(error: wasmparser::BinaryReaderError) -> ModuleLoadError {
    ModuleLoadError::Refused(format!("not valid WebAssembly: {error}"))
}

fn push_section(module: &mut Vec<u8>, id: u8, content: &[u8]) {
    module.push(id);
    push_leb128(module, content.len());
    module.extend_from_slice(content);
}

fn push_leb128(bytes: &mut Vec<u8>, mut size: usize) {
    while size >= 0x80 {
        bytes.push((size as u8) | 0x80);
        size >>= 7;
    }
    bytes.push(size as u8);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn wasi_0_2_gets_the_version_of_our_world_and_nothing_else_does() {
        for (module, ours) in [
            ("wasi:http/types@0.2.0", Some("wasi:http/types@0.2.12")),
            ("wasi:io/streams@0.2.12", Some("wasi:io/streams@0.2.12")),
            ("wasi:http/types@0.3.0", None),
            ("wasi:http/types@0.2.0-rc-2023-11-10", None),
            ("wasi:http/types", None),
            ("wasi_snapshot_preview1", None),
            ("hourhand:job/host@0.1.0", None),
        ] {
            assert_eq!(with_our_wasi_version(module).as_deref(), ours, "{module}");
        }
    }

    #[test]
    fn the_exit_import_has_the_version_of_our_world() {
        let interface = format!("wasi:cli/exit@0.2.{}", world::WASI_PATCH);
        assert!(EXIT_WITH_CODE.starts_with(&encode_name(&interface)));
    }

    #[test]
    fn the_length_of_a_long_name_takes_two_bytes() {
        assert_eq!(encode_name(&"x".repeat(200))[..3], [0xc8, 1, b'x']);
    }
}
