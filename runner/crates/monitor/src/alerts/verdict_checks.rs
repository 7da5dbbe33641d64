//! Passes a verdict through the checks that need nothing else.

use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_fleet::delay::ProblemCause;

use super::overdue::QueueDelays;
use super::persistent::PersistentProblemCheck;
use super::publisher::AlertPublisher;
use super::queues::LateQueueCheck;
use super::tracker::AlertTracker;
use super::versions::VersionDifferenceCheck;
use crate::verdict::FleetHealthVerdict;

pub(super) struct VerdictChecks {
    alert_after: Duration,
    /// False in `hourhand watch`.
    is_runner: bool,
    delays: QueueDelays,
    /// The store's time of the last reading.
    last_reading_ms: Option<u64>,
}

impl VerdictChecks {
    pub(super) fn new(alert_after: Duration, is_runner: bool) -> Self {
        Self {
            alert_after,
            is_runner,
            delays: QueueDelays::default(),
            last_reading_ms: None,
        }
    }

    pub(super) fn run(
        &mut self,
        verdict: &FleetHealthVerdict,
        tracker: &mut AlertTracker,
        now: Monotonic,
        publisher: &AlertPublisher<'_>,
    ) {
        let Some(reading) = &verdict.reading else {
            return;
        };
        // A large store's reading serves several checks, but shows neither that a problem lasts nor
        // that it stays away.
        if self.last_reading_ms.replace(reading.counts.now_ms) == Some(reading.counts.now_ms) {
            return;
        }

        let alert_after = self.alert_after;
        let versions = VersionDifferenceCheck {
            differences: &verdict.differences,
            alert_after,
            publisher,
        };
        tracker.update(&versions, now, publisher);
        tracker.update(
            &PersistentProblemCheck { verdict, publisher },
            now,
            publisher,
        );

        let late = LateQueueCheck {
            verdict,
            reading,
            queues: self
                .delays
                .overdue_queues(&verdict.problems, alert_after, now),
            alert_after,
            publisher,
        };
        // If runners only seem lost because their heartbeats fail, the alert about the claims or the
        // store covers that.
        let mut causes = verdict.problems.iter().map(|problem| problem.cause);
        let may_seem_lost =
            self.is_runner || causes.any(|cause| cause == ProblemCause::FailingClaims);
        if late.has_runner() || !may_seem_lost {
            tracker.update(&late, now, publisher);
        }
    }
}
