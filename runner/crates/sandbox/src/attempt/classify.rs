//! Classifies the end of a run: maps the results of wasmtime and the guest to a [`RunEnd`].
//!
//! The order of the checks matters: first what the host did, then what the guest reported, then what its trap suggests.
//! Decisions use the types of errors, not their texts: a backtrace contains names that the module chose.

use bytes::Bytes;
use hourhand_core::outcome::{MESSAGE_BYTES_MAX, Reason, RunEnd};
use wasmtime::{PoolConcurrencyLimitError, Trap, WasmBacktrace};
use wasmtime_wasi::I32Exit;

use super::bindings::hourhand::job::types::Failure;
use super::command;
use super::direct::TooMuchAtOnce;
use super::guest::GuestState;
use super::output::OutputFull;
use super::stack_overflow;
use super::stop::Stop;
use crate::Limits;
use crate::capabilities::TooManyCalls;
use crate::limits::limiter::{RunnerFilesFull, RunnerMemoryFull};
use crate::module::load::Entry;

/// The shortest snooze, in milliseconds.
const SNOOZE_MS_MIN: u64 = 1_000;
/// Frames of a backtrace that go into a message.
const FRAMES_SHOWN: usize = 4;

pub(crate) enum Ended {
    Called(wasmtime::Result<Result<Vec<u8>, Failure>>),
    /// The guest's future was dropped at the timeout.
    TimedOut,
    Stopped(Stop),
    HostPanic(String),
}

/// Maps the reason of a stop to the end of the run.
pub(crate) fn stopped(why: Stop) -> RunEnd {
    match why {
        Stop::Cancel => RunEnd::Cancelled,
        Stop::Release => RunEnd::Released("the runner stops".to_owned()),
        Stop::Lost => RunEnd::Released("the runner had lost its lease".to_owned()),
    }
}

/// The end of a run whose guest has ended. Its message is scrubbed, and has at most [`MESSAGE_BYTES_MAX`].
pub(crate) fn run_end(ended: Ended, state: &GuestState, limits: &Limits) -> RunEnd {
    state.log.end();
    let mut end = match ended {
        Ended::Called(Ok(Ok(result))) => completed(result, limits),
        // An interpreter turns the denied growth into an exception of the handler.
        Ended::Called(Ok(Err(Failure::Retry(retry)))) if state.memory.denied() => RunEnd::Failed {
            reason: Reason::Memory,
            message: format!("memory limit {}: {}", state.memory.limit(), retry.message),
            after_ms: retry.after_ms,
        },
        Ended::Called(Ok(Err(failure))) => handler_said(failure),
        Ended::Called(Err(error)) => trapped(&error, state, limits),
        Ended::TimedOut => timeout(limits),
        Ended::Stopped(why) => stopped(why),
        Ended::HostPanic(text) => {
            tracing::error!(
                panic = state.log.scrub().marked(&text),
                "the sandbox panicked"
            );
            failed(Reason::Trap, format!("the sandbox itself failed: {text}"))
        }
    };
    if let RunEnd::Failed {
        reason, message, ..
    }
    | RunEnd::Permanent { reason, message } = &mut end
    {
        if matches!(
            reason,
            Reason::Error | Reason::Permanent | Reason::Panic | Reason::Trap | Reason::Exit
        ) {
            add_refusals(state, reason, message);
        }
        *message = state
            .log
            .scrub()
            .message(std::mem::take(message), MESSAGE_BYTES_MAX);
    }
    end
}

/// Refused calls explain why a guest then fails by itself. Only a missing grant changes the reason.
fn add_refusals(state: &GuestState, reason: &mut Reason, message: &mut String) {
    let denial = state
        .capabilities
        .denied()
        .inspect(|_| *reason = Reason::Denied);
    for refusal in denial.iter().chain(&state.capabilities.limit) {
        if !message.contains(refusal) {
            *message += &format!(" (after: {refusal})");
        }
    }
}

fn completed(result: Vec<u8>, limits: &Limits) -> RunEnd {
    if result.len() > limits.output_bytes {
        return output(&format!("a result of {} bytes", result.len()), limits);
    }
    RunEnd::Completed(Bytes::from(result))
}

fn handler_said(failure: Failure) -> RunEnd {
    match failure {
        Failure::Retry(retry) => RunEnd::Failed {
            reason: Reason::Error,
            message: retry.message,
            after_ms: retry.after_ms,
        },
        Failure::Permanent(message) => RunEnd::Permanent {
            reason: Reason::Permanent,
            message,
        },
        Failure::Decode(message) => RunEnd::Permanent {
            reason: Reason::Decode,
            message,
        },
        Failure::Snooze(ms) => RunEnd::Snoozed(ms.max(SNOOZE_MS_MIN)),
    }
}

