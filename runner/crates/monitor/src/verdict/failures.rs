//! The problems of kinds: attempts fail on all runners or on some, or jobs have failed for good or expired.

use std::collections::BTreeMap;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_fleet::delay::Delay;
use hourhand_fleet::report::LiveRunner;
use hourhand_fleet::work::{EXPIRED_LATELY, LATELY, Runs};
use hourhand_store::Pile;
use hourhand_store::store_view::{LastHour, Seen};
use hourhand_util::phrases::listed;
use hourhand_util::units::counted;

use super::{Problem, State};

/// Failures that are a problem at once: at least this many attempts, and more than this percentage.
const ACUTE: [(u64, u64); 2] = [(3, 50), (20, 10)];
/// A kind is failing from this number of expired jobs on, if more expire than complete.
const EXPIRED_MIN: u64 = 20;
/// Up to this percentage, failures are occasional. A minute with more is bad.
const OCCASIONAL_PERCENT: u64 = 1;
/// Failures last if half of this many minutes with runs are bad, and so is their sum.
const LASTING_MINUTES: usize = 10;
/// Lasting failures are over after this many good minutes with runs.
const RECOVERY_MINUTES: usize = 3;
/// Runners are the likely cause if their failure rate is this multiple of the rate of the others.
const STANDS_OUT: u64 = 4;

/// The runs of a kind, by minute since 1970.
type Minutes = BTreeMap<u64, Runs>;

fn is_acute(runs: Runs) -> bool {
    ACUTE
        .iter()
        .any(|&(failed, percent)| runs.failed >= failed && runs.percent() > percent)
}

fn is_bad(runs: Runs) -> bool {
    runs.percent() > OCCASIONAL_PERCENT
}

/// The runs of each kind in the last [`LATELY`] minutes.
pub fn lately(hour: &LastHour) -> BTreeMap<&str, Runs> {
    runs_since(hour, (hour.minute + 1).saturating_sub(LATELY))
}

pub(super) fn runs_since(hour: &LastHour, minute: u64) -> BTreeMap<&str, Runs> {
    let mut kinds: BTreeMap<&str, Runs> = BTreeMap::new();
    for counts in hour.counts.iter().filter(|counts| counts.minute >= minute) {
        kinds.entry(&counts.kind).or_default().add(Runs::of(counts));
    }
    kinds
}

pub(super) fn problems(seen: &Seen, hour: &LastHour, runners: &[LiveRunner]) -> Vec<Problem> {
    let mut kinds: BTreeMap<&str, Minutes> = BTreeMap::new();
    for counts in &hour.counts {
        kinds
            .entry(&counts.kind)
            .or_default()
            .entry(counts.minute)
            .or_default()
            .add(Runs::of(counts));
    }
    let now_ms = seen.counts.now_ms.max(hour.minute * 60_000);
    let mut problems: Vec<Problem> = kinds
        .iter()
        .filter_map(|(kind, minutes)| failing(kind, minutes, runners, now_ms))
        .collect();
    let mut dead: BTreeMap<&Name, Pile> = BTreeMap::new();
    for (lane, backlog) in seen
        .backlogs
        .0
        .iter()
        .filter(|(_, backlog)| backlog.new_dead.jobs > 0)
    {
        dead.entry(&lane.kind).or_default().add(backlog.new_dead);
    }
    for (kind, Pile { jobs, since_ms }) in dead {
        let age = since_ms
            .map(|since_ms| Duration::from_millis(seen.counts.now_ms.saturating_sub(since_ms)));
        problems.push(Problem {
            age,
            ..dead_letters(kind, jobs)
        });
    }
    problems.extend(expired(hour, runners));
    problems
}

fn expired(hour: &LastHour, runners: &[LiveRunner]) -> Vec<Problem> {
    let mut kinds: BTreeMap<&Name, u64> = BTreeMap::new();
    for (kind, jobs) in runners
        .iter()
        .filter_map(|runner| runner.work())
        .flat_map(|work| &work.expired)
    {
        *kinds.entry(kind).or_default() += jobs;
    }
    let runs = runs_since(hour, (hour.minute + 1).saturating_sub(EXPIRED_LATELY));
    let completed = |kind: &Name| runs.get(kind.as_str()).map_or(0, |runs| runs.completed);
    let problem = |(kind, jobs): (&Name, u64)| {
        let state = if jobs >= EXPIRED_MIN && jobs > completed(kind) {
            State::Failing
        } else {
            State::Waiting
        };
        let summary = format!(
            "{kind}: {} expired in the last {EXPIRED_LATELY} minutes",
            counted(jobs, "job")
        );
        let list = format!("`hourhand job list --state cancelled --kind {kind}`");
        let problem = Problem::new(state, Delay::Expired, summary)
            .about(kind.as_str(), jobs as usize)
            .next(format!(
                "{list} lists them; remove the cause of their delay, or give them more time"
            ));
        Problem {
            kinds: vec![kind.clone()],
            ..problem
        }
    };
    kinds.into_iter().map(problem).collect()
}

