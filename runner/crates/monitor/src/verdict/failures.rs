//! The problems of kinds: attempts fail, retries delay jobs, or jobs have died or expired.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_core::outcome::Reason;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::work::{EXPIRED_LATELY, LATELY, Runs};
use hourhand_store::KindMinute;
use hourhand_util::phrases::{jobs, listed, span};
use hourhand_util::units::counted;

use super::kind_history::{KindHistories, KindHistory};
use super::{Problem, State};
use crate::snapshot::Snapshot;
use crate::snapshot::retries::{LONG_MS, Retry};

/// Jobs can expire on purpose. Without a failure, a kind is failing from this number on, if more expire than complete.
pub const EXPIRED_MIN: u64 = 20;
/// Up to this percentage, failures are occasional. A minute with more is bad.
const OCCASIONAL_PERCENT: u64 = 1;
/// Failures last if half of this many minutes with runs are bad, and so is their sum.
const LASTING_MINUTES: usize = 10;
/// Lasting failures are over after this many good minutes with runs.
const RECOVERY_MINUTES: usize = 3;
/// From this number on, one job's failures are not occasional.
const REPEATED: u32 = 3;
/// After this many milliseconds, the counts of runs include the jobs that ran beside a failed one.
const COUNTED_MS: u64 = 15_000;

/// The runs of a kind, by minute since 1970.
type Minutes = BTreeMap<u64, Runs>;

/// Whether failures are a problem at once.
fn is_acute(runs: Runs) -> bool {
    let most_fail = runs.failed >= 3 && runs.percent() > 50;
    let many_fail = runs.failed >= 20 && runs.percent() > 10;
    most_fail || many_fail
}

pub(super) fn is_bad(runs: Runs) -> bool {
    runs.percent() > OCCASIONAL_PERCENT
}

pub(super) fn problems(
    snapshot: &Snapshot,
    histories: &KindHistories<'_>,
    queue_problems: &[Problem],
) -> Vec<Problem> {
    let mut problems = Vec::new();
    for (kind, history) in histories {
        let attempts_problem = failing(kind, history, snapshot)
            .or_else(|| retrying(kind, history, snapshot, queue_problems));
        if let Some(mut problem) = attempts_problem {
            problem.commonest_error = commonest_error(&history.retries);
            problems.push(problem);
        }

        let dead = history.new_dead;
        if dead.jobs > 0 {
            problems.push(dead_letters(kind, dead.jobs).aged(snapshot.age(dead.since_ms)));
        }
        problems.extend(expired(kind, history));
    }
    problems
}

fn of_kind(kind: &str, cause: Delay, size: u64, summary: &str) -> Problem {
    Problem::new(State::Failing, cause, format!("{kind}: {summary}"))
        .about(kind, size)
        .affecting(&Name::new(kind))
}

/// The command that lists the jobs of a kind. The label of the kinds that are counted together is no filter.
fn job_list(filter: &str, kind: &str) -> String {
    match Name::new(kind) {
        Ok(_) => format!("`hourhand job list {filter} --kind {kind}`"),
        Err(_) => format!("`hourhand job list {filter}`"),
    }
}

/// The problem of a kind whose failures last, or are acute in the fleet or on any runner.
fn failing(kind: &str, history: &KindHistory<'_>, snapshot: &Snapshot) -> Option<Problem> {
    let mut minutes = Minutes::new();
    for counts in &history.counts {
        minutes
            .entry(counts.minute)
            .or_default()
            .add(Runs::of(counts));
    }

    let recent_runs = history.runs_in_last(LATELY);
    let mut is_acute_now = is_acute(recent_runs);
    let mut runner_rates = Vec::new();
    for runner in &snapshot.runners {
        for (name, runs) in runner.work().iter().flat_map(|work| &work.failing) {
            if name.as_str() == kind && is_bad(*runs) {
                is_acute_now |= recent_runs.failed > 0 && is_acute(*runs);
                runner_rates.push(format!("{} % fail on {}", runs.percent(), runner.info.name));
            }
        }
    }

    let window = if is_acute_now {
        LATELY
    } else {
        lasting(&minutes, history.minute)?
    };
    let counts = history.last(window);
    let runs = Runs::of(&counts);
    let reason = commonest_reason(&counts);

    let mut details = Vec::new();
    if let Some(reason) = reason {
        details.push(format!("the commonest reason is {reason}"));
    }
    if snapshot.runners.len() > 1 && !runner_rates.is_empty() {
        details.push(listed(runner_rates));
    }

    let are_most_dead = counts.dead() * 2 > runs.failed;
    let filter = if are_most_dead {
        "--state dead"
    } else {
        "--retrying"
    };

    // "At least", because runners report their counts a few seconds late.
    let summary = format!(
        "at least {} ({} %) failed in the last {window} minutes",
        counted(runs.failed, "attempt"),
        runs.percent()
    );
    let problem = of_kind(kind, Delay::Failing, runs.failed, &summary)
        .aged(failing_for(&minutes, snapshot.now_ms()))
        .because(details.join("; "))
        .next(format!("{} shows the errors", job_list(filter, kind)));
    Some(problem)
}

/// `None` if no reason is recorded, as by runners of 0.4.
fn commonest_reason(counts: &KindMinute) -> Option<Reason> {
    let reason = Reason::ALL
        .into_iter()
        .max_by_key(|reason| counts.failed_with(*reason))?;
    (counts.failed_with(reason) > 0).then_some(reason)
}

