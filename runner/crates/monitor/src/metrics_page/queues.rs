//! The store's counts as metrics. Only the most urgent queues get series of their own.

use std::collections::HashMap;
use std::time::Duration;

use hourhand_admin::json::stats_out::urgency_sort_key;
use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::differences::VersionDifferenceType;
use hourhand_fleet::liveness::{is_live, is_queue_served};
use hourhand_store::QueueCounts;
use hourhand_store::store_view::StoreStatsSnapshot;

use crate::verdict::{FleetHealthVerdict, FleetProblemCategory};

/// Most queues with series of their own.
pub(super) const QUEUES_MAX: usize = 50;
/// A queue that has needed attention counts as needing it for so long. So a new queue can't displace it at each reading.
const URGENCY_RETENTION: Duration = Duration::from_secs(10 * 60);

/// The store's counts at one moment.
#[derive(Debug)]
pub(super) struct StoreMetrics {
    /// The queues with series of their own, by name.
    pub(super) queues: Vec<(Name, QueueMetrics)>,
    /// All others together; `None` when there are none.
    pub(super) others: Option<QueueMetrics>,
    /// Runners that are live.
    pub(super) runners: u64,
    /// How many differences of each sort they have.
    pub(super) differences: [(VersionDifferenceType, u64); VersionDifferenceType::ALL.len()],
    /// Index entries that name no job.
    pub(super) quarantined: u64,
}

/// The numbers of one queue, or of several together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct QueueMetrics {
    /// Jobs in each of [`STATES`].
    pub(super) jobs: [u64; STATES.len()],
    /// Jobs that have been due for a second or longer.
    pub(super) overdue: u64,
    /// The highest of the [`FleetHealthVerdict::overdue_ages`].
    pub(super) oldest_due_age_ms: u64,
    /// Queues with overdue jobs that no live runner serves. Of a single queue, 0 or 1.
    pub(super) unserved: u64,
    /// Paused queues.
    pub(super) paused: u64,
}

pub(super) const STATES: [&str; 7] = [
    "scheduled",
    "ready",
    "blocked",
    "running",
    "completed",
    "dead",
    "cancelled",
];

/// The attention that a queue needs, the most first: the state of its worst problem, and then its rank by [`urgency_sort_key`].
type QueueUrgencyRank = (FleetProblemCategory, u8);

/// The queues with series of their own. Only a more urgent queue displaces one of them.
#[derive(Debug, Default)]
pub(super) struct QueuesWithOwnSeries {
    peaks: HashMap<Name, PeakQueueUrgency>,
}

/// The most urgent rank that a queue has had within [`URGENCY_RETENTION`], and when.
#[derive(Debug)]
struct PeakQueueUrgency {
    rank: QueueUrgencyRank,
    at: Monotonic,
}

impl QueuesWithOwnSeries {
    /// Whether a queue has series of its own.
    pub(super) fn contains(&self, queue: &Name) -> bool {
        self.peaks.contains_key(queue)
    }

    /// Updates the selection of queues, and returns the store's metrics; `None` if the store doesn't
    /// answer.
    pub(super) fn sample(
        &mut self,
        verdict: &FleetHealthVerdict,
        now: Monotonic,
    ) -> Option<StoreMetrics> {
        let reading = verdict.reading.as_deref()?;
        let overdue_ages = verdict.overdue_ages();
        self.update_selection(verdict, reading, now);

        // An idle queue may be missing from the counts. It keeps its series.
        let mut queues: HashMap<&Name, QueueMetrics> = self
            .peaks
            .keys()
            .map(|queue| (queue, QueueMetrics::default()))
            .collect();
        let mut others = None;
        for counts in &reading.counts.queues {
            let sample = match queues.get_mut(&counts.queue) {
                Some(sample) => sample,
                None => others.get_or_insert_with(QueueMetrics::default),
            };
            let late = overdue_ages.get(&counts.queue).copied().unwrap_or_default();
            sample.add(counts, reading, late.as_millis() as u64);
        }

        let mut queues: Vec<_> = queues
            .into_iter()
            .map(|(queue, sample)| (queue.clone(), sample))
            .collect();
        queues.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));

        let counts = &reading.counts;
        let live_runners = reading
            .sessions
            .iter()
            .filter(|session| is_live(session, counts.now_ms));
        let differences = VersionDifferenceType::ALL.map(|sort| {
            let of_sort = verdict
                .differences
                .iter()
                .filter(|difference| difference.what == sort);
            (sort, of_sort.count() as u64)
        });

        Some(StoreMetrics {
            queues,
            others,
            runners: live_runners.count() as u64,
            differences,
            quarantined: counts.orphans + counts.quarantined,
        })
    }

    fn update_selection(
        &mut self,
        verdict: &FleetHealthVerdict,
        reading: &StoreStatsSnapshot,
        now: Monotonic,
    ) {
        // In reverse order, a queue's worst problem overwrites its others.
        let worst_states: HashMap<&Name, FleetProblemCategory> = verdict
            .problems
            .iter()
            .rev()
            .filter_map(|problem| Some((problem.queue.as_ref()?, problem.state)))
            .collect();

        let mut candidates = Vec::new();
        for counts in &reading.counts.queues {
            let urgency = urgency_sort_key(counts, &reading.sessions, reading.counts.now_ms);
            let worst_state = worst_states.get(&counts.queue).copied();
            let rank = (
                worst_state.unwrap_or(FleetProblemCategory::Waiting),
                urgency.category,
            );

            let Some(peak) = self.peaks.get_mut(&counts.queue) else {
                candidates.push((rank, urgency.tiebreaker, &counts.queue));
                continue;
            };
            if rank <= peak.rank || now.saturating_duration_since(peak.at) >= URGENCY_RETENTION {
                *peak = PeakQueueUrgency { rank, at: now };
            }
        }

        if candidates.len() > QUEUES_MAX {
            candidates.select_nth_unstable(QUEUES_MAX);
            candidates.truncate(QUEUES_MAX);
        }
        candidates.sort_unstable();

        for (rank, _, queue) in candidates {
            if self.peaks.len() >= QUEUES_MAX {
                let least_urgent = self.peaks.iter().max_by_key(|(_, peak)| peak.rank);
                let displaced = match least_urgent {
                    Some((name, peak)) if peak.rank > rank => name.clone(),
                    _ => return,
                };
                self.peaks.remove(&displaced);
            }
            self.peaks
                .insert(queue.clone(), PeakQueueUrgency { rank, at: now });
        }
    }
}

impl QueueMetrics {
    fn add(&mut self, counts: &QueueCounts, reading: &StoreStatsSnapshot, late_ms: u64) {
        let now_ms = reading.counts.now_ms;
        let jobs_by_state = [
            counts.scheduled,
            counts.ready,
            counts.blocked,
            counts.running,
            counts.completed,
            counts.dead,
            counts.cancelled,
        ];
        for (sum, jobs) in self.jobs.iter_mut().zip(jobs_by_state) {
            *sum += jobs;
        }

        let is_unserved = counts.overdue > 0 && !is_queue_served(counts, &reading.sessions, now_ms);
        self.overdue += counts.overdue;
        self.oldest_due_age_ms = self.oldest_due_age_ms.max(late_ms);
        self.paused += u64::from(counts.paused);
        self.unserved += u64::from(is_unserved);
    }
}
