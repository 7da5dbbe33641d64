//! Compares the two sides of a canary by each criterion on which a candidate can be worse.
//!
//! An abort needs strong evidence, and a doubt that makes a ramp wait needs little. Neither blames a candidate for jobs that the
//! stable version can't do.

use hourhand_store::records::minutes::FINE_BUCKETS;

use super::evidence::evidence;
use super::{Sides, Tally};

/// The evidence that is enough for a doubt.
const DOUBT: f64 = 3.0;
/// The stable version is broken if its completion rate is lower than the candidate's by this much.
const BROKEN: f64 = 0.1;
/// Fewer jobs of a kind can't show that the stable version is broken for it.
const BROKEN_JOBS_MIN: u64 = 3;

/// A criterion on which a candidate can be worse than the stable version.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Ground {
    /// Jobs that fail.
    Failed,
    /// Jobs whose first run snoozes.
    Snoozed,
    /// Jobs that take much longer than usual.
    Slow,
    /// Jobs that use much more memory than usual.
    Fat,
    /// Runs that still go on, were released, or were lost with their runner.
    Unfinished,
    /// Jobs that have snoozed, and not ended since.
    StillSnoozing,
    /// Jobs that fail, compared with their own retries on the stable version.
    FailedAlone,
}

impl Ground {
    const ALL: [Self; 6] = [
        Self::Failed,
        Self::Snoozed,
        Self::Slow,
        Self::Fat,
        Self::Unfinished,
        Self::StillSnoozing,
    ];

    /// The chance of a false abort over a whole ramp: 1 % in all. Failures get most of it, because small differences in them
    /// must show.
    fn false_aborts(self) -> f64 {
        match self {
            Self::Failed => 0.008,
            Self::Snoozed => 0.001,
            // The limit of what is usual follows the runs that it judges, so each possible limit gets a part.
            Self::Slow | Self::Fat => 0.0005 / FINE_BUCKETS as f64,
            // The test doesn't hold for jobs that may yet end, nor for retries, which are no random share.
            Self::Unfinished | Self::StillSnoozing | Self::FailedAlone => 0.0,
        }
    }

    /// How much higher the candidate's rate of bad runs may be without a doubt. The load of a
    /// machine changes some of these rates.
    fn margin(self) -> f64 {
        match self {
            Self::Failed | Self::Snoozed => 0.01,
            Self::Unfinished | Self::FailedAlone => 0.05,
            Self::Slow | Self::Fat | Self::StillSnoozing => 0.1,
        }
    }

    fn text(self) -> &'static str {
        match self {
            Self::Failed => "jobs failed",
            Self::Snoozed => "jobs snoozed",
            Self::Slow => "jobs took much longer than usual",
            Self::Fat => "jobs used much more memory than usual",
            Self::Unfinished => "runs are unfinished",
            Self::StillSnoozing => "snoozed jobs have not ended",
            Self::FailedAlone => "jobs failed than their retries",
        }
    }
}

/// How much worse a candidate looks on one criterion.
#[derive(Default)]
struct CandidateAssessment {
    /// The logarithm of the evidence that the candidate is worse.
    log_evidence: f64,
    /// The candidate's rate of bad runs minus that of the stable version.
    excess_rate: f64,
}

impl Sides {
    /// The bad runs and all runs of each side for one criterion, the stable version first.
    pub fn against(&self, criterion: Ground) -> [(u64, u64); 2] {
        let (bad, all) = match criterion {
            Ground::Failed => (self.both(|side| side.failed), self.both(|side| side.runs)),
            Ground::Snoozed => (self.both(|side| side.snoozed), self.both(Tally::jobs)),
            Ground::Slow => (self.slow(), self.both(Tally::samples)),
            Ground::Fat => (self.fat(), self.both(Tally::samples)),
            Ground::Unfinished => (self.both(Tally::unfinished), self.both(Tally::begun)),
            Ground::StillSnoozing => (
                self.both(Tally::still_snoozing),
                self.both(|side| side.snoozed),
            ),
            Ground::FailedAlone => {
                let Tally {
                    runs,
                    failed,
                    failed_again,
                    ..
                } = self.candidate;
                ([failed_again.min(failed), failed], [failed, runs])
            }
        };

        [(bad[0], all[0]), (bad[1], all[1])]
    }

