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
/// The jobs of the stable version that a candidate is compared with, at least.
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
        if self.decide_by(&self.step_until(u64::MAX, minutes), now_ms, version) {
            return Judged::Decided;
        }
        let closed = (now_ms / 60_000).saturating_sub(OPEN_MINUTES);
        if closed < self.count.minute + KEPT_MINUTES {
            return Judged::Same;
        }
        let (step, earlier) = (
            self.step_until(closed, minutes),
            std::mem::take(&mut self.count.earlier),
        );
        self.count = Count {
            number: self.count.number,
            minute: closed,
            step,
            earlier,
            ..Count::default()
        };
        Judged::Counted
    }

    /// The counts of each kind in this step, before the minute `end`.
    fn step_until(&self, end: u64, minutes: &[KindMinute]) -> ByKind {
        let Count {
            number,
            minute,
            step,
            sides,
            before,
            ..
        } = &self.count;
        let mut of_0_2 = sides.clone().plus(before);
        let of_kind = |kind: &Name| {
            let is_it =
                |it: &&KindMinute| (*minute..end).contains(&it.minute) && it.kind == kind.as_str();
            let mut sides = step
                .get(kind)
                .cloned()
                .unwrap_or_default()
                .plus(&std::mem::take(&mut of_0_2));
            sides.add(*number, minutes.iter().filter(is_it));
            (kind.clone(), sides)
        };
        self.kinds.iter().map(of_kind).collect()
    }

    /// Returns whether there is a new event.
    fn decide_by(&mut self, step: &ByKind, now_ms: u64, version: u64) -> bool {
        let percent = self.percent();
        let abort = |sides: &Sides, tests: usize| {
            sides.abort(
                f64::from(percent) / 100.0,
                tests * self.ramp.steps.len().max(1),
            )
        };
        if let Some(why) = first_ground(step, abort) {
            self.decide(State::Aborted, now_ms, &why);
            return true;
        }
        if self
            .ramp
            .dwell_ms
            .is_none_or(|dwell| now_ms.saturating_sub(self.since_ms) < dwell)
        {
            return false;
        }
        let (compared, is_last) = (self.compared(step), self.step + 1 >= self.ramp.steps.len());
        let unproven = || self.unproven(step).filter(|_| is_last);
        if let Some(why) = self.hindrance(step, &compared).or_else(unproven) {
            return self.wait(why, now_ms);
        }
        let why = format!(
            "no worse at {percent} %: {}",
            pooled(&compared).numbers(Ground::Failed)
        );
        if is_last {
            self.decide(State::Promoted, now_ms, &why);
            return true;
        }
        let earlier = step
            .iter()
            .map(|(kind, it)| (kind.clone(), self.count.of_ramp(kind, it)))
            .collect();
        self.count = Count {
            earlier,
            ..Count::new(version, now_ms)
        };
        (self.step, self.since_ms) = (self.step + 1, now_ms);
        self.note(What::Raised, now_ms, why);
        true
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
        let (jobs, completed, begun) = (stable.jobs(), candidate.completed(), candidate.begun());
        let few = format!("the stable version has run {jobs} jobs, {STABLE_MIN} are needed");
        if jobs < STABLE_MIN && self.percent() == 100 {
            let kind = self.kinds.first().map_or("KIND", Name::as_str);
            return Some(format!(
                "nothing to compare with: {few}, and it gets none at 100 %. Begin the ramp with a lower share, or run: \
                 hourhand handler canary {kind} promote"
            ));
        }
        if completed < COMPLETED_MIN {
            return Some(format!(
                "too few jobs to say: {completed} of {begun} runs on the candidate have completed, {COMPLETED_MIN} are needed"
            ));
        }
        if jobs < STABLE_MIN {
            return Some(format!("too few jobs to compare with: {few}"));
        }
        let is_alone = pooled(step).stable.jobs() < STABLE_MIN;
        let of_retries = |sides: &Sides, tests| {
            Some(Ground::FailedAlone).filter(|it| is_alone && sides.has_doubt(*it, tests))
        };
        let why =
            first_ground(compared, Sides::doubt).or_else(|| first_ground(step, of_retries))?;
        Some(format!("more {why}"))
    }

    /// A kind that has had jobs in this ramp, and that the candidate is not known to do. A rare one has too few for any test.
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

    /// Notes why the ramp waits, if the reason has changed in more than its numbers. Returns whether it did.
    fn wait(&mut self, why: String, now_ms: u64) -> bool {
        let of_step = self
            .events
            .iter()
            .rev()
            .take_while(|event| event.what == What::Waiting);
        let is_said = of_step.enumerate().any(|(later, event)| {
            let is_recent = later == 0 || now_ms < event.at_ms + REPEAT_AFTER_MS;
            is_recent && event.why.split(':').next() == why.split(':').next()
        });
        if !is_said {
            self.note(What::Waiting, now_ms, why);
        }
        !is_said
    }
}

fn pooled(by_kind: &ByKind) -> Sides {
    by_kind.values().fold(Sides::default(), Sides::plus)
}

/// Applies a test to all kinds together, and then to each alone, because a busy kind would hide a rare one. The test also gets
/// the number of these applications. Returns the first ground that it finds, with the numbers.
fn first_ground(
    by_kind: &ByKind,
    test: impl Fn(&Sides, usize) -> Option<Ground>,
) -> Option<String> {
    let alone = if by_kind.len() > 1 { by_kind.len() } else { 0 };
    let all = pooled(by_kind);
    if let Some(ground) = test(&all, 1 + alone) {
        return Some(all.why(ground));
    }
    let why = |(kind, sides): (&Name, &Sides)| {
        Some(format!(
            "{}, of kind {kind}",
            sides.why(test(sides, 1 + alone)?)
        ))
    };
    by_kind.iter().take(alone).find_map(why)
}

#[cfg(test)]
mod tests;
