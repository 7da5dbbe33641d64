//! The problems of kinds: attempts fail, retries delay jobs, or jobs keep snoozing, have died or have expired.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_core::outcome::FailureReason;
use hourhand_fleet::delay::ProblemCause;
use hourhand_fleet::work::{AttemptCounts, RECENT_EXPIRY_MINUTES, RECENT_MINUTES};
use hourhand_store::KindMinuteCounts;
use hourhand_util::phrases::{abbreviated_list, human_duration, job_count};
use hourhand_util::units::count_with_noun;

use super::kind_history::{AttemptHistoriesByKind, KindAttemptHistory};
use super::{FleetProblem, FleetProblemCategory};
use crate::snapshot::retries::LONG_RETRY_MS;
use crate::snapshot::snoozes::SnoozingJobs;
use crate::snapshot::{FleetSnapshot, JobErrorSample};

/// Jobs can expire on purpose. Without a failure, a kind is failing from this number on, if more expire than complete.
pub const EXPIRED_MIN: u64 = 20;
/// Up to this percentage, failures are occasional. A minute with more is bad.
const OCCASIONAL_PERCENT: u64 = 1;
/// Failures last if half of this many minutes with runs are bad, and so is their sum.
const SUSTAINED_MINUTES: usize = 10;
/// Lasting failures are over after this many good minutes with runs.
const RECOVERY_MINUTES: usize = 3;
/// From this number on, one job's failures are not occasional.
const REPEATED_ATTEMPTS_MIN: u32 = 3;
/// After this many milliseconds, the counts of runs include the jobs that ran beside a failed one.
const COUNTS_LAG_MS: u64 = 15_000;

/// The attempts of a kind, by minute since 1970.
type AttemptCountsByMinute = BTreeMap<u64, AttemptCounts>;

/// Whether failures are a problem at once.
fn is_acute(attempts: AttemptCounts) -> bool {
    let most_fail = attempts.failed >= 3 && attempts.failure_percent() > 50;
    let many_fail = attempts.failed >= 20 && attempts.failure_percent() > 10;
    most_fail || many_fail
}

pub(super) fn has_high_failure_rate(attempts: AttemptCounts) -> bool {
    attempts.failure_percent() > OCCASIONAL_PERCENT
}

pub(super) fn problems(
    snapshot: &FleetSnapshot,
    histories: &AttemptHistoriesByKind<'_>,
    queue_problems: &[FleetProblem],
) -> Vec<FleetProblem> {
    let mut problems = Vec::new();
    for (kind, history) in histories {
        let attempts_problem = failing_problem(kind, history, snapshot)
            .or_else(|| retrying_problem(kind, history, snapshot, queue_problems));
        if let Some(mut problem) = attempts_problem {
            problem.commonest_error = if problem.are_most_dead {
                commonest_error(history.dead_letter_errors)
            } else {
                commonest_error(history.retries.iter().map(|retry| &retry.error))
            };
            problems.push(problem);
        }

        let dead = history.new_dead;
        if dead.jobs > 0 {
            let mut problem =
                dead_letters_problem(kind, dead.jobs).with_age(snapshot.age(dead.since_ms));
            problem.commonest_error = commonest_error(history.dead_letter_errors);
            problems.push(problem);
        }
        problems.extend(expired_problem(kind, history));
    }

    for snoozing in snapshot.snoozes.iter() {
        // During an outage, the runner itself snoozes the jobs, and the outage is their problem.
        if snapshot.unavailable_dependency(&snoozing.kind).is_some() {
            continue;
        }
        problems.push(snoozing_problem(snoozing).with_age(snapshot.age(Some(snoozing.since_ms))));
    }
    problems
}

fn kind_problem(kind: &str, cause: ProblemCause, size: u64, summary: &str) -> FleetProblem {
    FleetProblem::new(
        FleetProblemCategory::Failing,
        cause,
        format!("{kind}: {summary}"),
    )
    .with_subject(kind, size)
    .affecting(&Name::new(kind))
}

/// The command that lists the jobs of a kind. The label of the kinds that are counted together is no filter.
fn job_list_command(filter: &str, kind: &str) -> String {
    match Name::new(kind) {
        Ok(_) => format!("`hourhand job list {filter} --kind {kind}`"),
        Err(_) => format!("`hourhand job list {filter}`"),
    }
}

