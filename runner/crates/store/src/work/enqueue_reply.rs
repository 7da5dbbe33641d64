//! The answer to an enqueue.

use hourhand_core::job::JobState;
use hourhand_core::names::JobId;

/// The result of enqueuing one job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EnqueueReply {
    /// The job's id, chosen or generated.
    pub id: JobId,
    /// Whether the job was created, or what happened to an existing one.
    pub disposition: EnqueueDisposition,
    /// The job's state now. If the old job was kept, its state.
    pub state: JobState,
    /// Its due time, in milliseconds since 1970.
    pub due_ms: u64,
}

/// What an enqueue did with a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EnqueueDisposition {
    /// The job is new.
    Created,
    /// A job had the id already: nothing changed.
    Kept,
    /// A job had the id already: the new job replaced it.
    Replaced,
    /// A job had the id already: its due time changed.
    Rescheduled,
    /// A job had the id already, and its state does not allow the caller's `on_conflict`: nothing
    /// changed.
    Conflict,
}
