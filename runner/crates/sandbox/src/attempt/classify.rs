//! Classifies the end of an attempt: maps the results of wasmtime and the guest to a [`SandboxOutcome`].
//!
//! The order of the checks matters: first what the host did, then what the guest reported, then what its trap suggests.
//! Decisions use the types of errors, not their texts: a backtrace contains names that the module chose.

use bytes::Bytes;
use hourhand_core::call_stack;
use hourhand_core::outcome::{FailureReason, MESSAGE_BYTES_MAX, SandboxOutcome};
use wasmtime::{PoolConcurrencyLimitError, Trap, WasmBacktrace};
use wasmtime_wasi::I32Exit;

use super::backtrace;
use super::bindings::HandlerResult;
use super::bindings::hourhand::job::types::Failure;
use super::command;
use super::direct::GuestCopyLimitError;
use super::error_cause::cause_beginning_with;
use super::guest::GuestInstanceData;
use super::missing_feature;
use super::output::OutputLimitError;
use super::stack_overflow;
use super::stop::AttemptStopReason;
use crate::capabilities::TooManyHostCallsError;
use crate::limits::limiter::RunnerOpenFileLimitError;
use crate::limits::memory_budget::RunnerMemoryFullError;
use crate::module::load::HandlerEntryPoint;
use crate::{HandlerFileFormat, JobLimits};

/// The shortest snooze, in milliseconds.
const SNOOZE_MS_MIN: u64 = 1_000;
/// Lines of a printed panic that go into a message.
const PANIC_LINES_SHOWN: usize = 6;

// Messages of wasmtime. After an upgrade, compare the first with its `component/func/options.rs`.
// For each of them, a test fails with the new text if it changes.
const HOSTCALL_FUEL_EXHAUSTED: &str = "too much data is being copied";
const RESOURCE_TABLE_FULL: &str = "resource table has no free keys";
const TRAP_PREFIX: &str = "wasm trap: ";

pub(crate) enum GuestCallEnd {
    /// The call returned what the handler returned, or a trap.
    Returned(wasmtime::Result<HandlerResult>),
    /// The guest's future was dropped at the timeout.
    TimedOut,
    Stopped(AttemptStopReason),
    HostPanic(String),
}

pub(crate) fn outcome_from_stop(reason: AttemptStopReason) -> SandboxOutcome {
    match reason {
        AttemptStopReason::Cancel => SandboxOutcome::Cancelled,
        AttemptStopReason::Release => SandboxOutcome::Released("the runner stops".to_owned()),
        AttemptStopReason::LeaseLost => {
            SandboxOutcome::Released("the runner had lost its lease".to_owned())
        }
    }
}

/// The outcome of a guest that has ended. Its message is scrubbed, and has at most
/// [`MESSAGE_BYTES_MAX`].
pub(crate) fn attempt_outcome(
    ended: GuestCallEnd,
    state: &GuestInstanceData,
    limits: &JobLimits,
) -> SandboxOutcome {
    state.log.mark_ended();

    let calls = match &ended {
        // A program that exits has ended on purpose.
        GuestCallEnd::Returned(Err(error)) if !error.is::<I32Exit>() => {
            backtrace::describe(error, &state.module)
        }
        _ => Vec::new(),
    };

    let mut outcome = match ended {
        GuestCallEnd::Returned(Ok(Ok(result))) => outcome_from_result(result, limits),
        // An interpreter turns the denied growth into an exception of the handler.
        GuestCallEnd::Returned(Ok(Err(Failure::Retry(retry))))
            if state.memory.was_growth_denied() =>
        {
            SandboxOutcome::Failed {
                reason: FailureReason::Memory,
                message: format!(
                    "memory limit {}: {}",
                    state.memory.describe_limit(limits.memory_bytes),
                    retry.message
                ),
                after_ms: retry.after_ms,
            }
        }
        GuestCallEnd::Returned(Ok(Err(failure))) => outcome_from_failure(failure),
        GuestCallEnd::Returned(Err(error)) => outcome_from_trap(&error, state, limits),
        GuestCallEnd::TimedOut => timeout_failure(state, limits),
        GuestCallEnd::Stopped(reason) => outcome_from_stop(reason),
        GuestCallEnd::HostPanic(text) => {
            tracing::error!(
                panic = state.log.scrubber().redacted(&text),
                "the sandbox panicked"
            );
            failed(
                FailureReason::Trap,
                format!("the sandbox itself failed: {text}"),
            )
        }
    };

    if let SandboxOutcome::Failed {
        reason, message, ..
    }
    | SandboxOutcome::Permanent { reason, message } = &mut outcome
    {
        let may_follow_refusal = matches!(
            reason,
            FailureReason::Error
                | FailureReason::Permanent
                | FailureReason::Panic
                | FailureReason::Trap
                | FailureReason::Exit
        );
        if may_follow_refusal {
            add_denial_and_advice(state, reason, message);
        }
        if let Some(refusal) = state.capabilities.last_limit_refusal() {
            add_cause(message, &refusal);
        }

        let scrubber = state.log.scrubber();
        let stack = call_stack::format(&calls);
        let stack = scrubber.redact_and_truncate(stack, MESSAGE_BYTES_MAX / 2);
        *message = scrubber
            .redact_and_truncate(std::mem::take(message), MESSAGE_BYTES_MAX - stack.len())
            + &stack;
    }
    outcome
}

