//! How many jobs were due at the same moment: the usual reason why jobs of a healthy runner start late.

use std::time::Duration;

use hourhand_core::clock::Monotonic;

/// A peak is kept for one to two periods, which is longer than a scrape interval.
const PERIOD: Duration = Duration::from_secs(60);

/// Counts jobs in a row that were due in the same millisecond, over all claims.
#[derive(Debug, Clone, Default)]
pub struct DueTogether {
    due_ms: u64,
    /// How many jobs in a row have had that due time.
    jobs: u64,
    since: Option<Monotonic>,
    most: u64,
    before: u64,
}

impl DueTogether {
    /// Counts claimed jobs by their due times, in the order of the claim.
    pub(super) fn claimed(&mut self, due_times_ms: impl Iterator<Item = u64>, now: Monotonic) {
        self.turn(now);

        for due_ms in due_times_ms {
            self.jobs = if due_ms == self.due_ms {
                self.jobs + 1
            } else {
                1
            };
            self.due_ms = due_ms;
            self.most = self.most.max(self.jobs);
        }
    }

    /// The highest number of the last one to two minutes.
    pub fn most(&mut self, now: Monotonic) -> u64 {
        self.turn(now);
        self.most.max(self.before)
    }

    /// Begins a new period if it is time.
    fn turn(&mut self, now: Monotonic) {
        let period_start = *self.since.get_or_insert(now);
        let elapsed = now.saturating_duration_since(period_start);

        if elapsed >= PERIOD {
            self.before = if elapsed < 2 * PERIOD { self.most } else { 0 };
            self.most = 0;
            self.since = Some(now);
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;

    use super::*;

    #[test]
    fn jobs_of_one_millisecond_count_over_several_claims_and_are_forgotten_after_two_minutes() {
        let mut gauge = DueTogether::default();
        let start = monotonic();
        let at = |seconds| start + Duration::from_secs(seconds);

        gauge.claimed([7, 7, 8, 8].into_iter(), start);
        gauge.claimed([8, 8, 9].into_iter(), start);
        assert_eq!(gauge.most(at(59)), 4);
        assert_eq!(gauge.most(at(60)), 4);

        gauge.claimed([10, 10].into_iter(), at(61));
        assert_eq!(gauge.most(at(119)), 4);
        assert_eq!(gauge.most(at(120)), 2);
        assert_eq!(gauge.most(at(300)), 0);
    }
}
