//! The module's side of `wit/job.wit`: runs the handler of a job, and returns the outcome.

use std::io::Write;
use std::panic::PanicHookInfo;
use std::time::{Duration, SystemTime};

use crate::bindings;
use crate::bindings::exports::hourhand::job::handler::{Failure as WitFailure, Guest, Job};
use crate::bindings::hourhand::job::{host, types};
use crate::handler::find_handler;
use crate::log::Level;
use crate::{Context, Failure, Refused};
use hourhand_jobs::__private::millis_rounded_up;

// The functions of this file shadow the imported ones with the same names.
pub(crate) use host::*;

/// Longest text that goes to the host, in bytes. The host keeps less; this bounds the copy.
const TEXT_BYTES_MAX: usize = 8 << 10;

struct ModuleExports;

bindings::export!(ModuleExports with_types_in bindings);

impl Guest for ModuleExports {
    fn handle(job: Job) -> Result<Vec<u8>, WitFailure> {
        std::panic::set_hook(Box::new(report_panic));
        #[cfg(feature = "log")]
        crate::logger::install();

        let (ctx, payload) = into_context_and_payload(job);
        let outcome = match find_handler(&ctx.kind) {
            Ok(run) => run(&ctx, payload),
            Err(kinds) => Err(Failure::retry(format_args!(
                "this module has no handler for the kind {:?}, only for {kinds:?}",
                ctx.kind
            ))),
        };

        flush_stdout();
        outcome.map_err(to_wit_failure)
    }
}

/// Writes a last `print!` without a newline, which is still in the buffer.
fn flush_stdout() {
    _ = std::io::stdout().flush();
}

/// Adds a line to the job's log.
pub(crate) fn log(level: Level, message: &str) {
    let level = match level {
        Level::Error => host::Level::Error,
        Level::Warn => host::Level::Warn,
        Level::Info => host::Level::Info,
        Level::Debug => host::Level::Debug,
        Level::Trace => host::Level::Trace,
    };
    host::log(level, message);
}

pub(crate) fn progress(percent: u8, message: &str) {
    host::progress(percent, truncate_for_host(message));
}

/// The runner answers at this address itself. It is reserved for documentation, so no real server has it.
#[cfg(feature = "postgres")]
pub(crate) fn database_url(database: &str) -> String {
    format!("postgres://hourhand@192.0.2.1:5432/{database}?sslmode=disable")
}

#[cfg(feature = "postgres")]
pub(crate) fn needs_tokio() -> bool {
    true
}

pub(crate) fn refused(refusal: types::Refusal) -> Refused {
    match refusal {
        types::Refusal::Denied(text) => Refused::Denied(text),
        types::Refusal::Limit(text) => Refused::Limit(text),
        types::Refusal::Invalid(text) => Refused::Invalid(text),
        types::Refusal::Unavailable(text) => Refused::Unavailable(text),
    }
}

/// Passes the panic's message and location to the host, before the instance traps.
fn report_panic(info: &PanicHookInfo<'_>) {
    let message = info.payload_as_str().unwrap_or("a panic without a text");
    let (file, line) = match info.location() {
        Some(location) => (location.file(), location.line()),
        None => ("", 0),
    };

    host::report_panic(truncate_for_host(message), file, line);
    flush_stdout();
}

fn into_context_and_payload(job: Job) -> (Context, Vec<u8>) {
    let ctx = Context {
        id: job.id,
        kind: job.kind,
        queue: job.queue,
        attempt: job.attempt,
        max_attempts: job.max_attempts,
        enqueued_at: from_unix_ms(job.enqueued_at),
        due_at: from_unix_ms(job.due_at),
        deadline: from_unix_ms(job.deadline),
        meta: job.meta,
        facts: job.facts,
    };
    (ctx, job.payload)
}

pub(crate) fn to_wit_failure(failure: Failure) -> WitFailure {
    match failure {
        Failure::Retry { message, after } => WitFailure::Retry(types::Retry {
            message: truncate_for_host(&message).to_owned(),
            after_ms: after.map(millis_rounded_up),
        }),
        Failure::Permanent(message) => {
            WitFailure::Permanent(truncate_for_host(&message).to_owned())
        }
        Failure::Snooze(delay) => WitFailure::Snooze(millis_rounded_up(delay)),
        Failure::Decode(message) => WitFailure::Decode(truncate_for_host(&message).to_owned()),
    }
}

fn from_unix_ms(ms: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_millis(ms)
}

fn truncate_for_host(text: &str) -> &str {
    &text[..text.floor_char_boundary(TEXT_BYTES_MAX)]
}
