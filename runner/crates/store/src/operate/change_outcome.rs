//! References to jobs, and the results of operator actions on them.

use hourhand_core::job::JobState;
use hourhand_core::names::{JobId, Name};

/// A job by its queue and id.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct JobRef {
    /// The job's queue.
    pub queue: Name,
    /// The job's id.
    pub id: JobId,
}

/// The result of an operator action on one job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobChangeOutcome {
    /// The action was applied.
    Done,
    /// A runner holds the job, and was asked to cancel or release it. The state changes when the
    /// runner settles the job.
    Asked,
    /// The job does not exist.
    NotFound,
    /// The job's state does not allow it: nothing changed.
    Conflict(JobState),
}

/// What one step of a purge did.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PurgeProgress {
    /// Jobs that it deleted.
    pub jobs: u64,
    /// Whether there may be more jobs: waiting, or prefetched by runners, which were asked to
    /// release them.
    pub more: bool,
    /// The store's sequence at the first step. Later jobs have larger numbers.
    pub mark: u64,
}