/// A missing grant, socket or thread explains why a guest fails by itself. Only a grant changes the reason.
fn add_denial_and_advice(
    state: &GuestInstanceData,
    reason: &mut FailureReason,
    message: &mut String,
) {
    let is_module = state.module.format() == HandlerFileFormat::Wasm;
    if is_module && let Some(advice) = missing_feature::advice(message) {
        *message += &format!(" ({advice})");
    }

    if let Some(denial) = state.capabilities.last_denial() {
        *reason = FailureReason::Denied;
        add_cause(message, &denial);
    }
}

fn add_cause(message: &mut String, refusal: &str) {
    if !message.contains(refusal) {
        *message += &format!(" (after: {refusal})");
    }
}

fn outcome_from_result(result: Vec<u8>, limits: &JobLimits) -> SandboxOutcome {
    if result.len() > limits.output_bytes {
        return output_limit_failure(&format!("a result of {} bytes", result.len()), limits);
    }
    SandboxOutcome::Completed(Bytes::from(result))
}

fn outcome_from_failure(failure: Failure) -> SandboxOutcome {
    match failure {
        Failure::Retry(retry) => SandboxOutcome::Failed {
            reason: FailureReason::Error,
            message: retry.message,
            after_ms: retry.after_ms,
        },
        Failure::Permanent(message) => SandboxOutcome::Permanent {
            reason: FailureReason::Permanent,
            message,
        },
        Failure::Decode(message) => SandboxOutcome::Permanent {
            reason: FailureReason::Decode,
            message,
        },
        Failure::Snooze(ms) => SandboxOutcome::Snoozed(ms.max(SNOOZE_MS_MIN)),
    }
}

