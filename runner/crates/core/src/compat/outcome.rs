//! The outcomes of attempts, their failure reasons, and the events of a job's history.

use bytes::Bytes;

#[doc(hidden)]
pub use self::{AttemptFailure as Failure, FailureReason as Reason, SandboxOutcome as RunEnd};
use crate::outcome::Outcome as InnerOutcome;
pub use crate::outcome::{
    AttemptFailure, CUT_MARK, FailureReason, HISTORY_FIRST, HISTORY_LAST, HistoryEvent,
    MESSAGE_BYTES_MAX, RESULT_KEPT_BYTES, SandboxOutcome, capped,
};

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
}

impl Outcome {
    /// The name used in all output.
    pub fn as_str(&self) -> &'static str {
        InnerOutcome::from(self.clone()).as_str()
    }
}

#[doc(hidden)]
impl From<Outcome> for InnerOutcome {
    fn from(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Completed { result } => Self::Completed { result },
            Outcome::Retry {
                reason,
                message,
                delay_ms,
            } => Self::Retry {
                reason,
                message,
                delay_ms,
            },
            Outcome::Dead { reason, message } => Self::Dead { reason, message },
            Outcome::Snoozed { delay_ms } => Self::Snoozed { delay_ms },
            Outcome::Released { message } => Self::Released { message },
            Outcome::Cancelled => Self::Cancelled,
            Outcome::NotStarted { reason, message } => Self::NotStarted { reason, message },
        }
    }
}

#[doc(hidden)]
impl From<InnerOutcome> for Outcome {
    fn from(outcome: InnerOutcome) -> Self {
        match outcome {
            InnerOutcome::Completed { result } => Self::Completed { result },
            InnerOutcome::Retry {
                reason,
                message,
                delay_ms,
            } => Self::Retry {
                reason,
                message,
                delay_ms,
            },
            InnerOutcome::Dead { reason, message } => Self::Dead { reason, message },
            InnerOutcome::Snoozed { delay_ms } => Self::Snoozed { delay_ms },
            InnerOutcome::Released { message } => Self::Released { message },
            InnerOutcome::Cancelled => Self::Cancelled,
            InnerOutcome::NotStarted { reason, message } => Self::NotStarted { reason, message },
            InnerOutcome::Step { delay_ms } => Self::Snoozed { delay_ms },
            InnerOutcome::EventCompleted { result } => Self::Completed {
                result: Some(result),
            },
        }
    }
}
