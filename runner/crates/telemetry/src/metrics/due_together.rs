//! How many jobs were due at the same moment: the usual reason why jobs of a healthy runner start late.

use std::time::Duration;

use hourhand_core::clock::Monotonic;

/// The highest number is kept for one to two of these: longer than the pause between two readings of the page.
const PERIOD: Duration = Duration::from_secs(60);

/// Counts jobs in a row that were due in the same millisecond, over all claims.
#[derive(Debug, Clone, Default)]
pub struct DueTogether {
    due_ms: u64,
    jobs: u64,
    /// When the current period began, its highest number, and that of the one before.
    since: Option<Monotonic>,
    most: u64,
    before: u64,
}

impl DueTogether {
    /// Jobs with these due times were claimed, in this order.
    pub(super) fn claimed(&mut self, due_ms: impl Iterator<Item = u64>, now: Monotonic) {
        self.turn(now);
        for due_ms in due_ms {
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
        let since = *self.since.get_or_insert(now);
        let passed = now.saturating_duration_since(since);
        if passed >= PERIOD {
            self.before = if passed < 2 * PERIOD { self.most } else { 0 };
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
        let (mut together, start) = (DueTogether::default(), monotonic());
        let at = |seconds| start + Duration::from_secs(seconds);
        together.claimed([7, 7, 8, 8].into_iter(), start);
        together.claimed([8, 8, 9].into_iter(), start);
        assert_eq!(together.most(at(59)), 4);
        assert_eq!(together.most(at(60)), 4);
        together.claimed([10, 10].into_iter(), at(61));
        assert_eq!(together.most(at(119)), 4);
        assert_eq!(together.most(at(120)), 2);
        assert_eq!(together.most(at(300)), 0);
    }
}
