//! Advice for a Rust handler that has failed because the sandbox has no sockets, threads or JavaScript.
//!
//! The standard library and wasm-bindgen fail inside the module, without a call to the host. So only their texts show the cause.

const THREADS: &str =
    "the sandbox has no threads: call the code directly, or enqueue a job for each part";
const SOCKETS: &str = "the sandbox has no sockets, threads or subprocesses: use ctx.http() for requests and ctx.sql() for \
    databases, or run this job in your application, behind a webhook";
pub(crate) const OTHER_ADDRESS: &str = "the sandbox has no sockets: use ctx.http() for requests, and connect a \
    PostgreSQL driver to ctx.database_url()";
const JAVASCRIPT: &str = "a crate has called JavaScript through wasm-bindgen, as reqwest does, and the sandbox has none: \
    use ctx.http() for requests";

/// The first text that a message contains decides.
const ADVICE_BY_TEXT: [(&str, &str); 7] = [
    // tokio starts a thread there, to resolve a host name.
    ("src/net/addr.rs", OTHER_ADDRESS),
    ("failed to spawn thread", THREADS),
    ("can't spawn worker thread", THREADS),
    ("on non-wasm", JAVASCRIPT),
    ("not supported on this platform", SOCKETS),
    ("Not supported (os error 58)", SOCKETS),
    ("code: 58, kind: Unsupported", SOCKETS),
];

pub(super) fn advice(message: &str) -> Option<&'static str> {
    let (_, advice) = ADVICE_BY_TEXT
        .iter()
        .find(|(text, _)| message.contains(text))?;
    Some(advice)
}
