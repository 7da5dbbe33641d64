//! Queues with jobs that have been due for too long.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;

use crate::verdict::{FleetProblem, FleetProblemCategory};

/// Finds the late queues that don't catch up.
///
/// A queue that catches up, as after a restart, needs no alert, however late its jobs are. So a
/// queue is found only if its oldest job is no less late than a while ago. It counts as late until
/// that delay is below half of `alert_after`, so that alerts don't flap. Jobs that have waited for a
/// limit are late only since they were last seen doing so.
pub(super) struct LateQueueDetector {
    alert_after: Duration,
    queues: BTreeMap<Name, QueueDelaySample>,
    /// By queue and kind, the last check at which the backlog waited for a limit.
    last_limited: BTreeMap<(Name, Name), Monotonic>,
}

/// The delay of a queue's oldest job at an earlier check.
struct QueueDelaySample {
    at: Monotonic,
    delay: Duration,
}

/// A queue that deserves an alert.
pub(super) struct OverdueQueue<'a> {
    pub(super) queue: &'a Name,
    pub(super) overdue_jobs: u64,
    /// How long its oldest job has been due.
    pub(super) delay: Duration,
    /// The problem whose cause the alert names.
    pub(super) problem: &'a FleetProblem,
}

/// Whether its jobs keep to a limit over all runners.
pub(super) fn waits_for_fleet_limit(problem: &FleetProblem) -> bool {
    problem.state == FleetProblemCategory::Waiting
        && matches!(problem.cause, ProblemCause::Rate | ProblemCause::FleetLimit)
}

fn affected_lanes(problem: &FleetProblem) -> impl Iterator<Item = (Name, Name)> {
    problem
        .kinds
        .iter()
        .filter_map(|kind| Some((problem.queue.clone()?, kind.clone())))
}

impl LateQueueDetector {
    pub(super) fn new(alert_after: Duration) -> Self {
        Self {
            alert_after,
            queues: BTreeMap::new(),
            last_limited: BTreeMap::new(),
        }
    }

    pub(super) fn is_late(&self, queue: &Name) -> bool {
        self.queues.contains_key(queue)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Records the delays in a new verdict, and returns the queues that deserve an alert.
    pub(super) fn find_stuck_queues<'a>(
        &mut self,
        problems: &'a [FleetProblem],
        now: Monotonic,
    ) -> Vec<OverdueQueue<'a>> {
        self.update_limited_lanes(problems, now);

