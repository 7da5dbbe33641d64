//! Batches of jobs, as operators see them.

use hourhand_core::outcome::capped;
use hourhand_core::spelled;

use super::listing::LIMIT_MAX;
use crate::{JobRef, StoreError};

/// How many waiting last jobs a [`BatchSeen`] names.
pub const LAST_JOBS_SHOWN: usize = 20;

spelled! {
    /// The stage of a batch.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum BatchState {
        /// No last job has started. New members add to its numbers.
        Open = "open",
        /// Its only waiting last job was cancelled or deleted. A new last job opens it again.
        GivenUp = "given_up",
        /// A last job has started. The numbers are final.
        Ended = "ended",
    }
}

impl BatchState {
    /// The state that a store keeps under this letter. A batch without a letter is open.
    pub fn of_letter(letter: &str) -> Self {
        match letter {
            "g" => Self::GivenUp,
            "e" => Self::Ended,
            _ => Self::Open,
        }
    }
}

/// A batch at one moment.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BatchSeen {
    /// The stored name. That of a bound token's batch ends with the token's scope.
    pub name: String,
    /// Its stage.
    pub state: BatchState,
    /// Members that have not ended.
    pub open: u64,
    /// Members that completed.
    pub completed: u64,
    /// Members that became dead letters.
    pub dead: u64,
    /// Members that were cancelled or deleted.
    pub cancelled: u64,
    /// The first [`LAST_JOBS_SHOWN`] jobs that wait for the batch, in order of due time.
    pub last_jobs: Vec<JobRef>,
    /// When it last changed, in milliseconds since 1970. `None` if only an earlier version has written it.
    pub changed_ms: Option<u64>,
}

/// The batches that a list should show.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BatchQuery {
    /// Only batches whose stored name begins with this.
    pub prefix: String,
    /// Only batches whose stored name ends with this.
    pub suffix: String,
    /// About how many items a page has at most, 1 to 1,000.
    pub limit: usize,
    /// The cursor of the previous page.
    pub cursor: Option<String>,
}

impl BatchQuery {
    /// Checks the limit.
    pub fn check(&self) -> Result<(), StoreError> {
        match self.limit {
            1..=LIMIT_MAX => Ok(()),
            limit => Err(StoreError::Invalid(format!(
                "limit of {limit}: expected 1 to {LIMIT_MAX}"
            ))),
        }
    }

    /// The error for a cursor that no page has returned.
    pub fn invalid_cursor(&self) -> StoreError {
        super::listing::invalid_cursor(&capped(self.cursor.clone().unwrap_or_default(), 60))
    }
}

/// The result of deleting a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum BatchDeleted {
    /// The store has forgotten the batch. A batch of this name begins with the numbers 0.
    Done,
    /// The batch does not exist.
    NotFound,
    /// The batch has open members or a waiting last job: nothing changed.
    InUse(BatchSeen),
}
