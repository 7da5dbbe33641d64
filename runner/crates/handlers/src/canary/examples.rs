//! The examples of a shadow, and how long they are kept. They can have personal data, so none outlives its job.

use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, Name};
use hourhand_store::records::journals::JOURNAL_MS_MAX;
use hourhand_store::{FindJobs, StoreError};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// A job that the candidate did differently.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct ShadowDifferenceExample {
    /// `QUEUE/ID`.
    pub job: String,
    /// When the job was enqueued, in milliseconds since 1970: a later job may have the same id. 0 if version 0.2 wrote it.
    #[serde(default)]
    pub enqueued_ms: u64,
    /// What differed first: what the stable version did, then the candidate.
    pub difference: String,
}

impl ShadowDifferenceExample {
    /// Whether the store no longer has its job, or the job's last attempt is older than a journal may be.
    ///
    /// # Errors
    /// When the store is unavailable.
    pub async fn has_expired(&self, store: &dyn FindJobs, now_ms: u64) -> Result<bool, StoreError> {
        let Some((queue, id)) = self.job.split_once('/') else {
            return Ok(true);
        };
        let (Ok(queue), Ok(id)) = (Name::new(queue), JobId::new(id)) else {
            return Ok(true);
        };

        let is_same_recent_job = |view: &JobView| {
            let is_recent = view
                .ended_us
                .is_none_or(|ended_us| now_ms.saturating_sub(ended_us / 1_000) < JOURNAL_MS_MAX);
            view.job.enqueued_ms == self.enqueued_ms && is_recent
        };
        let jobs = store.find(Some(&queue), &id).await?;

        Ok(!jobs.iter().any(is_same_recent_job))
    }
}
