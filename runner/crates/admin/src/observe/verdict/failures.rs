//! The problems of kinds: most attempts fail, or jobs have failed for good.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_store::store_view::{LastHour, Seen};
use hourhand_store::{KindMinute, Pile};

use super::{Problem, State};
use crate::fleet::delay::Delay;

/// So many minutes, with the current one, show how a kind fares.
pub(super) const LATELY: u64 = 2;
/// Fewer failed attempts of a kind in this time are no problem.
const FAILED_MIN: u64 = 3;

/// The attempts of a kind that have ended.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Runs {
    pub(super) completed: u64,
    pub(super) failed: u64,
    /// With snoozes, which are neither.
    all: u64,
}

impl Runs {
    fn add(&mut self, counts: &KindMinute) {
        self.completed += counts.outcomes[0];
        self.failed += counts.failed();
        // An expired job fails without a run.
        self.all += counts.runs().max(counts.outcomes[0] + counts.failed());
    }

    fn mostly_fail(self) -> bool {
        self.failed * 2 > self.all
    }
}

/// The runs of each kind in the last [`LATELY`] minutes.
pub(super) fn lately(hour: &LastHour) -> BTreeMap<&str, Runs> {
    let mut kinds: BTreeMap<&str, Runs> = BTreeMap::new();
    for counts in hour.counts.iter().filter(|counts| counts.minute + LATELY > hour.minute) {
        kinds.entry(&counts.kind).or_default().add(counts);
    }
    kinds
}

pub(super) fn problems(seen: &Seen, hour: &LastHour, lately: &BTreeMap<&str, Runs>) -> Vec<Problem> {
    let is_failing = |(_, runs): &(&&str, &Runs)| runs.failed >= FAILED_MIN && runs.mostly_fail();
    let failing: BTreeSet<&str> = lately.iter().filter(is_failing).map(|(kind, _)| *kind).collect();
    let mut minutes: BTreeMap<&str, BTreeMap<u64, Runs>> = BTreeMap::new();
    for counts in hour.counts.iter().filter(|counts| failing.contains(counts.kind.as_str())) {
        minutes.entry(&counts.kind).or_default().entry(counts.minute).or_default().add(counts);
    }
    let mut problems = Vec::new();
    for (kind, minutes) in minutes {
        let Runs { failed, all, .. } = lately[kind];
        let summary = format!("{kind}: {failed} of {all} attempts failed in the last {LATELY} minutes");
        let (name, age) = (Name::new(kind).ok(), failing_for(&minutes, seen.counts.now_ms));
        let only = name.as_ref().map(|kind| format!(" --kind {kind}")).unwrap_or_default();
        let problem = Problem::new(State::Failing, Delay::Failing, summary)
            .about(kind, failed as usize)
            .next(format!("`hourhand job list --retrying{only}` shows the errors"));
        problems.push(Problem { kinds: name.into_iter().collect(), age, ..problem });
    }
    let mut dead: BTreeMap<&Name, Pile> = BTreeMap::new();
    for (lane, backlog) in seen.backlogs.0.iter().filter(|(_, backlog)| backlog.new_dead.jobs > 0) {
        dead.entry(&lane.kind).or_default().add(backlog.new_dead);
    }
    for (kind, Pile { jobs, since_ms }) in dead {
        let age = since_ms.map(|since_ms| Duration::from_millis(seen.counts.now_ms.saturating_sub(since_ms)));
        problems.push(Problem { age, ..dead_letters(kind, jobs) });
    }
    problems
}

pub(crate) fn dead_letters(kind: &Name, count: u64) -> Problem {
    let letters = if count == 1 { "dead letter" } else { "dead letters" };
    let problem = Problem::new(State::Failing, Delay::DeadLetters, format!("{kind}: {count} new {letters}"))
        .about(kind.as_str(), count as usize)
        .next(format!(
            "`hourhand dead list --kind {kind} --by message` shows why; then retry or delete them"
        ));
    Problem { kinds: vec![kind.clone()], ..problem }
}

/// The time since the end of the first minute of the last row of bad minutes. `None` while that minute lasts.
fn failing_for(minutes: &BTreeMap<u64, Runs>, now_ms: u64) -> Option<Duration> {
    let mut first = None;
    for (minute, runs) in minutes.iter().rev() {
        if !runs.mostly_fail() || first.is_some_and(|first| minute + LATELY < first) {
            break;
        }
        first = Some(*minute);
    }
    now_ms.checked_sub((first? + 1) * 60_000).map(Duration::from_millis)
}
