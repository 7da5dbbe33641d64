//! How long finished jobs and their ids are kept.

use std::sync::Arc;

use hourhand_core::job::JobState;
use hourhand_core::names::Name;
use serde::{Deserialize, Serialize};

use crate::Lane;

/// How long a waiting command may take to read its job's outcome, allowing for a store outage, in
/// milliseconds.
pub const AWAITED_RETENTION_MS: u64 = 120_000;

/// How long finished jobs are kept (rule 14). `None` is no limit; an age of 0 keeps nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Retention {
    /// The maximum age, in milliseconds after the end of the job.
    pub age_ms: Option<u64>,
    /// The maximum number of jobs for each queue, kind and state, with and without a key together.
    pub count: Option<u64>,
    /// The maximum size of those jobs at their end, with their logs and journals.
    pub bytes: Option<u64>,
}

impl Retention {
    /// Completed and cancelled jobs: 7 days, 10,000 jobs and 64 MiB of each kind in a queue.
    pub const FINISHED: Self = Self {
        age_ms: Some(7 * 86_400_000),
        count: Some(10_000),
        bytes: Some(64 << 20),
    };
    /// Dead letters: 30 days.
    pub const DEAD: Self = Self {
        age_ms: Some(30 * 86_400_000),
        count: None,
        bytes: None,
    };

    /// Whether one of the limits is 0.
    pub fn keeps_nothing(self) -> bool {
        [self.age_ms, self.count, self.bytes].contains(&Some(0))
    }

    /// The higher of each two limits.
    #[must_use]
    pub fn longest(self, other: Self) -> Self {
        let higher = |own: Option<u64>, other: Option<u64>| Some(own?.max(other?));
        Self {
            age_ms: higher(self.age_ms, other.age_ms),
            count: higher(self.count, other.count),
            bytes: higher(self.bytes, other.bytes),
        }
    }

    /// The retention for a program that ends a job without serving its kind. It gives that job a
    /// date, and removes no other job. Any limit of 0 becomes an age of 0.
    #[must_use]
    pub fn without_size_limits(self) -> Self {
        Self {
            age_ms: if self.keeps_nothing() {
                Some(0)
            } else {
                self.age_ms
            },
            count: None,
            bytes: None,
        }
    }

    /// The retention for a job that a command waits for: the record stays for at least two minutes,
    /// so that the command can read it.
    #[must_use]
    pub fn for_awaited(self) -> Self {
        if self.keeps_nothing() {
            return Self {
                age_ms: Some(AWAITED_RETENTION_MS),
                count: None,
                bytes: None,
            };
        }

        Self {
            age_ms: self.age_ms.map(|age_ms| age_ms.max(AWAITED_RETENTION_MS)),
            ..self
        }
    }
}

/// How long the finished jobs of one kind are kept.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct KindRetention {
    /// For completed and cancelled jobs.
    pub finished: Retention,
    /// For dead letters.
    pub dead: Retention,
}

impl Default for KindRetention {
    fn default() -> Self {
        Self {
            finished: Retention::FINISHED,
            dead: Retention::DEAD,
        }
    }
}

impl KindRetention {
    /// The higher of each two limits.
    #[must_use]
    pub fn longest(self, other: Self) -> Self {
        Self {
            finished: self.finished.longest(other.finished),
            dead: self.dead.longest(other.dead),
        }
    }
}

type RetentionByLane = dyn Fn(&Lane) -> Option<KindRetention> + Send + Sync;

/// The limits that a prune applies to stored jobs, in the lanes that the pruning runner serves. In
/// other lanes, and by default, each job keeps the date that it has.
#[derive(Clone, Default)]
pub struct RetentionInForce(Option<Arc<RetentionByLane>>);

impl RetentionInForce {
    /// `by_lane` is never asked for a lane for keys.
    pub fn new(by_lane: impl Fn(&Lane) -> Option<KindRetention> + Send + Sync + 'static) -> Self {
        Self(Some(Arc::new(by_lane)))
    }

    /// The limits of a lane. Any limit of 0 becomes an age of 0, which spares awaited jobs.
    pub fn of(&self, lane: &Lane) -> Option<KindRetention> {
        let zero_as_age = |retention: Retention| {
            if retention.keeps_nothing() {
                retention.without_size_limits()
            } else {
                retention
            }
        };

        let limits = self.0.as_ref()?(&lane.clone().served())?;
        Some(KindRetention {
            finished: zero_as_age(limits.finished),
            dead: zero_as_age(limits.dead),
        })
    }
}

/// How long a finished job keeps its id (rule 13), so that a repeated enqueue is recognised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdRetention {
    /// Milliseconds after the end of the job, whether or not its record is kept. 0 frees the id at
    /// the end.
    pub age_ms: u64,
    /// The maximum size of a namespace's ids without a record. Ids that a `Client` has generated
    /// are evicted first, then the oldest.
    pub bytes: u64,
}

impl Default for IdRetention {
    /// 12 hours, 64 MiB: a daily job with a fixed id runs each day.
    fn default() -> Self {
        Self {
            age_ms: 43_200_000,
            bytes: 64 << 20,
        }
    }
}

impl IdRetention {
    /// This setting without the limit in bytes. Operator commands use it, so that only a runner,
    /// which has the deployment's settings, evicts ids.
    pub fn untrimmed(self) -> Self {
        Self {
            bytes: u64::MAX,
            ..self
        }
    }
}

/// An id that is still reserved by a finished job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReservedJobId {
    /// The queue of the job.
    pub queue: Name,
    /// How the job ended.
    pub state: JobState,
    /// When it was due, in milliseconds since 1970.
    pub due_ms: u64,
    /// Until when the id is reserved, in milliseconds since 1970.
    pub until_ms: u64,
    /// Whether the job's record still exists.
    pub has_record: bool,
}

/// What a prune removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PruneProgress {
    /// Records of finished jobs.
    pub jobs: u64,
    /// Remembered ids.
    pub ids: u64,
    /// Whether the bound was reached, and more can be removed now.
    pub more: bool,
    /// Milliseconds until more can be removed, unless a job ends before. 0 if there may be
    /// something now; `None` if nothing expires.
    pub again_ms: Option<u64>,
    /// For each queue that this call visited, its
    /// [`dead_dropped_total`](crate::QueueCounts::dead_dropped_total) before the call. A runner
    /// reports the increase since its last call, so a lost reply loses no count.
    pub dead_dropped: Vec<(Name, u64)>,
    /// Whether this call completed a pass over all queues. With many queues, each call visits only
    /// some.
    pub round: bool,
}
