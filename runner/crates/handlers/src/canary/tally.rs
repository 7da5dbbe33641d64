//! Counts the runs of a canary's two sides: the stable version and the candidate.

use hourhand_store::KindMinute;
use hourhand_store::records::minutes::{FINE_BUCKETS, fine_buckets};
use serde::{Deserialize, Serialize};

/// The runs of one side. Only first attempts count: a failure of the candidate is retried on the stable version.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tally {
    /// Runs that completed or failed.
    pub runs: u64,
    /// Those that failed.
    pub failed: u64,
    /// Their durations, by fine bucket. The last zeros are left out.
    #[serde(default)]
    duration: Vec<u64>,
    /// The most memory that they used, by fine bucket.
    #[serde(default)]
    memory: Vec<u64>,
}

/// The runs of both sides.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sides {
    /// Those of the stable version.
    pub stable: Tally,
    /// Those of the candidate.
    pub candidate: Tally,
}

/// The baseline: the highest fine buckets of duration and of memory that still count as usual.
pub(super) type Usual = [usize; 2];

/// The name under which stores count a side; `number` identifies the counting period.
pub(super) fn name(number: u64, by_candidate: bool) -> String {
    format!("{}{number}", if by_candidate { 'c' } else { 's' })
}

impl Sides {
    /// Sums the minutes of this kind that belong to the counting period `number`.
    pub(super) fn of<'a>(kind: &str, number: u64, minutes: impl Iterator<Item = &'a KindMinute>) -> Self {
        let (stable, candidate) = (name(number, false), name(number, true));
        let mut sides = Self::default();
        for counts in minutes.filter(|counts| counts.kind == kind) {
            if counts.handler == stable {
                sides.stable.add(counts);
            } else if counts.handler == candidate {
                sides.candidate.add(counts);
            }
        }
        sides
    }

    /// The numbers of runs and failures alone.
    pub(super) fn outcomes(&self) -> Self {
        let of = |side: &Tally| Tally { runs: side.runs, failed: side.failed, ..Tally::default() };
        Self { stable: of(&self.stable), candidate: of(&self.candidate) }
    }

    pub(super) fn plus(mut self, more: &Self) -> Self {
        self.stable.join(&more.stable);
        self.candidate.join(&more.candidate);
        self
    }
}

impl Tally {
    /// Counts a run, for simulations.
    pub fn run(&mut self, failed: bool, duration_us: u64, memory_bytes: u64) {
        self.runs += 1;
        self.failed += u64::from(failed);
        let [duration, memory] = fine_buckets(duration_us, memory_bytes);
        for (counts, bucket) in [(&mut self.duration, duration), (&mut self.memory, memory)] {
            counts.resize(counts.len().max(bucket + 1), 0);
            counts[bucket] += 1;
        }
    }

    fn add(&mut self, counts: &KindMinute) {
        let [completed, failed, ..] = counts.outcomes;
        let [duration, memory] =
            counts.fine.as_deref().map_or_else(Default::default, |fine| fine.map(|it| trimmed(&it)));
        self.join(&Self { runs: completed + failed, failed, duration, memory });
    }

    fn join(&mut self, more: &Self) {
        self.runs += more.runs;
        self.failed += more.failed;
        for (sum, more) in [(&mut self.duration, &more.duration), (&mut self.memory, &more.memory)] {
            sum.resize(sum.len().max(more.len()), 0);
            sum.iter_mut().zip(more).for_each(|(sum, more)| *sum += more);
        }
    }

    /// Runs that took longer, and that used more memory, than is usual.
    pub(super) fn beyond(&self, usual: Usual) -> [u64; 2] {
        let beyond = |counts: &Vec<u64>, usual: usize| counts.iter().skip(usual + 1).sum();
        [beyond(&self.duration, usual[0]), beyond(&self.memory, usual[1])]
    }

    /// The baseline from these runs: up to twice their 95th percentile. The margin is needed because a version that seldom runs
    /// is slower anyway, with cold caches.
    pub(super) fn usual(&self) -> Usual {
        const TWICE: usize = 2;
        let place = |counts: &Vec<u64>| {
            let mut left = self.runs * 95 / 100;
            let end = counts.iter().position(|count| {
                let is_end = *count >= left;
                left = left.saturating_sub(*count);
                is_end
            });
            (end.unwrap_or(0) + TWICE).min(FINE_BUCKETS)
        };
        [place(&self.duration), place(&self.memory)]
    }
}

fn trimmed(counts: &[u64]) -> Vec<u64> {
    let end = counts.iter().rposition(|count| *count > 0).map_or(0, |last| last + 1);
    counts[..end].to_vec()
}
