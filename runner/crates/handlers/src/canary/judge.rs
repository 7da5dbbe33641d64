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
use hourhand_store::KindMinuteCounts;
use serde::{Deserialize, Serialize};

use super::{Canary, CanaryCriterion, CanaryEventType, CanaryState, StableAndCandidateTallies};

/// The jobs that a candidate has to complete in a step.
const COMPLETED_MIN: u64 = 200;
/// The minimum number of the stable version's jobs that a candidate is compared with.
const STABLE_JOBS_MIN: u64 = 100;
/// Reasons to wait may alternate, and each event is an alert. One is not repeated within this time.
const REPEAT_AFTER_MS: u64 = 600_000;
/// Counts are copied into the record after this many minutes, because stores keep them for only an hour.
const CHECKPOINT_AFTER_MINUTES: u64 = 30;
/// Runners report their counts within so many minutes.
const REPORT_DELAY_MINUTES: u64 = 3;

type CanaryTalliesByKind = BTreeMap<Name, StableAndCandidateTallies>;

/// The counts of a ramp.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub(super) struct CanaryRampCounts {
    /// Identifies the counts of this step in the store.
    number: u64,
    /// Counts of this step before this minute are in the record.
    minute: u64,
    #[serde(default)]
    step: CanaryTalliesByKind,
    /// The sums of the earlier steps.
    #[serde(default)]
    earlier: CanaryTalliesByKind,
}

impl CanaryRampCounts {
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
    fn ramp_totals(
        &self,
        kind: &Name,
        step: &StableAndCandidateTallies,
    ) -> StableAndCandidateTallies {
        self.earlier
            .get(kind)
            .cloned()
            .unwrap_or_default()
            .plus(step)
    }
}

/// How judging changed a canary.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CanaryChangeAfterJudging {
    /// It is as before.
    Unchanged,
    /// Only its counts changed.
    CountsUpdated,
    /// It has a new event.
    Decided,
}

impl Canary {
    /// The first minute whose counts are needed.
    pub fn counts_since(&self) -> u64 {
        self.count.minute
    }

    /// The totals of all kinds in this step: the counts in the record plus those in `minutes`.
    pub fn step_totals(&self, minutes: &[KindMinuteCounts]) -> StableAndCandidateTallies {
        sum_over_kinds(&self.step_tallies_before(u64::MAX, minutes))
    }

    /// Judges the canary. `minutes` has all counts since [`counts_since`](Self::counts_since).
    /// `record_version` is the next version of the canaries' record, used if the canary changes.
    pub fn judge(
        &mut self,
        minutes: &[KindMinuteCounts],
        now_ms: u64,
        record_version: u64,
    ) -> CanaryChangeAfterJudging {
        if self.state != CanaryState::Running {
            return CanaryChangeAfterJudging::Unchanged;
        }

        let step = self.step_tallies_before(u64::MAX, minutes);
        if self.decide_step(&step, now_ms, record_version) {
            return CanaryChangeAfterJudging::Decided;
        }

        let first_open_minute = (now_ms / 60_000).saturating_sub(REPORT_DELAY_MINUTES);
        if first_open_minute < self.count.minute + CHECKPOINT_AFTER_MINUTES {
            return CanaryChangeAfterJudging::Unchanged;
        }

        // Copy the final counts into the record, before the store drops them.
        self.count.step = self.step_tallies_before(first_open_minute, minutes);
        self.count.minute = first_open_minute;
        CanaryChangeAfterJudging::CountsUpdated
    }

    /// The counts of each kind in this step, before the minute `end`.
    fn step_tallies_before(&self, end: u64, minutes: &[KindMinuteCounts]) -> CanaryTalliesByKind {
        let counts = &self.count;
        let mut by_kind = CanaryTalliesByKind::new();
        for kind in &self.kinds {
            let mut tallies = counts.step.get(kind).cloned().unwrap_or_default();

            let unrecorded = minutes.iter().filter(|entry| {
                (counts.minute..end).contains(&entry.minute) && entry.kind == kind.as_str()
            });
            tallies.add_minutes(counts.number, unrecorded);
            by_kind.insert(kind.clone(), tallies);
        }

        by_kind
    }

