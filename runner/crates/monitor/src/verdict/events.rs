//! The problems that follow from events: lost data, lost runners, skipping schedules and refused enqueues.

use std::cmp::Reverse;
use std::time::Duration;

use hourhand_fleet::delay::Delay;
use hourhand_fleet::events::{Event, Sort, open};
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::schedules::skipping::Skipping;
use hourhand_util::phrases::listed;
use hourhand_util::units::{counted, rfc3339};

use super::{Problem, State};
use crate::snapshot::Snapshot;

/// How long a lost runner is a problem. After that the fleet is taken to be smaller on purpose.
const MISSED_FOR_MS: u64 = 3_600_000;
/// A runner that was lost this many times in a row is a problem, although it comes back.
const CRASHES_MIN: u64 = 3;
/// Refused enqueues are a problem from this number on, if they go on for the time below.
const REFUSED_MIN: u64 = 5;
const REFUSED_FOR_MS: u64 = 8_000;

pub(super) fn problems(snapshot: &Snapshot) -> Vec<Problem> {
    let Snapshot {
        events,
        skipping,
        runners,
        ..
    } = snapshot;
    let now_ms = snapshot.now_ms();

    let losses = events.iter().find(|event| event.needs_acknowledgement());
    let mut problems = Vec::from_iter(losses.map(lost_data));
    problems.extend(lost_runners(events, runners, now_ms));
    problems.extend(skipping.iter().map(skipping_schedule));
    let refusals = open(events, Sort::EnqueuesRefused).filter(|event| event.takes_repeat(now_ms));
    problems.extend(refusals.filter_map(refused_enqueues));
    problems
}

/// A time in a headline, to the second.
fn moment(ms: u64) -> String {
    rfc3339(ms - ms % 1_000)
        .replace('T', " ")
        .replace(".000Z", " UTC")
}

fn lost_data(
    Event {
        id,
        text,
        first_ms,
        last_ms,
        count,
        ..
    }: &Event,
) -> Problem {
    let again = if *count > 1 {
        format!(", and last at {}", moment(*last_ms))
    } else {
        String::new()
    };
    Problem::new(State::Failing, Delay::DataLost, format!("the store lost data at {}{again}", moment(*first_ms)))
        .about("store", *count)
        .because(text)
        .next(format!(
            "enqueue the lost jobs again unless their work is done, and check tokens, schedules, pauses and cancels; then run `hourhand events ack {id}`"
        ))
}

/// A runner is back if a live one has its name. Otherwise any runner that has started since replaces it: pods get new names.
/// Without any live runner, a replacement may have done its work and stopped, and `no_runner` is the problem.
fn lost_runners(events: &[Event], runners: &[LiveRunner], now_ms: u64) -> Option<Problem> {
    let mut lost = Vec::from_iter(open(events, Sort::RunnerLost));
    lost.retain(|event| now_ms < event.last_ms + MISSED_FOR_MS && !may_have_stopped(event, events));
    lost.sort_by_key(|event| Reverse(event.after_ms));
    let is_back = |event: &Event| runners.iter().any(|runner| runner.info.name == event.name);
    let others = runners
        .iter()
        .filter(|runner| lost.iter().all(|event| event.name != runner.info.name));
    let mut starts = Vec::from_iter(others.map(|runner| runner.info.started_ms));
    let gone = events
        .iter()
        .filter(|event| event.sort == Sort::RunnerLost && !is_back(event));
    starts.extend(gone.filter_map(|event| event.started_ms));
    starts.sort_unstable();
    // Acknowledging the last loss of a row ends the whole row. A runner that is back is in no other runner's row.
    let acknowledged = events
        .iter()
        .filter(|event| event.acknowledged_by.is_some());
    let since_ms = acknowledged.filter_map(|event| event.started_ms).max();
    let is_open = |event: &Event| {
        event.takes_repeat(now_ms) && (is_back(event) || event.after_ms >= since_ms)
    };
    let predecessors = Vec::from_iter(lost.iter().copied().filter(|event| !is_back(event)));
    let crashing = lost
        .iter()
        .find(|event| is_open(event) && in_a_row(event, &predecessors) >= CRASHES_MIN);
    let mut missed = Vec::new();
    for event in &lost {
        let is_replaced =
            is_back(event) || starts.pop_if(|ms| Some(*ms) > event.after_ms).is_some();
        if crashing == Some(event) {
            let losses = in_a_row(event, &predecessors);
            missed.push(format!(
                "{} is the last of {losses} losses in a row",
                event.name
            ));
        } else if !is_replaced && !runners.is_empty() {
            missed.push(format!("{} has not been replaced", event.name));
        }
    }
    let summary = format!(
        "{} vanished without stopping",
        counted(missed.len() as u64, "runner")
    );
    let problem = Problem::new(State::Failing, Delay::LostRunner, summary).because(listed(&missed)).next(
        "read the machine's log, and start the runner again; if it is gone on purpose, acknowledge its entry in `hourhand events`",
    );
    (!missed.is_empty()).then_some(Problem {
        size: missed.len() as u64,
        ..problem
    })
}

/// Whether the store has lost data since this runner's last heartbeat. A backup lists runners that have stopped since.
fn may_have_stopped(runner: &Event, events: &[Event]) -> bool {
    let silence = runner.after_ms.unwrap_or(0)..runner.last_ms;
    events
        .iter()
        .any(|event| event.sort == Sort::DataLost && silence.contains(&event.last_ms))
}

/// Counts the losses of this runner and of its predecessors, whose names can differ: the default name has the process id.
fn in_a_row(last: &Event, lost: &[&Event]) -> u64 {
    let predecessor = |next: &&Event| {
        let started_ms = next.started_ms.min(next.after_ms);
        lost.iter()
            .copied()
            .find(|event| event.after_ms < started_ms && event.takes_repeat(next.first_ms))
    };
    std::iter::successors(Some(last), predecessor)
        .map(|event| event.count)
        .sum()
}

fn skipping_schedule(
    Skipping {
        schedule,
        kind,
        job,
        skipped,
        ..
    }: &Skipping,
) -> Problem {
    let summary = format!(
        "schedule {schedule} has skipped at least {}",
        counted(*skipped as u64, "time")
    );
    Problem::new(State::Failing, Delay::SkippedSchedule, summary)
        .about(schedule.as_str(), *skipped as u64)
        .because(format!("its job {job} has not ended"))
        .next(format!(
            "`hourhand job show {job}` shows why; cancel the job if it hangs"
        ))
        .affecting([kind])
}

fn refused_enqueues(
    Event {
        name,
        text,
        first_ms,
        last_ms,
        count,
        ..
    }: &Event,
) -> Option<Problem> {
    let lasted_ms = last_ms.saturating_sub(*first_ms);
    if *count < REFUSED_MIN || lasted_ms < REFUSED_FOR_MS {
        return None;
    }
    let problem = Problem::new(
        State::Failing,
        Delay::RefusedEnqueues,
        format!("{count} enqueues were refused"),
    )
    .about(name, *count)
    .because(text)
    .next(
        "read the answers in the application's log, remove the cause, and enqueue those jobs again",
    );
    Some(problem.aged(Some(Duration::from_millis(lasted_ms))))
}
