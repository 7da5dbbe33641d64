//! Classifies the end of a run: maps the results of wasmtime and the guest to a [`RunEnd`].
//!
//! The order of the checks matters: first what the host did, then what the guest reported, then what its trap suggests.
//! Decisions use the types of errors, not their texts: a backtrace contains names that the module chose.

use bytes::Bytes;
use hourhand_core::outcome::{MESSAGE_BYTES_MAX, Reason, RunEnd};
use wasmtime::{PoolConcurrencyLimitError, Trap, WasmBacktrace};
use wasmtime_wasi::I32Exit;

use super::bindings::HandlerResult;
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
/// Lines of a printed panic that go into a message.
const PANIC_LINES_SHOWN: usize = 6;

// Messages of wasmtime. After an upgrade, compare the first with its `component/func/options.rs`.
// The test below fails with the new text if one of the others changes.
const HOSTCALL_FUEL_EXHAUSTED: &str = "too much data is being copied";
const RESOURCE_TABLE_FULL: &str = "resource table has no free keys";
const TRAP_PREFIX: &str = "wasm trap: ";

pub(crate) enum Ended {
    /// The call returned what the handler returned, or a trap.
    Called(wasmtime::Result<HandlerResult>),
    /// The guest's future was dropped at the timeout.
    TimedOut,
    Stopped(Stop),
    HostPanic(String),
}

/// Maps the reason of a stop to the end of the run.
pub(crate) fn stopped(reason: Stop) -> RunEnd {
    match reason {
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
        Ended::Stopped(reason) => stopped(reason),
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
        let may_follow_refusal = matches!(
            reason,
            Reason::Error | Reason::Permanent | Reason::Panic | Reason::Trap | Reason::Exit
        );
        if may_follow_refusal {
            add_refusals(state, reason, message);
        }

        let scrubber = state.log.scrub();
        *message = scrubber.message(std::mem::take(message), MESSAGE_BYTES_MAX);
    }
    end
}

/// Refused calls explain why a guest then fails by itself. Only a missing grant changes the reason.
fn add_refusals(state: &GuestState, reason: &mut Reason, message: &mut String) {
    let denial = state.capabilities.denied();
    if denial.is_some() {
        *reason = Reason::Denied;
    }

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
    let was_interrupted = trap == Some(&Trap::Interrupt);
    if was_interrupted && let Some(reason) = state.stop.get() {
        return stopped(reason);
    }
    if let Some(message) = runner_shortage(error, trap) {
        return RunEnd::NoRoom(message);
    }

    if let Some(I32Exit(code)) = error.downcast_ref::<I32Exit>() {
        return match (&state.command, code) {
            (Some(command), code) => command.ended(*code, &state.log),
            (None, 0) => RunEnd::Completed(Bytes::new()),
            (None, code) => failed(Reason::Exit, format!("exit code {code}")),
        };
    }
    if error.is::<OutputFull>() {
        return output("stdout", limits);
    }
    if was_interrupted {
        return timeout(limits);
    }
    if let Some(too_many) = error.downcast_ref::<TooManyCalls>() {
        return failed(Reason::Trap, too_many.to_string());
    }

    if let Some(panic) = &state.panic {
        // File and line come first, because a long message is truncated at its end.
        let message = format!("{}:{}: {}", panic.file, panic.line, panic.message);
        return failed(Reason::Panic, message);
    }
    if state.memory.denied() {
        let message = format!("memory limit {}", state.memory.limit());
        return failed(Reason::Memory, message);
    }

    if let Some(message) = stack_overflow::message(error) {
        return failed(Reason::Stack, message);
    }
    if trap.is_none() && too_much_at_once(error) {
        let was_in_host_call = error.is::<WasmBacktrace>();
        if was_in_host_call {
            let message = "a host call carried too much data at once".to_owned();
            return failed(Reason::Trap, message);
        }
        return output("the result", limits);
    }
    if trap == Some(&Trap::UnreachableCodeReached)
        && let Some(panic) = printed_panic(state)
    {
        return failed(Reason::Panic, panic);
    }

    failed(Reason::Trap, trap_text_with_hints(error, trap, state))
}