    /// Aborts, waits, raises the share or promotes. Returns whether there is a new event.
    fn decide_step(
        &mut self,
        step: &CanaryTalliesByKind,
        now_ms: u64,
        record_version: u64,
    ) -> bool {
        let percent = self.percent();
        let share = f64::from(percent) / 100.0;
        let step_count = self.ramp.steps.len().max(1);

        let abort = |tallies: &StableAndCandidateTallies, test_count: usize| {
            tallies.abort_criterion(share, test_count * step_count)
        };
        if let Some(reason) = describe_first_finding(step, abort) {
            self.decide(CanaryState::Aborted, now_ms, &reason);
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

        let compared = self.comparable_tallies(step);
        if let Some(reason) = self.reason_to_wait(step, &compared) {
            return self.record_wait(reason, now_ms);
        }
        let is_last_step = self.step + 1 >= self.ramp.steps.len();
        if is_last_step && let Some(reason) = self.unproven_kind_reason(step) {
            return self.record_wait(reason, now_ms);
        }

        let reason = format!(
            "no worse at {percent} %: {}",
            sum_over_kinds(&compared).describe_counts(CanaryCriterion::Failed)
        );
        if is_last_step {
            self.decide(CanaryState::Promoted, now_ms, &reason);
        } else {
            self.begin_next_step(step, now_ms, record_version, reason);
        }
        true
    }

    fn begin_next_step(
        &mut self,
        step: &CanaryTalliesByKind,
        now_ms: u64,
        record_version: u64,
        reason: String,
    ) {
        let earlier = step
            .iter()
            .map(|(kind, tallies)| (kind.clone(), self.count.ramp_totals(kind, tallies)))
            .collect();
        self.count = CanaryRampCounts {
            earlier,
            ..CanaryRampCounts::new(record_version, now_ms)
        };

        self.step += 1;
        self.since_ms = now_ms;
        self.record_event(CanaryEventType::Raised, now_ms, reason);
    }

    /// The counts of this step. If the stable version has too few in it, those of its earlier steps are added.
    fn comparable_tallies(&self, step: &CanaryTalliesByKind) -> CanaryTalliesByKind {
        let mut compared = step.clone();
        if sum_over_kinds(step).stable.jobs() < STABLE_JOBS_MIN {
            for (kind, tallies) in &mut compared {
                tallies.stable = self.count.ramp_totals(kind, tallies).stable;
            }
        }
        compared
    }

    /// Why the ramp can't leave a step that has lasted long enough.
    fn reason_to_wait(
        &self,
        step: &CanaryTalliesByKind,
        compared: &CanaryTalliesByKind,
    ) -> Option<String> {
        let StableAndCandidateTallies { stable, candidate } = sum_over_kinds(compared);
        let stable_jobs = stable.jobs();
        let completed = candidate.completed();
        let begun = candidate.begun();

        let shortfall =
            format!("the stable version has run {stable_jobs} jobs, {STABLE_JOBS_MIN} are needed");
        if stable_jobs < STABLE_JOBS_MIN && self.percent() == 100 {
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
        if stable_jobs < STABLE_JOBS_MIN {
            return Some(format!("too few jobs to compare with: {shortfall}"));
        }

        let is_candidate_alone = sum_over_kinds(step).stable.jobs() < STABLE_JOBS_MIN;
        let doubt_by_retries = |tallies: &StableAndCandidateTallies, test_count| {
            let has_doubt = is_candidate_alone
                && tallies.has_doubt(CanaryCriterion::FailedVersusRetries, test_count);
            has_doubt.then_some(CanaryCriterion::FailedVersusRetries)
        };
        let reason = describe_first_finding(compared, StableAndCandidateTallies::doubt_criterion)
            .or_else(|| describe_first_finding(step, doubt_by_retries))?;
        Some(format!("more {reason}"))
    }

    /// Describes a kind that has had jobs in this ramp, but that the candidate has not been shown
    /// to handle. A rare kind has too few jobs for any statistical test.
    fn unproven_kind_reason(&self, step: &CanaryTalliesByKind) -> Option<String> {
        let mut kinds = step
            .iter()
            .map(|(kind, tallies)| (kind, self.count.ramp_totals(kind, tallies)));
        let (kind, tallies) = kinds.find(|(_, tallies)| !tallies.is_proven())?;

        let [candidate, stable] = [tallies.candidate, tallies.stable]
            .map(|side| format!("{} of {}", side.completed(), side.begun()));
        Some(format!(
            "too few jobs of {kind} have completed: {candidate} on the candidate, {stable} on the stable version"
        ))
    }

    /// Records why the ramp waits, if the reason has changed in more than its numbers. Returns
    /// whether there is a new event.
    fn record_wait(&mut self, reason: String, now_ms: u64) -> bool {
        let waits_newest_first = self
            .events
            .iter()
            .rev()
            .take_while(|event| event.what == CanaryEventType::Waiting);
        let is_repeat = waits_newest_first.enumerate().any(|(index, event)| {
            let is_recent = index == 0 || now_ms < event.at_ms + REPEAT_AFTER_MS;
            is_recent && event.why.split(':').next() == reason.split(':').next()
        });

        if !is_repeat {
            self.record_event(CanaryEventType::Waiting, now_ms, reason);
        }
        !is_repeat
    }
}

fn sum_over_kinds(by_kind: &CanaryTalliesByKind) -> StableAndCandidateTallies {
    by_kind.values().fold(
        StableAndCandidateTallies::default(),
        StableAndCandidateTallies::plus,
    )
}

/// Applies a test to all kinds together, and then to each alone, because a busy kind would hide a
/// rare one. The test also gets the number of these applications. Describes the first criterion
/// that it returns.
fn describe_first_finding(
    by_kind: &CanaryTalliesByKind,
    test: impl Fn(&StableAndCandidateTallies, usize) -> Option<CanaryCriterion>,
) -> Option<String> {
    let separate_tests = if by_kind.len() > 1 { by_kind.len() } else { 0 };
    let test_count = 1 + separate_tests;

    let total = sum_over_kinds(by_kind);
    if let Some(criterion) = test(&total, test_count) {
        return Some(total.describe(criterion));
    }

    for (kind, tallies) in by_kind.iter().take(separate_tests) {
        if let Some(criterion) = test(tallies, test_count) {
            return Some(format!("{}, of kind {kind}", tallies.describe(criterion)));
        }
    }
    None
}

#[cfg(test)]
mod tests;
