//! Compares the two sides of a canary by each criterion on which a candidate can be worse.
//!
//! An abort needs strong evidence, and a doubt that makes a ramp wait needs little. Neither blames a candidate for jobs that the
//! stable version can't do.

use hourhand_store::records::minutes::FINE_BUCKETS;

use super::evidence::log_evidence;
use super::{CanaryAttemptTally, StableAndCandidateTallies};

/// The evidence that is enough for a doubt.
const DOUBT_EVIDENCE_MIN: f64 = 3.0;
/// The stable version is broken if its completion rate is lower than the candidate's by this much.
const BROKEN_COMPLETION_GAP: f64 = 0.1;
/// Fewer jobs of a kind can't show that the stable version is broken for it.
const BROKEN_JOBS_MIN: u64 = 3;

/// A criterion on which a candidate can be worse than the stable version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CanaryCriterion {
    /// Jobs that fail.
    Failed,
    /// Jobs whose first run snoozes.
    Snoozed,
    /// Jobs that take much longer than usual.
    Slow,
    /// Jobs that use much more memory than usual.
    HighMemory,
    /// Runs that still go on, were released, or were lost with their runner.
    Unfinished,
    /// Jobs that have snoozed, and not ended since.
    StillSnoozing,
    /// Jobs that fail, compared with their own retries on the stable version.
    FailedVersusRetries,
}

impl CanaryCriterion {
    const ALL: [Self; 6] = [
        Self::Failed,
        Self::Snoozed,
        Self::Slow,
        Self::HighMemory,
        Self::Unfinished,
        Self::StillSnoozing,
    ];

    /// The chance of a false abort over a whole ramp: 1 % in all. Failures get most of it, because small differences in them
    /// must show.
    fn false_abort_rate(self) -> f64 {
        match self {
            Self::Failed => 0.008,
            Self::Snoozed => 0.001,
            // The limit of what is usual follows the runs that it judges, so each possible limit gets a part.
            Self::Slow | Self::HighMemory => 0.0005 / FINE_BUCKETS as f64,
            // The test doesn't hold for jobs that may yet end, nor for retries, which are no random share.
            Self::Unfinished | Self::StillSnoozing | Self::FailedVersusRetries => 0.0,
        }
    }

    /// How much higher the candidate's rate of bad runs may be without a doubt. The load of a
    /// machine changes some of these rates.
    fn margin(self) -> f64 {
        match self {
            Self::Failed | Self::Snoozed => 0.01,
            Self::Unfinished | Self::FailedVersusRetries => 0.05,
            Self::Slow | Self::HighMemory | Self::StillSnoozing => 0.1,
        }
    }

    fn description(self) -> &'static str {
        match self {
            Self::Failed => "jobs failed",
            Self::Snoozed => "jobs snoozed",
            Self::Slow => "jobs took much longer than usual",
            Self::HighMemory => "jobs used much more memory than usual",
            Self::Unfinished => "runs are unfinished",
            Self::StillSnoozing => "snoozed jobs have not ended",
            Self::FailedVersusRetries => "jobs failed than their retries",
        }
    }
}

/// How much worse a candidate looks on one criterion.
#[derive(Default)]
struct CanaryRegressionEvidence {
    /// The logarithm of the evidence that the candidate is worse.
    log_evidence: f64,
    /// The candidate's rate of bad runs minus that of the stable version.
    excess_rate: f64,
}

/// The runs of one side that count for a criterion, and the bad ones among them.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct BadAndTotalAttempts {
    pub bad: u64,
    pub total: u64,
}

impl StableAndCandidateTallies {
    /// The bad runs and all runs of each side for one criterion, the stable version first.
    pub fn bad_and_total_runs(&self, criterion: CanaryCriterion) -> [BadAndTotalAttempts; 2] {
        let (bad, all) = match criterion {
            CanaryCriterion::Failed => (
                self.per_side(|side| side.failed),
                self.per_side(|side| side.runs),
            ),
            CanaryCriterion::Snoozed => (
                self.per_side(|side| side.snoozed),
                self.per_side(CanaryAttemptTally::jobs),
            ),
            CanaryCriterion::Slow => (self.slow_runs(), self.per_side(CanaryAttemptTally::samples)),
            CanaryCriterion::HighMemory => (
                self.high_memory_runs(),
                self.per_side(CanaryAttemptTally::samples),
            ),
            CanaryCriterion::Unfinished => (
                self.per_side(CanaryAttemptTally::unfinished),
                self.per_side(CanaryAttemptTally::begun),
            ),
            CanaryCriterion::StillSnoozing => (
                self.per_side(CanaryAttemptTally::still_snoozing),
                self.per_side(|side| side.snoozed),
            ),
            CanaryCriterion::FailedVersusRetries => {
                let CanaryAttemptTally {
                    runs,
                    failed,
                    failed_again,
                    ..
                } = self.candidate;
                ([failed_again.min(failed), failed], [failed, runs])
            }
        };

        [0, 1].map(|side| BadAndTotalAttempts {
            bad: bad[side],
            total: all[side],
        })
    }

