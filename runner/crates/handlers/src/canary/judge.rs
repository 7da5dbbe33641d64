//! Decides about a candidate: abort, next step, promotion, or wait.
//!
//! Each step of a ramp is judged by its own jobs, and gets its part of the allowed chance of a false abort. If the evidence of
//! all steps were multiplied, a candidate that was better in one step could hardly be aborted in the next.
//!
//! At 100 % the stable version has no jobs, so its earlier steps stand in. An outage would then look like a bad candidate:
//! such a comparison can make the ramp wait, but never aborts. An outage in an earlier step would hide a bad candidate, so
//! it is also compared with the retries of its failures, which are all that the stable version runs then.

use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_store::KindMinute;
use serde::{Deserialize, Serialize};

use super::{Canary, Ground, Sides, State, What};

/// The jobs that a candidate has to complete in a step.
const COMPLETED_MIN: u64 = 200;
/// The minimum number of the stable version's jobs that a candidate is compared with.
const STABLE_MIN: u64 = 100;
/// Reasons to wait may alternate, and each event is an alert. One is not repeated within this time.
const REPEAT_AFTER_MS: u64 = 600_000;
/// Counts are copied into the record after this many minutes, because stores keep them for only an hour.
const KEPT_MINUTES: u64 = 30;
/// Runners report their counts within so many minutes.
const OPEN_MINUTES: u64 = 3;

type ByKind = BTreeMap<Name, Sides>;

/// The counts of a ramp.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct Count {
    /// Identifies the counts of this step in the store.
    number: u64,
    /// Counts of this step before this minute are in the record.
    minute: u64,
    #[serde(default)]
    step: ByKind,
    /// The sums of the earlier steps.
    #[serde(default)]
    earlier: ByKind,
    /// Hourhand 0.2 keeps counts of this step in these two, and can't read a record without them.
    sides: Sides,
    before: Sides,
}

impl Count {
    pub(super) fn new(number: u64, now_ms: u64) -> Self {
        Self {
            number,
            minute: (now_ms / 60_000).saturating_sub(1),
            ..Self::default()
        }
    }

    pub(super) fn number(&self) -> u64 {
        self.number
    }

    /// The counts of a kind in this step and all earlier ones.
    fn of_ramp(&self, kind: &Name, step: &Sides) -> Sides {
        self.earlier
            .get(kind)
            .cloned()
            .unwrap_or_default()
            .plus(step)
    }
}

/// How judging changed a canary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Judged {
    /// It is as before.
    Same,
    /// Only its counts changed.
    Counted,
    /// It has a new event.
    Decided,
}

impl Canary {
    /// The first minute whose counts are needed.
    pub fn counts_since(&self) -> u64 {
        self.count.minute
    }

    /// The totals of all kinds in this step: the counts in the record plus those in `minutes`.
    pub fn sides(&self, minutes: &[KindMinute]) -> Sides {
        pooled(&self.step_until(u64::MAX, minutes))
    }

    /// Judges the canary. `minutes` has all counts since [`counts_since`](Self::counts_since). `version` is the record's next
    /// version, used if the canary changes.
    pub fn judge(&mut self, minutes: &[KindMinute], now_ms: u64, version: u64) -> Judged {
        if self.state != State::Running {
            return Judged::Same;
        }

        let step = self.step_until(u64::MAX, minutes);
        if self.decide_by(&step, now_ms, version) {
            return Judged::Decided;
        }

        let first_open_minute = (now_ms / 60_000).saturating_sub(OPEN_MINUTES);
        if first_open_minute < self.count.minute + KEPT_MINUTES {
            return Judged::Same;
        }

        // Copy the final counts into the record, before the store drops them.
        let step = self.step_until(first_open_minute, minutes);
        let earlier = std::mem::take(&mut self.count.earlier);
        self.count = Count {
            number: self.count.number,
            minute: first_open_minute,
            step,
            earlier,
            ..Count::default()
        };
        Judged::Counted
    }

    /// The counts of each kind in this step, before the minute `end`.
    fn step_until(&self, end: u64, minutes: &[KindMinute]) -> ByKind {
        let counts = &self.count;
        // The counts of Hourhand 0.2 have no kind, so the first kind gets them.
        let mut legacy = counts.sides.clone().plus(&counts.before);

        let mut by_kind = ByKind::new();
        for kind in &self.kinds {
            let recorded = counts.step.get(kind).cloned().unwrap_or_default();
            let mut tallies = recorded.plus(&std::mem::take(&mut legacy));

            let unrecorded = minutes.iter().filter(|entry| {
                (counts.minute..end).contains(&entry.minute) && entry.kind == kind.as_str()
            });
            tallies.add(counts.number, unrecorded);
            by_kind.insert(kind.clone(), tallies);
        }

        by_kind
    }

    /// Aborts, waits, raises the share or promotes. Returns whether there is a new event.
    fn decide_by(&mut self, step: &ByKind, now_ms: u64, version: u64) -> bool {
        let percent = self.percent();
        let share = f64::from(percent) / 100.0;
        let step_count = self.ramp.steps.len().max(1);

        let abort =
            |tallies: &Sides, test_count: usize| tallies.abort(share, test_count * step_count);
        if let Some(reason) = first_ground(step, abort) {
            self.decide(State::Aborted, now_ms, &reason);
            return true;
        }

        let elapsed_ms = now_ms.saturating_sub(self.since_ms);
        let has_lasted_long_enough = self
            .ramp
            .dwell_ms
            .is_some_and(|dwell_ms| elapsed_ms >= dwell_ms);
        if !has_lasted_long_enough {
            return false;
        }

        let compared = self.compared(step);
        if let Some(reason) = self.hindrance(step, &compared) {
            return self.wait(reason, now_ms);
        }
        let is_last_step = self.step + 1 >= self.ramp.steps.len();
        if is_last_step && let Some(reason) = self.unproven(step) {
            return self.wait(reason, now_ms);
        }

        let reason = format!(
            "no worse at {percent} %: {}",
            pooled(&compared).numbers(Ground::Failed)
        );
        if is_last_step {
            self.decide(State::Promoted, now_ms, &reason);
        } else {
            self.begin_next_step(step, now_ms, version, reason);
        }
        true
    }

