//! Lists, shows and deletes batches: the Rust side of lua/operate/batches.

use async_trait::async_trait;
use hourhand_core::names::{JobId, Name};
use hourhand_store::{
    BATCH_MAX, BatchQuery, BatchSnapshot, BatchState, BatchStore, DeleteBatchOutcome, JobRef,
    LAST_JOBS_SHOWN, Page, StoreError,
};

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::reply::{ArrayReplyReader, unexpected_data};
use crate::format::scripts::LuaScript;

#[async_trait]
impl BatchStore for RedisStore {
    async fn batches(&self, query: &BatchQuery) -> Result<Page<BatchSnapshot>, StoreError> {
        query.check()?;

        let cursor = query.cursor.as_deref().unwrap_or("g0");
        let is_valid_cursor = cursor
            .strip_prefix('g')
            .is_some_and(|position| !position.starts_with('+') && position.parse::<u64>().is_ok());
        if !is_valid_cursor {
            return Err(query.invalid_cursor());
        }

        let limit = query.limit.min(BATCH_MAX).to_string();
        let args = [cursor, &limit, &query.prefix, &query.suffix];
        let mut reply = self
            .run_batch_script(&self.scripts.batches, &args, ResendPolicy::Once)
            .await?;

        let cursor = reply.next_optional_text()?;
        let mut items = Vec::with_capacity(reply.len());
        while !reply.is_empty() {
            items.push(read_batch(reply.next_list()?)?);
        }
        Ok(Page { items, cursor })
    }

    async fn batch(&self, name: &str) -> Result<Option<BatchSnapshot>, StoreError> {
        let reply = self
            .run_batch_script(&self.scripts.batch, &[name], ResendPolicy::Once)
            .await?;

        if reply.is_empty() {
            return Ok(None);
        }
        read_batch(reply).map(Some)
    }

    async fn delete_batch(&self, name: &str) -> Result<DeleteBatchOutcome, StoreError> {
        // A retry would report the batch that the first call deleted as missing.
        let mut reply = self
            .run_batch_script(&self.scripts.delete_batch, &[name], ResendPolicy::Never)
            .await?;

        match reply.next_text()?.as_str() {
            "done" => Ok(DeleteBatchOutcome::Done),
            "notfound" => Ok(DeleteBatchOutcome::NotFound),
            "in use" => read_batch(reply.next_list()?).map(DeleteBatchOutcome::InUse),
            _ => Err(unexpected_data("an unknown verdict")),
        }
    }
}

impl RedisStore {
    async fn run_batch_script(
        &self,
        script: &LuaScript,
        args: &[&str],
        resend: ResendPolicy,
    ) -> Result<ArrayReplyReader, StoreError> {
        let shown = LAST_JOBS_SHOWN.to_string();
        let args = [args, &[shown.as_str()]].concat();
        let reply = self
            .connection
            .run_script(script, self.keys.globals(), &args, resend)
            .await?;
        ArrayReplyReader::new(reply)
    }
}

/// Parses a batch of lua/includes/batch_seen.lua.
fn read_batch(mut items: ArrayReplyReader) -> Result<BatchSnapshot, StoreError> {
    let name = items.next_text()?;
    let state = BatchState::of_letter(&items.next_text()?);
    let changed_ms: u64 = items.next_number()?;
    let mut batch = BatchSnapshot {
        name,
        state,
        changed_ms: (changed_ms > 0).then_some(changed_ms),
        open: items.next_number()?,
        completed: items.next_number()?,
        dead: items.next_number()?,
        cancelled: items.next_number()?,
        last_jobs: Vec::new(),
    };

    let mut jobs = items.next_list()?;
    while !jobs.is_empty() {
        let queue = Name::new(&jobs.next_text()?);
        let id = JobId::new(&jobs.next_text()?);
        if let (Ok(queue), Ok(id)) = (queue, id) {
            batch.last_jobs.push(JobRef { queue, id });
        }
    }
    Ok(batch)
}
