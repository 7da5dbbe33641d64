//! The latest counts and runners of a store, for everything that watches it: metrics, alerts and
//! pages.
//!
//! The store is read at most once a second, however many viewers there are, and less often if that
//! takes long.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use tokio::sync::Mutex;

use crate::operate::counts::{DueJobsByMinute, SMOKE_QUEUE};
use crate::{
    BacklogsByLane, KindMinuteCounts, LISTED_MAX, NamespaceCounts, OperatorStore, QueueCounts,
    QueueSelection, RegisteredSessions, ReportsBySession, SessionSnapshot, Store, StoreError,
    WaitingJobCountsByLane,
};

/// The shortest time between two readings.
const MIN_READ_INTERVAL: Duration = Duration::from_secs(1);
/// The longest time between two readings.
const MAX_READ_INTERVAL: Duration = Duration::from_secs(20);
/// The interval is this multiple of a reading's duration, so reading takes a hundredth of the time.
const INTERVAL_FACTOR: u32 = 100;

/// The longest time between two counts of the jobs that fall due.
const MAX_DUE_INTERVAL: Duration = Duration::from_secs(60);
/// A page waits no longer for that count.
const DUE_TIMEOUT: Duration = Duration::from_secs(3);

/// Minutes of an hour of charts, with the current one.
const MINUTES_PER_HOUR: u64 = 60;
/// How many of the latest minutes are read again, because runners report a few seconds late.
const MINUTES_OPEN: u64 = 3;

/// The counts and runners of a store at one moment.
#[derive(Debug)]
pub struct StoreStatsSnapshot {
    /// Counts of the queues that are in use.
    pub counts: NamespaceCounts,
    /// The jobs of their lanes that may need attention.
    pub backlogs: BacklogsByLane,
    /// The waiting jobs of each lane.
    pub waiting: Arc<WaitingJobCountsByLane>,
    /// All registered runners.
    pub sessions: Vec<SessionSnapshot>,
    /// Their reports.
    pub reports: ReportsBySession,
    /// How long the store took to answer.
    pub took: Duration,
}

/// The run counts of the last 60 minutes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LastHourCounts {
    /// The current minute, since 1970 by the store's clock. Its counts still grow.
    pub minute: u64,
    /// The counts of all runners, in order of minute. A minute without runs has none.
    pub counts: Vec<KindMinuteCounts>,
}

/// The result of a read from the store, with its expiry.
struct CachedStoreRead<T> {
    expires_at: Monotonic,
    result: Result<Arc<T>, StoreError>,
}

/// The readings of the last hour.
#[derive(Default)]
struct LastHourCache {
    last: Option<CachedStoreRead<LastHourCounts>>,
    last_success: Arc<LastHourCounts>,
}

/// The last count of the jobs that fall due, with its expiry.
struct CachedDueJobs {
    expires_at: Monotonic,
    jobs: Option<DueJobsByMinute>,
}

/// Caches a store's counts and runners for several viewers.
pub struct StoreStatsCache {
    store: Arc<dyn Store>,
    snapshot_cache: Mutex<Option<CachedStoreRead<StoreStatsSnapshot>>>,
    hour_cache: Mutex<LastHourCache>,
    due_cache: Mutex<Option<CachedDueJobs>>,
}

