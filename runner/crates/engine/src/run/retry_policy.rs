//! What becomes of a job after a run: completed, retried, snoozed, dead. Pure.

use bytes::Bytes;
use hourhand_core::backoff::Backoff;
use hourhand_core::job::DELAY_MS_MAX;
use hourhand_core::outcome::{
    MESSAGE_BYTES_MAX, Outcome, RESULT_KEPT_BYTES, SandboxOutcome, capped,
};
use hourhand_sandbox::GuestJob;
use hourhand_store::ClaimedJob;

/// Shortest snooze, in milliseconds: a handler that asks for less would spin through the store.
const SNOOZE_MS_MIN: u64 = 1_000;

/// The attempt that ended, with the settings that decide its outcome.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct AttemptRetrySettings {
    /// Its number, from 1.
    pub number: u32,
    /// The maximum number of attempts.
    pub max_attempts: u32,
    /// How long the next one waits.
    pub backoff: Backoff,
    /// Keep results above [`RESULT_KEPT_BYTES`].
    pub keep_results: bool,
}

/// The job's attempt, with the default backoff and result retention.
pub(crate) fn default_retry_settings(claimed: &ClaimedJob) -> AttemptRetrySettings {
    AttemptRetrySettings {
        number: claimed.attempt,
        max_attempts: claimed.max_attempts,
        backoff: Backoff::default(),
        keep_results: false,
    }
}

/// The outcome of a run that ended with `end`. `random` returns a uniform number in 0.0..1.0 for
/// the jitter.
pub fn decide_outcome(
    end: SandboxOutcome,
    attempt: AttemptRetrySettings,
    random: impl FnOnce() -> f64,
) -> Outcome {
    match end {
        SandboxOutcome::Completed(result) => Outcome::Completed {
            result: result_to_keep(result, attempt.keep_results),
        },
        SandboxOutcome::Failed {
            reason, message, ..
        } if attempt.number >= attempt.max_attempts => Outcome::Dead {
            reason,
            message: capped(message, MESSAGE_BYTES_MAX),
        },
        SandboxOutcome::Failed {
            reason,
            message,
            after_ms,
        } => {
            let delay_ms =
                after_ms.unwrap_or_else(|| attempt.backoff.delay_ms(attempt.number, random()));
            Outcome::Retry {
                reason,
                message: capped(message, MESSAGE_BYTES_MAX),
                delay_ms: delay_ms.min(DELAY_MS_MAX),
            }
        }
        SandboxOutcome::Permanent { reason, message } => Outcome::Dead {
            reason,
            message: capped(message, MESSAGE_BYTES_MAX),
        },
        SandboxOutcome::Snoozed(ms) => Outcome::Snoozed {
            delay_ms: ms.clamp(SNOOZE_MS_MIN, DELAY_MS_MAX),
        },
        SandboxOutcome::Released(message) | SandboxOutcome::NoRoom(message) => Outcome::Released {
            message: Some(capped(message, MESSAGE_BYTES_MAX)),
        },
        SandboxOutcome::Cancelled => Outcome::Cancelled,
    }
}

/// The key and value of the metadata that gives a handler the backoff after this attempt.
///
/// With it, the handler can bound a delay that a server asks for. `random` is in 0.0..1.0, and its
/// jitter only adds. A WASI program gets the value as `HOURHAND_BACKOFF_MS`.
pub fn backoff_fact(backoff: &Backoff, attempt: u32, random: f64) -> (String, String) {
    let delay_ms = backoff.delay_ms(attempt, 0.5 + random / 2.0);
    (GuestJob::BACKOFF_FACT.to_owned(), delay_ms.to_string())
}

/// The result as the record keeps it: none when it is empty, or large and not asked for.
pub(crate) fn result_to_keep(result: Bytes, keep_large: bool) -> Option<Bytes> {
    (!result.is_empty() && may_keep_result(&result, keep_large)).then_some(result)
}

fn may_keep_result(result: &Bytes, keep_large: bool) -> bool {
    keep_large || result.len() <= RESULT_KEPT_BYTES
}

