//! Decides about a candidate: abort, next step, promotion, or wait.
//!
//! There are three grounds for an abort: jobs that fail, jobs that take much longer than usual, and jobs that need much more
//! memory. The first runs of the stable version set the baseline for "usual".
//!
//! Each step of a ramp is judged by its own jobs, and gets its part of the allowed chance of a false abort. If the evidence of
//! all steps were multiplied, a candidate that was better in one step could hardly be aborted in the next.

use hourhand_store::KindMinute;
use serde::{Deserialize, Serialize};

use super::evidence::evidence;
use super::tally::Usual;
use super::{Canary, Sides, State, What};

/// The runs that a candidate needs before it moves to the next step.
pub const RUNS_MIN: u64 = 200;
/// The runs of the stable version that set the baseline.
const USUAL_AFTER: u64 = 100;
/// For each ground, the chance of a false abort over a whole ramp: 1 % in all. Failures get most of it, because small
/// differences in them must show. Slow or memory-hungry versions differ in most of their jobs.
const FALSE_ABORTS: [f64; 3] = [0.008, 0.001, 0.001];
/// The grounds for an abort, as messages show them.
pub const GROUNDS: [&str; 3] =
    ["jobs failed", "jobs took much longer than usual", "jobs used much more memory than usual"];
/// Counts are copied into the record after this many minutes, because stores keep them for only an hour.
const KEPT_MINUTES: u64 = 30;
/// Runners report their counts within so many minutes.
const OPEN_MINUTES: u64 = 3;

/// The counts since the share last changed, or since the baseline was set.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(super) struct Count {
    /// Identifies these counts in the store.
    number: u64,
    /// Counts before this minute are in `sides`.
    minute: u64,
    sides: Sides,
    /// The baseline, once it is set.
    usual: Option<Usual>,
    /// Runs of the same step from before the baseline was set. They count only for the failure rate.
    before: Sides,
}

impl Count {
    pub(super) fn new(number: u64, now_ms: u64) -> Self {
        let minute = (now_ms / 60_000).saturating_sub(1);
        Self { number, minute, sides: Sides::default(), usual: None, before: Sides::default() }
    }

    pub(super) fn number(&self) -> u64 {
        self.number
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

    /// The totals so far: the counts in the record plus those in `minutes`.
    pub fn sides(&self, kind: &str, minutes: &[KindMinute]) -> Sides {
        let new = minutes.iter().filter(|counts| counts.minute >= self.count.minute);
        Sides::of(kind, self.count.number, new).plus(&self.count.sides)
    }

    /// Judges the canary. `minutes` has all counts since [`counts_since`](Self::counts_since). `version` is the record's next
    /// version, used if the canary changes.
    pub fn judge(&mut self, kind: &str, minutes: &[KindMinute], now_ms: u64, version: u64) -> Judged {
        if self.state != State::Running {
            return Judged::Same;
        }
        let sides = self.sides(kind, minutes);
        let judged = self.judge_sides(&sides, now_ms, version);
        let closed = (now_ms / 60_000).saturating_sub(OPEN_MINUTES);
        if judged == Judged::Same && closed >= self.count.minute + KEPT_MINUTES {
            let old = minutes.iter().filter(|m| m.minute >= self.count.minute && m.minute < closed);
            let old = Sides::of(kind, self.count.number, old);
            self.count.sides = std::mem::take(&mut self.count.sides).plus(&old);
            self.count.minute = closed;
            return Judged::Counted;
        }
        judged
    }

    /// Judges the canary by the totals of both sides.
    pub fn judge_sides(&mut self, sides: &Sides, now_ms: u64, version: u64) -> Judged {
        let percent = self.percent();
        if let Some(ground) = self.ground(sides) {
            let why = format!("{}: {}", GROUNDS[ground], self.numbers(sides, ground));
            (self.state, self.since_ms) = (State::Aborted, now_ms);
            self.note(What::Aborted, now_ms, why);
            return Judged::Decided;
        }
        if self.count.usual.is_none() && sides.stable.runs >= USUAL_AFTER {
            // Runs that set the baseline must not be judged against it.
            let (usual, before) = (Some(sides.stable.usual()), sides.outcomes());
            self.count = Count { usual, before, ..Count::new(version, now_ms) };
            return Judged::Counted;
        }
        let lasted = now_ms.saturating_sub(self.since_ms);
        if self.ramp.dwell_ms.is_none_or(|dwell| lasted < dwell) {
            return Judged::Same;
        }
        let runs = self.count.before.candidate.runs + sides.candidate.runs;
        if runs < RUNS_MIN {
            if self
                .events
                .last()
                .is_some_and(|last| last.what == What::Waiting && last.at_ms >= self.since_ms)
            {
                return Judged::Same;
            }
            let why = format!("too few jobs to say: {runs} on the candidate, {RUNS_MIN} are needed");
            self.note(What::Waiting, now_ms, why);
            return Judged::Decided;
        }
        let why = format!("no worse at {percent} %: {}", self.numbers(sides, 0));
        self.since_ms = now_ms;
        if self.step + 1 < self.ramp.steps.len() {
            self.step += 1;
            let usual = self.count.usual;
            self.count = Count { usual, ..Count::new(version, now_ms) };
            self.note(What::Raised, now_ms, why);
        } else {
            self.state = State::Promoted;
            self.note(What::Promoted, now_ms, why);
        }
        Judged::Decided
    }

    /// The first ground with enough evidence for an abort, as an index into [`GROUNDS`].
    fn ground(&self, sides: &Sides) -> Option<usize> {
        let share = f64::from(self.percent()) / 100.0;
        let steps = self.ramp.steps.len().max(1) as f64;
        (0..GROUNDS.len()).find(|ground| {
            let [(stable, _), (candidate, _)] = self.against(sides, *ground);
            evidence(candidate, stable + candidate, share) >= (steps / FALSE_ABORTS[*ground]).ln()
        })
    }

    /// The bad runs and all runs of each side for one ground, the stable version first.
    pub fn against(&self, sides: &Sides, ground: usize) -> [(u64, u64); 2] {
        let before = &self.count.before;
        [(&sides.stable, &before.stable), (&sides.candidate, &before.candidate)].map(|(side, before)| match (
            ground,
            self.count.usual,
        ) {
            (0, _) => (side.failed + before.failed, side.runs + before.runs),
            (_, Some(usual)) => (side.beyond(usual)[ground - 1], side.runs),
            (_, None) => (0, 0),
        })
    }

    fn numbers(&self, sides: &Sides, ground: usize) -> String {
        let [stable, candidate] = self.against(sides, ground).map(|(some, all)| format!("{some} of {all}"));
        format!("{candidate} on the candidate, {stable} on the stable version")
    }
}

#[cfg(test)]
mod tests;
