//! Queues with jobs that have been due for too long.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;

use crate::verdict::Problem;

/// The late queues at the last looks.
///
/// A queue that catches up, as after a restart, is no reason for an alert, however late its jobs are. So a queue is found
/// only if its oldest job is no less late than a while ago. It counts as late until its oldest job is half as late as an
/// alert takes, so that alerts don't flap. Jobs that have kept to a limit are late only since they were last seen doing so.
pub(super) struct LateQueues {
    after: Duration,
    queues: BTreeMap<Name, Late>,
    /// By queue and kind, the last look at which the backlog kept to a limit.
    limited: BTreeMap<(Name, Name), Monotonic>,
}

/// A queue at an earlier look.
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
    pub(super) fn new(after: Duration) -> Self {
        Self {
            after,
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

    /// Takes in new problems.
    pub(super) fn look<'a>(&mut self, problems: &'a [Problem], now: Monotonic) -> Vec<Found<'a>> {
        let limited = std::mem::take(&mut self.limited);
        let still_late = problems
            .iter()
            .filter(|one| one.is_overdue())
            .flat_map(lanes);
        self.limited
            .extend(still_late.filter_map(|lane| limited.get(&lane).map(|at| (lane, *at))));
        self.limited.extend(
            problems
                .iter()
                .filter(|one| is_limited(one))
                .flat_map(lanes)
                .map(|it| (it, now)),
        );
        let mut before = std::mem::take(&mut self.queues);
        let mut found = Vec::new();
        for queue in self
            .by_queue(problems, now)
            .filter(|queue| queue.late >= self.after / 2)
            .collect::<Vec<_>>()
        {
            let (name, mut next) = (
                queue.queue.clone(),
                Late {
                    at: now,
                    late: queue.late,
                },
            );
            if let Some(before) = before.remove(&name) {
                if now.saturating_duration_since(before.at) < self.after / 4 {
                    next = before;
                } else if queue.late >= self.after && queue.late >= before.late {
                    found.push(queue);
                }
            }
            self.queues.insert(name, next);
        }
        found
    }

    fn late(&self, problem: &Problem, now: Monotonic) -> Option<Duration> {
        let since = |lane| {
            self.limited
                .get(&lane)
                .map_or(Duration::MAX, |at| now.saturating_duration_since(*at))
        };
        Some(
            problem
                .age?
                .min(lanes(problem).map(since).max().unwrap_or(Duration::MAX)),
        )
    }

    fn by_queue<'a>(
        &self,
        problems: &'a [Problem],
        now: Monotonic,
    ) -> impl Iterator<Item = Found<'a>> {
        // A job without a handler stays late whatever becomes of the others, so it hides no cause but a pause.
        let rank = |one: &Problem| {
            let late = self.late(one, now);
            (
                late >= Some(self.after),
                one.is_urgent(),
                one.cause != Delay::NoHandler,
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
            (sum.overdue, sum.late) = (sum.overdue + problem.size, sum.late.max(late));
            if rank(problem) > rank(sum.problem) {
                sum.problem = problem;
            }
        }
        queues.into_values()
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::clock::monotonic;
    use hourhand_fleet::samples::name;

    use super::*;
    use crate::scene::late_by;

    /// How late the queue is at each look, ten seconds apart, and whether it is found.
    fn found(late_s: &[u64]) -> Vec<bool> {
        let (mut queues, start) = (LateQueues::new(Duration::from_secs(30)), monotonic());
        let look = |(n, late_s): (u64, &u64)| {
            !queues
                .look(
                    &late_by(late_s * 1_000),
                    start + Duration::from_secs(10 * n),
                )
                .is_empty()
        };
        (0..).zip(late_s).map(look).collect()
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
        let (mut queues, start) = (LateQueues::new(Duration::from_secs(30)), monotonic());
        let mut limited = late_by(1_200_000);
        (limited[0].state, limited[0].cause) = (crate::verdict::State::Waiting, Delay::Rate);
        queues.look(&limited, start);
        let look = |s| {
            !queues
                .look(
                    &late_by((1_200 + s) * 1_000),
                    start + Duration::from_secs(s),
                )
                .is_empty()
        };
        assert_eq!([10, 20, 30].map(look), [false, false, true]);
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
