//! What one runner works on: how its attempts have ended lately, and which kinds use its slots.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use hourhand_core::names::Name;
use hourhand_store::KindMinuteCounts;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The number of recent minutes by which a kind is judged, including the current one.
pub const RECENT_MINUTES: u64 = 2;
/// The same for expired jobs.
pub const RECENT_EXPIRY_MINUTES: u64 = 10;
/// The maximum number of kinds in each list of a heartbeat.
const KINDS_MAX: usize = 5;

/// The attempts of a runner in the current and the previous minute, and its running jobs.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct RunnerWorkload {
    /// The attempts of all kinds.
    pub runs: AttemptCounts,
    /// The attempts of the 5 kinds with the most failures.
    #[schemars(with = "BTreeMap<String, AttemptCounts>")]
    pub failing: BTreeMap<Name, AttemptCounts>,
    /// The 5 kinds that use the most slots.
    #[schemars(with = "BTreeMap<String, KindSlotUsage>")]
    pub slots: BTreeMap<Name, KindSlotUsage>,
    /// The 5 kinds with the most expired jobs in the last 10 minutes.
    #[schemars(with = "BTreeMap<String, u64>")]
    pub expired: BTreeMap<Name, u64>,
}

/// Attempts that have ended.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct AttemptCounts {
    /// Attempts that completed their job or a step.
    pub completed: u64,
    /// Attempts that led to a retry or a dead letter.
    pub failed: u64,
    /// All attempts, including snoozes.
    pub all: u64,
}

/// The running jobs of one kind.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct KindSlotUsage {
    /// How many jobs run.
    pub jobs: u64,
    /// How long the oldest job has run.
    pub oldest_seconds: u64,
}

impl RunnerWorkload {
    /// Sums the attempts of all kinds, and keeps the top kinds of each list.
    pub fn new(
        kinds: BTreeMap<&str, AttemptCounts>,
        slots: BTreeMap<Name, KindSlotUsage>,
        expired: BTreeMap<Name, u64>,
    ) -> Self {
        let runs = AttemptCounts::sum(kinds.values().copied());
        let named = kinds
            .into_iter()
            .filter_map(|(kind, runs)| Some((Name::new(kind).ok()?, runs)));

        Self {
            runs,
            failing: top_kinds_by(named, |runs| runs.failed),
            slots: top_kinds_by(slots, |used| used.jobs),
            expired: top_kinds_by(expired, |jobs| *jobs),
        }
    }
}

fn top_kinds_by<T>(
    kinds: impl IntoIterator<Item = (Name, T)>,
    size: fn(&T) -> u64,
) -> BTreeMap<Name, T> {
    let mut kinds: Vec<_> = kinds
        .into_iter()
        .filter(|(_, value)| size(value) > 0)
        .collect();
    kinds.sort_by_key(|(_, value)| Reverse(size(value)));
    kinds.into_iter().take(KINDS_MAX).collect()
}

impl AttemptCounts {
    /// The attempts of one minute.
    pub fn from_minute(counts: &KindMinuteCounts) -> Self {
        let completed = counts.succeeded();
        let failed = counts.failed();

        Self {
            completed,
            failed,
            // An expired job fails without a run.
            all: counts.runs().max(completed + failed),
        }
    }

    /// Adds more attempts.
    pub fn add(&mut self, more: Self) {
        self.completed += more.completed;
        self.failed += more.failed;
        self.all += more.all;
    }

    pub fn sum(parts: impl Iterator<Item = Self>) -> Self {
        let mut sum = Self::default();
        for part in parts {
            sum.add(part);
        }
        sum
    }

    /// The failure rate in percent, rounded up.
    pub fn failure_percent(self) -> u64 {
        (self.failed * 100).div_ceil(self.all.max(1))
    }
}

impl KindSlotUsage {
    /// Adds more jobs.
    pub fn add(&mut self, more: Self) {
        self.jobs += more.jobs;
        self.oldest_seconds = self.oldest_seconds.max(more.oldest_seconds);
    }
}