    /// The first criterion with enough evidence for an abort, if the candidate gets this share of
    /// the jobs. The chance of a false abort is divided among `test_count` tests.
    pub(super) fn abort(&self, share: f64, test_count: usize) -> Option<Ground> {
        let completion_rate = |side: &Tally| part(side.completed(), side.jobs());
        let is_fix = completion_rate(&self.candidate) - completion_rate(&self.stable) >= BROKEN;
        let running = self.both(Tally::running);

        Ground::ALL.into_iter().find(|criterion| {
            let share = match criterion {
                Ground::Slow | Ground::Fat if is_fix => return false,
                // A job can't fail while it snoozes, so the stable version may have had less than its share of chances.
                Ground::Failed if self.stable.snoozed > 0 => share.max(self.share_of(*criterion)),
                _ => share,
            };
            let threshold = (test_count as f64 / criterion.false_aborts()).ln();
            self.weigh(*criterion, share, running).log_evidence >= threshold
        })
    }

    /// The first criterion on which the candidate looks worse. The two sides may have run at
    /// different times.
    pub(super) fn doubt(&self, test_count: usize) -> Option<Ground> {
        Ground::ALL
            .into_iter()
            .find(|criterion| self.has_doubt(*criterion, test_count))
    }

    pub(super) fn has_doubt(&self, criterion: Ground, test_count: usize) -> bool {
        let assessment = self.weigh(criterion, self.share_of(criterion), [0, 0]);
        let threshold = (DOUBT * test_count as f64).ln();

        assessment.log_evidence >= threshold && assessment.excess_rate > criterion.margin()
    }

    /// A criterion with its counts, for an event.
    pub(super) fn why(&self, criterion: Ground) -> String {
        format!("{}: {}", criterion.text(), self.numbers(criterion))
    }

    pub(super) fn numbers(&self, criterion: Ground) -> String {
        let [stable, candidate] = self
            .against(criterion)
            .map(|(bad, all)| format!("{bad} of {all}"));
        format!("{candidate} on the candidate, {stable} on the stable version")
    }

    /// Whether nothing is left to show about these jobs: there were none, the candidate completes most of them, or the stable
    /// version doesn't either. One job of the candidate is enough.
    pub(super) fn is_proven(&self) -> bool {
        let Self { stable, candidate } = self;
        if candidate.begun() == 0 {
            return stable.begun() == 0;
        }

        let works = |side: &Tally| side.completed() > side.failed;
        let is_stable_broken = stable.jobs() >= BROKEN_JOBS_MIN && !works(stable);
        let is_no_worse = candidate.completed() > 0 || stable.completed() == 0;

        works(candidate) || (is_stable_broken && is_no_worse)
    }

    /// Compares the sides on one criterion. `may_fail` counts the runs of each side that may yet
    /// fail.
    fn weigh(&self, criterion: Ground, share: f64, may_fail: [u64; 2]) -> CandidateAssessment {
        let [(stable_bad, stable_all), (candidate_bad, candidate_all)] = self.against(criterion);
        if candidate_bad == 0 {
            return CandidateAssessment::default();
        }

        // A fix completes jobs that the stable version fails or snoozes, and may need time for
        // them. So the stable version's surplus of graver outcomes counts as bad runs here too.
        let [stable_graver, candidate_graver] = match criterion {
            Ground::Failed | Ground::FailedAlone | Ground::StillSnoozing => [0, 0],
            Ground::Snoozed | Ground::Unfinished => self.both(|side| side.failed),
            Ground::Slow | Ground::Fat => self.both(|side| side.failed + side.snoozed),
        };
        let [stable_may_fail, candidate_may_fail] = may_fail;
        let expected_of_stable =
            (candidate_graver + candidate_may_fail) as f64 * (1.0 - share) / share;
        let surplus = (stable_graver + stable_may_fail).saturating_sub(expected_of_stable as u64);
        let stable_bad = stable_bad + surplus;

        CandidateAssessment {
            log_evidence: evidence(candidate_bad, stable_bad + candidate_bad, share),
            excess_rate: part(candidate_bad, candidate_all) - part(stable_bad, stable_all),
        }
    }

    /// The candidate's share of the runs that count for a criterion.
    fn share_of(&self, criterion: Ground) -> f64 {
        let [(_, stable), (_, candidate)] = self.against(criterion);
        part(candidate, stable + candidate)
    }

    fn both(&self, count: impl Fn(&Tally) -> u64) -> [u64; 2] {
        [count(&self.stable), count(&self.candidate)]
    }
}

fn part(count: u64, total: u64) -> f64 {
    count as f64 / total.max(1) as f64
}
