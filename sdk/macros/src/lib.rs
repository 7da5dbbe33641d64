//! The `#[handler]` attribute of `hourhand-sdk`, and the `Job` derive of `hourhand-jobs`: use them from there.
//!
//! `settings.rs` parses the attribute, `signature.rs` parses the function's signature, and
//! `expand.rs` generates the code. All errors are reported together, each at its own span.

mod expand;
mod job;
mod settings;
mod signature;

use proc_macro::TokenStream;

/// Makes a function the handler of a kind of job.
///
/// # The function
/// It may take a `&Context` first, and then a payload: any type that implements `Deserialize` is read
/// from JSON, `Vec<u8>`, `&[u8]` and `Raw` take the bytes as they are. Without a payload parameter the
/// job's payload is ignored. An empty payload reads as JSON's `null`; a payload that does not
/// decode sends the job to the dead letters with the reason `decode`.
///
/// It may return nothing, any type that implements `Serialize` (the result is its JSON), `Vec<u8>`,
/// `&[u8]` or `Raw` (the result is the bytes), or a `Result` of one of these with any error. An error
/// that is not a `Failure` is a retry, unless it is or wraps a `Permanent` or a `Snooze`. `()` and empty bytes are no result.
///
/// It may be `async`, unless it has `steps`.
///
/// # Settings
/// | setting | value | default |
/// |---|---|---|
/// | `kind` | which jobs it serves: 1 to 128 characters of `A-Z a-z 0-9 _ . -` | the function's name |
/// | `alias` | the old name of a renamed kind. A typed handler has that of its job | none |
/// | `typed` | without a value. The compiler checks that the payload is a `hourhand_jobs::Job` of this kind | off |
/// | `timeout` | duration of an attempt, `"1ms"` to `"24h"`. Waits for a core, memory or a database connection don't count | 30 s |
/// | `max_attempts` | 1 to 1000, for jobs that set none | 5 |
/// | `backoff` | `"exp(15s, 1h)"` doubles from the first to the second; `"exp(15s, 1h, 10%)"` also sets the jitter (20 % by default); `"fixed(30s)"`; `"none"` retries at once | `"exp(15s, 1h)"` |
/// | `keep_results` | `true` keeps results over 4 KiB | `false` |
/// | `steps` | `true` lets it use `Context::step`, `sleep`, `wait_for` and `call` | `false` |
/// | `memory` | memory of a job, `"64KiB"` to `"4GiB"` | 128 MiB |
/// | `http` | where it sends requests, `["https://api.example.com", "https://*.example.com"]` | whatever its manifest grants |
/// | `env` | environment variables that it reads, `["MODE"]` | whatever its manifest grants |
/// | `secrets` | secrets that it uses, by name | whatever its manifest grants |
/// | `state` | whether it keeps state between jobs | whatever its manifest grants |
/// | `enqueue` | kinds that it enqueues, `["order_notify", "report_*"]` | whatever its manifest grants |
/// | `cron` | a schedule for jobs of the kind: `"0 2 * * *"`, `"@daily"`, `"@every 30s"` | none |
/// | `tz` | the time zone of `cron`, `"Europe/Berlin"` | UTC |
///
/// The five settings from `http` to `enqueue` grant nothing. They only narrow the manifest's grants.
///
/// Durations are numbers with `ms`, `s`, `m`, `h` or `d`: `"250ms"`, `"1m30s"`.
///
/// # Several handlers
/// A crate may have any number of handlers, in any of its modules, but only one for each kind.
///
/// # Generated code
/// The function stays as it is. The macro adds a type of the same name that implements `Handler`, for
/// `TestHost::run`. In WebAssembly it also registers the handler, and writes its settings to the
/// custom section `hourhand.handlers`, as one line of JSON.
#[proc_macro_attribute]
pub fn handler(settings: TokenStream, item: TokenStream) -> TokenStream {
    expand::handler(settings.into(), item.into()).into()
}

/// Makes a type the payload of the kind that `#[job(kind = "...")]` names.
///
/// A kind has 1 to 128 characters of `A-Z a-z 0-9 _ . -`. It has no default, because stored jobs must
/// keep their handler when you rename the type.
///
/// If you rename the kind, keep its old name: `#[job(kind = "new", alias = "old")]`.
#[proc_macro_derive(Job, attributes(job))]
pub fn derive_job(item: TokenStream) -> TokenStream {
    job::derive(item.into())
        .unwrap_or_else(syn::Error::into_compile_error)
        .into()
}
