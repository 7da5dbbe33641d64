//! Turns the backtrace of a trap into the calls that the author of a handler cares about.
//!
//! wasmtime captures it only at a trap, so a job that succeeds pays nothing.

use hourhand_core::outcome::capped;
use rustc_demangle::try_demangle;
use wasmtime::WasmBacktrace;

use crate::HandlerModule;
use crate::module::development::SourceCall;

const CALLS_MAX: usize = 12;
const CALL_BYTES_MAX: usize = 160;
/// The crates of Rust's standard library and of the SDK. Their calls are left out.
const LIBRARY_CRATES: [&str; 12] = [
    "__rustc",
    "alloc",
    "compiler_builtins",
    "core",
    "dlmalloc",
    "hashbrown",
    "hourhand_jobs",
    "hourhand_sdk",
    "panic_abort",
    "std",
    "wasi",
    "wasip1",
];

/// The calls that led to this error, the innermost first. Each function comes once, so that a recursion doesn't fill the list.
pub(super) fn describe(error: &wasmtime::Error, module: &HandlerModule) -> Vec<String> {
    // The calls of an interpreter say nothing about the script that it runs.
    let Some(trace) = error
        .downcast_ref::<WasmBacktrace>()
        .filter(|_| !module.is_interpreted())
    else {
        return Vec::new();
    };

    let calls: Vec<SourceCall> = match module.development_build() {
        Some(build) => build.source_calls(trace.frames()),
        None => trace
            .frames()
            .iter()
            .filter_map(SourceCall::from_name)
            .collect(),
    };
    let is_rust = calls.iter().any(|call| try_demangle(&call.symbol).is_ok());

    let mut functions: Vec<(String, Option<String>)> = Vec::new();
    for SourceCall { symbol, location } in calls {
        let name = if is_rust {
            own_rust_function(&symbol)
        } else {
            Some(symbol)
        };
        let Some(name) = name else { continue };

        match functions.iter_mut().find(|(seen, _)| *seen == name) {
            // A stack overflows before the first line of a function, so only an outer call has one.
            Some((_, known)) => *known = known.take().or(location),
            None => functions.push((name, location)),
        }
        if functions.len() == CALLS_MAX {
            break;
        }
    }

    let to_line = |(name, location): (String, Option<String>)| {
        let line = match location {
            Some(location) => format!("{name} at {location}"),
            None => name,
        };
        capped(line.replace(char::is_control, " "), CALL_BYTES_MAX)
    };
    functions.into_iter().map(to_line).collect()
}

/// The readable name of a function. `None` for one of the SDK, the standard library or the C library.
fn own_rust_function(symbol: &str) -> Option<String> {
    let name = without_type_arguments(&format!("{:#}", try_demangle(symbol).ok()?));

    // `#[handler]` implements this trait for a type with the function's name, and the function is often inlined into it.
    if let Some(handler) = name.strip_suffix(" as hourhand_sdk::handler::Handler>::run") {
        return Some(handler.trim_start_matches('<').to_owned());
    }

    // A method of a slice or a number begins with no crate.
    let (first_crate, _) = name.trim_start_matches('<').split_once("::")?;
    let is_crate = first_crate.chars().all(|c| c.is_alphanumeric() || c == '_');
    (is_crate && !LIBRARY_CRATES.contains(&first_crate)).then_some(name)
}

/// Removes each `<…>` that follows a name, because it can be longer than a screen.
fn without_type_arguments(name: &str) -> String {
    let mut short = String::new();
    let mut depth = 0;

    for character in name.replace("->", "→").chars() {
        let follows_name = short.ends_with(|last: char| last.is_alphanumeric() || last == ':');
        match character {
            '<' if depth > 0 || follows_name => {
                depth += 1;
                short.truncate(short.trim_end_matches(':').len());
            }
            '>' if depth > 0 => depth -= 1,
            _ if depth == 0 => short.push(character),
            _ => {}
        }
    }
    short
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_arguments_are_removed_but_the_type_of_a_method_stays() {
        for (name, short) in [
            ("shop::pay::<alloc::vec::Vec<u8>>", "shop::pay"),
            (
                "<shop::Cart<fn() -> u8>>::sum::{closure#0}",
                "<shop::Cart>::sum::{closure#0}",
            ),
            (
                "<shop::Cart as core::convert::From<u8>>::from",
                "<shop::Cart as core::convert::From>::from",
            ),
        ] {
            assert_eq!(without_type_arguments(name), short);
        }
    }
}