fn outcome_from_trap(
    error: &wasmtime::Error,
    state: &GuestInstanceData,
    limits: &JobLimits,
) -> SandboxOutcome {
    let trap = error.downcast_ref::<Trap>();
    let was_interrupted = trap == Some(&Trap::Interrupt);
    if was_interrupted && let Some(reason) = state.stop.reason() {
        return outcome_from_stop(reason);
    }
    if let Some(message) = runner_shortage(error, trap) {
        return SandboxOutcome::NoRoom(message);
    }

    if let Some(I32Exit(code)) = error.downcast_ref::<I32Exit>() {
        return match (&state.command, code) {
            (Some(command), code) => command.outcome_from_exit_code(*code, &state.log),
            (None, 0) => SandboxOutcome::Completed(Bytes::new()),
            (None, code) => failed(FailureReason::Exit, format!("exit code {code}")),
        };
    }
    if error.is::<OutputLimitError>() {
        return output_limit_failure("stdout", limits);
    }
    if was_interrupted {
        return timeout_failure(state, limits);
    }
    if let Some(too_many) = error.downcast_ref::<TooManyHostCallsError>() {
        return failed(FailureReason::Trap, too_many.to_string());
    }

    if let Some(panic) = &state.panic {
        // File and line come first, because a long message is truncated at its end.
        let message = format!("{}:{}: {}", panic.file, panic.line, panic.message);
        return failed(FailureReason::Panic, message);
    }
    if state.memory.was_growth_denied() {
        let message = format!(
            "memory limit {}",
            state.memory.describe_limit(limits.memory_bytes)
        );
        return failed(FailureReason::Memory, message);
    }

    if let Some(message) = stack_overflow::message(error) {
        return failed(FailureReason::Stack, message);
    }
    if trap.is_none() && exceeds_copy_limit(error) {
        let was_in_host_call = error.is::<WasmBacktrace>();
        if was_in_host_call {
            let message = "a host call carried too much data at once".to_owned();
            return failed(FailureReason::Trap, message);
        }
        return output_limit_failure("the result", limits);
    }
    if trap == Some(&Trap::UnreachableCodeReached)
        && let Some(panic) = printed_panic(state)
    {
        return failed(FailureReason::Panic, panic);
    }

    failed(
        FailureReason::Trap,
        trap_text_with_hints(error, trap, state),
    )
}

/// Describes the resource that the runner has run out of, if that caused the error.
fn runner_shortage(error: &wasmtime::Error, trap: Option<&Trap>) -> Option<String> {
    if let Some(full) = error.downcast_ref::<RunnerMemoryFullError>() {
        return Some(full.to_string());
    }
    if let Some(full) = error.downcast_ref::<RunnerOpenFileLimitError>() {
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
    state: &GuestInstanceData,
) -> String {
    let mut text = trap_text(error, trap);

    let is_stack_pointer_known = matches!(state.module.entry_point(), HandlerEntryPoint::Direct(_));
    if trap == Some(&Trap::MemoryOutOfBounds) && !is_stack_pointer_known {
        text += &format!(
            " (if this is a stack overflow: {})",
            stack_overflow::STACK_SIZE_HINT
        );
    }

    // Commands report no panics, so their last stderr lines explain more than the trap.
    if state.command.is_some()
        && let Some(stderr) = command::stderr_tail(&state.log)
    {
        text = format!("{text}: {stderr}");
    }
    text
}

fn failed(reason: FailureReason, message: String) -> SandboxOutcome {
    SandboxOutcome::Failed {
        reason,
        message,
        after_ms: None,
    }
}

fn timeout_failure(state: &GuestInstanceData, limits: &JobLimits) -> SandboxOutcome {
    let timeout_ms = limits.timeout_ms.max(1);
    let activity = state.time_spent.main_activity();

    failed(
        FailureReason::Timeout,
        format!("timeout after {timeout_ms} ms, mostly {activity}"),
    )
}

fn output_limit_failure(subject: &str, limits: &JobLimits) -> SandboxOutcome {
    failed(
        FailureReason::Output,
        format!(
            "{subject} is over the output limit {} bytes (`output` in the manifest)",
            limits.output_bytes
        ),
    )
}

fn exceeds_copy_limit(error: &wasmtime::Error) -> bool {
    error.is::<GuestCopyLimitError>()
        || cause_beginning_with(error, HOSTCALL_FUEL_EXHAUSTED).is_some()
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
fn printed_panic(state: &GuestInstanceData) -> Option<String> {
    let text = state.log.text();
    let start = text.rfind("panicked at ")?;
    let lines = text[start..]
        .lines()
        .take_while(|line| !line.starts_with("note: run with"))
        .take(PANIC_LINES_SHOWN);
    Some(lines.collect::<Vec<_>>().join("\n"))
}

/// The cause of the error.
fn trap_text(error: &wasmtime::Error, trap: Option<&Trap>) -> String {
    let cause = match trap {
        Some(trap) => trap.to_string(),
        None => error.root_cause().to_string(),
    };
    let mut text = cause.strip_prefix(TRAP_PREFIX).unwrap_or(&cause).to_owned();
    if text.contains(RESOURCE_TABLE_FULL) {
        text += ": too many open files, connections or other resources";
    }

    text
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
