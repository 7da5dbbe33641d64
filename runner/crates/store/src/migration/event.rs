//! Converts the event of an attempt. It had nine fields, and its reason also held the summary of steps, the CPU usage and the
//! number of warnings.

use hourhand_core::cpu_usage::CpuUsage;
use hourhand_core::steps::Step;

use crate::history::{AttemptEventFields, REASON_RESULT_DROPPED, SEPARATOR};

/// Enclosed the summary at the start of a reason.
const SUMMARY_MARK: char = '\u{1e}';

/// Today's text of an attempt's event. `None` for any other event, which stays as it is.
pub(super) fn convert_event(old: &[u8]) -> Option<String> {
    let text = String::from_utf8_lossy(old);
    let parts: Vec<&str> = text.strip_prefix('R')?.splitn(9, SEPARATOR).collect();
    let [
        attempt,
        started,
        duration,
        lateness,
        runner,
        handler,
        outcome,
        reason,
        message,
    ] = parts[..]
    else {
        return None;
    };

    let enclosed = reason.strip_prefix(SUMMARY_MARK);
    let (summary, reason) = enclosed
        .and_then(|rest| rest.split_once(SUMMARY_MARK))
        .unwrap_or(("", reason));
    let (reason, warnings) = match reason.split_once("+warnings=") {
        Some((reason, count)) => (reason, count.parse().ok()),
        None if outcome == "completed" => (reason, warnings_in_message(message)),
        None => (reason, None),
    };
    let (reason, cpu) = match reason.strip_prefix("+cpu=") {
        Some(numbers) => ("", exact_cpu(numbers)),
        None => (reason, cpu_in_zeros(started, duration, lateness)),
    };

    let is_step = outcome == "snoozed" && (reason == "step" || Step::named_in(message).is_some());
    // Version 0.3 wrote only the note.
    let is_unkept = outcome == "completed" && message.starts_with("its result of ");
    let (outcome, reason) = if is_step {
        ("step", "")
    } else if is_unkept {
        (outcome, REASON_RESULT_DROPPED)
    } else {
        (outcome, reason)
    };

    let fields = AttemptEventFields {
        started_us: started.parse().ok()?,
        duration_us: duration.parse().ok()?,
        lateness_us: lateness.parse().ok()?,
        runner,
        handler,
        outcome,
        reason,
        cpu,
        warnings: warnings.unwrap_or(0),
        summary,
        message,
    };
    Some(format!("R{attempt}{SEPARATOR}{fields}"))
}

/// Version 0.4 had the number only in the first or second part of a completion's message.
fn warnings_in_message(message: &str) -> Option<u64> {
    let mut parts = message.split("; ").take(2);
    parts.find_map(|part| part.strip_prefix("warnings in its log: ")?.parse().ok())
}

fn exact_cpu(numbers: &str) -> Option<CpuUsage> {
    let (cpu, core_wait) = numbers.split_once(',')?;
    Some(CpuUsage {
        cpu_us: cpu.parse().ok()?,
        core_wait_us: core_wait.parse().ok()?,
    })
}

/// Each time is a mantissa × 10^exponent × 10 µs. The zeros before the duration and the lateness are the mantissas of the
/// CPU time and of the wait. Those before the start are 1 + the first exponent + 10 × the second.
fn cpu_in_zeros(started: &str, duration: &str, lateness: &str) -> Option<CpuUsage> {
    let exponents = leading_zeros(started).checked_sub(1)?;
    let microseconds = |number, exponent: u32| {
        let unit_us = 10_u64.checked_pow(exponent + 1)?;
        unit_us.checked_mul(leading_zeros(number).into())
    };

    Some(CpuUsage {
        cpu_us: microseconds(duration, exponents % 10)?,
        core_wait_us: microseconds(lateness, exponents / 10)?,
    })
}

fn leading_zeros(number: &str) -> u32 {
    // The number 0 has one digit of its own.
    let digits = number.trim_start_matches('0').len().max(1);
    number.len().saturating_sub(digits) as u32
}
