//! The order and the job rates of the overview's queues, and the jobs that fall due, computed once for all viewers.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::json::stats_out::urgency_sort_key;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_monitor::verdict::FleetHealthVerdict;
use hourhand_store::operate::counts::DueJobsByMinute;
use hourhand_store::records::minutes::OTHERS;
use hourhand_store::store_view::{LastHourCounts, StoreStatsCache, StoreStatsSnapshot};
use hourhand_store::{KindMinuteCounts, QueueCounts};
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
    /// `None` if the store hasn't counted them.
    pub(super) due: Option<DueJobsByMinute>,
    last_hour: Arc<LastHourCounts>,
    baseline: TimedStoreSnapshot,
    baseline_age: Duration,
}

/// The attempts of a queue in a minute.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct QueueRates {
    pub(super) completed: u64,
    pub(super) failed: u64,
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
    pub(super) async fn get_or_build(
        &self,
        verdict: &FleetHealthVerdict,
        stats_cache: &StoreStatsCache,
    ) -> Option<Arc<OverviewSnapshot>> {
        let snapshot = verdict.reading.clone()?;
        let due = stats_cache.next_hour().await;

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
            due,
            last_hour: Arc::clone(&verdict.last_hour),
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
    /// The rates of a queue, if they are known yet.
    pub(super) fn rates(&self, queue: &QueueCounts) -> Option<QueueRates> {
        self.rates_since_baseline(queue).or_else(|| {
            let counts = &self.snapshot.counts;
            let are_all_queues_known = !counts.left_out;
            are_all_queues_known
                .then(|| rates_of_last_minute(queue, &counts.queues, &self.last_hour))?
        })
    }

    /// `None` while the baseline is too recent, as on a first visit.
    fn rates_since_baseline(&self, queue: &QueueCounts) -> Option<QueueRates> {
        if self.baseline_age < RATE_WINDOW_MIN {
            return None;
        }

        let old_queues = &self.baseline.snapshot.counts.queues;
        let old_index = old_queues
            .binary_search_by(|other| other.queue.cmp(&queue.queue))
            .ok()?;
        let old = &old_queues[old_index];

        let per_minute = |total: u64, old_total: u64| {
            let growth = total.saturating_sub(old_total);
            (growth as f64 * 60.0 / self.baseline_age.as_secs_f64()).round() as u64
        };
        Some(QueueRates {
            completed: per_minute(queue.completed_total, old.completed_total),
            failed: per_minute(queue.failed_total, old.failed_total),
        })
    }
}

/// The attempts of a queue in the last full minute. They are counted by kind, so this is `None` if another queue has one
/// of the kinds that ran, or if some kinds weren't counted by name.
fn rates_of_last_minute(
    queue: &QueueCounts,
    all_queues: &[QueueCounts],
    hour: &LastHourCounts,
) -> Option<QueueRates> {
    let mut sum = KindMinuteCounts::default();

    for counts in hour.counts.iter().filter(|it| it.minute + 1 == hour.minute) {
        let has_kind =
            |queue: &QueueCounts| queue.kinds.iter().any(|kind| kind.as_str() == counts.kind);
        if counts.kind == OTHERS {
            return None;
        }
        if !has_kind(queue) {
            continue;
        }

        if all_queues.iter().filter(|other| has_kind(other)).count() > 1 {
            return None;
        }
        sum.add(counts);
    }

    Some(QueueRates {
        completed: sum.completed() + sum.events,
        failed: sum.failed_or_lost(),
    })
}

#[cfg(test)]
mod tests {
    use hourhand_fleet::samples::name;

    use super::*;

    #[test]
    fn the_last_full_minute_gives_the_rates_of_a_queue_whose_kinds_are_its_own() {
        let queues =
            [("a", "mail"), ("b", "pay"), ("c", "pay"), ("d", "idle")].map(|(queue, kind)| {
                QueueCounts {
                    kinds: vec![name(kind)],
                    ..QueueCounts::none(name(queue))
                }
            });
        let counts = [(8, "mail"), (9, "mail"), (9, "pay"), (10, "mail")].map(|(minute, kind)| {
            let mut counts = KindMinuteCounts::new(minute, kind, "");
            counts.outcomes[..3].copy_from_slice(&[minute, 2, 1]);
            counts
        });
        let hour = LastHourCounts {
            minute: 10,
            counts: counts.into(),
        };

        let rates = queues.each_ref().map(|queue| {
            rates_of_last_minute(queue, &queues, &hour).map(|it| (it.completed, it.failed))
        });
        assert_eq!(rates, [Some((9, 3)), None, None, Some((0, 0))]);
    }
}