fn commonest_error(retries: &[&Retry]) -> Option<String> {
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for retry in retries {
        groups
            .entry(&retry.error_group)
            .or_default()
            .push(&retry.error);
    }

    let largest_group = groups.into_values().max_by_key(Vec::len)?;
    Some(largest_group[0].to_owned())
}

/// If a kind's failures are sustained, the number of minutes from their first bad minute up to now.
fn lasting(minutes: &Minutes, current_minute: u64) -> Option<u64> {
    let bad_among_last = |count| {
        minutes
            .iter()
            .rev()
            .take(count)
            .filter(|(_, runs)| is_bad(**runs))
    };
    let (latest_bad, _) = bad_among_last(RECOVERY_MINUTES).next()?;
    let (first_bad, _) = bad_among_last(LASTING_MINUTES).next_back()?;

    let is_recent = latest_bad + LASTING_MINUTES as u64 >= current_minute;
    // In a minute with few runs, a single failure is bad.
    let sum = Runs::sum(minutes.values().rev().take(LASTING_MINUTES).copied());
    let is_sustained =
        is_recent && is_bad(sum) && bad_among_last(LASTING_MINUTES).count() * 2 >= LASTING_MINUTES;

    is_sustained.then(|| current_minute + 1 - first_bad)
}

/// The age of the latest streak of bad minutes, counted from the end of its first minute. `None`
/// while that minute lasts.
fn failing_for(minutes: &Minutes, now_ms: u64) -> Option<Duration> {
    let mut first = None;
    for (minute, runs) in minutes.iter().rev().skip_while(|(_, runs)| !is_bad(**runs)) {
        let is_before_gap = first.is_some_and(|first| minute + LATELY < first);
        if !is_bad(*runs) || is_before_gap {
            break;
        }
        first = Some(*minute);
    }

    let first_minute_end_ms = (first? + 1) * 60_000;
    let age_ms = now_ms.checked_sub(first_minute_end_ms)?;
    Some(Duration::from_millis(age_ms))
}

/// The problem of a kind whose jobs have more than an occasional retry.
fn retrying(
    kind: &str,
    history: &KindHistory<'_>,
    snapshot: &Snapshot,
    queue_problems: &[Problem],
) -> Option<Problem> {
    let now_ms = snapshot.now_ms();
    let hour = history.runs_in_last(60);

    let mut stuck = history.retries.clone();
    stuck.retain(|retry| {
        let waits_long = retry.due_ms >= retry.failed_ms + LONG_MS;
        let few_complete = hour.completed <= hour.failed && now_ms >= retry.failed_ms + COUNTED_MS;
        let keeps_failing =
            retry.attempt >= REPEATED && (few_complete || now_ms >= retry.failed_ms + LONG_MS);
        let may_block = retry.has_ordering_key
            && queue_problems.iter().any(|problem| {
                problem.cause == Delay::Key && problem.queue.as_ref() == Some(&retry.queue)
            });
        keeps_failing || waits_long && (few_complete || may_block)
    });
    let oldest = stuck.iter().min_by_key(|retry| retry.failed_ms)?;

    let size = stuck.len() as u64;
    let wait = span(Duration::from_millis(oldest.due_ms.saturating_sub(now_ms)));
    let key_note = if oldest.has_ordering_key {
        "; it holds its ordering key"
    } else {
        ""
    };
    let detail = format!(
        "job {} has failed attempt {} of {}, and runs again in {wait}{key_note}",
        oldest.id, oldest.attempt, oldest.max_attempts
    );

    let summary = format!("{} delayed by retries", jobs(size));
    let problem = of_kind(kind, Delay::Retrying, size, &summary)
        .aged(snapshot.age(Some(oldest.failed_ms)))
        .because(detail)
        .next(job_list("--retrying", kind) + " shows the errors; then retry or cancel the jobs");
    Some(problem)
}

pub(crate) fn dead_letters(kind: &str, count: u64) -> Problem {
    let summary = counted(count, "new dead letter");
    of_kind(kind, Delay::DeadLetters, count, &summary).next(format!(
        "`hourhand dead list --kind {kind} --by message` shows why; then retry or delete them"
    ))
}

/// A job that fails and then expires counts like a dead letter: one is enough.
fn expired(kind: &str, history: &KindHistory<'_>) -> Option<Problem> {
    let counts = history.last(EXPIRED_LATELY);
    let size = counts.expired();
    if size == 0 {
        return None;
    }

    let summary = format!(
        "{} expired in the last {EXPIRED_LATELY} minutes",
        jobs(size)
    );
    let mut problem = of_kind(kind, Delay::Expired, size, &summary);
    let list = job_list("--state cancelled", kind);

    let failed = counts.expired_after_failure();
    if failed > 0 {
        let problem = problem.because(format!("{} had failed before", jobs(failed)));
        return Some(problem.next(list + " lists them, and `hourhand job show` has their errors"));
    }

    let may_be_on_purpose = size < EXPIRED_MIN || size <= counts.succeeded();
    if may_be_on_purpose {
        problem.state = State::Waiting;
    }
    let next_step = list + " lists them; remove the cause of their delay, or give them more time";
    Some(problem.next(next_step))
}
