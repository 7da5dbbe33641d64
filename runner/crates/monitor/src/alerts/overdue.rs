//! Queues with jobs that have been due for too long.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;

use crate::verdict::Problem;

/// Finds the late queues that don't catch up.
///
/// A queue that catches up, as after a restart, needs no alert, however late its jobs are. So a
/// queue is found only if its oldest job is no less late than a while ago. It counts as late until
/// that delay is below half of `alert_after`, so that alerts don't flap. Jobs that have waited for a
/// limit are late only since they were last seen doing so.
pub(super) struct LateQueues {
    after: Duration,
    queues: BTreeMap<Name, Late>,
    /// By queue and kind, the last check at which the backlog waited for a limit.
    limited: BTreeMap<(Name, Name), Monotonic>,
}

/// The delay of a queue's oldest job at an earlier check.
struct Late {
    at: Monotonic,
    late: Duration,
}

/// A queue that deserves an alert.
pub(super) struct Found<'a> {
    pub(super) queue: &'a Name,
    pub(super) overdue: u64,
    /// How long its oldest job has been due.
    pub(super) late: Duration,
    /// The problem whose cause the alert names.
    pub(super) problem: &'a Problem,
}

/// Whether its jobs keep to a limit over all runners.
pub(super) fn is_limited(problem: &Problem) -> bool {
    problem.is_calm() && matches!(problem.cause, Delay::Rate | Delay::FleetLimit)
}

fn lanes(problem: &Problem) -> impl Iterator<Item = (Name, Name)> {
    problem
        .kinds
        .iter()
        .filter_map(|kind| Some((problem.queue.clone()?, kind.clone())))
}

impl LateQueues {
    pub(super) fn new(alert_after: Duration) -> Self {
        Self {
            after: alert_after,
            queues: BTreeMap::new(),
            limited: BTreeMap::new(),
        }
    }

    pub(super) fn has(&self, queue: &Name) -> bool {
        self.queues.contains_key(queue)
    }

    pub(super) fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Records the delays in a new verdict, and returns the queues that deserve an alert.
    pub(super) fn look<'a>(&mut self, problems: &'a [Problem], now: Monotonic) -> Vec<Found<'a>> {
        self.update_limited_lanes(problems, now);

        let mut previous_samples = std::mem::take(&mut self.queues);
        let mut stuck = Vec::new();
        for (name, queue) in self.by_queue(problems, now) {
            if queue.late < self.after / 2 {
                continue;
            }

            let mut sample = Late {
                at: now,
                late: queue.late,
            };
            if let Some(previous) = previous_samples.remove(name) {
                let is_too_soon_to_compare =
                    now.saturating_duration_since(previous.at) < self.after / 4;
                if is_too_soon_to_compare {
                    sample = previous;
                } else if queue.late >= self.after && queue.late >= previous.late {
                    stuck.push(queue);
                }
            }
            self.queues.insert(name.clone(), sample);
        }
        stuck
    }

    /// Records the lanes that wait for a limit now. Earlier entries stay while their lanes are overdue.
    fn update_limited_lanes(&mut self, problems: &[Problem], now: Monotonic) {
        let previous = std::mem::take(&mut self.limited);

        let overdue = problems.iter().filter(|problem| problem.is_overdue());
        for lane in overdue.flat_map(lanes) {
            if let Some(&at) = previous.get(&lane) {
                self.limited.insert(lane, at);
            }
        }

        let limited = problems.iter().filter(|problem| is_limited(problem));
        for lane in limited.flat_map(lanes) {
            self.limited.insert(lane, now);
        }
    }

    /// The age of a problem, but at most the time since its lanes last waited for a limit.
    fn late(&self, problem: &Problem, now: Monotonic) -> Option<Duration> {
        let age = problem.age?;
        let time_since_limited = |lane| match self.limited.get(&lane) {
            Some(&at) => now.saturating_duration_since(at),
            None => Duration::MAX,
        };

        let longest = lanes(problem).map(time_since_limited).max();
        Some(age.min(longest.unwrap_or(Duration::MAX)))
    }

    /// Sums the overdue jobs of each queue, and picks the problem that its alert names.
    fn by_queue<'a>(
        &self,
        problems: &'a [Problem],
        now: Monotonic,
    ) -> BTreeMap<&'a Name, Found<'a>> {
        // A job without a handler stays late whatever becomes of the others, so it hides no cause but a pause.
        let rank = |problem: &Problem| {
            let late = self.late(problem, now);
            (
                late >= Some(self.after),
                problem.is_urgent(),
                problem.cause != Delay::NoHandler,
                late,
            )
        };

        let mut queues: BTreeMap<&Name, Found<'a>> = BTreeMap::new();
        for problem in problems.iter().filter(|problem| problem.is_overdue()) {
            let (Some(queue), Some(late)) = (&problem.queue, self.late(problem, now)) else {
                continue;
            };

            let sum = queues.entry(queue).or_insert(Found {
                queue,
                overdue: 0,
                late,
                problem,
            });
            sum.overdue += problem.size;
            sum.late = sum.late.max(late);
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
    use crate::scene::late_by;

    /// Takes the queue's delay at checks ten seconds apart. Returns whether each check finds it.
    fn found(late_s: &[u64]) -> Vec<bool> {
        let mut queues = LateQueues::new(Duration::from_secs(30));
        let start = monotonic();
        let is_found = |(n, late_s): (u64, &u64)| {
            !queues
                .look(
                    &late_by(late_s * 1_000),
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
        let mut queues = LateQueues::new(Duration::from_secs(30));
        let start = monotonic();
        let mut limited = late_by(1_200_000);
        limited[0].state = crate::verdict::State::Waiting;
        limited[0].cause = Delay::Rate;
        queues.look(&limited, start);
        let is_found = |s| {
            !queues
                .look(
                    &late_by((1_200 + s) * 1_000),
                    start + Duration::from_secs(s),
                )
                .is_empty()
        };
        assert_eq!([10, 20, 30].map(is_found), [false, false, true]);
    }

    #[test]
    fn a_queue_is_late_until_its_oldest_job_is_half_as_late() {
        let mut queues = LateQueues::new(Duration::from_secs(30));
        let name = name("q");
        for (late_ms, is_late) in [(14_999, false), (15_000, true), (14_999, false)] {
            queues.look(&late_by(late_ms), monotonic());
            assert_eq!(
                (queues.has(&name), queues.is_empty()),
                (is_late, !is_late),
                "{late_ms}"
            );
        }
    }
}
