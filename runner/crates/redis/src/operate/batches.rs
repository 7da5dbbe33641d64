//! Lists, shows and deletes batches: the Rust side of lua/operate/batches.

use async_trait::async_trait;
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    BATCH_MAX, BatchDeleted, BatchQuery, BatchSeen, BatchState, Batches, JobRef, LAST_JOBS_SHOWN,
    Page, StoreError,
};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::reply::{Items, unexpected};
use crate::format::scripts::Script;

#[async_trait]
impl Batches for RedisStore {
    async fn batches(&self, query: &BatchQuery) -> Result<Page<BatchSeen>, StoreError> {
        query.check()?;

        let cursor = query.cursor.as_deref().unwrap_or("g0");
        let is_scan = cursor
            .strip_prefix('g')
            .is_some_and(|position| !position.starts_with('+') && position.parse::<u64>().is_ok());
        let is_valid_cursor = is_scan || (cursor.starts_with('p') && query.suffix.is_empty());
        if !is_valid_cursor {
            return Err(query.invalid_cursor());
        }

        let limit = query.limit.min(BATCH_MAX).to_string();
        let args = [cursor, &limit, &query.prefix, &query.suffix];
        let mut reply = self
            .on_batches(&self.scripts.batches, &args, Repeat::Once)
            .await?;

        let cursor = reply.next_optional_text()?;
        let mut items = Vec::with_capacity(reply.len());
        while !reply.is_empty() {
            items.push(read_batch(reply.list()?)?);
        }
        Ok(Page { items, cursor })
    }

    async fn batch(&self, name: &str) -> Result<Option<BatchSeen>, StoreError> {
        let reply = self
            .on_batches(&self.scripts.batch, &[name], Repeat::Once)
            .await?;

        if reply.is_empty() {
            return Ok(None);
        }
        read_batch(reply).map(Some)
    }

    async fn delete_batch(&self, name: &str) -> Result<BatchDeleted, StoreError> {
        // A retry would report the batch that the first call deleted as missing.
        let mut reply = self
            .on_batches(&self.scripts.delete_batch, &[name], Repeat::Never)
            .await?;

        match reply.text()?.as_str() {
            "done" => Ok(BatchDeleted::Done),
            "notfound" => Ok(BatchDeleted::NotFound),
            "in use" => read_batch(reply.list()?).map(BatchDeleted::InUse),
            _ => Err(unexpected("an unknown verdict")),
        }
    }
}

impl RedisStore {
    async fn on_batches(
        &self,
        script: &Script,
        args: &[&str],
        resend: Repeat,
    ) -> Result<Items, StoreError> {
        self.need_gates().await?;

        let shown = LAST_JOBS_SHOWN.to_string();
        let args = [args, &[shown.as_str()]].concat();
        let reply = self
            .connection
            .script(script, self.keys.globals(), &args, resend)
            .await?;
        Items::of(reply)
    }
}

/// Parses a batch of lua/includes/batch_seen.lua.
fn read_batch(mut items: Items) -> Result<BatchSeen, StoreError> {
    let name = items.text()?;
    let state = BatchState::of_letter(&items.text()?);
    let changed_ms: u64 = items.number()?;
    let mut batch = BatchSeen {
        name,
        state,
        changed_ms: (changed_ms > 0).then_some(changed_ms),
        open: items.number()?,
        completed: items.number()?,
        dead: items.number()?,
        cancelled: items.number()?,
        last_jobs: Vec::new(),
    };

    let mut jobs = items.list()?;
    while !jobs.is_empty() {
        let queue = Name::new(&jobs.text()?);
        let id = JobId::new(&jobs.text()?);
        if let (Ok(queue), Ok(id)) = (queue, id) {
            batch.last_jobs.push(JobRef { queue, id });
        }
    }
    Ok(batch)
}