    fn begin_next_step(&mut self, step: &ByKind, now_ms: u64, version: u64, reason: String) {
        let earlier = step
            .iter()
            .map(|(kind, tallies)| (kind.clone(), self.count.of_ramp(kind, tallies)))
            .collect();
        self.count = Count {
            earlier,
            ..Count::new(version, now_ms)
        };

        self.step += 1;
        self.since_ms = now_ms;
        self.note(What::Raised, now_ms, reason);
    }

    /// The counts of this step. If the stable version has too few in it, those of its earlier steps are added.
    fn compared(&self, step: &ByKind) -> ByKind {
        let mut compared = step.clone();
        if pooled(step).stable.jobs() < STABLE_MIN {
            for (kind, sides) in &mut compared {
                sides.stable = self.count.of_ramp(kind, sides).stable;
            }
        }
        compared
    }

    /// Why the ramp can't leave a step that has lasted long enough.
    fn hindrance(&self, step: &ByKind, compared: &ByKind) -> Option<String> {
        let Sides { stable, candidate } = pooled(compared);
        let stable_jobs = stable.jobs();
        let completed = candidate.completed();
        let begun = candidate.begun();

        let shortfall =
            format!("the stable version has run {stable_jobs} jobs, {STABLE_MIN} are needed");
        if stable_jobs < STABLE_MIN && self.percent() == 100 {
            let kind = self.kinds.first().map_or("KIND", Name::as_str);
            return Some(format!(
                "nothing to compare with: {shortfall}, and it gets none at 100 %. Begin the ramp with a lower share, or run: \
                 hourhand handler canary {kind} promote"
            ));
        }
        if completed < COMPLETED_MIN {
            return Some(format!(
                "too few jobs to say: {completed} of {begun} runs on the candidate have completed, {COMPLETED_MIN} are needed"
            ));
        }
        if stable_jobs < STABLE_MIN {
            return Some(format!("too few jobs to compare with: {shortfall}"));
        }

        let is_candidate_alone = pooled(step).stable.jobs() < STABLE_MIN;
        let doubt_by_retries = |tallies: &Sides, test_count| {
            let has_doubt =
                is_candidate_alone && tallies.has_doubt(Ground::FailedAlone, test_count);
            has_doubt.then_some(Ground::FailedAlone)
        };
        let reason = first_ground(compared, Sides::doubt)
            .or_else(|| first_ground(step, doubt_by_retries))?;
        Some(format!("more {reason}"))
    }

    /// Describes a kind that has had jobs in this ramp, but that the candidate has not been shown
    /// to handle. A rare kind has too few jobs for any statistical test.
    fn unproven(&self, step: &ByKind) -> Option<String> {
        let mut kinds = step
            .iter()
            .map(|(kind, sides)| (kind, self.count.of_ramp(kind, sides)));
        let (kind, sides) = kinds.find(|(_, sides)| !sides.is_proven())?;

        let [candidate, stable] = [sides.candidate, sides.stable]
            .map(|side| format!("{} of {}", side.completed(), side.begun()));
        Some(format!(
            "too few jobs of {kind} have completed: {candidate} on the candidate, {stable} on the stable version"
        ))
    }

    /// Records why the ramp waits, if the reason has changed in more than its numbers. Returns
    /// whether there is a new event.
    fn wait(&mut self, reason: String, now_ms: u64) -> bool {
        let waits_newest_first = self
            .events
            .iter()
            .rev()
            .take_while(|event| event.what == What::Waiting);
        let is_repeat = waits_newest_first.enumerate().any(|(index, event)| {
            let is_recent = index == 0 || now_ms < event.at_ms + REPEAT_AFTER_MS;
            is_recent && event.why.split(':').next() == reason.split(':').next()
        });

        if !is_repeat {
            self.note(What::Waiting, now_ms, reason);
        }
        !is_repeat
    }
}

fn pooled(by_kind: &ByKind) -> Sides {
    by_kind.values().fold(Sides::default(), Sides::plus)
}

/// Applies a test to all kinds together, and then to each alone, because a busy kind would hide a
/// rare one. The test also gets the number of these applications. Describes the first criterion
/// that it returns.
fn first_ground(
    by_kind: &ByKind,
    test: impl Fn(&Sides, usize) -> Option<Ground>,
) -> Option<String> {
    let separate_tests = if by_kind.len() > 1 { by_kind.len() } else { 0 };
    let test_count = 1 + separate_tests;

    let total = pooled(by_kind);
    if let Some(criterion) = test(&total, test_count) {
        return Some(total.why(criterion));
    }

    for (kind, tallies) in by_kind.iter().take(separate_tests) {
        if let Some(criterion) = test(tallies, test_count) {
            return Some(format!("{}, of kind {kind}", tallies.why(criterion)));
        }
    }
    None
}

#[cfg(test)]
mod tests;
