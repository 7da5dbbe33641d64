//! Queues with jobs that have been due for too long.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_store::{Counts, QueueCounts};

use super::cause::Ended;

/// The late queues at the last looks.
///
/// A queue that catches up, as after a restart, is no reason for an alert, however late its jobs are. So a queue is found
/// only if its oldest job is no less late than a while ago. It counts as late until its oldest job is half as late as an
/// alert takes, so that alerts don't flap.
pub(super) struct LateQueues {
    after: Duration,
    queues: BTreeMap<Name, Late>,
}

/// A queue at an earlier look.
struct Late {
    at: Monotonic,
    late: Duration,
    completed_total: u64,
    failed_total: u64,
}

/// A queue that deserves an alert.
pub(super) struct Found<'a> {
    pub(super) queue: &'a QueueCounts,
    /// How long its oldest job has been due.
    pub(super) late: Duration,
    /// What became of its jobs since the look before.
    pub(super) ended: Ended,
}

impl LateQueues {
    pub(super) fn new(after: Duration) -> Self {
        Self { after, queues: BTreeMap::new() }
    }

    pub(super) fn has(&self, queue: &Name) -> bool {
        self.queues.contains_key(queue)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Takes in new counts.
    pub(super) fn look<'a>(&mut self, counts: &'a Counts, now: Monotonic) -> Vec<Found<'a>> {
        let mut before = std::mem::take(&mut self.queues);
        let mut found = Vec::new();
        for queue in &counts.queues {
            let late_ms = queue.oldest_due_ms.map_or(0, |due_ms| counts.now_ms.saturating_sub(due_ms));
            let late = Duration::from_millis(late_ms);
            if late < self.after / 2 {
                continue;
            }
            let &QueueCounts { completed_total, failed_total, .. } = queue;
            let mut next = Late { at: now, late, completed_total, failed_total };
            if let Some(before) = before.remove(&queue.queue) {
                let since = now.saturating_duration_since(before.at);
                if since < self.after / 4 {
                    next = before;
                } else if late >= self.after && late >= before.late {
                    let completed = completed_total.saturating_sub(before.completed_total);
                    let failed = failed_total.saturating_sub(before.failed_total);
                    found.push(Found { queue, late, ended: Ended { since, completed, failed } });
                }
            }
            self.queues.insert(queue.queue.clone(), next);
        }
        found
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::json::stats_out::tests::{NOW, counts};
    use hourhand_core::clock::monotonic;

    /// How late the queue is at each look, ten seconds apart, and whether it is found.
    fn found(late_s: &[u64]) -> Vec<bool> {
        let (mut queues, start) = (LateQueues::new(Duration::from_secs(30)), monotonic());
        let look = |(n, late_s): (u64, &u64)| {
            let mut counts = counts();
            counts.queues[0].oldest_due_ms = Some(NOW - late_s * 1_000);
            !queues.look(&counts, start + Duration::from_secs(10 * n)).is_empty()
        };
        (0..).zip(late_s).map(look).collect()
    }

    #[test]
    fn a_queue_is_found_once_its_oldest_job_is_late_and_does_not_catch_up() {
        assert_eq!(found(&[5, 15, 25, 35, 45]), [false, false, false, true, true]);
        assert_eq!(found(&[600, 610]), [false, true], "it was late before anybody watched");
        assert_eq!(found(&[600, 400, 200, 31, 0]), [false; 5], "it catches up");
        assert_eq!(found(&[40, 40, 10, 40, 39, 41]), [false, true, false, false, false, true]);
    }

    #[test]
    fn a_queue_is_late_until_its_oldest_job_is_half_as_late() {
        let mut queues = LateQueues::new(Duration::from_secs(30));
        let mut counts = counts();
        let name = counts.queues[0].queue.clone();
        for (late_ms, is_late) in [(14_999, false), (15_000, true), (14_999, false)] {
            counts.queues[0].oldest_due_ms = Some(NOW - late_ms);
            queues.look(&counts, monotonic());
            assert_eq!((queues.has(&name), queues.is_empty()), (is_late, !is_late), "{late_ms}");
        }
    }
}
