//! The outcomes of attempts, their failure reasons, and the events of a job's history. No IO.

use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::cpu_usage::CpuUsage;
use crate::job::notes::CompletionNote;
use crate::{spelled, words};

/// Longest failure message that is kept, in bytes.
pub const MESSAGE_BYTES_MAX: usize = 4 << 10;
/// Results above this are kept only if the kind asks, in bytes.
pub const RESULT_KEPT_BYTES: usize = 4 << 10;
/// Events that a job's history keeps from its beginning.
pub const HISTORY_FIRST: usize = 10;
/// Events that a job's history keeps from its end.
pub const HISTORY_LAST: usize = 40;

spelled! {
    /// Why an attempt failed. The word is the same in records, JSON and metric labels.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
    pub enum FailureReason: Serialize, Deserialize {
        /// The handler returned an error and asks for a retry.
        Error = "error",
        /// The handler returned an error that a retry cannot fix.
        Permanent = "permanent",
        /// The handler panicked.
        Panic = "panic",
        /// The module trapped: unreachable, out-of-bounds access, division by zero.
        Trap = "trap",
        /// It ran longer than its timeout.
        Timeout = "timeout",
        /// It wanted more memory than it may have.
        Memory = "memory",
        /// Its stack overflowed.
        Stack = "stack",
        /// Its result is larger than it may be.
        Output = "output",
        /// It ended the process with a non-zero code.
        Exit = "exit",
        /// Its payload is not what the handler takes.
        Decode = "decode",
        /// It did what its manifest does not grant.
        Denied = "denied",
        /// Its runner was lost.
        Lost = "lost",
        /// It was cancelled.
        Cancelled = "cancelled",
        /// It was not started in time.
        Expired = "expired",
    }
}

impl FromStr for FailureReason {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        words::named(&Self::ALL, Self::as_str, text)
            .ok_or_else(|| format!("unknown reason {text:?}"))
    }
}

/// The last failure in a job's record.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AttemptFailure {
    /// The kind of failure.
    pub reason: FailureReason,
    /// What happened, for people. At most [`MESSAGE_BYTES_MAX`] bytes.
    pub message: String,
    /// Which attempt failed.
    pub attempt: u32,
    /// When, in microseconds since 1970.
    pub at_us: u64,
}

/// How an attempt in the sandbox ended, before the retry policy applies.
#[derive(Debug, Clone, PartialEq)]
pub enum SandboxOutcome {
    /// The handler returned; empty bytes are no result.
    Completed(Bytes),
    /// The attempt failed and may be tried again, after `after_ms` if the handler named a delay.
    Failed {
        /// The kind of failure.
        reason: FailureReason,
        /// What happened.
        message: String,
        /// The delay that the handler asks for, in milliseconds.
        after_ms: Option<u64>,
    },
    /// The attempt failed permanently ([`FailureReason::Permanent`] or [`FailureReason::Decode`], exit code 65).
    Permanent {
        /// The kind of failure.
        reason: FailureReason,
        /// What happened.
        message: String,
    },
    /// The handler asks to run later; uses no attempt. In milliseconds.
    Snoozed(u64),
    /// The runner stopped the run, as at a shutdown. Uses no attempt.
    Released(String),
    /// The run did not start, or was stopped, because the runner has no memory or slot left for it.
    /// Uses no attempt. A rerun before another guest has ended would end the same way.
    NoRoom(String),
    /// The job was cancelled while it ran.
    Cancelled,
}

/// What the store must do with a claimed job: [`SandboxOutcome`] after the retry policy.
#[derive(Debug, Clone, PartialEq)]
pub enum Outcome {
    /// The job has succeeded.
    Completed {
        /// What the handler returned.
        result: Option<Bytes>,
    },
    /// Another attempt after the delay.
    Retry {
        /// Why this one failed.
        reason: FailureReason,
        /// What happened.
        message: String,
        /// The delay from the store's current time, in milliseconds.
        delay_ms: u64,
    },
    /// The job becomes a dead letter.
    Dead {
        /// Why the job failed permanently.
        reason: FailureReason,
        /// What happened.
        message: String,
    },
    /// Run again after the delay. Doesn't count as an attempt.
    Snoozed {
        /// The delay from the store's current time, in milliseconds.
        delay_ms: u64,
    },
    /// Back to its place in the queue, at once. Doesn't count as an attempt.
    Released {
        /// The reason, for the history. `None` leaves no event, as for a released prefetched job.
        message: Option<String>,
    },
    /// Cancelled while it was running or prefetched.
    Cancelled,
    /// Ends as cancelled without starting, because it expired, missed its slot or would overlap.
    NotStarted {
        /// Why the job did not start.
        reason: FailureReason,
        /// The reason, for people.
        message: String,
    },
    /// A workflow commits a step, and continues after the delay. Resets the job's attempts.
    Step {
        /// The delay from the end of the attempt, in milliseconds.
        delay_ms: u64,
    },
    /// The job of an event has completed. No handler ran for it.
    EventCompleted {
        /// What has become of the event, as JSON.
        result: Bytes,
    },
}