impl StoreStatsCache {
    /// An empty cache. Doesn't contact the store.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            snapshot_cache: Mutex::default(),
            hour_cache: Mutex::default(),
            due_cache: Mutex::default(),
        }
    }

    /// The store itself.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// The cached snapshot, or a new one if that has expired.
    ///
    /// # Errors
    /// When the store failed at the last reading.
    pub async fn look(&self) -> Result<Arc<StoreStatsSnapshot>, StoreError> {
        let mut cache = self.snapshot_cache.lock().await;
        if let Some(cached) = &*cache
            && monotonic() < cached.expires_at
        {
            return cached.result.clone();
        }

        let result = read_snapshot(&*self.store, monotonic()).await.map(Arc::new);

        // One slow reading may be an outlier, so only two in a row lengthen the interval.
        let previous = cache.as_ref().map(|cached| &cached.result);
        let read_duration = match (&result, previous) {
            (Ok(current), Some(Ok(previous))) => current.took.min(previous.took),
            _ => Duration::ZERO,
        };
        let interval =
            (read_duration * INTERVAL_FACTOR).clamp(MIN_READ_INTERVAL, MAX_READ_INTERVAL);

        *cache = Some(CachedStoreRead {
            expires_at: monotonic() + interval,
            result: result.clone(),
        });
        result
    }

    /// Invalidates the cached snapshot. Call it after changing a queue.
    pub async fn forget(&self) {
        *self.snapshot_cache.lock().await = None;
    }

    /// The run counts of the last hour. Rereads only the latest minutes, at most once a second.
    ///
    /// # Errors
    /// When the store failed at the last reading.
    pub async fn last_hour(&self) -> Result<Arc<LastHourCounts>, StoreError> {
        let mut cache = self.hour_cache.lock().await;
        if let Some(cached) = &cache.last
            && monotonic() < cached.expires_at
        {
            return cached.result.clone();
        }

        let result = self.read_hour(&cache.last_success).await.map(Arc::new);
        if let Ok(hour) = &result {
            cache.last_success = Arc::clone(hour);
        }
        cache.last = Some(CachedStoreRead {
            expires_at: monotonic() + MIN_READ_INTERVAL,
            result: result.clone(),
        });
        result
    }

    /// The jobs that fall due in the next hour; `None` if the store fails, is slow, or has too many
    /// lanes to count them.
    pub async fn next_hour(&self) -> Option<DueJobsByMinute> {
        let mut cache = self.due_cache.lock().await;
        if let Some(cached) = &*cache
            && monotonic() < cached.expires_at
        {
            return cached.jobs;
        }

        let began = monotonic();
        let counted = tokio::time::timeout(DUE_TIMEOUT, self.read_next_hour()).await;
        let jobs = counted.ok().flatten();

        let took = monotonic().saturating_duration_since(began);
        let interval = (took * INTERVAL_FACTOR).clamp(MIN_READ_INTERVAL, MAX_DUE_INTERVAL);
        *cache = Some(CachedDueJobs {
            expires_at: monotonic() + interval,
            jobs,
        });
        jobs
    }

    async fn read_next_hour(&self) -> Option<DueJobsByMinute> {
        let reading = self.look().await.ok()?;
        if reading.waiting.0.len() as u64 > LISTED_MAX {
            return None;
        }

        let now_ms = reading.counts.now_ms;
        self.store.count_due_by_minute(now_ms).await.ok()
    }

    /// Reads the minutes that may have changed since `cached`, and joins them with its older ones.
    async fn read_hour(&self, cached: &LastHourCounts) -> Result<LastHourCounts, StoreError> {
        let snapshot_minute = self.look().await?.counts.now_ms / 60_000;
        let start_of_hour = |last_minute: u64| (last_minute + 1).saturating_sub(MINUTES_PER_HOUR);

        // After a correction of the store's clock, the cached minutes may be wrong.
        let was_clock_set_back = cached.minute > snapshot_minute + 1;
        let first_open = if was_clock_set_back {
            0
        } else {
            (cached.minute + 1).saturating_sub(MINUTES_OPEN)
        };
        let first_to_read = first_open.max(start_of_hour(snapshot_minute));
        let fresh = self.store.minute_counts_since(first_to_read).await?;

        // The snapshot may be from the previous minute.
        let minute = match fresh.last() {
            Some(latest) => latest.minute.max(snapshot_minute),
            None => snapshot_minute,
        };
        let first_shown = start_of_hour(minute);

        let closed = cached.counts.iter().filter(|kind| kind.minute < first_open);
        let is_shown = |kind: &KindMinuteCounts| kind.minute >= first_shown && !kind.is_of_canary();
        let counts = closed.cloned().chain(fresh).filter(is_shown).collect();
        Ok(LastHourCounts { minute, counts })
    }
}

async fn read_snapshot(
    store: &dyn OperatorStore,
    began: Monotonic,
) -> Result<StoreStatsSnapshot, StoreError> {
    let RegisteredSessions { sessions, reports } = store.registered().await?;
    let mut lanes = store.count_lanes(QueueSelection::Busy).await?;
    lanes
        .counts
        .queues
        .retain(|queue| !is_idle_smoke_queue(queue));

    Ok(StoreStatsSnapshot {
        counts: lanes.counts,
        backlogs: lanes.backlogs,
        waiting: Arc::new(lanes.waiting),
        sessions,
        reports,
        took: monotonic().saturating_duration_since(began),
    })
}

/// The doctor deletes its smoke job, but a store keeps every queue that ever had a job.
fn is_idle_smoke_queue(counts: &QueueCounts) -> bool {
    let jobs = counts.scheduled + counts.ready + counts.running + counts.dead;
    counts.queue.as_str() == SMOKE_QUEUE && jobs == 0 && !counts.paused
}
