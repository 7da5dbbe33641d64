//! Compares the two sides of a canary on each ground that can speak against a candidate.
//!
//! An abort needs strong evidence, and a doubt that makes a ramp wait needs little. Neither blames a candidate for jobs that the
//! stable version can't do.

use hourhand_store::records::minutes::FINE_BUCKETS;

use super::evidence::evidence;
use super::{Sides, Tally};

/// The evidence that is enough for a doubt.
const DOUBT: f64 = 3.0;
/// The stable version is broken if the part of its jobs that it completes is lower than the candidate's by this much.
const BROKEN: f64 = 0.1;
/// Fewer jobs of a kind can't show that the stable version is broken for it.
const BROKEN_JOBS_MIN: u64 = 3;

/// What can speak against a candidate.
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

    /// How much larger the candidate's part of bad runs may be without a doubt. The load of a machine changes some of them.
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

impl Sides {
    /// The bad runs and all runs of each side for one ground, the stable version first.
    pub fn against(&self, ground: Ground) -> [(u64, u64); 2] {
        let (bad, all) = match ground {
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

    /// The first ground with enough evidence for an abort, if the candidate gets this share of the jobs. The chance of a false
    /// abort is divided among so many `tests`.
    pub(super) fn abort(&self, share: f64, tests: usize) -> Option<Ground> {
        let [stable, candidate] =
            [&self.stable, &self.candidate].map(|it| part(it.completed(), it.jobs()));
        let is_fix = candidate - stable >= BROKEN;
        let running = self.both(Tally::running);
        Ground::ALL.into_iter().find(|ground| {
            let share = match ground {
                Ground::Slow | Ground::Fat if is_fix => return false,
                // A job can't fail while it snoozes, so the stable version may have had less than its share of chances.
                Ground::Failed if self.stable.snoozed > 0 => share.max(self.share_of(*ground)),
                _ => share,
            };
            let enough = (tests as f64 / ground.false_aborts()).ln();
            self.weigh(*ground, share, running).0 >= enough
        })
    }

    /// The first ground on which the candidate looks worse. The two sides may have run at different times.
    pub(super) fn doubt(&self, tests: usize) -> Option<Ground> {
        Ground::ALL
            .into_iter()
            .find(|ground| self.has_doubt(*ground, tests))
    }

    pub(super) fn has_doubt(&self, ground: Ground, tests: usize) -> bool {
        let (evidence, excess) = self.weigh(ground, self.share_of(ground), [0, 0]);
        evidence >= (DOUBT * tests as f64).ln() && excess > ground.margin()
    }

    /// A ground with its numbers, for an event.
    pub(super) fn why(&self, ground: Ground) -> String {
        format!("{}: {}", ground.text(), self.numbers(ground))
    }

    pub(super) fn numbers(&self, ground: Ground) -> String {
        let [stable, candidate] = self
            .against(ground)
            .map(|(some, all)| format!("{some} of {all}"));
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
        let is_broken = stable.jobs() >= BROKEN_JOBS_MIN && !works(stable);
        works(candidate) || is_broken && (candidate.completed() > 0 || stable.completed() == 0)
    }

    /// The logarithm of the evidence that the candidate is worse, and by how much its part of bad runs is larger. So many
    /// runs of each side `may_fail` yet.
    fn weigh(&self, ground: Ground, share: f64, may_fail: [u64; 2]) -> (f64, f64) {
        let [(stable, stable_all), (candidate, candidate_all)] = self.against(ground);
        if candidate == 0 {
            return (0.0, 0.0);
        }
        // A fix does jobs that the stable version fails or snoozes, and may need time for them. So what the stable version has
        // more of on a graver ground counts against it here too.
        let graver = match ground {
            Ground::Failed | Ground::FailedAlone | Ground::StillSnoozing => [0, 0],
            Ground::Snoozed | Ground::Unfinished => self.both(|side| side.failed),
            Ground::Slow | Ground::Fat => self.both(|side| side.failed + side.snoozed),
        };
        let graver = [graver[0] + may_fail[0], graver[1] + may_fail[1]];
        let stable =
            stable + graver[0].saturating_sub((graver[1] as f64 * (1.0 - share) / share) as u64);
        let excess = part(candidate, candidate_all) - part(stable, stable_all);
        (evidence(candidate, stable + candidate, share), excess)
    }

    /// The candidate's share of the runs that count for a ground.
    fn share_of(&self, ground: Ground) -> f64 {
        let [(_, stable), (_, candidate)] = self.against(ground);
        part(candidate, stable + candidate)
    }

    fn both(&self, count: impl Fn(&Tally) -> u64) -> [u64; 2] {
        [count(&self.stable), count(&self.candidate)]
    }
}

fn part(some: u64, all: u64) -> f64 {
    some as f64 / all.max(1) as f64
}
