//! How late each queue is.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;

use crate::verdict::{FleetProblem, FleetProblemCategory};

/// Measures the delay of queues. Jobs that have waited for a limit are late only since they were last
/// seen doing so.
#[derive(Default)]
pub(super) struct QueueDelays {
    /// By queue and kind, the last check at which the backlog waited for a limit.
    last_limited: BTreeMap<(Name, Name), Monotonic>,
}

/// A queue with overdue jobs.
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

impl QueueDelays {
    /// Records a new verdict, and returns its queues with overdue jobs. The worst comes first.
    pub(super) fn overdue_queues<'a>(
        &mut self,
        problems: &'a [FleetProblem],
        alert_after: Duration,
        now: Monotonic,
    ) -> Vec<OverdueQueue<'a>> {
        self.update_limited_lanes(problems, now);

        let mut queues: Vec<_> = self
            .group_by_queue(problems, alert_after, now)
            .into_values()
            .collect();
        queues.sort_by_key(|late| Reverse((late.problem.is_urgent(), late.delay)));
        queues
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
        alert_after: Duration,
        now: Monotonic,
    ) -> BTreeMap<&'a Name, OverdueQueue<'a>> {
        // A job without a handler stays late whatever becomes of the others, so it hides no cause but a pause.
        let rank = |problem: &FleetProblem| {
            let delay = self.delay_since_limited(problem, now);
            (
                delay >= Some(alert_after),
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
