//! The order in which a copy writes its items.

use hourhand_core::job::ConcurrencyKey;

use super::ExportedJob;

/// The stages of a copy, in order. A job that leaves its batch changes the batch's counts, so
/// batches are set after such jobs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum CopyWriteStage {
    Pauses,
    State,
    Removals,
    Finished,
    CompletedRuns,
    Batches,
    /// The started job of an ordering key comes first. The key's other jobs follow by due time.
    Started,
    Waiting,
    /// The event for the end of a call must find the run that it wakes.
    EndedCalls,
    /// Batches that are given up or have ended. A member written later would begin a new batch.
    ClosedBatches,
    LastJobs,
    Ids,
    Resumes,
}

impl CopyWriteStage {
    pub(super) fn for_job(job: &ExportedJob) -> Self {
        let is_end_of_call = job.end.is_none() && job.is_freed && job.job.event().is_some();

        if is_end_of_call {
            Self::EndedCalls
        } else if job.end.is_some() || job.is_freed {
            Self::Finished
        } else if matches!(job.job.key(), Some(ConcurrencyKey::AfterBatch(_))) {
            Self::LastJobs
        } else if job.is_first {
            Self::Started
        } else {
            Self::Waiting
        }
    }
}
