//! The changes that operators make to jobs, and how the history names the actor.

use hourhand_core::job::{DueTime, JobState};

use crate::{Retention, StoreError};

/// Maximum length of an actor's name, in bytes.
const ACTOR_BYTES_MAX: usize = 256;

/// The event of a job that a runner is to cancel: a running job, or one that may have a receipt.
pub const CANCELLING: &str = "cancelling";
/// The message of the cancel of a [hand-over](hourhand_core::job::Job::is_hand_over) whose parent
/// has completed despite a cancel. Keep in sync with lua/work/commit.lua.
pub const CANCELLED_AT_HAND_OVER: &str = "its id was cancelled while the job before it ran";

/// A change to a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobChange {
    /// Cancels a scheduled, ready or running job, and keeps its record for this time. A cancelled
    /// job is [`JobChangeOutcome::Done`](crate::JobChangeOutcome::Done); other finished jobs are in conflict.
    ///
    /// The outcome is [`JobChangeOutcome::Asked`](crate::JobChangeOutcome::Asked) if a runner has the
    /// job, or if the job may have a receipt. The job may then still complete,
    /// but a follow-up job with its id is cancelled.
    Cancel(Retention),
    /// Changes the due time of a scheduled or ready job. [`DueTime::NOW`] postpones no job, so an
    /// overdue one keeps its place.
    Reschedule(DueTime),
    /// Restarts a finished job: due now, with attempts and crashes at 0, and a new position in the
    /// order. A scheduled retry becomes due now. Running and ready jobs are in conflict.
    ///
    /// The store writes the time of the job's last completion into its metadata: see
    /// [`Job::completed_us`](hourhand_core::job::Job::completed_us).
    Requeue,
    /// Like `Requeue`, but a completed job is in conflict. So two retries of one job run it once.
    RequeueUnlessCompleted,
    /// Like `Requeue`, but only for a dead letter. A job that is not dead, or died after this time
    /// (in milliseconds since 1970), is in conflict. So a job that was listed as dead, and was
    /// requeued since, is left alone, even if it has died again.
    RequeueDead(u64),
    /// Deletes a job that is not running, with its logs and history. A finished job's id stays
    /// reserved for the usual time ([`free_ids`](crate::JobIdReservationStore::free_ids) frees it). The id of any
    /// other job becomes free.
    Delete,
    /// Like `Delete`, but only for a dead letter, with the same condition as
    /// [`RequeueDead`](Self::RequeueDead).
    DeleteDead(u64),
}

impl JobChange {
    /// The change in the past tense.
    pub fn done(self) -> &'static str {
        match self {
            Self::Cancel(_) => "cancelled",
            Self::Reschedule(_) => "rescheduled",
            Self::Requeue | Self::RequeueUnlessCompleted | Self::RequeueDead(_) => "requeued",
            Self::Delete | Self::DeleteDead(_) => "deleted",
        }
    }

    /// The state of a job after the change; `None` if it was deleted.
    pub fn state_after(self) -> Option<JobState> {
        match self {
            Self::Cancel(_) => Some(JobState::Cancelled),
            Self::Reschedule(_) => Some(JobState::Scheduled),
            Self::Requeue | Self::RequeueUnlessCompleted | Self::RequeueDead(_) => {
                Some(JobState::Ready)
            }
            Self::Delete | Self::DeleteDead(_) => None,
        }
    }

    /// Whether the change deletes the job.
    pub fn deletes(self) -> bool {
        matches!(self, Self::Delete | Self::DeleteDead(_))
    }

    /// Whether the change applies to dead letters alone.
    pub fn only_if_dead(self) -> bool {
        matches!(self, Self::RequeueDead(_) | Self::DeleteDead(_))
    }
}

/// The history message that names the actor of a change, such as `by http:shop`. Empty without one.
pub fn message_of(actor: &str) -> Result<String, StoreError> {
    if actor.len() > ACTOR_BYTES_MAX || actor.contains(char::is_control) {
        return Err(StoreError::Invalid(format!(
            "invalid name {actor:?} of who changes a job: expected at most {ACTOR_BYTES_MAX} bytes without control characters"
        )));
    }

    if actor.is_empty() {
        return Ok(String::new());
    }
    Ok(format!("by {actor}"))
}