    /// The first criterion with enough evidence for an abort, if the candidate gets this share of
    /// the jobs. The chance of a false abort is divided among `test_count` tests.
    pub(super) fn abort_criterion(&self, share: f64, test_count: usize) -> Option<CanaryCriterion> {
        let completion_rate = |side: &CanaryAttemptTally| fraction(side.completed(), side.jobs());
        let is_fix = completion_rate(&self.candidate) - completion_rate(&self.stable)
            >= BROKEN_COMPLETION_GAP;
        let running = self.per_side(CanaryAttemptTally::running);

        CanaryCriterion::ALL.into_iter().find(|criterion| {
            let share = match criterion {
                CanaryCriterion::Slow | CanaryCriterion::HighMemory if is_fix => return false,
                // A job can't fail while it snoozes, so the stable version may have had less than its share of chances.
                CanaryCriterion::Failed if self.stable.snoozed > 0 => {
                    share.max(self.candidate_share(*criterion))
                }
                _ => share,
            };
            let threshold = (test_count as f64 / criterion.false_abort_rate()).ln();
            self.regression_evidence(*criterion, share, running)
                .log_evidence
                >= threshold
        })
    }

    /// The first criterion on which the candidate looks worse. The two sides may have run at
    /// different times.
    pub(super) fn doubt_criterion(&self, test_count: usize) -> Option<CanaryCriterion> {
        CanaryCriterion::ALL
            .into_iter()
            .find(|criterion| self.has_doubt(*criterion, test_count))
    }

    pub(super) fn has_doubt(&self, criterion: CanaryCriterion, test_count: usize) -> bool {
        let evidence = self.regression_evidence(criterion, self.candidate_share(criterion), [0, 0]);
        let threshold = (DOUBT_EVIDENCE_MIN * test_count as f64).ln();

        evidence.log_evidence >= threshold && evidence.excess_rate > criterion.margin()
    }

    /// A criterion with its counts, for an event.
    pub(super) fn describe(&self, criterion: CanaryCriterion) -> String {
        format!(
            "{}: {}",
            criterion.description(),
            self.describe_counts(criterion)
        )
    }

    pub(super) fn describe_counts(&self, criterion: CanaryCriterion) -> String {
        let [stable, candidate] = self
            .bad_and_total_runs(criterion)
            .map(|runs| format!("{} of {}", runs.bad, runs.total));
        format!("{candidate} on the candidate, {stable} on the stable version")
    }

    /// Whether nothing is left to show about these jobs: there were none, the candidate completes most of them, or the stable
    /// version doesn't either. One job of the candidate is enough.
    pub(super) fn is_proven(&self) -> bool {
        let Self { stable, candidate } = self;
        if candidate.begun() == 0 {
            return stable.begun() == 0;
        }

        let works = |side: &CanaryAttemptTally| side.completed() > side.failed;
        let is_stable_broken = stable.jobs() >= BROKEN_JOBS_MIN && !works(stable);
        let is_no_worse = candidate.completed() > 0 || stable.completed() == 0;

        works(candidate) || (is_stable_broken && is_no_worse)
    }

    /// Compares the sides on one criterion. `may_fail` counts the runs of each side that may yet
    /// fail.
    fn regression_evidence(
        &self,
        criterion: CanaryCriterion,
        share: f64,
        may_fail: [u64; 2],
    ) -> CanaryRegressionEvidence {
        let runs = self.bad_and_total_runs(criterion);
        let [stable_bad, candidate_bad] = runs.map(|side| side.bad);
        let [stable_all, candidate_all] = runs.map(|side| side.total);
        if candidate_bad == 0 {
            return CanaryRegressionEvidence::default();
        }

        // A fix completes jobs that the stable version fails or snoozes, and may need time for
        // them. So the stable version's surplus of graver outcomes counts as bad runs here too.
        let [stable_graver, candidate_graver] = match criterion {
            CanaryCriterion::Failed
            | CanaryCriterion::FailedVersusRetries
            | CanaryCriterion::StillSnoozing => [0, 0],
            CanaryCriterion::Snoozed | CanaryCriterion::Unfinished => {
                self.per_side(|side| side.failed)
            }
            CanaryCriterion::Slow | CanaryCriterion::HighMemory => {
                self.per_side(|side| side.failed + side.snoozed)
            }
        };
        let [stable_may_fail, candidate_may_fail] = may_fail;
        let expected_of_stable =
            (candidate_graver + candidate_may_fail) as f64 * (1.0 - share) / share;
        let surplus = (stable_graver + stable_may_fail).saturating_sub(expected_of_stable as u64);
        let stable_bad = stable_bad + surplus;

        CanaryRegressionEvidence {
            log_evidence: log_evidence(candidate_bad, stable_bad + candidate_bad, share),
            excess_rate: fraction(candidate_bad, candidate_all) - fraction(stable_bad, stable_all),
        }
    }

    /// The candidate's share of the runs that count for a criterion.
    fn candidate_share(&self, criterion: CanaryCriterion) -> f64 {
        let [stable, candidate] = self.bad_and_total_runs(criterion).map(|runs| runs.total);
        fraction(candidate, stable + candidate)
    }

    fn per_side(&self, count: impl Fn(&CanaryAttemptTally) -> u64) -> [u64; 2] {
        [count(&self.stable), count(&self.candidate)]
    }
}

fn fraction(count: u64, total: u64) -> f64 {
    count as f64 / total.max(1) as f64
}
