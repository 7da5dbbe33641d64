//! The JSON of batches in answers.

use hourhand_store::BatchSeen;
use hourhand_util::units::rfc3339;
use serde::Serialize;

/// A batch.
#[derive(Debug, Serialize)]
pub struct BatchOut<'a> {
    name: &'a str,
    state: &'static str,
    pub jobs: u64,
    /// Jobs that wait or run.
    open: u64,
    completed: u64,
    dead: u64,
    cancelled: u64,
    last_jobs: Vec<LastJobOut<'a>>,
    pub changed_at: Option<String>,
}

#[derive(Debug, Serialize)]
struct LastJobOut<'a> {
    id: &'a str,
    queue: &'a str,
}

impl<'a> From<&'a BatchSeen> for BatchOut<'a> {
    fn from(batch: &'a BatchSeen) -> Self {
        let BatchSeen { open, completed, dead, cancelled, .. } = *batch;
        let last_jobs = batch.last_jobs.iter();
        Self {
            name: &batch.name,
            state: batch.state.as_str(),
            jobs: open + completed + dead + cancelled,
            open,
            completed,
            dead,
            cancelled,
            last_jobs: last_jobs
                .map(|job| LastJobOut { id: job.id.as_str(), queue: job.queue.as_str() })
                .collect(),
            changed_at: batch.changed_ms.map(rfc3339),
        }
    }
}

/// The answer to deleting a batch.
#[derive(Debug, Serialize)]
pub struct DeletedOut<'a> {
    name: &'a str,
    result: &'static str,
}

impl<'a> DeletedOut<'a> {
    pub fn new(name: &'a str) -> Self {
        Self { name, result: "deleted" }
    }
}
