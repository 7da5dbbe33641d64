//! The problems that follow from events: lost data, lost runners, skipping schedules and refused enqueues.

use std::cmp::Reverse;
use std::time::Duration;

use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::events::{FleetEventRecord, FleetEventType, latest_unacknowledged};
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::schedules::skipping::ScheduleBlockedByOverlap;
use hourhand_util::phrases::abbreviated_list;
use hourhand_util::units::{count_with_noun, rfc3339};

use super::{FleetProblem, FleetProblemCategory};
use crate::snapshot::FleetSnapshot;

/// How long a lost runner is a problem. After that the fleet is taken to be smaller on purpose.
const LOST_RUNNER_REPORTED_FOR_MS: u64 = 3_600_000;
/// A runner that was lost this many times in a row is a problem, although it comes back.
const CRASHES_MIN: u64 = 3;
/// Refused enqueues are a problem from this number on, if they go on for the time below.
const REFUSED_MIN: u64 = 5;
const REFUSED_FOR_MS: u64 = 8_000;

pub(super) fn problems(snapshot: &FleetSnapshot) -> Vec<FleetProblem> {
    let FleetSnapshot {
        events,
        skipping_schedules,
        runners,
        ..
    } = snapshot;
    let now_ms = snapshot.now_ms();

    let data_loss = events.iter().find(|event| event.needs_acknowledgement());
    let mut problems = Vec::from_iter(data_loss.map(lost_data_problem));
    problems.extend(lost_runners_problem(events, runners, now_ms));
    problems.extend(skipping_schedules.iter().map(skipping_schedule_problem));

    let refusals = latest_unacknowledged(events, FleetEventType::EnqueuesRefused)
        .filter(|event| event.takes_repeat(now_ms));
    problems.extend(refusals.filter_map(refused_enqueues_problem));
    problems
}

/// A time in a headline, to the second.
fn format_timestamp(ms: u64) -> String {
    rfc3339(ms - ms % 1_000)
        .replace('T', " ")
        .replace(".000Z", " UTC")
}

fn lost_data_problem(event: &FleetEventRecord) -> FleetProblem {
    let again = if event.count > 1 {
        format!(", and last at {}", format_timestamp(event.last_ms))
    } else {
        String::new()
    };
    let summary = format!(
        "the store lost data at {}{again}",
        format_timestamp(event.first_ms)
    );
    let next_step = format!(
        "enqueue the lost jobs again unless their work is done, and check tokens, schedules, \
         pauses and cancels; then run `hourhand events ack {}`",
        event.id
    );

    FleetProblem::new(
        FleetProblemCategory::Failing,
        ProblemCause::DataLost,
        summary,
    )
    .with_subject("store", event.count)
    .with_detail(&event.text)
    .with_next_step(next_step)
}

/// The problem of lost runners that were not replaced, or keep crashing.
///
/// Any runner that has started since a loss replaces the lost one, because pods get new names.
/// Without any live runner, a replacement may have done its work and stopped, and `no_runner` is the
/// problem.
fn lost_runners_problem(
    events: &[FleetEventRecord],
    runners: &[LiveRunner],
    now_ms: u64,
) -> Option<FleetProblem> {
    let mut lost = Vec::from_iter(latest_unacknowledged(events, FleetEventType::RunnerLost));
    lost.retain(|event| {
        now_ms < event.last_ms + LOST_RUNNER_REPORTED_FOR_MS && !may_have_stopped(event, events)
    });
    lost.sort_by_key(|event| Reverse(event.after_ms));

    // Acknowledging the last loss of a series ends the whole series. A runner that is back is in no
    // other runner's series.
    let acknowledged = events
        .iter()
        .filter(|event| event.acknowledged_by.is_some());
    let acknowledged_until_ms = acknowledged.filter_map(|event| event.started_ms).max();
    let is_open = |event: &FleetEventRecord| {
        event.takes_repeat(now_ms)
            && (is_back(event, runners) || event.after_ms >= acknowledged_until_ms)
    };
    let predecessors: Vec<_> = lost
        .iter()
        .copied()
        .filter(|event| !is_back(event, runners))
        .collect();
    let crashing = lost.iter().find(|event| {
        is_open(event) && count_consecutive_losses(event, &predecessors) >= CRASHES_MIN
    });

    let mut replacement_starts = replacement_start_times(events, &lost, runners);
    let mut details = Vec::new();
    for event in &lost {
        // Each new runner replaces only one lost runner.
        let is_replaced = is_back(event, runners)
            || replacement_starts
                .pop_if(|ms| Some(*ms) > event.after_ms)
                .is_some();

        if crashing == Some(event) {
            let losses = count_consecutive_losses(event, &predecessors);
            details.push(format!(
                "{} is the last of {losses} losses in a row",
                event.name
            ));
        } else if !is_replaced && !runners.is_empty() {
            details.push(format!("{} has not been replaced", event.name));
        }
    }
    if details.is_empty() {
        return None;
    }

    let size = details.len() as u64;
    let summary = format!(
        "{} vanished without stopping",
        count_with_noun(size, "runner")
    );
    let next_step = "read the machine's log, and start the runner again; if it is gone on purpose, \
                     acknowledge its entry in `hourhand events`";
    let problem = FleetProblem::new(
        FleetProblemCategory::Failing,
        ProblemCause::LostRunner,
        summary,
    )
    .with_detail(abbreviated_list(&details))
    .with_next_step(next_step);
    Some(FleetProblem { size, ..problem })
}

