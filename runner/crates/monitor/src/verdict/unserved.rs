//! Stored work that no runner serves is a problem, whenever it is due. These are the problems of work that isn't late yet.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::liveness::is_lane_served;
use hourhand_fleet::why_waiting::{Why, too_many_kinds, why_waiting};
use hourhand_store::Lane;
use hourhand_util::phrases::{jobs, listed};

use super::{Problem, State};
use crate::snapshot::Snapshot;

pub(crate) const START_A_RUNNER: &str = "start a runner with `hourhand run`; if one is running, read its log, and run `hourhand doctor`";

/// Whether runners are live, and have loaded all their handlers.
pub(super) fn are_handlers_known(Snapshot { runners, .. }: &Snapshot) -> bool {
    !runners.is_empty() && !runners.iter().any(|runner| runner.info.loading)
}

/// The problems of unserved schedules and jobs, except those that `queue_problems` has already.
pub(super) fn problems(snapshot: &Snapshot, queue_problems: &[Problem]) -> Vec<Problem> {
    if !are_handlers_known(snapshot) {
        return Vec::from_iter(no_runner(snapshot, queue_problems));
    }

    let seen = &snapshot.seen;
    let is_served =
        |lane: &Lane| is_lane_served(&lane.kind, &lane.queue, &seen.sessions, snapshot.now_ms());

    let mut problems = Vec::new();
    for (name, lane) in &snapshot.schedules {
        if !is_served(lane) {
            problems.push(unserved_schedule(name, lane));
        }
    }

    let mut by_queue: BTreeMap<&Name, Vec<&Lane>> = BTreeMap::new();
    for lane in snapshot.waiting.0.keys().filter(|lane| !is_served(lane)) {
        let backlog = seen.backlogs.0.get(lane);
        let is_late = backlog.is_some_and(|backlog| backlog.overdue.jobs > 0);
        let has_schedule = snapshot
            .schedules
            .iter()
            .any(|(_, schedule_lane)| schedule_lane == lane);
        if !is_late && !has_schedule {
            by_queue.entry(&lane.queue).or_default().push(lane);
        }
    }

    for (queue, lanes) in by_queue {
        let size = lanes.iter().map(|lane| snapshot.waiting.0[lane]).sum();
        let kinds = lanes.iter().map(|lane| &lane.kind);
        let summary = format!("{queue}: {} without a handler", jobs(size));
        let problem = Problem::new(State::Held, Delay::NoHandler, summary)
            .in_queue(queue, size)
            .affecting(kinds.clone());

        let reason = why_waiting(lanes[0], None, &snapshot.runners);
        problems.push(explain_no_handler(problem, &reason, queue, &listed(kinds)));
    }
    problems
}

/// Adds the detail and the next step to a problem with the cause `no_handler`.
pub(super) fn explain_no_handler(
    problem: Problem,
    reason: &Why<'_>,
    queue: &Name,
    kinds: &str,
) -> Problem {
    let note = match reason {
        Why::OtherQueues(_) => {
            return problem
                .because(format!(
                    "no live runner with a handler for {kinds} takes this queue"
                ))
                .next(format!(
                    "add {queue} to the setting `queues` of such a runner"
                ));
        }
        Why::TooManyKinds(runner) => format!("; {}", too_many_kinds(runner)),
        Why::Broken(_, module) => format!("; module {} does not load", module.kind),
        _ => String::new(),
    };

    let detail = format!("no live runner has a handler for {kinds}, or takes this queue{note}");
    let next_step = "add the handler, or delete jobs with a mistyped kind; `hourhand handler list` \
                     shows modules with errors";
    problem.because(detail).next(next_step)
}

fn no_runner(snapshot: &Snapshot, queue_problems: &[Problem]) -> Option<Problem> {
    let queues = snapshot.seen.counts.queues.iter();
    let size = queues
        .map(|queue| queue.scheduled + queue.ready + queue.blocked + queue.running)
        .sum();
    if size == 0
        || !snapshot.has_no_runner()
        || queue_problems
            .iter()
            .any(|problem| problem.cause == Delay::NoRunner)
    {
        return None;
    }

    let problem = Problem::new(State::Held, Delay::NoRunner, "no runner is live")
        .because(format!(
            "none has sent a heartbeat lately, so {} will be late",
            jobs(size)
        ))
        .next(START_A_RUNNER);
    Some(Problem { size, ..problem })
}

fn unserved_schedule(name: &Name, Lane { queue, kind }: &Lane) -> Problem {
    let summary = format!("schedule {name} has no handler");
    Problem::new(State::Broken, Delay::UnservedSchedule, summary)
        .about(name.as_str(), 1)
        .because(format!(
            "no live runner serves kind {kind} in queue {queue}"
        ))
        .next("correct the schedule's kind or queue, add the handler, or pause the schedule")
}
