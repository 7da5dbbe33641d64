//! Lists, finds and deletes batches.

use hourhand_core::clock::monotonic;
use hourhand_core::job::BatchScope;
use hourhand_store::{BatchDeleted, BatchQuery, BatchSeen, Operate, Page};
use hourhand_util::problems::cut_short;

use super::exit::ActionError;
use super::search::SEARCH_FOR;

/// The batches that a caller may access: all by their stored names, or those of one scope by their
/// names without the scope's suffix.
pub struct Reach<'a> {
    store: &'a dyn Operate,
    /// Empty without a scope.
    suffix: String,
}

impl<'a> Reach<'a> {
    pub fn new(store: &'a dyn Operate, scope: Option<&BatchScope>) -> Self {
        Self {
            store,
            suffix: scope.map(BatchScope::suffix).unwrap_or_default().to_owned(),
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
    ) -> Result<Page<BatchSeen>, ActionError> {
        self.step("", limit, cursor).await
    }

    /// About `limit` batches whose names begin with `prefix`, as far as they are found within [`SEARCH_FOR`]. The
    /// first page always has the batch with exactly this name, and may have it twice.
    ///
    /// # Errors
    /// When the cursor is wrong, or the store fails.
    pub async fn search(
        &self,
        prefix: &str,
        limit: usize,
        cursor: Option<String>,
    ) -> Result<Page<BatchSeen>, ActionError> {
        let began = monotonic();
        let mut found = Page {
            items: Vec::new(),
            cursor,
        };
        if found.cursor.is_none() && !prefix.is_empty() {
            found.items.extend(self.look(prefix).await?);
        }

        loop {
            let page = self.step(prefix, limit, found.cursor).await?;
            found.items.extend(page.items);
            found.cursor = page.cursor;

            let is_time_up = monotonic().saturating_duration_since(began) >= SEARCH_FOR;
            if found.items.len() >= limit || found.cursor.is_none() || is_time_up {
                return Ok(found);
            }
        }
    }

    async fn step(
        &self,
        prefix: &str,
        limit: usize,
        cursor: Option<String>,
    ) -> Result<Page<BatchSeen>, ActionError> {
        let query = BatchQuery {
            prefix: prefix.to_owned(),
            suffix: self.suffix.clone(),
            limit,
            cursor,
        };
        let Page { items, cursor } = self.store.batches(&query).await?;

        Ok(Page {
            items: items.into_iter().map(|batch| self.plain(batch)).collect(),
            cursor,
        })
    }

    /// # Errors
    /// When there is no such batch, or the store fails.
    pub async fn find(&self, name: &str) -> Result<BatchSeen, ActionError> {
        self.look(name).await?.ok_or_else(|| unknown(name))
    }

    /// # Errors
    /// When the store fails.
    pub async fn look(&self, name: &str) -> Result<Option<BatchSeen>, ActionError> {
        let batch = self.store.batch(&self.stored(name)).await?;
        Ok(batch.map(|batch| self.plain(batch)))
    }

    /// Deletes the counts of a batch. Its jobs stay.
    ///
    /// # Errors
    /// When there is no such batch, it is in use, or the store fails.
    pub async fn delete(&self, name: &str) -> Result<(), ActionError> {
        let unsure =
            |error| ActionError::unsure(error, &cut_short(format!("batch {name}")), "deleted");
        let stored_name = self.stored(name);
        let outcome = self
            .store
            .delete_batch(&stored_name)
            .await
            .map_err(unsure)?;

        let reason = match outcome {
            BatchDeleted::Done => return Ok(()),
            BatchDeleted::NotFound => return Err(unknown(name)),
            BatchDeleted::InUse(BatchSeen { open: 0, .. }) => {
                "its last job waits: cancel it first".to_owned()
            }
            BatchDeleted::InUse(BatchSeen { open, .. }) => {
                format!("{open} of its jobs have not ended: wait for them, or cancel them")
            }
        };

        Err(ActionError::conflict(format!(
            "batch {name} is in use, because {reason}"
        )))
    }

    /// The name that the store has for a batch of the caller.
    pub fn stored(&self, name: &str) -> String {
        format!("{name}{}", self.suffix)
    }

    fn plain(&self, mut batch: BatchSeen) -> BatchSeen {
        if let Some(unscoped_name) = batch.name.strip_suffix(&self.suffix) {
            batch.name.truncate(unscoped_name.len());
        }
        batch
    }
}

/// Sorts batches by name. A store may list one twice.
pub fn sort(batches: &mut Vec<BatchSeen>) {
    batches.sort_by(|a, b| a.name.cmp(&b.name));
    batches.dedup_by(|a, b| a.name == b.name);
}

fn unknown(name: &str) -> ActionError {
    ActionError::not_found(cut_short(format!("there is no batch {name}")))
}