/// The problem of a kind whose failures last, or are acute in the fleet or on any runner.
fn failing(kind: &str, minutes: &Minutes, runners: &[LiveRunner], now_ms: u64) -> Option<Problem> {
    let (name, minute) = (Name::new(kind).ok(), now_ms / 60_000);
    let of_last = |count: u64| {
        Runs::sum(
            minutes
                .range((minute + 1).saturating_sub(count)..)
                .map(|(_, runs)| *runs),
        )
    };
    let on_runners: Vec<(&str, Runs)> = runners
        .iter()
        .filter_map(|runner| {
            Some((
                &*runner.info.name,
                *runner.work()?.failing.get(name.as_ref()?)?,
            ))
        })
        .filter(|(_, runs)| is_bad(*runs))
        .collect();
    let (fleet, worst) = (
        of_last(LATELY),
        Vec::from_iter(on_runners.iter().filter(|(_, runs)| is_acute(*runs))),
    );
    let window = if is_acute(fleet) || fleet.failed > 0 && !worst.is_empty() {
        LATELY
    } else {
        lasting(minutes, minute)?
    };
    let (failed, percent) = (of_last(window).failed, of_last(window).percent());
    let only = name
        .as_ref()
        .map(|kind| format!(" --kind {kind}"))
        .unwrap_or_default();
    let mut next = format!("`hourhand job list --retrying{only}` shows the errors");
    if stands_out(Runs::sum(worst.iter().map(|(_, runs)| *runs)), fleet) {
        let names = listed(worst.iter().map(|(runner, _)| runner));
        next = format!(
            "stop {names}, or compare secrets, settings and network with the other runners; {next}"
        );
    }
    // Runners report their counts a few seconds later.
    let summary = format!(
        "{kind}: at least {failed} attempts ({percent} %) failed in the last {window} minutes"
    );
    let problem = Problem::new(State::Failing, Delay::Failing, summary)
        .about(kind, failed as usize)
        .because(listed(on_runners.iter().map(|(runner, runs)| {
            format!("{} % fail on {runner}", runs.percent())
        })))
        .next(next);
    Some(Problem {
        kinds: name.into_iter().collect(),
        age: failing_for(minutes, now_ms),
        ..problem
    })
}

/// Whether the runners with these runs fail much more often than the rest of the fleet.
fn stands_out(own: Runs, fleet: Runs) -> bool {
    let others = Runs {
        completed: fleet.completed.saturating_sub(own.completed),
        failed: fleet.failed.saturating_sub(own.failed),
        all: fleet.all.saturating_sub(own.all),
    };
    others.completed > 0 && own.percent() > STANDS_OUT * others.percent()
}

/// If a kind's failures last, the number of minutes that show it, up to the minute `now`.
fn lasting(minutes: &Minutes, now: u64) -> Option<u64> {
    let bad_of_last = |count| {
        minutes
            .iter()
            .rev()
            .take(count)
            .filter(|(_, runs)| is_bad(**runs))
    };
    let (latest, _) = bad_of_last(RECOVERY_MINUTES).next()?;
    let (first, _) = bad_of_last(LASTING_MINUTES).next_back()?;
    let is_recent = latest + LASTING_MINUTES as u64 >= now;
    // In a minute with few runs, a single failure is bad.
    let sum = Runs::sum(minutes.values().rev().take(LASTING_MINUTES).copied());
    (is_recent && is_bad(sum) && bad_of_last(LASTING_MINUTES).count() * 2 >= LASTING_MINUTES)
        .then(|| now + 1 - first)
}

pub(crate) fn dead_letters(kind: &Name, count: u64) -> Problem {
    let letters = if count == 1 {
        "dead letter"
    } else {
        "dead letters"
    };
    let problem = Problem::new(
        State::Failing,
        Delay::DeadLetters,
        format!("{kind}: {count} new {letters}"),
    )
    .about(kind.as_str(), count as usize)
    .next(format!(
        "`hourhand dead list --kind {kind} --by message` shows why; then retry or delete them"
    ));
    Problem {
        kinds: vec![kind.clone()],
        ..problem
    }
}

/// The time since the end of the first minute of the last row of bad minutes. `None` while that minute lasts.
fn failing_for(minutes: &Minutes, now_ms: u64) -> Option<Duration> {
    let mut first = None;
    for (minute, runs) in minutes.iter().rev().skip_while(|(_, runs)| !is_bad(**runs)) {
        if !is_bad(*runs) || first.is_some_and(|first| minute + LATELY < first) {
            break;
        }
        first = Some(*minute);
    }
    now_ms
        .checked_sub((first? + 1) * 60_000)
        .map(Duration::from_millis)
}