        let mut previous_samples = std::mem::take(&mut self.queues);
        let mut stuck = Vec::new();
        for (name, queue) in self.group_by_queue(problems, now) {
            if queue.delay < self.alert_after / 2 {
                continue;
            }

            let mut sample = QueueDelaySample {
                at: now,
                delay: queue.delay,
            };
            if let Some(previous) = previous_samples.remove(name) {
                let is_too_soon_to_compare =
                    now.saturating_duration_since(previous.at) < self.alert_after / 4;
                if is_too_soon_to_compare {
                    sample = previous;
                } else if queue.delay >= self.alert_after && queue.delay >= previous.delay {
                    stuck.push(queue);
                }
            }
            self.queues.insert(name.clone(), sample);
        }
        stuck
    }

    /// Records the lanes that wait for a limit now. Earlier entries stay while their lanes are overdue.
    fn update_limited_lanes(&mut self, problems: &[FleetProblem], now: Monotonic) {
        let previous = std::mem::take(&mut self.last_limited);

        let overdue = problems.iter().filter(|problem| problem.is_overdue());
        for lane in overdue.flat_map(affected_lanes) {
            if let Some(&at) = previous.get(&lane) {
                self.last_limited.insert(lane, at);
            }
        }

        let limited = problems
            .iter()
            .filter(|problem| waits_for_fleet_limit(problem));
        for lane in limited.flat_map(affected_lanes) {
            self.last_limited.insert(lane, now);
        }
    }

    /// The age of a problem, but at most the time since its lanes last waited for a limit.
    fn delay_since_limited(&self, problem: &FleetProblem, now: Monotonic) -> Option<Duration> {
        let age = problem.age?;
        let time_since_limited = |lane| match self.last_limited.get(&lane) {
            Some(&at) => now.saturating_duration_since(at),
            None => Duration::MAX,
        };

        let longest = affected_lanes(problem).map(time_since_limited).max();
        Some(age.min(longest.unwrap_or(Duration::MAX)))
    }

    /// Sums the overdue jobs of each queue, and picks the problem that its alert names.
    fn group_by_queue<'a>(
        &self,
        problems: &'a [FleetProblem],
        now: Monotonic,
    ) -> BTreeMap<&'a Name, OverdueQueue<'a>> {
        // A job without a handler stays late whatever becomes of the others, so it hides no cause but a pause.
        let rank = |problem: &FleetProblem| {
            let delay = self.delay_since_limited(problem, now);
            (
                delay >= Some(self.alert_after),
                problem.is_urgent(),
                problem.cause != ProblemCause::NoHandler,
                delay,
            )
        };

        let mut queues: BTreeMap<&Name, OverdueQueue<'a>> = BTreeMap::new();
        for problem in problems.iter().filter(|problem| problem.is_overdue()) {
            let (Some(queue), Some(delay)) =
                (&problem.queue, self.delay_since_limited(problem, now))
            else {
                continue;
            };

            let sum = queues.entry(queue).or_insert(OverdueQueue {
                queue,
                overdue_jobs: 0,
                delay,
                problem,
            });
            sum.overdue_jobs += problem.size;
            sum.delay = sum.delay.max(delay);
            if rank(problem) > rank(sum.problem) {
                sum.problem = problem;
            }
        }
        queues
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;
    use hourhand_fleet::samples::name;

    use super::*;
    use crate::snapshot_builder::problems_of_late_job;

    /// Takes the queue's delay at checks ten seconds apart. Returns whether each check finds it.
    fn found(late_s: &[u64]) -> Vec<bool> {
        let mut detector = LateQueueDetector::new(Duration::from_secs(30));
        let start = monotonic();
        let is_found = |(n, late_s): (u64, &u64)| {
            !detector
                .find_stuck_queues(
                    &problems_of_late_job(late_s * 1_000),
                    start + Duration::from_secs(10 * n),
                )
                .is_empty()
        };
        (0..).zip(late_s).map(is_found).collect()
    }

    #[test]
    fn a_queue_is_found_once_its_oldest_job_is_late_and_does_not_catch_up() {
        assert_eq!(
            found(&[5, 15, 25, 35, 45]),
            [false, false, false, true, true]
        );
        assert_eq!(
            found(&[600, 610]),
            [false, true],
            "it was late before anybody watched"
        );
        assert_eq!(found(&[600, 400, 200, 31, 0]), [false; 5], "it catches up");
        assert_eq!(
            found(&[40, 40, 10, 40, 39, 41]),
            [false, true, false, false, false, true]
        );
    }

    #[test]
    fn the_time_in_which_a_backlog_kept_to_its_rate_does_not_count() {
        let mut detector = LateQueueDetector::new(Duration::from_secs(30));
        let start = monotonic();
        let mut limited = problems_of_late_job(1_200_000);
        limited[0].state = crate::verdict::FleetProblemCategory::Waiting;
        limited[0].cause = ProblemCause::Rate;
        detector.find_stuck_queues(&limited, start);
        let is_found = |s| {
            !detector
                .find_stuck_queues(
                    &problems_of_late_job((1_200 + s) * 1_000),
                    start + Duration::from_secs(s),
                )
                .is_empty()
        };
        assert_eq!([10, 20, 30].map(is_found), [false, false, true]);
    }

    #[test]
    fn a_queue_is_late_until_its_oldest_job_is_half_as_late() {
        let mut detector = LateQueueDetector::new(Duration::from_secs(30));
        let name = name("q");
        for (late_ms, is_late) in [(14_999, false), (15_000, true), (14_999, false)] {
            detector.find_stuck_queues(&problems_of_late_job(late_ms), monotonic());
            assert_eq!(
                (detector.is_late(&name), detector.is_empty()),
                (is_late, !is_late),
                "{late_ms}"
            );
        }
    }
}