/// The problem of a kind whose failures last, or are acute in the fleet or on any runner.
fn failing_problem(
    kind: &str,
    history: &KindAttemptHistory<'_>,
    snapshot: &FleetSnapshot,
) -> Option<FleetProblem> {
    let mut minutes = AttemptCountsByMinute::new();
    for counts in &history.counts {
        minutes
            .entry(counts.minute)
            .or_default()
            .add(AttemptCounts::from_minute(counts));
    }

    let recent_attempts = history.attempts_in_last(RECENT_MINUTES);
    let mut is_acute_now = is_acute(recent_attempts);
    let mut runner_rates = Vec::new();
    for runner in &snapshot.runners {
        for (name, attempts) in runner.work().iter().flat_map(|work| &work.failing) {
            if name.as_str() == kind && has_high_failure_rate(*attempts) {
                is_acute_now |= recent_attempts.failed > 0 && is_acute(*attempts);
                runner_rates.push(format!(
                    "{} % fail on {}",
                    attempts.failure_percent(),
                    runner.info.name
                ));
            }
        }
    }

    let window = if is_acute_now {
        RECENT_MINUTES
    } else {
        sustained_failure_window(&minutes, history.current_minute)?
    };
    let counts = history.sum_of_last(window);
    let attempts = AttemptCounts::from_minute(&counts);
    let reason = commonest_reason(&counts);

    let mut details = Vec::new();
    if let Some(reason) = reason {
        details.push(reason_clause(reason));
    }
    if snapshot.runners.len() > 1 && !runner_rates.is_empty() {
        details.push(abbreviated_list(runner_rates));
    }

    let are_most_dead = counts.dead() * 2 > attempts.failed;
    let filter = if are_most_dead {
        "--state dead"
    } else {
        "--retrying"
    };

    // Counts are by the clock's minutes, so the window's length varies. That shows why a number has fallen.
    let start_ms = (history.current_minute + 1 - window) * 60_000;
    let length = Duration::from_millis(snapshot.now_ms().saturating_sub(start_ms));
    // "At least", because runners report their counts a few seconds late.
    let summary = format!(
        "at least {} ({} %) failed in the last {}",
        count_with_noun(attempts.failed, "attempt"),
        attempts.failure_percent(),
        human_duration(length)
    );
    let problem = kind_problem(kind, ProblemCause::Failing, attempts.failed, &summary)
        .with_age(failure_streak_age(&minutes, snapshot.now_ms()))
        .with_detail(details.join("; "))
        .with_next_step(format!(
            "{} shows the errors",
            job_list_command(filter, kind)
        ));
    Some(FleetProblem {
        are_most_dead,
        ..problem
    })
}

fn reason_clause(reason: FailureReason) -> String {
    format!("the commonest reason is {reason}")
}

impl FleetProblem {
    /// The detail without a reason that only means that the handler has returned an error. Programs read that reason
    /// in `detail`, but it tells a person nothing.
    pub fn informative_detail(&self) -> String {
        let plain_reasons = [FailureReason::Error, FailureReason::Permanent].map(reason_clause);
        let is_informative = |clause: &&str| plain_reasons.iter().all(|plain| plain != clause);

        Vec::from_iter(self.detail.split("; ").filter(is_informative)).join("; ")
    }
}

/// `None` if no reason is recorded.
fn commonest_reason(counts: &KindMinuteCounts) -> Option<FailureReason> {
    let reason = FailureReason::ALL
        .into_iter()
        .max_by_key(|reason| counts.failed_with(*reason))?;
    (counts.failed_with(reason) > 0).then_some(reason)
}

fn commonest_error<'a>(errors: impl IntoIterator<Item = &'a JobErrorSample>) -> Option<String> {
    let mut groups: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for error in errors {
        groups
            .entry(&error.group)
            .or_default()
            .push(&error.first_line);
    }

    let largest_group = groups.into_values().max_by_key(Vec::len)?;
    Some(largest_group[0].to_owned())
}

/// If a kind's failures are sustained, the number of minutes from their first bad minute up to now.
fn sustained_failure_window(minutes: &AttemptCountsByMinute, current_minute: u64) -> Option<u64> {
    let bad_among_last = |count| {
        minutes
            .iter()
            .rev()
            .take(count)
            .filter(|(_, attempts)| has_high_failure_rate(**attempts))
    };
    let (latest_bad, _) = bad_among_last(RECOVERY_MINUTES).next()?;
    let (first_bad, _) = bad_among_last(SUSTAINED_MINUTES).next_back()?;

    let is_recent = latest_bad + SUSTAINED_MINUTES as u64 >= current_minute;
    // In a minute with few runs, a single failure is bad.
    let sum = AttemptCounts::sum(minutes.values().rev().take(SUSTAINED_MINUTES).copied());
    let is_sustained = is_recent
        && has_high_failure_rate(sum)
        && bad_among_last(SUSTAINED_MINUTES).count() * 2 >= SUSTAINED_MINUTES;

    is_sustained.then(|| current_minute + 1 - first_bad)
}

/// The age of the latest streak of bad minutes, counted from the end of its first minute. `None`
/// while that minute lasts.
fn failure_streak_age(minutes: &AttemptCountsByMinute, now_ms: u64) -> Option<Duration> {
    let mut first = None;
    for (minute, attempts) in minutes
        .iter()
        .rev()
        .skip_while(|(_, attempts)| !has_high_failure_rate(**attempts))
    {
        let is_before_gap = first.is_some_and(|first| minute + RECENT_MINUTES < first);
        if !has_high_failure_rate(*attempts) || is_before_gap {
            break;
        }
        first = Some(*minute);
    }

    let first_minute_end_ms = (first? + 1) * 60_000;
    let age_ms = now_ms.checked_sub(first_minute_end_ms)?;
    Some(Duration::from_millis(age_ms))
}

