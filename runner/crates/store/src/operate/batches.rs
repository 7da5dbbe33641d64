//! Batches of jobs, as operators see them.

use hourhand_core::outcome::capped;
use hourhand_core::spelled;

use super::listing::{check_limit, invalid_cursor};
use crate::{JobRef, StoreError};

/// How many waiting last jobs a [`BatchSnapshot`] names.
pub const LAST_JOBS_SHOWN: usize = 20;
/// How much of an invalid cursor an error message quotes, in bytes.
const QUOTED_CURSOR_BYTES_MAX: usize = 60;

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
pub struct BatchSnapshot {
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
    /// When it last changed, in milliseconds since 1970. `None` if only an earlier version has
    /// written it.
    pub changed_ms: Option<u64>,
}

/// The batches that a list should show.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct BatchQuery {
    /// Only batches whose stored name begins with this.
    pub prefix: String,
    /// Only batches whose stored name ends with this.
    pub suffix: String,
    /// The approximate maximum size of a page, 1 to 1,000.
    pub limit: usize,
    /// The cursor of the previous page.
    pub cursor: Option<String>,
}

impl BatchQuery {
    /// Checks the limit.
    pub fn check(&self) -> Result<(), StoreError> {
        check_limit(self.limit)
    }

    /// The error for a cursor that no page has returned.
    pub fn invalid_cursor(&self) -> StoreError {
        let cursor = self.cursor.clone().unwrap_or_default();
        invalid_cursor(&capped(cursor, QUOTED_CURSOR_BYTES_MAX))
    }
}

/// The result of deleting a batch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum DeleteBatchOutcome {
    /// The batch is deleted. A new batch of this name counts from 0.
    Done,
    /// The batch does not exist.
    NotFound,
    /// The batch has open members or a waiting last job: nothing changed.
    InUse(BatchSnapshot),
}