fn trapped(error: &wasmtime::Error, state: &GuestState, limits: &Limits) -> RunEnd {
    let trap = error.downcast_ref::<Trap>();
    if let Some(why) = state.stop.get().filter(|_| trap == Some(&Trap::Interrupt)) {
        return stopped(why);
    }
    if let Some(full) = error.downcast_ref::<RunnerMemoryFull>() {
        return RunEnd::NoRoom(full.to_string());
    }
    if let Some(full) = error.downcast_ref::<RunnerFilesFull>() {
        return RunEnd::NoRoom(full.to_string());
    }
    if let Some(exhausted) = error.downcast_ref::<PoolConcurrencyLimitError>() {
        return RunEnd::NoRoom(format!("the sandbox pool is used up: {exhausted}"));
    }
    if trap.is_none() && is_out_of_host_memory(error) {
        return RunEnd::NoRoom(format!(
            "the machine has no memory for a sandbox: {error:#}"
        ));
    }
    if let Some(I32Exit(code)) = error.downcast_ref::<I32Exit>() {
        return match (&state.command, code) {
            (Some(command), code) => command.ended(*code, &state.log),
            (None, 0) => RunEnd::Completed(Bytes::new()),
            (None, code) => failed(Reason::Exit, format!("exit code {code}")),
        };
    }
    if error.downcast_ref::<OutputFull>().is_some() {
        return output("stdout", limits);
    }
    if trap == Some(&Trap::Interrupt) {
        return timeout(limits);
    }
    if let Some(too_many) = error.downcast_ref::<TooManyCalls>() {
        return failed(Reason::Trap, too_many.to_string());
    }
    if let Some(panic) = &state.panic {
        // File and line come first, because a long message is truncated at its end.
        return failed(
            Reason::Panic,
            format!("{}:{}: {}", panic.file, panic.line, panic.message),
        );
    }
    if state.memory.denied() {
        return failed(
            Reason::Memory,
            format!("memory limit {}", state.memory.limit()),
        );
    }
    if let Some(message) = stack_overflow::message(error) {
        return failed(Reason::Stack, message);
    }
    if trap.is_none() && too_much_at_once(error) {
        return match error.downcast_ref::<WasmBacktrace>() {
            Some(_) => failed(
                Reason::Trap,
                "a host call carried too much data at once".to_owned(),
            ),
            None => output("the result", limits),
        };
    }
    if let Some(panic) =
        printed_panic(state).filter(|_| trap == Some(&Trap::UnreachableCodeReached))
    {
        return failed(Reason::Panic, panic);
    }
    let mut what = trap_text(error, trap);
    let is_stack_known = matches!(state.module.entry(), Entry::Direct(_));
    if trap == Some(&Trap::MemoryOutOfBounds) && !is_stack_known {
        what += &format!(
            " (if this is a stack overflow: {})",
            stack_overflow::SETTING
        );
    }
    // Commands report no panics, so their last stderr lines explain more than the trap.
    if let Some(words) = state
        .command
        .as_ref()
        .and_then(|_| command::last_words(&state.log))
    {
        what = format!("{what}: {words}");
    }
    failed(Reason::Trap, what)
}

fn failed(reason: Reason, message: String) -> RunEnd {
    RunEnd::Failed {
        reason,
        message,
        after_ms: None,
    }
}

fn timeout(limits: &Limits) -> RunEnd {
    failed(
        Reason::Timeout,
        format!("timeout after {} ms", limits.timeout_ms.max(1)),
    )
}

fn output(what: &str, limits: &Limits) -> RunEnd {
    failed(
        Reason::Output,
        format!(
            "{what} is over the output limit {} bytes",
            limits.output_bytes
        ),
    )
}

/// Finds a cause by wasmtime's message, for errors that have no type of their own. Only the prefix is compared, because
/// names that the module chose may follow.
pub(super) fn cause_beginning_with(error: &wasmtime::Error, words: &str) -> Option<String> {
    error
        .chain()
        .map(ToString::to_string)
        .find(|cause| cause.starts_with(words))
}

fn too_much_at_once(error: &wasmtime::Error) -> bool {
    error.is::<TooMuchAtOnce>()
        || cause_beginning_with(error, "too much data is being copied").is_some()
}

/// Whether the host ran out of memory: without a pool, each instance maps new memory. An error raised after the module's
/// code has started is attributed to the module.
fn is_out_of_host_memory(error: &wasmtime::Error) -> bool {
    let by_io = |io: &std::io::Error| io.kind() == std::io::ErrorKind::OutOfMemory;
    error.downcast_ref::<WasmBacktrace>().is_none()
        && (error.downcast_ref::<std::io::Error>().is_some_and(by_io)
            || error.downcast_ref::<rustix::io::Errno>() == Some(&rustix::io::Errno::NOMEM))
}

/// A Rust guest without our panic hook writes the reason to stderr before it traps.
fn printed_panic(state: &GuestState) -> Option<String> {
    let text = state.log.text();
    let at = text.rfind("panicked at ")?;
    let words = text[at..]
        .lines()
        .take_while(|line| !line.starts_with("note: run with"))
        .take(6);
    Some(words.collect::<Vec<_>>().join("\n"))
}

fn trap_text(error: &wasmtime::Error, trap: Option<&Trap>) -> String {
    let what = trap.map_or_else(|| error.root_cause().to_string(), ToString::to_string);
    let mut what = what.strip_prefix("wasm trap: ").unwrap_or(&what).to_owned();
    if what.contains("resource table has no free keys") {
        what += ": too many open files, connections or other resources";
    }
    let Some(trace) = error.downcast_ref::<WasmBacktrace>() else {
        return what;
    };
    let frames: Vec<&str> = trace
        .frames()
        .iter()
        .filter_map(|f| f.func_name())
        .take(FRAMES_SHOWN)
        .collect();
    if frames.is_empty() {
        what
    } else {
        format!("{what} in {}", frames.join(" < "))
    }
}
