//! Recognises files that are not WebAssembly, and suggests a fix for each type.

use hourhand_core::hex;

use super::check::HOW_TO_BUILD;
use crate::ModuleLoadError;

pub(super) const MAGIC: &[u8] = b"\0asm";
/// The magic word and the version.
pub(super) const HEADER_BYTES: usize = 8;
/// The first bytes of executables for Windows and macOS.
const EXECUTABLE_MAGICS: [&[u8]; 3] = [b"MZ", b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe"];
/// The first bytes of gzip, zip, zstd and bzip2.
const ARCHIVE_MAGICS: [&[u8]; 4] = [b"\x1f\x8b", b"PK\x03\x04", b"\x28\xb5\x2f\xfd", b"BZh"];
const ELF_OS_OFFSET: usize = 7;
/// The OS ABI byte that wasmtime writes into its ELF files.
const ELF_OS_WASMTIME: u8 = 200;
/// The bytes that are examined to tell text from binary.
const TEXT_BYTES: usize = 512;

/// Refuses files that are not WebAssembly.
pub(crate) fn check_wasm_header(bytes: &[u8]) -> Result<(), ModuleLoadError> {
    if bytes.is_empty() {
        return Err(ModuleLoadError::Incomplete("the file is empty".to_owned()));
    }

    let start = &bytes[..bytes.len().min(MAGIC.len())];
    if bytes.len() < HEADER_BYTES && MAGIC.starts_with(start) {
        return Err(ModuleLoadError::Incomplete(format!(
            "the file has only {} bytes",
            bytes.len()
        )));
    }
    if bytes.starts_with(MAGIC) {
        return check_version(bytes);
    }

    let (description, fix) = identify_file(bytes);
    Err(ModuleLoadError::Refused(format!("{description}; {fix}")))
}

/// Checks the four bytes after the magic word.
fn check_version(bytes: &[u8]) -> Result<(), ModuleLoadError> {
    match &bytes[MAGIC.len()..HEADER_BYTES] {
        // A core module, or a component.
        [1, 0, 0, 0] | [0x0d, 0, 1, 0] => Ok(()),
        // A file that was extended first and is still being filled contains zeros.
        [0, 0, 0, 0] => Err(ModuleLoadError::Incomplete(
            "the file has no contents after its first bytes yet".to_owned(),
        )),
        other => Err(ModuleLoadError::Refused(format!(
            "it is WebAssembly of version {:02x}{:02x}{:02x}{:02x}, which this runner does not support; \
             update the runner, or build it with stable tools",
            other[0], other[1], other[2], other[3]
        ))),
    }
}

/// Identifies a file that is not WebAssembly. Returns a description and the fix.
fn identify_file(bytes: &[u8]) -> (String, &'static str) {
    const PORTABLE: &str = "give the runner the .wasm that it was made from: it loads portable modules only, and compiles them \
         itself";

    let begins = |prefix: &[u8]| bytes.starts_with(prefix);
    if begins(b"\x7fELF") {
        return match bytes.get(ELF_OS_OFFSET) {
            Some(&ELF_OS_WASMTIME) => (
                "compiled WebAssembly (.cwasm, native code)".to_owned(),
                PORTABLE,
            ),
            _ => ("native code (ELF)".to_owned(), HOW_TO_BUILD),
        };
    }
    if EXECUTABLE_MAGICS.into_iter().any(begins) {
        return ("native code".to_owned(), HOW_TO_BUILD);
    }
    if begins(b"!<arch>\n") {
        return ("a static library (.a, .rlib)".to_owned(), HOW_TO_BUILD);
    }
    if begins(b"version https://git-lfs") {
        return (
            "a Git LFS pointer and not the module".to_owned(),
            "run `git lfs pull`",
        );
    }
    if ARCHIVE_MAGICS.into_iter().any(begins) {
        return (
            format!(
                "an archive or compressed file (it begins with {})",
                magic_as_hex(bytes)
            ),
            "unpack it, and give the runner the .wasm in it",
        );
    }

    let first_non_blank = bytes.iter().find(|b| !b.is_ascii_whitespace());
    if first_non_blank == Some(&b'(') || begins(b";;") || begins(b"(;") {
        return (
            "WebAssembly text".to_owned(),
            "convert it with `wasm-tools parse FILE -o OUT.wasm` or `wat2wasm`",
        );
    }
    if first_non_blank == Some(&b'<') {
        return (
            "a web page, not a module".to_owned(),
            "download the file itself: a link to it led elsewhere",
        );
    }
    if is_text(bytes) {
        return (
            "text, not WebAssembly: source code is compiled first".to_owned(),
            "for Rust cargo build --release --target wasm32-wasip1; other languages: docs/handlers/wasi.md",
        );
    }

    (
        format!(
            "not WebAssembly: it begins with {}, not 0061736d",
            magic_as_hex(bytes)
        ),
        HOW_TO_BUILD,
    )
}

fn magic_as_hex(bytes: &[u8]) -> String {
    hex::encode(&bytes[..bytes.len().min(MAGIC.len())])
}

fn is_text(bytes: &[u8]) -> bool {
    let start = &bytes[..bytes.len().min(TEXT_BYTES)];
    let text = match std::str::from_utf8(start) {
        Ok(text) => text,
        // The text was cut inside a character.
        Err(error) if error.error_len().is_none() => {
            std::str::from_utf8(&start[..error.valid_up_to()]).unwrap_or_default()
        }
        Err(_) => return false,
    };

    let is_binary = |c: char| c.is_control() && !matches!(c, '\n' | '\r' | '\t');
    !text.is_empty() && !text.contains(is_binary)
}
