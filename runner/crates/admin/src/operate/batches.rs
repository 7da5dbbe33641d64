//! Lists, finds and deletes batches.

use hourhand_core::clock::monotonic;
use hourhand_core::job::{ConcurrencyKey, JobState, JobView, TokenBatchNameSuffix};
use hourhand_store::{
    BatchQuery, BatchSnapshot, BatchState, DeleteBatchOutcome, JobRef, OperatorStore, Page,
    StoreError,
};
use hourhand_util::problems::truncate_middle;

use super::exit::ActionError;
use super::search::SEARCH_TIME_BUDGET;

/// The batches that a caller may access: all by their stored names, or those of one scope by their
/// names without the scope's suffix.
pub struct ScopedBatchStore<'a> {
    store: &'a dyn OperatorStore,
    /// Empty without a scope.
    scope_suffix: String,
}

impl<'a> ScopedBatchStore<'a> {
    pub fn new(store: &'a dyn OperatorStore, scope: Option<&TokenBatchNameSuffix>) -> Self {
        Self {
            store,
            scope_suffix: scope
                .map(TokenBatchNameSuffix::suffix)
                .unwrap_or_default()
                .to_owned(),
        }
    }

    /// A page of about `limit` batches, in no order.
    ///
    /// # Errors
    /// When the cursor is wrong, or the store fails.
    pub async fn page(
        &self,
        limit: usize,
        cursor: Option<String>,
    ) -> Result<Page<BatchSnapshot>, ActionError> {
        self.page_with_prefix("", limit, cursor).await
    }

    /// About `limit` batches whose names begin with `prefix`, as far as they are found within [`SEARCH_TIME_BUDGET`]. The
    /// first page always has the batch with exactly this name, and may have it twice.
    ///
    /// # Errors
    /// When the cursor is wrong, or the store fails.
    pub async fn search(
        &self,
        prefix: &str,
        limit: usize,
        cursor: Option<String>,
    ) -> Result<Page<BatchSnapshot>, ActionError> {
        let began = monotonic();
        let mut found = Page {
            items: Vec::new(),
            cursor,
        };
        if found.cursor.is_none() && !prefix.is_empty() {
            found.items.extend(self.get(prefix).await?);
        }

        loop {
            let page = self.page_with_prefix(prefix, limit, found.cursor).await?;
            found.items.extend(page.items);
            found.cursor = page.cursor;

            let is_time_up = monotonic().saturating_duration_since(began) >= SEARCH_TIME_BUDGET;
            if found.items.len() >= limit || found.cursor.is_none() || is_time_up {
                return Ok(found);
            }
        }
    }

    async fn page_with_prefix(
        &self,
        prefix: &str,
        limit: usize,
        cursor: Option<String>,
    ) -> Result<Page<BatchSnapshot>, ActionError> {
        let query = BatchQuery {
            prefix: prefix.to_owned(),
            suffix: self.scope_suffix.clone(),
            limit,
            cursor,
        };
        let Page { items, cursor } = self.store.batches(&query).await?;

        Ok(Page {
            items: items
                .into_iter()
                .map(|batch| self.strip_scope(batch))
                .collect(),
            cursor,
        })
    }

    /// # Errors
    /// When there is no such batch, or the store fails.
    pub async fn find(&self, name: &str) -> Result<BatchSnapshot, ActionError> {
        self.get(name).await?.ok_or_else(|| no_such_batch(name))
    }

    /// # Errors
    /// When the store fails.
    pub async fn get(&self, name: &str) -> Result<Option<BatchSnapshot>, ActionError> {
        let batch = self.store.batch(&self.stored_name(name)).await?;
        Ok(batch.map(|batch| self.strip_scope(batch)))
    }

    /// Deletes the counts of a batch. Its jobs stay.
    ///
    /// # Errors
    /// When there is no such batch, it is in use, or the store fails.
    pub async fn delete(&self, name: &str) -> Result<(), ActionError> {
        let write_error = |error| {
            ActionError::from_store_write(
                error,
                &truncate_middle(format!("batch {name}")),
                "deleted",
            )
        };
        let stored_name = self.stored_name(name);
        let outcome = self
            .store
            .delete_batch(&stored_name)
            .await
            .map_err(write_error)?;

        let reason = match outcome {
            DeleteBatchOutcome::Done => return Ok(()),
            DeleteBatchOutcome::NotFound => return Err(no_such_batch(name)),
            DeleteBatchOutcome::InUse(BatchSnapshot { open: 0, .. }) => {
                "its last job waits: cancel it first".to_owned()
            }
            DeleteBatchOutcome::InUse(BatchSnapshot { open, .. }) => {
                format!("{open} of its jobs have not ended: wait for them, or cancel them")
            }
        };

        Err(ActionError::conflict(format!(
            "batch {name} is in use, because {reason}"
        )))
    }

    /// The name that the store has for a batch of the caller.
    pub fn stored_name(&self, name: &str) -> String {
        format!("{name}{}", self.scope_suffix)
    }

    fn strip_scope(&self, mut batch: BatchSnapshot) -> BatchSnapshot {
        if let Some(unscoped_name) = batch.name.strip_suffix(&self.scope_suffix) {
            batch.name.truncate(unscoped_name.len());
        }
        batch
    }
}

/// Sorts batches by name. A store may list one twice.
pub fn sort_and_dedup(batches: &mut Vec<BatchSnapshot>) {
    batches.sort_by(|a, b| a.name.cmp(&b.name));
    batches.dedup_by(|a, b| a.name == b.name);
}

pub(super) fn is_cancelled_last_job(view: &JobView) -> bool {
    let is_last_job = matches!(view.job.key(), Some(ConcurrencyKey::AfterBatch(_)));
    is_last_job && view.state == JobState::Cancelled
}

/// Whether a cancelled last job never got its batch's final counts, and that batch has ended or was deleted. A retry would
/// put the job after a new, empty batch, so it would start at once.
pub(super) async fn is_batch_gone(
    store: &dyn OperatorStore,
    last_job: &JobRef,
) -> Result<bool, StoreError> {
    let Some(name) = store.awaited_batch(last_job).await? else {
        return Ok(false);
    };

    let batch = store.batch(&name).await?;
    Ok(batch.is_none_or(|batch| batch.state == BatchState::Ended))
}

fn no_such_batch(name: &str) -> ActionError {
    ActionError::not_found(truncate_middle(format!("there is no batch {name}")))
}
