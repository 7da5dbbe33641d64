//! Searches the chain of causes of a wasmtime error.

/// Finds a cause by wasmtime's message, for errors that have no type of their own. Only the prefix is compared, because
/// names that the module chose may follow.
pub(super) fn cause_beginning_with(error: &wasmtime::Error, prefix: &str) -> Option<String> {
    error
        .chain()
        .map(ToString::to_string)
        .find(|cause| cause.starts_with(prefix))
}
