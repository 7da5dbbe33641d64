//! What the store counts, cut to the queues that need attention most.

use std::collections::HashMap;
use std::time::Duration;

use hourhand_admin::json::stats_out::attention;
use hourhand_core::clock::Monotonic;
use hourhand_core::names::Name;
use hourhand_fleet::differences::What;
use hourhand_fleet::liveness::{is_live, is_queue_served};
use hourhand_store::QueueCounts;
use hourhand_store::store_view::Seen;

use crate::verdict::{State, Verdict};

/// Most queues with series of their own.
pub(super) const QUEUES_MAX: usize = 50;
/// A queue that has needed attention counts as needing it for so long. So a new queue can't displace it at each reading.
const REMEMBERED: Duration = Duration::from_secs(10 * 60);

/// What the store holds at one moment.
#[derive(Debug)]
pub(super) struct StoreSample {
    /// The queues with series of their own, by name.
    pub(super) queues: Vec<(Name, QueueSample)>,
    /// All others together; `None` when there are none.
    pub(super) others: Option<QueueSample>,
    /// Runners that are live.
    pub(super) runners: u64,
    /// How many differences of each sort they have.
    pub(super) differences: [(What, u64); What::ALL.len()],
    /// Index entries that name no job.
    pub(super) quarantined: u64,
}

/// The numbers of one queue, or of several together.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct QueueSample {
    /// Jobs in each of [`STATES`].
    pub(super) jobs: [u64; STATES.len()],
    /// Jobs that have been due for a second or longer.
    pub(super) overdue: u64,
    /// The highest [`Verdict::late_ms`].
    pub(super) oldest_due_ms: u64,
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

/// The attention that a queue needs, the most first: the state of its worst problem, and then its rank by [`attention`].
type Rank = (State, u8);

/// The queues with series of their own, each with the highest rank that it had in the time that [`REMEMBERED`] says, and
/// when. A queue gives its place only to one that needs more attention.
#[derive(Debug, Default)]
pub(super) struct ShownQueues(HashMap<Name, (Rank, Monotonic)>);

impl ShownQueues {
    /// Whether a queue has series of its own.
    pub(super) fn has(&self, queue: &Name) -> bool {
        self.0.contains_key(queue)
    }

    /// What to show of a verdict; `None` if the store doesn't answer.
    pub(super) fn sample(&mut self, verdict: &Verdict, now: Monotonic) -> Option<StoreSample> {
        let seen = verdict.seen.as_deref()?;
        let overdue_ages = verdict.overdue_ages();
        self.choose(verdict, seen, now);
        // One that is at rest may be missing among the counts. It is still shown.
        let mut queues: HashMap<&Name, QueueSample> = self
            .0
            .keys()
            .map(|queue| (queue, QueueSample::default()))
            .collect();
        let mut others = None;
        for counts in &seen.counts.queues {
            let sample = queues
                .get_mut(&counts.queue)
                .unwrap_or_else(|| others.get_or_insert_with(Default::default));
            let late = overdue_ages.get(&counts.queue).copied().unwrap_or_default();
            sample.add(counts, seen, late.as_millis() as u64);
        }
        let mut queues: Vec<_> = queues
            .into_iter()
            .map(|(queue, sample)| (queue.clone(), sample))
            .collect();
        queues.sort_unstable_by(|(a, _), (b, _)| a.cmp(b));
        let (counts, differences) = (&seen.counts, &verdict.differences);
        Some(StoreSample {
            queues,
            others,
            runners: seen
                .sessions
                .iter()
                .filter(|session| is_live(session, counts.now_ms))
                .count() as u64,
            differences: What::ALL.map(|what| {
                (
                    what,
                    differences.iter().filter(|one| one.what == what).count() as u64,
                )
            }),
            quarantined: counts.orphans + counts.quarantined,
        })
    }

    fn choose(&mut self, verdict: &Verdict, seen: &Seen, now: Monotonic) {
        // The worst problem of a queue comes last here, and so it stays.
        let worst: HashMap<&Name, State> = verdict
            .problems
            .iter()
            .rev()
            .filter_map(|one| Some((one.queue.as_ref()?, one.state)))
            .collect();
        let mut candidates = Vec::new();
        for counts in &seen.counts.queues {
            let (rank, place) = attention(counts, &seen.sessions, seen.counts.now_ms);
            let needs = (
                (
                    worst.get(&counts.queue).copied().unwrap_or(State::Waiting),
                    rank,
                ),
                place,
            );
            match self.0.get_mut(&counts.queue) {
                None => candidates.push((needs, &counts.queue)),
                Some((rank, at))
                    if needs.0 <= *rank || now.saturating_duration_since(*at) >= REMEMBERED =>
                {
                    (*rank, *at) = (needs.0, now);
                }
                Some(_) => {}
            }
        }
        if candidates.len() > QUEUES_MAX {
            candidates.select_nth_unstable(QUEUES_MAX);
            candidates.truncate(QUEUES_MAX);
        }
        candidates.sort_unstable();
        for ((rank, _), queue) in candidates {
            if self.0.len() >= QUEUES_MAX {
                let calmest = self.0.iter().max_by_key(|(_, (rank, _))| *rank);
                let Some((calmest, _)) = calmest.filter(|(_, (calm, _))| *calm > rank) else {
                    return;
                };
                let calmest = calmest.clone();
                self.0.remove(&calmest);
            }
            self.0.insert(queue.clone(), (rank, now));
        }
    }
}

impl QueueSample {
    fn add(&mut self, counts: &QueueCounts, seen: &Seen, late_ms: u64) {
        let now_ms = seen.counts.now_ms;
        let QueueCounts {
            scheduled,
            ready,
            blocked,
            running,
            completed,
            dead,
            cancelled,
            ..
        } = *counts;
        let jobs = [
            scheduled, ready, blocked, running, completed, dead, cancelled,
        ];
        self.jobs
            .iter_mut()
            .zip(jobs)
            .for_each(|(sum, jobs)| *sum += jobs);
        self.overdue += counts.overdue;
        self.oldest_due_ms = self.oldest_due_ms.max(late_ms);
        self.paused += u64::from(counts.paused);
        self.unserved +=
            u64::from(counts.overdue > 0 && !is_queue_served(counts, &seen.sessions, now_ms));
    }
}
