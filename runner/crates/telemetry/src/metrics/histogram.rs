//! A histogram of durations.

use std::time::Duration;

use hourhand_store::records::minutes::{BUCKETS, LIMITS_US, bucket_of};

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct DurationHistogram {
    /// The count of each bucket, not cumulative. A bucket includes its upper limit. The last one has
    /// no limit.
    counts: [u64; BUCKETS],
    sum_us: u64,
}

impl DurationHistogram {
    pub fn observe(&mut self, duration: Duration) {
        self.observe_us(duration.as_micros() as u64);
    }

    pub(super) fn observe_us(&mut self, us: u64) {
        self.counts[bucket_of(us)] += 1;
        self.sum_us = self.sum_us.saturating_add(us);
    }

    /// How many durations there were.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all durations, in seconds.
    pub fn sum_seconds(&self) -> f64 {
        us_to_seconds(self.sum_us)
    }

    /// Each bucket's upper limit in seconds, with its count, which is not cumulative.
    pub fn buckets(&self) -> Vec<(f64, u64)> {
        let limits = LIMITS_US
            .into_iter()
            .map(us_to_seconds)
            .chain([f64::INFINITY]);
        limits.zip(self.counts).collect()
    }
}

fn us_to_seconds(us: u64) -> f64 {
    us as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_counts_at_the_first_limit_that_it_does_not_exceed() {
        let mut histogram = DurationHistogram::default();
        for us in [0, 1_000, 1_001, 1_800_000_000, 1_800_000_001] {
            histogram.observe_us(us);
        }

        let counted: Vec<(f64, u64)> = histogram
            .buckets()
            .into_iter()
            .filter(|(_, count)| *count > 0)
            .collect();
        assert_eq!(
            counted,
            [(0.001, 2), (0.0025, 1), (1_800.0, 1), (f64::INFINITY, 1)]
        );
        assert_eq!(
            (histogram.count(), histogram.sum_seconds()),
            (5, 3_600.002_002)
        );
    }
}