impl Outcome {
    /// Whether the job ends as completed.
    pub fn is_completion(&self) -> bool {
        matches!(self, Self::Completed { .. } | Self::EventCompleted { .. })
    }

    /// The result of a completion, if it has one.
    pub fn result(&self) -> Option<&[u8]> {
        match self {
            Self::Completed { result } => result.as_deref(),
            Self::EventCompleted { result } => Some(result),
            _ => None,
        }
    }

    /// The delay after which the job is due again, in milliseconds, if the outcome has one.
    pub fn delay_ms_mut(&mut self) -> Option<&mut u64> {
        match self {
            Self::Retry { delay_ms, .. } | Self::Snoozed { delay_ms } | Self::Step { delay_ms } => {
                Some(delay_ms)
            }
            _ => None,
        }
    }

    /// Whether the jobs and state that the handler wrote are committed with this outcome.
    pub fn commits_effects(&self) -> bool {
        self.is_completion() || matches!(self, Self::Step { .. })
    }

    /// The outcome's label in metrics, traces and the output of commands.
    pub fn as_str(&self) -> &'static str {
        match self {
            Self::Completed { .. } => "completed",
            Self::Retry { .. } => "retry",
            Self::Dead { .. } => "dead",
            Self::Snoozed { .. } => "snoozed",
            Self::Released { .. } => "released",
            Self::Cancelled | Self::NotStarted { .. } => "cancelled",
            Self::Step { .. } => "step",
            Self::EventCompleted { .. } => "event",
        }
    }
}

/// One event in a job's history.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HistoryEvent {
    /// When, in microseconds since 1970 on the store's clock.
    pub at_us: u64,
    /// `enqueued`, `started`, an outcome's word, `cancelling`, `reclaimed`, `rescheduled`,
    /// `requeued` or `restored`.
    pub event: String,
    /// The attempt that it belongs to; 0 before the first.
    pub attempt: u32,
    /// The runner that ran the attempt.
    pub runner: Option<String>,
    /// First 12 hex digits of the sha256 of the module that ran it.
    pub handler: Option<String>,
    /// Why, when it was a failure.
    pub reason: Option<FailureReason>,
    /// What happened, for people.
    pub message: Option<String>,
    /// Of a `started` event: the CPU usage of that attempt, if its runner has measured it.
    pub cpu: Option<CpuUsage>,
    /// For a `completed` event, the runner's note, which `message` also has as text.
    pub completion: CompletionNote,
}

/// The events after the last stored step, the latest first.
pub fn since_last_step(history: &[HistoryEvent]) -> impl Iterator<Item = &HistoryEvent> {
    let latest_first = history.iter().rev();
    latest_first.take_while(|event| event.event != "step")
}

/// The end of a text that [`capped`] has cut.
pub const CUT_MARK: &str = "... (cut)";

/// Truncates `text` to at most `bytes_max` bytes, and ends it with [`CUT_MARK`] if it was longer.
pub fn capped(mut text: String, bytes_max: usize) -> String {
    if text.len() <= bytes_max {
        return text;
    }

    let mut end = bytes_max.saturating_sub(CUT_MARK.len());
    while !text.is_char_boundary(end) {
        end -= 1;
    }
    text.truncate(end);
    text.push_str(CUT_MARK);
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_long_message_is_cut_at_a_character_and_marked() {
        let cut = capped("é".repeat(40), 30);
        assert!(cut.len() <= 30 && cut.ends_with("(cut)"), "{cut}");
        assert_eq!(capped("short".to_owned(), 30), "short");
    }

    #[test]
    fn every_reason_reads_back() {
        for reason in FailureReason::ALL {
            assert_eq!(reason.as_str().parse(), Ok(reason));
        }
    }
}
