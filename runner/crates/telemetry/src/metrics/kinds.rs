//! The outcomes and durations of jobs, by kind.

use std::collections::BTreeMap;

use hourhand_core::cpu_usage::CpuUsage;
use hourhand_core::names::Name;
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_store::records::minutes::{OUTCOMES, STEP_OUTCOMES, outcome_place};
use hourhand_store::{SettleReply, Settlement};

use super::histogram::DurationHistogram;

/// The maximum number of kinds with series of their own.
const KINDS_MAX: usize = 100;

/// Counts of each kind that has or had a handler here. They stay when it is removed: counters never go down.
#[derive(Debug, Clone, Default)]
pub struct MetricsByJobKind {
    tracked: BTreeMap<Name, JobKindMetrics>,
    pub others: JobKindMetrics,
}

#[derive(Debug, Clone, Default)]
pub struct JobKindMetrics {
    /// In the order of [`OUTCOMES`] and [`STEP_OUTCOMES`].
    pub outcomes: [u64; OUTCOMES.len() + STEP_OUTCOMES.len()],
    /// How many of the cancelled jobs had expired.
    pub expired: u64,
    /// Time from when jobs were due to when they started.
    pub start_delay: DurationHistogram,
    /// Time that runs took.
    pub run_duration: DurationHistogram,
    /// The sum over all runs.
    pub cpu: CpuUsage,
}

impl MetricsByJobKind {
    /// Gives these kinds their own series, even before their first job: Prometheus misses the first
    /// increase of a counter that does not begin at 0.
    pub(super) fn track(&mut self, kinds: &[Name]) {
        for kind in kinds {
            if self.tracked.len() < KINDS_MAX && !self.tracked.contains_key(kind) {
                self.tracked.insert(kind.clone(), JobKindMetrics::default());
            }
        }
    }

    /// Counts one outcome, if the store has written it.
    pub(super) fn record_settlement(&mut self, settlement: &Settlement, reply: SettleReply) {
        let Some(outcome_index) = outcome_place(settlement, reply) else {
            return;
        };

        let kind = settlement.lane.served_kind();
        if settlement.run.is_some() {
            // It has a handler, which may be so new that the runner has not announced it yet.
            self.track(std::slice::from_ref(&*kind));
        }

        let counts = self.tracked.get_mut(&*kind).unwrap_or(&mut self.others);
        counts.outcomes[outcome_index] += 1;
        if let Outcome::NotStarted {
            reason: FailureReason::Expired,
            ..
        } = settlement.outcome
        {
            counts.expired += 1;
        }
        if let Some(run) = &settlement.run {
            counts.start_delay.observe_us(run.lateness_us);
            counts.run_duration.observe_us(run.duration_us);
            counts.cpu += settlement.cpu.unwrap_or_default();
        }
    }

    /// The counts of each kind, then those of all others.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &JobKindMetrics)> {
        let tracked = self
            .tracked
            .iter()
            .map(|(kind, counts)| (kind.as_str(), counts));
        tracked.chain([(super::OTHERS, &self.others)])
    }
}