/// Why the record has no result, if the run had one that is not kept.
pub(crate) fn dropped_result_note(
    end: &SandboxOutcome,
    attempt: AttemptRetrySettings,
) -> Option<String> {
    let SandboxOutcome::Completed(result) = end else {
        return None;
    };

    if may_keep_result(result, attempt.keep_results) {
        return None;
    }

    Some(format!(
        "its result of {} bytes was not kept: `results = true` under [retention] in the handler's manifest keeps \
             results over {RESULT_KEPT_BYTES} bytes",
        result.len()
    ))
}

#[cfg(test)]
mod tests {
    use hourhand_core::outcome::FailureReason;

    use super::*;

    fn attempt(number: u32, max: u32) -> AttemptRetrySettings {
        let backoff = Backoff {
            base_ms: 1_000,
            max_ms: 60_000,
            jitter: 0.0,
        };
        AttemptRetrySettings {
            number,
            max_attempts: max,
            backoff,
            keep_results: false,
        }
    }

    fn failed(after_ms: Option<u64>) -> SandboxOutcome {
        SandboxOutcome::Failed {
            reason: FailureReason::Error,
            message: "no".to_owned(),
            after_ms,
        }
    }

    #[test]
    fn a_failure_is_tried_again_by_the_backoff_until_attempts_are_used_up() {
        let retry = |delay_ms| Outcome::Retry {
            reason: FailureReason::Error,
            message: "no".to_owned(),
            delay_ms,
        };

        assert_eq!(
            decide_outcome(failed(None), attempt(1, 3), || 0.5),
            retry(1_000)
        );
        assert_eq!(
            decide_outcome(failed(None), attempt(2, 3), || 0.5),
            retry(2_000)
        );
        assert_eq!(
            decide_outcome(failed(None), attempt(3, 3), || 0.5),
            Outcome::Dead {
                reason: FailureReason::Error,
                message: "no".to_owned()
            }
        );
    }

    #[test]
    fn a_delay_that_the_handler_names_goes_before_the_backoff() {
        assert!(matches!(
            decide_outcome(failed(Some(7)), attempt(1, 3), || 0.5),
            Outcome::Retry { delay_ms: 7, .. }
        ));
    }

    #[test]
    fn jitter_only_adds_to_the_backoff_that_a_handler_is_told() {
        let backoff = Backoff {
            base_ms: 1_000,
            max_ms: 60_000,
            jitter: 0.5,
        };
        assert_eq!(
            [0.0, 0.5, 1.0].map(|draw| backoff_fact(&backoff, 2, draw).1),
            ["2000", "2500", "3000"]
        );
    }

    #[test]
    fn a_permanent_failure_never_retries() {
        let end = SandboxOutcome::Permanent {
            reason: FailureReason::Decode,
            message: "bad".to_owned(),
        };
        assert!(matches!(
            decide_outcome(end, attempt(1, 10), || 0.5),
            Outcome::Dead {
                reason: FailureReason::Decode,
                ..
            }
        ));
    }

    #[test]
    fn a_snooze_is_a_second_at_least() {
        assert_eq!(
            decide_outcome(SandboxOutcome::Snoozed(0), attempt(1, 1), || 0.5),
            Outcome::Snoozed { delay_ms: 1_000 }
        );
    }

    #[test]
    fn a_large_result_is_kept_only_if_the_kind_asks() {
        let large = SandboxOutcome::Completed(Bytes::from(vec![7; RESULT_KEPT_BYTES + 1]));
        assert_eq!(
            decide_outcome(large.clone(), attempt(1, 1), || 0.5),
            Outcome::Completed { result: None }
        );

        let note = dropped_result_note(&large, attempt(1, 1)).expect("the record has the reason");
        assert!(
            note.starts_with("its result of 4097 bytes was not kept: `results = true`"),
            "{note}"
        );

        let asks = AttemptRetrySettings {
            keep_results: true,
            ..attempt(1, 1)
        };
        assert_eq!(dropped_result_note(&large, asks), None);
        assert!(matches!(
            decide_outcome(large, asks, || 0.5),
            Outcome::Completed { result: Some(_) }
        ));

        let exact = SandboxOutcome::Completed(Bytes::from(vec![7; RESULT_KEPT_BYTES]));
        assert!(matches!(
            decide_outcome(exact, attempt(1, 1), || 0.5),
            Outcome::Completed { result: Some(_) }
        ));
    }
}
