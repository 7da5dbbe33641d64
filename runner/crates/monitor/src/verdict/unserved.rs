//! Stored work that no runner serves is a problem, whenever it is due. These are the problems of work that isn't late yet.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::liveness::is_lane_served;
use hourhand_fleet::why_waiting::{LaneWaitReason, too_many_kinds_message, why_waiting};
use hourhand_store::Lane;
use hourhand_util::phrases::{abbreviated_list, job_count};

use super::{FleetProblem, FleetProblemCategory};
use crate::snapshot::FleetSnapshot;

pub(crate) const START_A_RUNNER: &str = "start a runner with `hourhand run`; if one is running, read its log, and run `hourhand doctor`";

/// Whether runners are live, and have loaded all their handlers.
pub(super) fn are_handlers_known(FleetSnapshot { runners, .. }: &FleetSnapshot) -> bool {
    !runners.is_empty() && !runners.iter().any(|runner| runner.info.loading)
}

/// The problems of unserved schedules and jobs, except those that `queue_problems` has already.
pub(super) fn problems(
    snapshot: &FleetSnapshot,
    queue_problems: &[FleetProblem],
) -> Vec<FleetProblem> {
    if !are_handlers_known(snapshot) {
        return Vec::from_iter(no_runner_problem(snapshot, queue_problems));
    }

    let reading = &snapshot.reading;
    let is_served = |lane: &Lane| {
        is_lane_served(
            &lane.kind,
            &lane.queue,
            &reading.sessions,
            snapshot.now_ms(),
        )
    };

    let mut problems = Vec::new();
    for (name, lane) in &snapshot.schedules {
        if !is_served(lane) {
            problems.push(unserved_schedule_problem(name, lane));
        }
    }

    let mut by_queue: BTreeMap<&Name, Vec<&Lane>> = BTreeMap::new();
    for lane in snapshot
        .reading
        .waiting
        .0
        .keys()
        .filter(|lane| !is_served(lane))
    {
        let backlog = reading.backlogs.0.get(lane);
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
        let size = lanes
            .iter()
            .map(|lane| snapshot.reading.waiting.0[lane])
            .sum();
        let kinds = lanes.iter().map(|lane| &lane.kind);
        let summary = format!("{queue}: {} without a handler", job_count(size));
        let problem =
            FleetProblem::new(FleetProblemCategory::Held, ProblemCause::NoHandler, summary)
                .in_queue(queue, size)
                .affecting(kinds.clone());

        let reason = why_waiting(lanes[0], None, &snapshot.runners);
        problems.push(explain_no_handler(
            problem,
            &reason,
            queue,
            &abbreviated_list(kinds),
        ));
    }
    problems
}

/// Adds the detail and the next step to a problem with the cause `no_handler`.
pub(super) fn explain_no_handler(
    problem: FleetProblem,
    reason: &LaneWaitReason<'_>,
    queue: &Name,
    kinds: &str,
) -> FleetProblem {
    let note = match reason {
        LaneWaitReason::OtherQueues(_) => {
            return problem
                .with_detail(format!(
                    "no live runner with a handler for {kinds} takes this queue"
                ))
                .with_next_step(format!(
                    "add {queue} to the setting `queues` of such a runner"
                ));
        }
        LaneWaitReason::TooManyKinds(runner) => format!("; {}", too_many_kinds_message(runner)),
        LaneWaitReason::BrokenModule(_, module) => {
            format!("; module {} does not load", module.kind)
        }
        _ => String::new(),
    };

    let detail = format!("no live runner has a handler for {kinds}, or takes this queue{note}");
    let next_step = "add the handler, or delete jobs with a mistyped kind; `hourhand handler list` \
                     shows modules with errors";
    problem.with_detail(detail).with_next_step(next_step)
}

fn no_runner_problem(
    snapshot: &FleetSnapshot,
    queue_problems: &[FleetProblem],
) -> Option<FleetProblem> {
    let queues = snapshot.reading.counts.queues.iter();
    let size = queues
        .map(|queue| queue.scheduled + queue.ready + queue.blocked + queue.running)
        .sum();
    if size == 0
        || !snapshot.has_no_runner()
        || queue_problems
            .iter()
            .any(|problem| problem.cause == ProblemCause::NoRunner)
    {
        return None;
    }

    let problem = FleetProblem::new(
        FleetProblemCategory::Held,
        ProblemCause::NoRunner,
        "no runner is live",
    )
    .with_detail(format!(
        "none has sent a heartbeat lately, so {} will be late",
        job_count(size)
    ))
    .with_next_step(START_A_RUNNER);
    Some(FleetProblem { size, ..problem })
}

fn unserved_schedule_problem(name: &Name, Lane { queue, kind }: &Lane) -> FleetProblem {
    let summary = format!("schedule {name} has no handler");
    FleetProblem::new(
        FleetProblemCategory::Broken,
        ProblemCause::UnservedSchedule,
        summary,
    )
    .with_subject(name.as_str(), 1)
    .with_detail(format!(
        "no live runner serves kind {kind} in queue {queue}"
    ))
    .with_next_step("correct the schedule's kind or queue, add the handler, or pause the schedule")
}