/// Whether a live runner has the name of this lost one.
fn is_back(loss: &FleetEventRecord, runners: &[LiveRunner]) -> bool {
    runners.iter().any(|runner| runner.info.name == loss.name)
}

/// The start times of the runners that may have replaced a lost one, in ascending order. A
/// replacement counts even if it was lost in turn.
fn replacement_start_times(
    events: &[FleetEventRecord],
    lost: &[&FleetEventRecord],
    runners: &[LiveRunner],
) -> Vec<u64> {
    let never_lost = runners
        .iter()
        .filter(|runner| lost.iter().all(|event| event.name != runner.info.name));
    let gone = events
        .iter()
        .filter(|event| event.sort == FleetEventType::RunnerLost && !is_back(event, runners));

    let mut starts = Vec::from_iter(never_lost.map(|runner| runner.info.started_ms));
    starts.extend(gone.filter_map(|event| event.started_ms));
    starts.sort_unstable();
    starts
}

/// Whether the store has lost data since this runner's last heartbeat. A backup lists runners that have stopped since.
fn may_have_stopped(loss: &FleetEventRecord, events: &[FleetEventRecord]) -> bool {
    let silence = loss.after_ms.unwrap_or(0)..loss.last_ms;
    events
        .iter()
        .any(|event| event.sort == FleetEventType::DataLost && silence.contains(&event.last_ms))
}

/// Counts the losses of this runner and of its predecessors, whose names can differ: the default name has the process id.
fn count_consecutive_losses(last: &FleetEventRecord, lost: &[&FleetEventRecord]) -> u64 {
    let predecessor = |next: &&FleetEventRecord| {
        let started_ms = next.started_ms.min(next.after_ms);
        lost.iter()
            .copied()
            .find(|event| event.after_ms < started_ms && event.takes_repeat(next.first_ms))
    };

    std::iter::successors(Some(last), predecessor)
        .map(|event| event.count)
        .sum()
}

fn skipping_schedule_problem(skipping: &ScheduleBlockedByOverlap) -> FleetProblem {
    let ScheduleBlockedByOverlap { schedule, job, .. } = skipping;
    let skipped = skipping.skipped as u64;
    let summary = format!(
        "schedule {schedule} has skipped at least {}",
        count_with_noun(skipped, "time")
    );

    FleetProblem::new(
        FleetProblemCategory::Failing,
        ProblemCause::SkippedSchedule,
        summary,
    )
    .with_subject(schedule.as_str(), skipped)
    .with_detail(format!("its job {job} has not ended"))
    .with_next_step(format!(
        "`hourhand job show {job}` shows why; cancel the job if it hangs"
    ))
    .affecting([&skipping.kind])
}

fn refused_enqueues_problem(event: &FleetEventRecord) -> Option<FleetProblem> {
    let lasted_ms = event.last_ms.saturating_sub(event.first_ms);
    if event.count < REFUSED_MIN || lasted_ms < REFUSED_FOR_MS {
        return None;
    }

    let summary = format!("{} enqueues were refused", event.count);
    let next_step =
        "read the answers in the application's log, remove the cause, and enqueue those jobs again";
    let problem = FleetProblem::new(
        FleetProblemCategory::Failing,
        ProblemCause::RefusedEnqueues,
        summary,
    )
    .with_subject(&event.name, event.count)
    .with_detail(&event.text)
    .with_next_step(next_step)
    .with_age(Some(Duration::from_millis(lasted_ms)));
    Some(problem)
}
