//! Decides whether a webhook's request uses an attempt. No IO.
//!
//! A request is *free* (uses no attempt) only if the function can't have started. An ambiguous
//! failure is free too, but leaves a note in the job's history. The job's next request then follows
//! a probe, and counts if that probe was good.

use std::time::Duration;

use hourhand_core::job::notes::MAY_HAVE_RUN_NOTE;
use hourhand_core::outcome::HistoryEvent;
use hourhand_sandbox::WebhookDeliveryStatus;

use super::origins::WebhookCrashIsolationPeriod;

/// The note of a job that snoozes because another job holds [`WebhookCrashIsolationPeriod::Long`].
pub(super) const ISOLATION_WAIT_NOTE: &str =
    "waits for another job that may have crashed the receiver";
/// A job snoozes for this time after its first free failure, and then for twice as long each time.
const SNOOZE_FIRST: Duration = Duration::from_secs(1);
const SNOOZE_MAX: Duration = Duration::from_secs(60);
/// `stats` names a job after this number of failures that used no attempt.
const FAILURES_REPORTED: u32 = 5;

/// What the end of a request means for its job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WebhookAttemptVerdict {
    /// The run counts as it has ended.
    Counts,
    /// The job has not started, and keeps its position in the queue.
    Release,
    /// The job has not started, and lets other jobs pass.
    Snooze,
    /// The job may have started, and uses no attempt.
    MayHaveRun,
    /// The job may have started again, and uses an attempt.
    MayHaveRunAgain,
}

pub(super) fn judge_delivery(
    delivery: WebhookDeliveryStatus,
    is_repeat_after_good_probe: bool,
) -> WebhookAttemptVerdict {
    match delivery {
        WebhookDeliveryStatus::Answered
        | WebhookDeliveryStatus::Overloaded
        | WebhookDeliveryStatus::TimedOut
        | WebhookDeliveryStatus::Dropped => WebhookAttemptVerdict::Counts,
        WebhookDeliveryStatus::Busy | WebhookDeliveryStatus::Unsent => {
            WebhookAttemptVerdict::Release
        }
        WebhookDeliveryStatus::Rejected => WebhookAttemptVerdict::Snooze,
        WebhookDeliveryStatus::Unknown if is_repeat_after_good_probe => {
            WebhookAttemptVerdict::MayHaveRunAgain
        }
        WebhookDeliveryStatus::Unknown => WebhookAttemptVerdict::MayHaveRun,
    }
}

/// A job's failures since the receiver's last answer for it, or since an operator's retry.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct WebhookFailureHistory {
    /// The failures that used no attempt.
    free_failures: u32,
    /// `Some` if the job may have run.
    pub(super) isolation: Option<WebhookCrashIsolationPeriod>,
    /// The rejected requests since the last request that may have started the function.
    pub(super) rejections: u32,
}

impl WebhookFailureHistory {
    pub(super) fn from_history(history: &[HistoryEvent]) -> Self {
        let mut failures = Self::default();
        for event in history {
            let note = event.message.as_deref();
            let may_have_run = note.is_some_and(|note| note.starts_with(MAY_HAVE_RUN_NOTE));
            if may_have_run {
                failures.rejections = 0;
            }

            match event.event.as_str() {
                "retry" if may_have_run => {
                    failures.isolation = Some(WebhookCrashIsolationPeriod::Long)
                }
                "snoozed" if may_have_run => {
                    failures.free_failures += 1;
                    failures
                        .isolation
                        .get_or_insert(WebhookCrashIsolationPeriod::Short);
                }
                "snoozed" if note.is_some() => {
                    failures.free_failures += 1;
                    failures.rejections += u32::from(note != Some(ISOLATION_WAIT_NOTE));
                }
                "retry" | "snoozed" | "requeued" => failures = Self::default(),
                _ => {}
            }
        }
        failures
    }

    pub(super) fn are_many(self) -> bool {
        self.free_failures >= FAILURES_REPORTED
    }

    pub(super) fn next_snooze(self) -> Duration {
        let factor = 2_u32.saturating_pow(self.free_failures);
        SNOOZE_FIRST.saturating_mul(factor).min(SNOOZE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use WebhookAttemptVerdict::{Counts, MayHaveRun, MayHaveRunAgain, Release, Snooze};
    use hourhand_core::job::notes::CompletionNote;

    use super::*;

    #[test]
    fn only_an_ambiguous_failure_depends_on_the_probe() {
        for (delivery, at_first, confirmed) in [
            (WebhookDeliveryStatus::Answered, Counts, Counts),
            (WebhookDeliveryStatus::Overloaded, Counts, Counts),
            (WebhookDeliveryStatus::TimedOut, Counts, Counts),
            (WebhookDeliveryStatus::Dropped, Counts, Counts),
            (WebhookDeliveryStatus::Unsent, Release, Release),
            (WebhookDeliveryStatus::Busy, Release, Release),
            (WebhookDeliveryStatus::Rejected, Snooze, Snooze),
            (WebhookDeliveryStatus::Unknown, MayHaveRun, MayHaveRunAgain),
        ] {
            assert_eq!(judge_delivery(delivery, false), at_first, "{delivery:?}");
            assert_eq!(judge_delivery(delivery, true), confirmed, "{delivery:?}");
        }
    }

    #[test]
    fn a_job_needs_a_probe_until_it_gets_an_answer_or_is_requeued() {
        let event = |(word, message): &(&str, Option<&str>)| HistoryEvent {
            at_us: 0,
            event: (*word).to_owned(),
            attempt: 1,
            runner: None,
            handler: None,
            reason: None,
            message: message.map(str::to_owned),
            cpu: None,
            completion: CompletionNote::default(),
        };
        let free = ("snoozed", Some("may have run: POST"));
        let counted = ("retry", Some("may have run: POST"));
        let turned_away = ("snoozed", Some("POST: may have run: "));

        for (events, isolation, snooze_s) in [
            (vec![], None, 1),
            (vec![turned_away], None, 2),
            (
                vec![free, turned_away],
                Some(WebhookCrashIsolationPeriod::Short),
                4,
            ),
            (
                vec![turned_away, free],
                Some(WebhookCrashIsolationPeriod::Short),
                4,
            ),
            (
                vec![counted, ("snoozed", Some(ISOLATION_WAIT_NOTE))],
                Some(WebhookCrashIsolationPeriod::Long),
                2,
            ),
            (vec![free; 40], Some(WebhookCrashIsolationPeriod::Short), 60),
            (
                vec![free, counted, free],
                Some(WebhookCrashIsolationPeriod::Long),
                4,
            ),
            (vec![free, ("retry", Some("POST"))], None, 1),
            (vec![free, ("snoozed", None)], None, 1),
            (vec![free, ("requeued", Some("by ada"))], None, 1),
        ] {
            let failures =
                WebhookFailureHistory::from_history(&Vec::from_iter(events.iter().map(event)));
            assert_eq!(failures.isolation, isolation, "{events:?}");
            assert_eq!(failures.rejections > 0, events.last() == Some(&turned_away));
            assert_eq!(failures.next_snooze().as_secs(), snooze_s, "{events:?}");
        }
    }
}
