//! What becomes of an attempt that has exceeded a limit on counts or bytes. No IO.
//!
//! A retry usually meets the same limit, after it has repeated all requests. But some handlers continue where they have stopped,
//! so the manifest's `on_limit` decides. Libraries reword errors, or retry until the timeout, so any later failure counts.

use hourhand_core::outcome::{FailureReason, SandboxOutcome};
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

/// What an attempt has used.
pub(super) struct AttemptLimitUse {
    /// The message of the last call that a limit has refused.
    pub(super) refusal: Option<String>,
    pub(super) requests: u32,
}

impl AttemptLimitUse {
    /// Returns the outcome that the policy asks for, and logs a warning where a limit would go unnoticed.
    pub(super) fn apply_policy(
        &self,
        outcome: SandboxOutcome,
        policy: Option<ExceededLimitPolicy>,
        log: &JobLog,
    ) -> SandboxOutcome {
        let has_failed_at_limit = match &outcome {
            SandboxOutcome::Failed {
                reason: FailureReason::Memory | FailureReason::Output,
                ..
            } => true,
            SandboxOutcome::Failed { .. } => self.refusal.is_some(),
            _ => false,
        };
        let has_ignored_limit = matches!(
            outcome,
            SandboxOutcome::Completed(_) | SandboxOutcome::Snoozed(_)
        );

        if has_ignored_limit && let Some(refusal) = &self.refusal {
            log.warn(&format!(
                "the handler has ignored an exceeded limit, so some of its work may be missing: {refusal}. Stay within the \
                 limit, or let the error fail the job"
            ));
        }
        if !has_failed_at_limit {
            return outcome;
        }

        match (policy, outcome) {
            (
                Some(ExceededLimitPolicy::Permanent),
                SandboxOutcome::Failed {
                    reason, message, ..
                },
            ) => SandboxOutcome::Permanent { reason, message },
            (None, outcome) if self.refusal.is_some() || self.requests > 0 => {
                log.warn_uncounted(&self.retry_warning());
                outcome
            }
            (_, outcome) => outcome,
        }
    }

    pub(super) fn rules_out_retry(&self, policy: Option<ExceededLimitPolicy>) -> bool {
        self.refusal.is_some() && policy == Some(ExceededLimitPolicy::Permanent)
    }

    fn retry_warning(&self) -> String {
        let work = match self.requests {
            0 => "work".to_owned(),
            count => format!("requests ({count} in this attempt)"),
        };

        format!(
            "this attempt has failed at a limit, and each retry repeats its {work}. To fail the job at once, set \
             on_limit = \"permanent\" at the top of the manifest. If a retry continues where this attempt has stopped, set \
             on_limit = \"retry\""
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Whether the failure is permanent, and whether the log has a warning.
    fn fail(
        reason: FailureReason,
        refusal: Option<&str>,
        policy: Option<ExceededLimitPolicy>,
    ) -> (bool, bool) {
        let used = AttemptLimitUse {
            refusal: refusal.map(str::to_owned),
            requests: 3,
        };
        let failure = SandboxOutcome::Failed {
            reason,
            message: String::new(),
            after_ms: None,
        };
        let log = JobLog::new(1_000);

        let outcome = used.apply_policy(failure, policy, &log);
        let is_permanent = matches!(outcome, SandboxOutcome::Permanent { .. });
        (
            is_permanent,
            log.text()
                .contains("each retry repeats its requests (3 in this attempt)"),
        )
    }

    #[test]
    fn the_policy_applies_only_to_a_failure_at_a_limit_on_counts_or_bytes() {
        for (reason, refusal, is_at_limit) in [
            (FailureReason::Error, Some("requests"), true),
            (FailureReason::Panic, Some("requests"), true),
            (FailureReason::Timeout, Some("requests"), true),
            (FailureReason::Memory, None, true),
            (FailureReason::Output, None, true),
            (FailureReason::Timeout, None, false),
            (FailureReason::Error, None, false),
        ] {
            let with = |policy| fail(reason, refusal, policy);

            assert_eq!(with(None), (false, is_at_limit), "{reason}");
            assert_eq!(
                with(Some(ExceededLimitPolicy::Permanent)),
                (is_at_limit, false),
                "{reason}"
            );
            assert_eq!(
                with(Some(ExceededLimitPolicy::Retry)),
                (false, false),
                "{reason}"
            );
        }
    }
}
