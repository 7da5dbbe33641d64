//! How long finished jobs and their ids are kept.

use crate::job::State;
use crate::names::Name;

/// How long a command may take to read the end of its job, with an outage of the store, in milliseconds.
const AWAITED_MS: u64 = 120_000;

/// How long finished jobs are kept (rule 14). `None` is no limit; an age of 0 keeps nothing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Retention {
    /// Milliseconds after the end of the job.
    pub age_ms: Option<u64>,
    /// Jobs of each queue, kind and state.
    pub count: Option<u64>,
    /// Bytes of records of each queue, kind and state.
    pub bytes: Option<u64>,
}

impl Retention {
    /// Completed and cancelled jobs: 7 days, 10,000 jobs and 64 MiB of each kind in a queue.
    pub const FINISHED: Self =
        Self { age_ms: Some(7 * 86_400_000), count: Some(10_000), bytes: Some(64 << 20) };
    /// Dead letters: 30 days.
    pub const DEAD: Self = Self { age_ms: Some(30 * 86_400_000), count: None, bytes: None };

    /// The same for a job that a command waits for: the command reads its record within two minutes.
    #[must_use]
    pub(crate) fn for_awaited(self) -> Self {
        if [self.age_ms, self.count, self.bytes].contains(&Some(0)) {
            return Self { age_ms: Some(AWAITED_MS), count: None, bytes: None };
        }
        Self { age_ms: self.age_ms.map(|age_ms| age_ms.max(AWAITED_MS)), ..self }
    }
}

/// How long a finished job keeps its id (rule 13), so that a repeated enqueue is recognised.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct IdMemory {
    /// Milliseconds after the end of the job, whether or not its record is kept. 0 frees the id at the end.
    pub age_ms: u64,
    /// Bytes of ids without a record in a namespace. Ids that a `Client` has generated go
    /// first, then the oldest.
    pub bytes: u64,
}

impl Default for IdMemory {
    /// 12 hours, 64 MiB: a daily job with a fixed id runs each day.
    fn default() -> Self {
        Self { age_ms: 43_200_000, bytes: 64 << 20 }
    }
}

impl IdMemory {
    /// The same without a limit in bytes. An operator's command uses it: only a runner, which has the deployment's
    /// settings, forgets ids.
    pub(crate) fn untrimmed(self) -> Self {
        Self { bytes: u64::MAX, ..self }
    }
}

/// An id that a finished job still has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct KeptId {
    /// The queue of the job.
    pub queue: Name,
    /// How the job ended.
    pub state: State,
    /// When it was due, in milliseconds since 1970.
    pub due_ms: u64,
    /// Until when it has the id, in milliseconds since 1970.
    pub until_ms: u64,
    /// Whether the job's record still exists.
    pub has_record: bool,
}

/// What a prune removed.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Pruned {
    /// Records of finished jobs.
    pub jobs: u64,
    /// Remembered ids.
    pub ids: u64,
    /// Whether the bound was reached, and more can be removed now.
    pub more: bool,
    /// Milliseconds until more can be removed, unless a job ends before. 0 if there may be something now; `None` if
    /// nothing expires.
    pub again_ms: Option<u64>,
    /// For each queue that this call looked at, its [`dead_dropped_total`](super::QueueCounts::dead_dropped_total). A
    /// runner reports what was added since its last call, so a lost answer hides nothing.
    pub dead_dropped: Vec<(Name, u64)>,
    /// Whether every queue has been looked at since a call last returned true. With many queues, each call looks at
    /// some.
    pub round: bool,
}