/// Describes the resource that the runner has run out of, if that caused the error.
fn runner_shortage(error: &wasmtime::Error, trap: Option<&Trap>) -> Option<String> {
    if let Some(full) = error.downcast_ref::<RunnerMemoryFull>() {
        return Some(full.to_string());
    }
    if let Some(full) = error.downcast_ref::<RunnerFilesFull>() {
        return Some(full.to_string());
    }
    if let Some(exhausted) = error.downcast_ref::<PoolConcurrencyLimitError>() {
        return Some(format!("the sandbox pool is used up: {exhausted}"));
    }
    if trap.is_none() && is_out_of_host_memory(error) {
        return Some(format!(
            "the machine has no memory for a sandbox: {error:#}"
        ));
    }
    None
}

fn trap_text_with_hints(
    error: &wasmtime::Error,
    trap: Option<&Trap>,
    state: &GuestState,
) -> String {
    let mut text = trap_text(error, trap);

    let is_stack_pointer_known = matches!(state.module.entry(), Entry::Direct(_));
    if trap == Some(&Trap::MemoryOutOfBounds) && !is_stack_pointer_known {
        text += &format!(
            " (if this is a stack overflow: {})",
            stack_overflow::SETTING
        );
    }

    // Commands report no panics, so their last stderr lines explain more than the trap.
    if state.command.is_some()
        && let Some(stderr) = command::last_words(&state.log)
    {
        text = format!("{text}: {stderr}");
    }
    text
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

fn output(subject: &str, limits: &Limits) -> RunEnd {
    failed(
        Reason::Output,
        format!(
            "{subject} is over the output limit {} bytes",
            limits.output_bytes
        ),
    )
}

/// Finds a cause by wasmtime's message, for errors that have no type of their own. Only the prefix is compared, because
/// names that the module chose may follow.
pub(super) fn cause_beginning_with(error: &wasmtime::Error, prefix: &str) -> Option<String> {
    error
        .chain()
        .map(ToString::to_string)
        .find(|cause| cause.starts_with(prefix))
}

fn too_much_at_once(error: &wasmtime::Error) -> bool {
    error.is::<TooMuchAtOnce>() || cause_beginning_with(error, HOSTCALL_FUEL_EXHAUSTED).is_some()
}

/// Whether the host ran out of memory: without a pool, each instance maps new memory. An error raised after the module's
/// code has started is attributed to the module.
fn is_out_of_host_memory(error: &wasmtime::Error) -> bool {
    let has_guest_started = error.is::<WasmBacktrace>();
    if has_guest_started {
        return false;
    }

    let io_kind = error.downcast_ref().map(std::io::Error::kind);
    io_kind == Some(std::io::ErrorKind::OutOfMemory)
        || error.downcast_ref::<rustix::io::Errno>() == Some(&rustix::io::Errno::NOMEM)
}

/// A Rust guest without our panic hook writes the reason to stderr before it traps.
fn printed_panic(state: &GuestState) -> Option<String> {
    let text = state.log.text();
    let start = text.rfind("panicked at ")?;
    let lines = text[start..]
        .lines()
        .take_while(|line| !line.starts_with("note: run with"))
        .take(PANIC_LINES_SHOWN);
    Some(lines.collect::<Vec<_>>().join("\n"))
}

/// The cause of the error, with the names of the innermost functions.
fn trap_text(error: &wasmtime::Error, trap: Option<&Trap>) -> String {
    let cause = match trap {
        Some(trap) => trap.to_string(),
        None => error.root_cause().to_string(),
    };
    let mut text = cause.strip_prefix(TRAP_PREFIX).unwrap_or(&cause).to_owned();
    if text.contains(RESOURCE_TABLE_FULL) {
        text += ": too many open files, connections or other resources";
    }

    let Some(trace) = error.downcast_ref::<WasmBacktrace>() else {
        return text;
    };
    let frames: Vec<&str> = trace
        .frames()
        .iter()
        .filter_map(|frame| frame.func_name())
        .take(FRAMES_SHOWN)
        .collect();
    if frames.is_empty() {
        text
    } else {
        format!("{text} in {}", frames.join(" < "))
    }
}

#[cfg(test)]
mod tests {
    use wasmtime::component::ResourceTableError;

    use super::*;

    #[test]
    fn wasmtime_still_has_the_messages_that_are_matched() {
        assert_eq!(ResourceTableError::Full.to_string(), RESOURCE_TABLE_FULL);

        let trap = Trap::Interrupt.to_string();
        assert!(trap.starts_with(TRAP_PREFIX), "{trap}");
    }
}
