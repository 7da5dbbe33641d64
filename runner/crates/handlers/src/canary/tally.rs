//! Counts the runs of a canary's two sides: the stable version and the candidate.

use hourhand_store::KindMinuteCounts;
use serde::{Deserialize, Serialize};

/// The runs of one side. Only first attempts count: a failure of the candidate is retried on the stable version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CanaryAttemptTally {
    /// Runs that completed or failed.
    pub runs: u64,
    /// Those that failed.
    pub failed: u64,
    /// Those whose retry on the stable version failed too, in the same step.
    #[serde(default)]
    pub failed_again: u64,
    /// Jobs whose first run snoozed.
    #[serde(default)]
    pub snoozed: u64,
    /// Jobs that completed or failed after a snooze, which may have been in an earlier step.
    #[serde(default)]
    ended_after_snooze: u64,
    /// Runs that were released, or lost their lease.
    #[serde(default)]
    released: u64,
    /// Runs that don't count: later snoozes, conflicts and cancels.
    #[serde(default)]
    taken_back: u64,
    /// Runs that began, however they ended.
    #[serde(default)]
    begun: u64,
    /// The durations of the completed runs, by fine bucket. The last zeros are left out.
    #[serde(default)]
    duration: Vec<u64>,
    /// The peak memory of the completed runs, by fine bucket.
    #[serde(default)]
    memory: Vec<u64>,
}

/// The runs of both sides.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StableAndCandidateTallies {
    /// Those of the stable version.
    pub stable: CanaryAttemptTally,
    /// Those of the candidate.
    pub candidate: CanaryAttemptTally,
}

/// The name under which stores count the stable version's runs in the counting period `number`.
pub(super) fn stable_counter(number: u64) -> String {
    format!("s{number}")
}

/// The name under which stores count the candidate's runs in the counting period `number`.
pub(super) fn candidate_counter(number: u64) -> String {
    format!("c{number}")
}

impl StableAndCandidateTallies {
    /// Adds the minutes that belong to the counting period `number`.
    pub(super) fn add_minutes<'a>(
        &mut self,
        number: u64,
        minutes: impl Iterator<Item = &'a KindMinuteCounts>,
    ) {
        let stable = stable_counter(number);
        let candidate = candidate_counter(number);

        for counts in minutes {
            if counts.handler == stable {
                self.stable.add_minute(counts);
            } else if counts.handler == candidate {
                self.candidate.add_minute(counts);
            }
        }
    }

    pub(super) fn plus(mut self, more: &Self) -> Self {
        self.stable.merge(&more.stable);
        self.candidate.merge(&more.candidate);
        self
    }

    /// The stable version's and the candidate's runs that took longer than usual.
    pub(super) fn slow_runs(&self) -> [u64; 2] {
        count_outliers([&self.stable.duration, &self.candidate.duration])
    }

    /// The stable version's and the candidate's runs that used more memory than usual.
    pub(super) fn high_memory_runs(&self) -> [u64; 2] {
        count_outliers([&self.stable.memory, &self.candidate.memory])
    }
}

impl CanaryAttemptTally {
    pub(super) fn completed(&self) -> u64 {
        self.runs.saturating_sub(self.failed)
    }

    /// Jobs that completed, failed or snoozed. A job that ends after a snooze counts twice.
    pub(super) fn jobs(&self) -> u64 {
        self.runs + self.snoozed
    }

    /// The jobs without those that completed and weren't measured, because their id was counted before.
    pub(super) fn samples(&self) -> u64 {
        self.failed + self.snoozed + self.completed().min(self.duration.iter().sum())
    }

    /// Runs that began, without those that don't count.
    pub(super) fn begun(&self) -> u64 {
        self.begun.saturating_sub(self.taken_back).max(self.jobs())
    }

    pub(super) fn unfinished(&self) -> u64 {
        self.begun() - self.jobs()
    }

    /// The unfinished runs that may yet fail.
    pub(super) fn running(&self) -> u64 {
        self.unfinished().saturating_sub(self.released)
    }

    /// Jobs that have snoozed, and not ended since.
    pub(super) fn still_snoozing(&self) -> u64 {
        self.snoozed.saturating_sub(self.ended_after_snooze)
    }

    fn add_minute(&mut self, counts: &KindMinuteCounts) {
        // The stored order, as `KindMinuteCounts::of_canary` writes it.
        let [
            completed,
            failed,
            released,
            snoozed,
            taken_back,
            failed_again,
            ended_after_snooze,
        ] = counts.outcomes;
        let begun = counts.start_delay.iter().sum();
        let [duration, memory] = match counts.fine.as_deref() {
            Some([duration, memory]) => [
                without_trailing_zeros(duration),
                without_trailing_zeros(memory),
            ],
            None => Default::default(),
        };

        self.merge(&Self {
            runs: completed + failed,
            failed,
            failed_again,
            snoozed,
            ended_after_snooze,
            released,
            taken_back,
            begun,
            duration,
            memory,
        });
    }

    pub(super) fn merge(&mut self, more: &Self) {
        self.runs += more.runs;
        self.failed += more.failed;
        self.failed_again += more.failed_again;
        self.snoozed += more.snoozed;
        self.ended_after_snooze += more.ended_after_snooze;
        self.released += more.released;
        self.taken_back += more.taken_back;
        self.begun += more.begun;

        add_histogram(&mut self.duration, &more.duration);
        add_histogram(&mut self.memory, &more.memory);
    }
}

fn add_histogram(sums: &mut Vec<u64>, counts: &[u64]) {
    sums.resize(sums.len().max(counts.len()), 0);
    for (sum, count) in sums.iter_mut().zip(counts) {
        *sum += count;
    }
}

/// The runs of the stable version and of the candidate above the limit of what is usual: twice the stable version's 95th
/// percentile. The margin is needed because a version that seldom runs is slower anyway, with cold caches.
///
/// A batch on a busy machine has a long tail, which would hide any candidate. So four times the stable version's median is the
/// limit if that is lower, and most runs of the candidate exceed it.
fn count_outliers([stable, candidate]: [&[u64]; 2]) -> [u64; 2] {
    const BUCKETS_PER_DOUBLING: usize = 2;

    let (Some(median), Some(tail)) = (percentile_bucket(stable, 50), percentile_bucket(stable, 95))
    else {
        return [0, 0];
    };

    let twice_tail = tail + BUCKETS_PER_DOUBLING;
    let four_times_median = median + 2 * BUCKETS_PER_DOUBLING;
    let is_mostly_above =
        percentile_bucket(candidate, 50).is_some_and(|bucket| bucket > four_times_median);
    let limit = if is_mostly_above {
        four_times_median.min(twice_tail)
    } else {
        twice_tail
    };

    [stable, candidate].map(|side| side.iter().skip(limit + 1).sum())
}

/// The bucket of a percentile; `None` without any run.
fn percentile_bucket(counts: &[u64], percent: u64) -> Option<usize> {
    let mut remaining = (counts.iter().sum::<u64>() * percent).div_ceil(100);
    counts.iter().position(|count| {
        remaining = remaining.saturating_sub(*count);
        remaining == 0
    })
}

fn without_trailing_zeros(counts: &[u64]) -> Vec<u64> {
    let end = counts
        .iter()
        .rposition(|count| *count > 0)
        .map_or(0, |last| last + 1);
    counts[..end].to_vec()
}
