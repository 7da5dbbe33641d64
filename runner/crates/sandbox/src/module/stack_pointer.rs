//! Exports the stack pointer of a core module, so that the runner can recognise a stack overflow after a trap.
//!
//! wasm-ld makes `__stack_pointer` the first global. The test `a_frame_beyond_the_stack_…` fails if
//! that ever changes. Then find the global's new index with `wasm-tools print`, and export that.

use wasm_encoder::{ExportKind, ExportSection, Module, RawSection};
use wasmparser::{Parser, Payload, ValType};

/// The name of the new export.
pub(crate) const EXPORT: &str = "hourhand:stack-pointer";

/// The module, with that export if its first global can be a stack pointer. The module must import no global.
pub(crate) fn add_export(bytes: &[u8]) -> wasmparser::Result<Vec<u8>> {
    let mut module = Module::new();
    let mut has_stack_pointer = false;

    for payload in Parser::new(0).parse_all(bytes) {
        let payload = payload?;
        if let Payload::GlobalSection(globals) = &payload
            && let Some(first) = globals.clone().into_iter().next()
        {
            let ty = first?.ty;
            has_stack_pointer = ty.mutable && ty.content_type == ValType::I32;
        }

        if has_stack_pointer && let Payload::ExportSection(exports) = payload {
            let mut section = ExportSection::new();
            for export in exports {
                let export = export?;
                if export.name != EXPORT {
                    section.export(export.name, export.kind.into(), export.index);
                }
            }
            module.section(section.export(EXPORT, ExportKind::Global, 0));
        } else if let Some((id, range)) = payload.as_section() {
            let data = &bytes[range];
            module.section(&RawSection { id, data });
        }
    }
    Ok(module.finish())
}
