//! How many jobs were due at the same moment: the usual reason why jobs of a healthy runner start late.

use std::time::Duration;

use hourhand_core::clock::Monotonic;

/// A peak is kept for one to two periods, which is longer than a scrape interval.
const PERIOD: Duration = Duration::from_secs(60);

/// Counts jobs in a row that were due in the same millisecond, over all claims.
#[derive(Debug, Clone, Default)]
pub struct SimultaneousDueJobsGauge {
    last_due_ms: u64,
    /// How many jobs in a row have had that due time.
    streak: u64,
    period_start: Option<Monotonic>,
    current_peak: u64,
    previous_peak: u64,
}

impl SimultaneousDueJobsGauge {
    /// Counts claimed jobs by their due times, in the order of the claim.
    pub(super) fn record_claimed(
        &mut self,
        due_times_ms: impl Iterator<Item = u64>,
        now: Monotonic,
    ) {
        self.rotate_period(now);

        for due_ms in due_times_ms {
            self.streak = if due_ms == self.last_due_ms {
                self.streak + 1
            } else {
                1
            };
            self.last_due_ms = due_ms;
            self.current_peak = self.current_peak.max(self.streak);
        }
    }

    /// The highest number of the last one to two minutes.
    pub fn peak(&mut self, now: Monotonic) -> u64 {
        self.rotate_period(now);
        self.current_peak.max(self.previous_peak)
    }

    /// Begins a new period if it is time.
    fn rotate_period(&mut self, now: Monotonic) {
        let period_start = *self.period_start.get_or_insert(now);
        let elapsed = now.saturating_duration_since(period_start);

        if elapsed >= PERIOD {
            self.previous_peak = if elapsed < 2 * PERIOD {
                self.current_peak
            } else {
                0
            };
            self.current_peak = 0;
            self.period_start = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;

    use super::*;

    #[test]
    fn jobs_of_one_millisecond_count_over_several_claims_and_are_forgotten_after_two_minutes() {
        let mut gauge = SimultaneousDueJobsGauge::default();
        let start = monotonic();
        let at = |seconds| start + Duration::from_secs(seconds);

        gauge.record_claimed([7, 7, 8, 8].into_iter(), start);
        gauge.record_claimed([8, 8, 9].into_iter(), start);
        assert_eq!(gauge.peak(at(59)), 4);
        assert_eq!(gauge.peak(at(60)), 4);

        gauge.record_claimed([10, 10].into_iter(), at(61));
        assert_eq!(gauge.peak(at(119)), 4);
        assert_eq!(gauge.peak(at(120)), 2);
        assert_eq!(gauge.peak(at(300)), 0);
    }
}
