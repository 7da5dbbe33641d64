//! The problems that follow from events: lost data, lost runners, skipping schedules and refused enqueues.

use std::time::Duration;

use hourhand_util::units::{counted, rfc3339};

use super::words::listed;
use super::{Problem, State};
use crate::fleet::delay::Delay;
use crate::fleet::report::LiveRunner;
use crate::observe::events::{Event, REPEATS_WITHIN_MS, Sort, open};
use crate::operate::schedules::skipping::Skipping;

/// For so many milliseconds, a lost runner is missed. After that the fleet is taken to be smaller on purpose.
const MISSED_FOR_MS: u64 = 3_600_000;
/// A runner that was lost so often in a row is a problem, although it comes back.
const CRASHES_MIN: u64 = 3;
/// Refused enqueues are a problem from this number on, if they go on for so many milliseconds.
const REFUSED_MIN: u64 = 5;
const REFUSED_FOR_MS: u64 = 8_000;
/// That problem ends so many milliseconds after the last refusal.
const REFUSED_OVER_MS: u64 = 120_000;

/// The list of events, and what is needed to judge it.
#[derive(Debug, Clone, Default)]
pub struct Happened {
    pub(super) events: Vec<Event>,
    pub(super) skipping: Vec<Skipping>,
}

pub(super) fn problems(
    Happened { events, skipping }: &Happened,
    runners: &[LiveRunner],
    now_ms: u64,
) -> Vec<Problem> {
    let losses = events.iter().find(|event| event.needs_acknowledgement());
    let mut problems = Vec::from_iter(losses.map(lost_data));
    problems.extend(lost_runners(events, runners, now_ms));
    problems.extend(skipping.iter().map(skipping_schedule));
    problems.extend(open(events, Sort::EnqueuesRefused).filter_map(|event| refused_enqueues(event, now_ms)));
    problems
}

fn lost_data(Event { id, text, first_ms, last_ms, count, .. }: &Event) -> Problem {
    let again = if *count > 1 { format!(", and last at {}", rfc3339(*last_ms)) } else { String::new() };
    Problem::new(State::Failing, Delay::DataLost, format!("the store lost data at {}{again}", rfc3339(*first_ms)))
        .about("store", *count as usize)
        .because(text)
        .next(format!(
            "enqueue the lost jobs again, and check tokens, schedules, pauses and cancels; then run `hourhand events ack {id}`"
        ))
}

/// A runner is back if a live one has its name. Otherwise any runner that has started since replaces it: pods get new names.
fn lost_runners(events: &[Event], runners: &[LiveRunner], now_ms: u64) -> Option<Problem> {
    let lost =
        Vec::from_iter(open(events, Sort::RunnerLost).filter(|it| now_ms < it.last_ms + MISSED_FOR_MS));
    let is_back = |event: &Event| runners.iter().any(|runner| runner.info.name == event.name);
    let others = runners.iter().filter(|runner| lost.iter().all(|event| event.name != runner.info.name));
    let mut starts = Vec::from_iter(others.map(|runner| runner.info.started_ms));
    starts.extend(lost.iter().filter(|event| !is_back(event)).filter_map(|event| event.started_ms));
    starts.sort_unstable();
    let mut missed = Vec::new();
    for event in lost {
        let is_replaced = is_back(event) || starts.pop_if(|ms| Some(*ms) > event.after_ms).is_some();
        if event.count >= CRASHES_MIN && now_ms < event.last_ms + REPEATS_WITHIN_MS {
            missed.push(format!("{} was lost {} times in a row", event.name, event.count));
        } else if !is_replaced {
            missed.push(format!("{} has not been replaced", event.name));
        }
    }
    let summary = format!("{} vanished without stopping", counted(missed.len() as u64, "runner"));
    let problem = Problem::new(State::Failing, Delay::LostRunner, summary).because(listed(&missed)).next(
        "read the machine's log, and start the runner again; if it is gone on purpose, acknowledge its entry in `hourhand events`",
    );
    (!missed.is_empty()).then_some(Problem { size: missed.len() as u64, ..problem })
}

fn skipping_schedule(Skipping { schedule, kind, job, skipped, .. }: &Skipping) -> Problem {
    let summary = format!("schedule {schedule} has skipped at least {}", counted(*skipped as u64, "time"));
    let problem = Problem::new(State::Failing, Delay::SkippedSchedule, summary)
        .about(schedule.as_str(), *skipped)
        .because(format!("its job {job} has not ended"))
        .next(format!("`hourhand job show {job}` shows why; cancel the job if it hangs"));
    Problem { kinds: vec![kind.clone()], ..problem }
}

fn refused_enqueues(
    Event { name, text, first_ms, last_ms, count, .. }: &Event,
    now_ms: u64,
) -> Option<Problem> {
    let lasted_ms = last_ms.saturating_sub(*first_ms);
    if *count < REFUSED_MIN || lasted_ms < REFUSED_FOR_MS || last_ms + REFUSED_OVER_MS < now_ms {
        return None;
    }
    let problem =
        Problem::new(State::Failing, Delay::RefusedEnqueues, format!("{count} enqueues were refused"))
            .about(name, *count as usize)
            .because(text)
            .next(
                "read the answers in the application's log, remove the cause, and enqueue those jobs again",
            );
    Some(Problem { age: Some(Duration::from_millis(lasted_ms)), ..problem })
}