/// The problem of a kind whose jobs have more than an occasional retry.
fn retrying_problem(
    kind: &str,
    history: &KindAttemptHistory<'_>,
    snapshot: &FleetSnapshot,
    queue_problems: &[FleetProblem],
) -> Option<FleetProblem> {
    let now_ms = snapshot.now_ms();
    let hour = history.attempts_in_last(60);

    let mut stuck = history.retries.clone();
    stuck.retain(|retry| {
        let waits_long = retry.due_ms >= retry.first_failure_ms + LONG_RETRY_MS;
        let few_complete =
            hour.completed <= hour.failed && now_ms >= retry.first_failure_ms + COUNTS_LAG_MS;
        let keeps_failing = retry.attempt >= REPEATED_ATTEMPTS_MIN
            && (few_complete || now_ms >= retry.first_failure_ms + LONG_RETRY_MS);
        let may_block = retry.has_ordering_key
            && queue_problems.iter().any(|problem| {
                problem.cause == ProblemCause::Key && problem.queue.as_ref() == Some(&retry.queue)
            });
        keeps_failing || waits_long && (few_complete || may_block)
    });
    let oldest = stuck.iter().min_by_key(|retry| retry.first_failure_ms)?;

    let size = stuck.len() as u64;
    let wait = human_duration(Duration::from_millis(oldest.due_ms.saturating_sub(now_ms)));
    let key_note = if oldest.has_ordering_key {
        "; it holds its ordering key"
    } else {
        ""
    };
    let detail = format!(
        "job {} has failed attempt {} of {}, and runs again in {wait}{key_note}",
        oldest.id, oldest.attempt, oldest.max_attempts
    );

    let summary = format!("{} delayed by retries", job_count(size));
    let problem = kind_problem(kind, ProblemCause::Retrying, size, &summary)
        .with_age(snapshot.age(Some(oldest.first_failure_ms)))
        .with_detail(detail)
        .with_next_step(
            job_list_command("--retrying", kind)
                + " shows the errors; then retry or cancel the jobs",
        );
    Some(problem)
}

fn snoozing_problem(snoozing: &SnoozingJobs) -> FleetProblem {
    let at_least = if snoozing.is_partial { "at least " } else { "" };
    let verb = if snoozing.jobs == 1 { "keeps" } else { "keep" };
    let summary = format!("{at_least}{} {verb} snoozing", job_count(snoozing.jobs));

    let mut problem = kind_problem(snoozing.kind.as_str(), ProblemCause::Snoozing, snoozing.jobs, &summary)
        .with_detail(format!(
            "a snooze uses no attempt, so they go on until their handler ends them; the oldest is {}",
            snoozing.oldest
        ))
        .with_next_step(
            "check the service that their handler waits for, or cancel them; `hourhand job logs ID` shows each attempt",
        );
    problem.state = FleetProblemCategory::Waiting;
    problem
}

pub(crate) fn dead_letters_problem(kind: &str, count: u64) -> FleetProblem {
    let summary = count_with_noun(count, "new dead letter");
    kind_problem(kind, ProblemCause::DeadLetters, count, &summary).with_next_step(format!(
        "`hourhand dead list --kind {kind} --by message` shows why; then retry or delete them"
    ))
}

/// A job that fails and then expires counts like a dead letter: one is enough.
fn expired_problem(kind: &str, history: &KindAttemptHistory<'_>) -> Option<FleetProblem> {
    let counts = history.sum_of_last(RECENT_EXPIRY_MINUTES);
    let size = counts.expired;
    if size == 0 {
        return None;
    }

    let summary = format!(
        "{} expired in the last {RECENT_EXPIRY_MINUTES} minutes",
        job_count(size)
    );
    let mut problem = kind_problem(kind, ProblemCause::Expired, size, &summary);
    let list = job_list_command("--state cancelled", kind);

    let failed = counts.expired_after_failure;
    if failed > 0 {
        let problem = problem.with_detail(format!("{} had failed before", job_count(failed)));
        return Some(
            problem.with_next_step(list + " lists them, and `hourhand job show` has their errors"),
        );
    }

    let may_be_on_purpose = size < EXPIRED_MIN || size <= counts.succeeded();
    if may_be_on_purpose {
        problem.state = FleetProblemCategory::Waiting;
    }
    let next_step = list + " lists them; remove the cause of their delay, or give them more time";
    Some(problem.with_next_step(next_step))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_informative_detail_has_only_reasons_that_name_a_cause() {
        for (reason, expected) in [
            (FailureReason::Error, "9 % fail on r2"),
            (FailureReason::Permanent, "9 % fail on r2"),
            (
                FailureReason::Panic,
                "the commonest reason is panic; 9 % fail on r2",
            ),
        ] {
            let detail = format!("{}; 9 % fail on r2", reason_clause(reason));
            let problem = kind_problem("k", ProblemCause::Failing, 9, "").with_detail(detail);
            assert_eq!(problem.informative_detail(), expected);
        }
    }
}
