//! The JSON of batches in answers.

use hourhand_store::{BatchSnapshot, BatchState};
use hourhand_util::schema;
use hourhand_util::units::rfc3339;
use schemars::JsonSchema;
use serde::Serialize;

/// The counts of a batch. Its last jobs are those that wait for its end.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "Batch")]
pub struct BatchOut<'a> {
    #[schemars(with = "schema::BatchNameSchema")]
    name: &'a str,
    /// A batch has `ended` once a last job has started. It is `given_up` if its only waiting last job was cancelled or deleted.
    #[schemars(extend("enum" = BatchState::ALL.map(BatchState::as_str)))]
    state: &'static str,
    /// All jobs of the batch.
    pub jobs: u64,
    /// Jobs that wait or run.
    open: u64,
    /// Jobs that have ended in this state.
    completed: u64,
    /// Jobs that have ended in this state.
    dead: u64,
    /// Jobs that have ended in this state.
    cancelled: u64,
    /// The first 20 jobs that wait for the end of the batch.
    last_jobs: Vec<AfterBatchJobRefOut<'a>>,
    /// `null` for a batch that an earlier version of Hourhand wrote.
    #[schemars(with = "Option<schema::TimestampSchema>")]
    pub changed_at: Option<String>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
struct AfterBatchJobRefOut<'a> {
    #[schemars(with = "schema::JobIdSchema")]
    id: &'a str,
    #[schemars(with = "schema::NameSchema")]
    queue: &'a str,
}

impl<'a> From<&'a BatchSnapshot> for BatchOut<'a> {
    fn from(batch: &'a BatchSnapshot) -> Self {
        let BatchSnapshot {
            open,
            completed,
            dead,
            cancelled,
            ..
        } = *batch;
        let last_jobs = batch.last_jobs.iter().map(|job| AfterBatchJobRefOut {
            id: job.id.as_str(),
            queue: job.queue.as_str(),
        });

        Self {
            name: &batch.name,
            state: batch.state.as_str(),
            jobs: open + completed + dead + cancelled,
            open,
            completed,
            dead,
            cancelled,
            last_jobs: last_jobs.collect(),
            changed_at: batch.changed_ms.map(rfc3339),
        }
    }
}

/// The answer to deleting a batch.
#[derive(Debug, Serialize, JsonSchema)]
#[schemars(rename = "BatchDeleted")]
pub struct BatchDeletedOut<'a> {
    #[schemars(with = "schema::BatchNameSchema")]
    name: &'a str,
    #[schemars(extend("enum" = ["deleted"]))]
    result: &'static str,
}

impl<'a> BatchDeletedOut<'a> {
    pub fn new(name: &'a str) -> Self {
        Self {
            name,
            result: "deleted",
        }
    }
}
