//! The recent attempts, retries and dead letters of a snapshot, grouped by kind.

use std::collections::BTreeMap;

use hourhand_fleet::work::AttemptCounts;
use hourhand_store::{JobCountWithOldestTime, KindMinuteCounts};

use crate::snapshot::retries::RetryingJob;
use crate::snapshot::{FleetSnapshot, JobErrorSample};

/// By kind. A store with many kinds counts some of them together, under a label that is no name.
pub(super) type AttemptHistoriesByKind<'a> = BTreeMap<&'a str, KindAttemptHistory<'a>>;

#[derive(Default)]
pub(super) struct KindAttemptHistory<'a> {
    /// The current minute, since 1970.
    pub current_minute: u64,
    /// The last hour, by minute and version.
    pub counts: Vec<&'a KindMinuteCounts>,
    pub retries: Vec<&'a RetryingJob>,
    pub new_dead: JobCountWithOldestTime,
    pub dead_letter_errors: &'a [JobErrorSample],
}

pub(super) fn group_by_kind(snapshot: &FleetSnapshot) -> AttemptHistoriesByKind<'_> {
    let mut kinds = AttemptHistoriesByKind::new();
    for counts in &snapshot.last_hour.counts {
        let history = kinds.entry(&counts.kind).or_default();
        history.current_minute = snapshot.last_hour.minute;
        history.counts.push(counts);
    }

    for retry in &snapshot.retries.found {
        let history = kinds.entry(retry.kind.as_str()).or_default();
        history.retries.push(retry);
    }

    for (lane, backlog) in &snapshot.reading.backlogs.0 {
        let history = kinds.entry(lane.kind.as_str()).or_default();
        history.new_dead.add(backlog.new_dead);
    }

    for (kind, errors) in &snapshot.dead_letter_errors {
        kinds.entry(kind.as_str()).or_default().dead_letter_errors = errors;
    }
    kinds
}

impl KindAttemptHistory<'_> {
    pub(super) fn sum_where(
        &self,
        is_wanted: impl Fn(&KindMinuteCounts) -> bool,
    ) -> KindMinuteCounts {
        let mut sum = KindMinuteCounts::default();
        for counts in &self.counts {
            if is_wanted(counts) {
                sum.add(counts);
            }
        }
        sum
    }

    /// Sums the counts of the last `minutes` minutes, including the current one.
    pub(super) fn sum_of_last(&self, minutes: u64) -> KindMinuteCounts {
        self.sum_where(|counts| counts.minute + minutes > self.current_minute)
    }

    pub(super) fn attempts_in_last(&self, minutes: u64) -> AttemptCounts {
        AttemptCounts::from_minute(&self.sum_of_last(minutes))
    }
}
