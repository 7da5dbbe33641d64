//! Decides whether a webhook's request uses an attempt. No IO.
//!
//! A request is *free* (uses no attempt) only if the function can't have started. An ambiguous
//! failure is free too, but leaves a mark on the job. The job's next request then follows
//! a probe, and counts if that probe was good.

use std::time::Duration;

use hourhand_core::job::{JobMarks, Mark};
use hourhand_sandbox::WebhookDeliveryStatus;

use super::origins::WebhookCrashIsolationPeriod;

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

/// A request that has got no answer of the receiver, or was not sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum WebhookFailure {
    /// Another job holds [`WebhookCrashIsolationPeriod::Long`].
    IsolationWait,
    /// The function has not started.
    Rejected,
    /// See [`WebhookAttemptVerdict::MayHaveRun`].
    MayHaveRun,
    /// See [`WebhookAttemptVerdict::MayHaveRunAgain`].
    MayHaveRunAgain,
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
    pub(super) fn from_marks(marks: &JobMarks) -> Self {
        let count = |mark| marks.get(mark).try_into().unwrap_or(u32::MAX);
        let isolation = if marks.has(Mark::MayHaveRunAgain) {
            Some(WebhookCrashIsolationPeriod::Long)
        } else {
            marks
                .has(Mark::MayHaveRun)
                .then_some(WebhookCrashIsolationPeriod::Short)
        };

        Self {
            free_failures: count(Mark::FreeFailures),
            isolation,
            rejections: count(Mark::Rejections),
        }
    }

    pub(super) fn to_marks(self) -> [(Mark, u32); 4] {
        let is_long = self.isolation == Some(WebhookCrashIsolationPeriod::Long);
        [
            (Mark::FreeFailures, self.free_failures),
            (Mark::MayHaveRun, self.isolation.is_some().into()),
            (Mark::MayHaveRunAgain, is_long.into()),
            (Mark::Rejections, self.rejections),
        ]
    }

    pub(super) fn after(mut self, failure: WebhookFailure) -> Self {
        match failure {
            WebhookFailure::IsolationWait => self.free_failures += 1,
            WebhookFailure::Rejected => {
                self.free_failures += 1;
                self.rejections += 1;
            }
            WebhookFailure::MayHaveRun => {
                self.free_failures += 1;
                self.rejections = 0;
                self.isolation
                    .get_or_insert(WebhookCrashIsolationPeriod::Short);
            }
            WebhookFailure::MayHaveRunAgain => {
                self.rejections = 0;
                self.isolation = Some(WebhookCrashIsolationPeriod::Long);
            }
        }
        self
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
    fn a_job_needs_a_probe_once_it_may_have_run() {
        use WebhookCrashIsolationPeriod::{Long, Short};
        use WebhookFailure::{IsolationWait, MayHaveRun, MayHaveRunAgain, Rejected};

        for (events, isolation, snooze_s) in [
            (vec![], None, 1),
            (vec![Rejected], None, 2),
            (vec![MayHaveRun, Rejected], Some(Short), 4),
            (vec![Rejected, MayHaveRun], Some(Short), 4),
            (vec![MayHaveRunAgain, IsolationWait], Some(Long), 2),
            (vec![MayHaveRun; 40], Some(Short), 60),
            (vec![MayHaveRun, MayHaveRunAgain, MayHaveRun], Some(Long), 4),
        ] {
            let mut marks = JobMarks::default();
            for failure in &events {
                for (mark, value) in WebhookFailureHistory::from_marks(&marks)
                    .after(*failure)
                    .to_marks()
                {
                    marks.set(mark, value);
                }
            }

            let failures = WebhookFailureHistory::from_marks(&marks);
            assert_eq!(failures.isolation, isolation, "{events:?}");
            assert_eq!(failures.rejections > 0, events.last() == Some(&Rejected));
            assert_eq!(failures.next_snooze().as_secs(), snooze_s, "{events:?}");

            marks.record_requeue(1);
            assert_eq!(
                WebhookFailureHistory::from_marks(&marks),
                WebhookFailureHistory::default()
            );
        }
    }
}
