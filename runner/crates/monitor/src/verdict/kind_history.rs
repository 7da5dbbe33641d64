//! The recent runs, retries and dead letters of a snapshot, grouped by kind.

use std::collections::BTreeMap;

use hourhand_fleet::work::Runs;
use hourhand_store::{KindMinute, Pile};

use crate::snapshot::Snapshot;
use crate::snapshot::retries::Retry;

/// By kind. A store with many kinds counts some of them together, under a label that is no name.
pub(super) type KindHistories<'a> = BTreeMap<&'a str, KindHistory<'a>>;

#[derive(Default)]
pub(super) struct KindHistory<'a> {
    /// The current minute, since 1970.
    pub minute: u64,
    /// The last hour, by minute and version.
    pub counts: Vec<&'a KindMinute>,
    pub retries: Vec<&'a Retry>,
    pub new_dead: Pile,
}

pub(super) fn of(snapshot: &Snapshot) -> KindHistories<'_> {
    let mut kinds = KindHistories::new();
    for counts in &snapshot.hour.counts {
        let history = kinds.entry(&counts.kind).or_default();
        history.minute = snapshot.hour.minute;
        history.counts.push(counts);
    }

    for retry in &snapshot.retries.found {
        let history = kinds.entry(retry.kind.as_str()).or_default();
        history.retries.push(retry);
    }

    for (lane, backlog) in &snapshot.seen.backlogs.0 {
        let history = kinds.entry(lane.kind.as_str()).or_default();
        history.new_dead.add(backlog.new_dead);
    }
    kinds
}

impl KindHistory<'_> {
    pub(super) fn sum(&self, is_wanted: impl Fn(&KindMinute) -> bool) -> KindMinute {
        let mut sum = KindMinute::default();
        for counts in &self.counts {
            if is_wanted(counts) {
                sum.add(counts);
            }
        }
        sum
    }

    /// Sums the counts of the last `minutes` minutes, including the current one.
    pub(super) fn last(&self, minutes: u64) -> KindMinute {
        self.sum(|counts| counts.minute + minutes > self.minute)
    }

    pub(super) fn runs_in_last(&self, minutes: u64) -> Runs {
        Runs::of(&self.last(minutes))
    }
}
