//! The order and the job rates of the overview's queues, computed once for all viewers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::json::stats_out::urgency_sort_key;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_fleet::liveness::serving_runners;
use hourhand_monitor::verdict::FleetHealthVerdict;
use hourhand_store::QueueCounts;
use hourhand_store::store_view::StoreStatsSnapshot;
use parking_lot::Mutex;

/// Rates cover at least this time, once pages have been open for so long.
const RATE_WINDOW: Duration = Duration::from_secs(30);
/// A rate over a shorter time is not shown.
const RATE_WINDOW_MIN: Duration = Duration::from_secs(5);

/// The queues and runners at one moment.
#[derive(Debug)]
pub(super) struct OverviewSnapshot {
    pub(super) snapshot: Arc<StoreStatsSnapshot>,
    /// The indexes of all queues, with those first that need attention.
    pub(super) queue_order: Vec<usize>,
    baseline: TimedStoreSnapshot,
    baseline_age: Duration,
}

/// The names of live runners by the module that they can't load, and its error. Runners often share
/// their modules.
pub(super) fn broken_modules(snapshot: &StoreStatsSnapshot) -> BTreeMap<(&str, &str), Vec<&str>> {
    let mut broken: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for info in serving_runners(&snapshot.sessions, snapshot.counts.now_ms) {
        for module in &info.broken {
            broken
                .entry((&module.kind, &module.error))
                .or_default()
                .push(&info.name);
        }
    }
    broken
}

/// A snapshot from which rates are measured.
#[derive(Debug, Clone)]
struct TimedStoreSnapshot {
    at: Monotonic,
    snapshot: Arc<StoreStatsSnapshot>,
}

/// Keeps the latest [`OverviewSnapshot`] for all viewers.
#[derive(Default)]
pub(super) struct OverviewCache(Mutex<LatestOverviewAndBaselines>);

#[derive(Default)]
struct LatestOverviewAndBaselines {
    last: Option<Arc<OverviewSnapshot>>,
    /// The older one is half a minute to a minute old while pages are open.
    baselines: Option<[TimedStoreSnapshot; 2]>,
}

impl OverviewCache {
    /// The overview for a verdict; `None` if the store is unavailable.
    pub(super) fn get_or_build(
        &self,
        verdict: &FleetHealthVerdict,
    ) -> Option<Arc<OverviewSnapshot>> {
        let snapshot = verdict.reading.clone()?;
        let mut cache = self.0.lock();
        if let Some(last) = &cache.last
            && Arc::ptr_eq(&last.snapshot, &snapshot)
        {
            return Some(Arc::clone(last));
        }

        let baseline = cache.advance_baselines(&snapshot);
        let overview = Arc::new(OverviewSnapshot {
            queue_order: order_by_urgency(verdict, &snapshot),
            snapshot,
            baseline_age: monotonic().saturating_duration_since(baseline.at),
            baseline,
        });
        cache.last = Some(Arc::clone(&overview));
        Some(overview)
    }
}

impl LatestOverviewAndBaselines {
    /// Keeps this snapshot as a future baseline if one is due, and returns the current baseline.
    fn advance_baselines(&mut self, snapshot: &Arc<StoreStatsSnapshot>) -> TimedStoreSnapshot {
        let now = TimedStoreSnapshot {
            at: monotonic(),
            snapshot: Arc::clone(snapshot),
        };
        let [older, newer] = self
            .baselines
            .get_or_insert_with(|| [now.clone(), now.clone()]);

        let age = now.at.saturating_duration_since(newer.at);
        if age >= RATE_WINDOW * 2 {
            // No page was open meanwhile.
            *older = now.clone();
            *newer = now;
        } else if age >= RATE_WINDOW {
            *older = std::mem::replace(newer, now);
        }
        older.clone()
    }
}

/// The indexes of the queues, sorted by their worst problem, and then by their need for attention.
fn order_by_urgency(verdict: &FleetHealthVerdict, snapshot: &StoreStatsSnapshot) -> Vec<usize> {
    // Problems come worst first.
    let mut worst_ranks = BTreeMap::new();
    for (rank, problem) in verdict.problems.iter().enumerate() {
        if let Some(queue) = &problem.queue {
            worst_ranks.entry(queue).or_insert(rank);
        }
    }

    let queues = &snapshot.counts.queues;
    let now_ms = snapshot.counts.now_ms;
    let mut order: Vec<usize> = (0..queues.len()).collect();
    order.sort_by_cached_key(|index| {
        let queue = &queues[*index];
        let rank = worst_ranks.get(&queue.queue).copied().unwrap_or(usize::MAX);
        (rank, urgency_sort_key(queue, &snapshot.sessions, now_ms))
    });
    order
}

impl OverviewSnapshot {
    /// How much a counter of a queue grows in a minute; `None` while the baseline is too recent.
    pub(super) fn per_minute(&self, index: usize, total: fn(&QueueCounts) -> u64) -> Option<u64> {
        if self.baseline_age < RATE_WINDOW_MIN {
            return None;
        }

        let queue = &self.snapshot.counts.queues[index];
        let old_queues = &self.baseline.snapshot.counts.queues;
        let old_index = old_queues
            .binary_search_by(|other| other.queue.cmp(&queue.queue))
            .ok()?;

        let growth = total(queue).saturating_sub(total(&old_queues[old_index]));
        Some((growth as f64 * 60.0 / self.baseline_age.as_secs_f64()).round() as u64)
    }
}
