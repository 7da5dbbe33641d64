//! The latest counts and runners of a store, for everything that watches it: metrics, alerts and pages.
//!
//! The store is read at most once a second, however many viewers there are, and less often if that takes long.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use tokio::sync::Mutex;

use crate::{
    Backlogs, Counted, Counts, KindMinute, Operate, Registered, Reports, SessionSeen, Store,
    StoreError, WaitingJobs,
};

/// The shortest time between two readings.
const READ_EVERY: Duration = Duration::from_secs(1);
/// The longest: reading many queues takes a hundredth of the time.
const READ_AT_LEAST_EVERY: Duration = Duration::from_secs(20);

/// Minutes of an hour of charts, with the current one.
const HOUR: u64 = 60;
/// So many minutes, with the current one, are read again: runners report their runs a few seconds later.
const MINUTES_OPEN: u64 = 3;

/// What was read at one moment.
#[derive(Debug)]
pub struct Seen {
    /// Counts of the queues that are in use.
    pub counts: Counts,
    /// The jobs of their lanes that may need attention.
    pub backlogs: Backlogs,
    /// All registered runners.
    pub sessions: Vec<SessionSeen>,
    /// Their reports.
    pub reports: Reports,
    /// How long the store took to answer.
    pub took: Duration,
}

/// A reading, with the waiting jobs of the same moment.
#[derive(Debug)]
pub struct SeenWithLanes {
    /// The counts and the runners.
    pub seen: Arc<Seen>,
    /// The waiting jobs of each lane.
    pub waiting: Arc<WaitingJobs>,
}

/// What ran in the last 60 minutes.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct LastHour {
    /// The current minute, since 1970 by the store's clock. Its counts still grow.
    pub minute: u64,
    /// The counts of all runners, in order of minute. A minute without runs has none.
    pub counts: Vec<KindMinute>,
}

/// A reading, and until when it is the last one.
type Reading<T> = (Monotonic, Result<Arc<T>, StoreError>);

/// The readings of the last hour.
#[derive(Default)]
struct HourReadings {
    last: Option<Reading<LastHour>>,
    /// The last one that succeeded.
    known: Arc<LastHour>,
}

/// A store that several viewers look at.
pub struct StoreView {
    store: Arc<dyn Store>,
    last: Mutex<Option<Reading<SeenWithLanes>>>,
    hour: Mutex<HourReadings>,
}

impl StoreView {
    /// Reads nothing yet.
    pub fn new(store: Arc<dyn Store>) -> Self {
        Self {
            store,
            last: Mutex::default(),
            hour: Mutex::default(),
        }
    }

    /// The store itself.
    pub fn store(&self) -> &Arc<dyn Store> {
        &self.store
    }

    /// The last reading, or a new one if that is due.
    ///
    /// # Errors
    /// When the store failed at the last reading.
    pub async fn look(&self) -> Result<Arc<Seen>, StoreError> {
        Ok(Arc::clone(&self.look_with_lanes().await?.seen))
    }

    /// Like [`look`](Self::look), with the waiting jobs of each lane.
    ///
    /// # Errors
    /// When the store failed at the last reading.
    pub async fn look_with_lanes(&self) -> Result<Arc<SeenWithLanes>, StoreError> {
        let mut last = self.last.lock().await;
        if let Some((until, seen)) = &*last
            && monotonic() < *until
        {
            return seen.clone();
        }
        let began = monotonic();
        let seen = read(&*self.store, began).await.map(Arc::new);
        // One slow reading is a hiccup, and no reason to look away.
        let took = |read: &Result<Arc<SeenWithLanes>, _>| {
            read.as_ref().map_or(Duration::ZERO, |read| read.seen.took)
        };
        let before = last.as_ref().map_or(Duration::ZERO, |(_, seen)| took(seen));
        let pause = (took(&seen).min(before) * 100).clamp(READ_EVERY, READ_AT_LEAST_EVERY);
        *last = Some((monotonic() + pause, seen.clone()));
        seen
    }

    /// Lets the next look read again: a queue was changed here.
    pub async fn forget(&self) {
        *self.last.lock().await = None;
    }

    /// What ran in the last hour. Reads only the last minutes again, at most once a second.
    ///
    /// # Errors
    /// When the store failed at the last reading.
    pub async fn last_hour(&self) -> Result<Arc<LastHour>, StoreError> {
        let mut hour = self.hour.lock().await;
        if let Some((until, read)) = &hour.last
            && monotonic() < *until
        {
            return read.clone();
        }
        let read = self.read_hour(&hour.known).await.map(Arc::new);
        if let Ok(read) = &read {
            hour.known = Arc::clone(read);
        }
        hour.last = Some((monotonic() + READ_EVERY, read.clone()));
        read
    }

    async fn read_hour(&self, known: &LastHour) -> Result<LastHour, StoreError> {
        let now = self.look().await?.counts.now_ms / 60_000;
        // After a correction of the store's clock, the known minutes may be others.
        let is_ahead = known.minute > now + 1;
        let closed = if is_ahead {
            0
        } else {
            (known.minute + 1).saturating_sub(MINUTES_OPEN)
        };
        let new = self
            .store
            .runs_since(closed.max((now + 1).saturating_sub(HOUR)))
            .await?;
        // The look may be from a minute ago.
        let minute = new.last().map_or(now, |last| last.minute.max(now));
        let first = (minute + 1).saturating_sub(HOUR);
        let kept = known
            .counts
            .iter()
            .filter(|kind| kind.minute < closed)
            .cloned();
        let is_shown = |kind: &KindMinute| kind.minute >= first && !kind.is_of_canary();
        let counts = kept.chain(new).filter(is_shown).collect();
        Ok(LastHour { minute, counts })
    }
}

async fn read(store: &dyn Operate, began: Monotonic) -> Result<SeenWithLanes, StoreError> {
    let Registered { sessions, reports } = store.registered().await?;
    let lanes = store.count_lanes(Counted::Busy).await?;

    let seen = Seen {
        counts: lanes.counts,
        backlogs: lanes.backlogs,
        sessions,
        reports,
        took: monotonic().saturating_duration_since(began),
    };
    Ok(SeenWithLanes {
        seen: Arc::new(seen),
        waiting: Arc::new(lanes.waiting),
    })
}
