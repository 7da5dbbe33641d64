//! Makes large functions check the timeout before they return.
//!
//! wasmtime checks the epoch at function entries, loop headers and bulk instructions, but not at returns. A module could
//! recurse deeply and then work on the way back, with no check for minutes. So each exit of a large function that
//! follows a call gets an empty loop in front of it.
//!
//! The size of the whole function decides, not the distance from the call to the exit: Cranelift moves computations to
//! their first use, also across calls and loops.
//!
//! Function indexes and names stay the same. The engine reads nothing that refers to offsets, such as DWARF or branch
//! hints. It also refuses exceptions and GC, whose instructions would be further exits.
//!
//! After an upgrade of wasmtime, add any newly enabled instruction that calls or leaves a function
//! to [`exits_to_check`], and raise [`RULE_VERSION`].

use wasmparser::{FunctionBody, Operator, Parser, Payload};

/// Part of the cache keys: change it with the rule for where checks go.
pub(crate) const RULE_VERSION: (u32, usize) = (1, UNCHECKED_BYTES_MAX);
/// The largest function that returns without a check. A stack holds at most 65,536 frames, so 32 MiB of code can run
/// unchecked.
const UNCHECKED_BYTES_MAX: usize = 512;
/// `loop end`. It is valid between any two instructions.
const EMPTY_LOOP: [u8; 3] = [0x03, 0x40, 0x0b];
/// Sizes are written as LEB128 padded to this length, so that they can be updated in place.
const SIZE_BYTES: usize = 5;

/// Compiles a module or component with its checks.
pub(crate) fn compile_with_checks(
    bytes: &[u8],
    compile: impl Fn(&[u8]) -> wasmtime::Result<Vec<u8>>,
) -> wasmtime::Result<Vec<u8>> {
    let result = match insert_checks(bytes) {
        Ok(None) => return compile(bytes),
        Ok(Some(with_checks)) => compile(&with_checks),
        Err(error) => Err(error),
    };

    if result.is_err() {
        // The error of an invalid module must have the offsets of the original. Code without checks
        // is never returned.
        compile(bytes)?;
    }
    result
}

/// The module or component with its checks; `None` if it needs none.
pub(crate) fn insert_checks(bytes: &[u8]) -> wasmtime::Result<Option<Vec<u8>>> {
    let mut out = Vec::with_capacity(bytes.len());
    // Where the contents of the open nested modules and components, and of the last code section, begin in `out`.
    let mut nested_starts = Vec::new();
    let mut code_start = 0;
    let mut is_changed = false;

    for payload in Parser::new(0).parse_all(bytes) {
        let payload = payload?;
        if let Some((id, range)) = payload.as_section() {
            let Some(content) = bytes.get(range) else {
                wasmtime::bail!("a section ends after the file")
            };
            out.push(id);
            let start = begin_sized(&mut out);
            match payload {
                Payload::ModuleSection { .. } | Payload::ComponentSection { .. } => {
                    nested_starts.push(start)
                }
                Payload::CodeSectionStart { count, .. } => {
                    code_start = start;
                    out.extend(padded_leb128(count as usize));
                }
                _ => out.extend_from_slice(content),
            }
            update_size(&mut out, start);
        }

        match payload {
            Payload::Version { range, .. } => out.extend_from_slice(&bytes[range]),
            Payload::CodeSectionEntry(body) => {
                let exits = exits_to_check(&body)?;
                is_changed |= !exits.is_empty();
                push_body(&mut out, body.as_bytes(), &exits);
                update_size(&mut out, code_start);
            }
            Payload::End(_) => {
                if let Some(start) = nested_starts.pop() {
                    update_size(&mut out, start);
                }
            }
            _ => {}
        }
    }
    Ok(is_changed.then_some(out))
}

/// The offsets in `body` of the instructions that need a check in front of them.
fn exits_to_check(body: &FunctionBody<'_>) -> wasmparser::Result<Vec<usize>> {
    let mut exits = Vec::new();
    if body.range().len() <= UNCHECKED_BYTES_MAX {
        return Ok(exits);
    }

    let mut operators = body.get_operators_reader()?;
    // The number of open blocks. A branch of this depth leaves the function.
    let mut depth = 0_u32;
    // From a call, an earlier exit can only be reached through a loop header, which is a check.
    let mut follows_call = false;

    while !operators.eof() {
        let (operator, offset) = operators.read_with_offset()?;
        let is_exit = match operator {
            Operator::Call { .. } | Operator::CallIndirect { .. } | Operator::CallRef { .. } => {
                follows_call = true;
                false
            }
            Operator::Block { .. } | Operator::Loop { .. } | Operator::If { .. } => {
                depth += 1;
                false
            }
            Operator::End if depth > 0 => {
                depth -= 1;
                false
            }
            // A tail call can go to a built-in of the component model, which has no check at its entry.
            Operator::End
            | Operator::Return
            | Operator::ReturnCall { .. }
            | Operator::ReturnCallIndirect { .. }
            | Operator::ReturnCallRef { .. } => true,
            Operator::Br { relative_depth }
            | Operator::BrIf { relative_depth }
            | Operator::BrOnNull { relative_depth }
            | Operator::BrOnNonNull { relative_depth } => relative_depth == depth,
            Operator::BrTable { targets } => {
                targets.default() == depth
                    || targets.targets().flatten().any(|target| target == depth)
            }
            _ => false,
        };

        if is_exit && follows_call {
            exits.push(offset - body.range().start);
        }
    }
    Ok(exits)
}

/// The offset in the original `body` of the instruction that has this offset once the checks are inserted.
pub(super) fn offset_without_checks(
    body: &FunctionBody<'_>,
    mut offset: usize,
) -> wasmparser::Result<usize> {
    for exit in exits_to_check(body)? {
        if offset > exit {
            offset = exit.max(offset.saturating_sub(EMPTY_LOOP.len()));
        }
    }
    Ok(offset)
}

fn push_body(out: &mut Vec<u8>, body: &[u8], exits: &[usize]) {
    let start = begin_sized(out);
    let mut copied = 0;
    for &exit in exits {
        out.extend_from_slice(&body[copied..exit]);
        out.extend(EMPTY_LOOP);
        copied = exit;
    }
    out.extend_from_slice(&body[copied..]);
    update_size(out, start);
}

/// Leaves room for a size, and returns where the content begins.
fn begin_sized(out: &mut Vec<u8>) -> usize {
    out.extend([0; SIZE_BYTES]);
    out.len()
}

/// Sets the size in front of `start` to the number of bytes that follow it.
fn update_size(out: &mut [u8], start: usize) {
    let size = padded_leb128(out.len() - start);
    out[start - SIZE_BYTES..start].copy_from_slice(&size);
}

fn padded_leb128(number: usize) -> [u8; SIZE_BYTES] {
    std::array::from_fn(|index| {
        let bits = (number >> (7 * index)) as u8 & 0x7f;
        let is_last = index + 1 == SIZE_BYTES;
        if is_last { bits } else { bits | 0x80 }
    })
}

#[cfg(test)]
mod tests;
