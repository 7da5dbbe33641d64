//! Decides when to log dead letters that retention limits dropped. The store keeps running totals, and this runner logs the increase.

use std::collections::HashMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_store::PruneProgress;

/// Minimum time between log lines.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

/// The store's totals, and what is still to be logged.
#[derive(Default)]
pub(super) struct DroppedDeadLetterTracker {
    totals: HashMap<Name, u64>,
    /// The totals of all queues have been seen, so a new queue's total began at 0.
    has_seen_all_queues: bool,
    unlogged: HashMap<Name, u64>,
    logged_at: Option<Monotonic>,
}

/// A line that may be logged now.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct DroppedDeadLettersLogLine {
    /// Dead letters dropped since the last line.
    pub(super) dropped: u64,
    /// The queue of which the most were dropped.
    pub(super) queue: Name,
    /// How many queues lost dead letters.
    pub(super) queues: usize,
    /// Dead letters ever dropped from `queue`.
    pub(super) total: u64,
}

impl DroppedDeadLetterTracker {
    /// Records the totals of a prune, and returns the line to log now, if any.
    pub(super) fn record_totals(
        &mut self,
        pruned: &PruneProgress,
        now: Monotonic,
    ) -> Option<DroppedDeadLettersLogLine> {
        for (queue, total) in &pruned.dead_dropped {
            let before = match self.totals.insert(queue.clone(), *total) {
                Some(before) => before,
                None if self.has_seen_all_queues => 0,
                None => *total,
            };
            if *total > before {
                *self.unlogged.entry(queue.clone()).or_default() += total - before;
            }
        }
        self.has_seen_all_queues |= pruned.round;

        let is_throttled = self
            .logged_at
            .is_some_and(|logged_at| now.duration_since(logged_at) < LOG_INTERVAL);
        if is_throttled {
            return None;
        }

        let (queue, _) = self
            .unlogged
            .iter()
            .max_by_key(|(queue, dropped)| (**dropped, *queue))?;
        let line = DroppedDeadLettersLogLine {
            dropped: self.unlogged.values().sum(),
            queue: queue.clone(),
            queues: self.unlogged.len(),
            total: self.totals.get(queue).copied().unwrap_or(0),
        };

        self.unlogged.clear();
        self.logged_at = Some(now);
        Some(line)
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;

    use super::*;

    fn pruned(totals: &[(&str, u64)], round: bool) -> PruneProgress {
        let dead_dropped = totals
            .iter()
            .map(|(queue, n)| (queue.parse().expect("a name"), *n))
            .collect();
        PruneProgress {
            dead_dropped,
            round,
            ..PruneProgress::default()
        }
    }

    #[test]
    fn newly_dropped_dead_letters_are_logged_once_a_minute() {
        let mut dropped = DroppedDeadLetterTracker::default();
        let start = monotonic();
        let at = |seconds| start + Duration::from_secs(seconds);

        assert_eq!(
            dropped.record_totals(&pruned(&[("a", 7)], false), at(0)),
            None,
            "what was before"
        );
        assert_eq!(
            dropped.record_totals(&pruned(&[("a", 7), ("b", 3)], true), at(1)),
            None,
            "b is as old as a"
        );

        let line = dropped
            .record_totals(&pruned(&[("a", 9), ("b", 3), ("c", 5)], true), at(2))
            .expect("a line");
        assert_eq!(
            (line.dropped, line.queue.as_str(), line.queues, line.total),
            (7, "c", 2, 5)
        );

        assert_eq!(
            dropped.record_totals(&pruned(&[("a", 10)], true), at(30)),
            None,
            "not yet"
        );
        assert_eq!(
            dropped.record_totals(&pruned(&[("a", 11)], true), at(50)),
            None
        );
        let line = dropped
            .record_totals(&pruned(&[("a", 11)], true), at(62))
            .expect("a line");
        assert_eq!(
            (line.dropped, line.queue.as_str(), line.queues, line.total),
            (2, "a", 1, 11)
        );
        assert_eq!(
            dropped.record_totals(&pruned(&[("a", 11)], true), at(200)),
            None,
            "nothing new"
        );
    }

    #[test]
    fn totals_of_a_store_that_went_back_in_time_are_taken_as_they_are() {
        let mut dropped = DroppedDeadLetterTracker::default();
        let start = monotonic();

        assert_eq!(
            dropped.record_totals(&pruned(&[("a", 7)], true), start),
            None
        );
        assert_eq!(
            dropped.record_totals(&pruned(&[("a", 2)], true), start),
            None
        );
        assert_eq!(
            dropped
                .record_totals(&pruned(&[("a", 3)], true), start)
                .map(|line| line.dropped),
            Some(1)
        );
    }
}
