//! What becomes of an attempt that has exceeded a limit on counts or bytes. No IO.
//!
//! A retry usually meets the same limit, after it has repeated all requests. But some handlers continue where they have stopped,
//! so the manifest's `on_limit` decides. Libraries reword errors, or retry until the timeout, so any later failure counts.

use hourhand_core::outcome::{FailureReason, MESSAGE_BYTES_MAX, SandboxOutcome};
use hourhand_core::spelled;

use super::log::JobLog;

spelled! {
    /// The manifest's `on_limit`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum ExceededLimitPolicy {
        /// The job is retried, as after any failure.
        Retry = "retry",
        /// The failure is permanent.
        Permanent = "permanent",
    }
}

impl ExceededLimitPolicy {
    /// The outcome that the policy asks for. `refusal` is the message of the last call that a limit has refused.
    pub(super) fn apply(
        self,
        outcome: SandboxOutcome,
        refusal: Option<String>,
        log: &JobLog,
    ) -> SandboxOutcome {
        let outcome = match (outcome, &refusal) {
            (SandboxOutcome::Completed(result), Some(refusal)) => {
                // It may show how far the handler has come.
                let result = String::from_utf8_lossy(&result);
                log.add_line("INFO", &format!("the handler has returned: {result}"));
                ignored_limit(refusal, log)
            }
            // With `retry`, a handler may snooze at the limit, and continue later.
            (SandboxOutcome::Snoozed(_), Some(refusal)) if self == Self::Permanent => {
                ignored_limit(refusal, log)
            }
            (outcome, _) => outcome,
        };

        match outcome {
            SandboxOutcome::Failed {
                reason, message, ..
            } if self == Self::Permanent
                && (refusal.is_some()
                    || matches!(reason, FailureReason::Memory | FailureReason::Output)) =>
            {
                SandboxOutcome::Permanent { reason, message }
            }
            outcome => outcome,
        }
    }
}

/// The failure of a handler that has gone on after a refusal.
fn ignored_limit(refusal: &str, log: &JobLog) -> SandboxOutcome {
    let message = format!(
        "the handler has ignored an exceeded limit, so some of its work is missing: {refusal}"
    );
    SandboxOutcome::Failed {
        reason: FailureReason::Error,
        message: log
            .scrubber()
            .redact_and_truncate(message, MESSAGE_BYTES_MAX),
        after_ms: None,
    }
}

#[cfg(test)]
mod tests {
    use super::ExceededLimitPolicy::{Permanent, Retry};
    use super::*;

    fn failed(reason: FailureReason) -> SandboxOutcome {
        SandboxOutcome::Failed {
            reason,
            message: String::new(),
            after_ms: None,
        }
    }

    #[test]
    fn the_policy_decides_only_about_attempts_that_have_met_a_limit() {
        let completed = || SandboxOutcome::Completed("".into());
        for (outcome, is_refused, by_permanent, by_retry) in [
            (completed(), false, "completed", "completed"),
            (completed(), true, "permanent", "failed"),
            (SandboxOutcome::Snoozed(1), false, "snoozed", "snoozed"),
            (SandboxOutcome::Snoozed(1), true, "permanent", "snoozed"),
            (failed(FailureReason::Timeout), false, "failed", "failed"),
            (failed(FailureReason::Timeout), true, "permanent", "failed"),
            (failed(FailureReason::Memory), false, "permanent", "failed"),
            (failed(FailureReason::Output), false, "permanent", "failed"),
            (SandboxOutcome::Cancelled, true, "cancelled", "cancelled"),
        ] {
            for (policy, expected) in [(Permanent, by_permanent), (Retry, by_retry)] {
                let refusal = is_refused.then(|| "too many".to_owned());
                let decided = policy.apply(outcome.clone(), refusal, &JobLog::new(1_024));
                let decided = format!("{decided:?}").to_lowercase();
                assert!(
                    decided.starts_with(expected),
                    "{policy:?} made {decided} of {outcome:?}"
                );
            }
        }
    }
}
