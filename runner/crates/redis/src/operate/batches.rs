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
            .is_some_and(|at| !at.starts_with('+') && at.parse::<u64>().is_ok());
        if !(is_scan || cursor.starts_with('p') && query.suffix.is_empty()) {
            return Err(query.invalid_cursor());
        }
        let limit = query.limit.min(BATCH_MAX).to_string();
        let args = [cursor, &limit, &query.prefix, &query.suffix];
        let mut reply = self
            .on_batches(&self.scripts.batches, &args, Repeat::Once)
            .await?;
        let cursor = Some(reply.text()?).filter(|cursor| !cursor.is_empty());
        let items = (0..reply.len())
            .map(|_| read_batch(reply.list()?))
            .collect::<Result<_, _>>()?;
        Ok(Page { items, cursor })
    }

    async fn batch(&self, name: &str) -> Result<Option<BatchSeen>, StoreError> {
        let reply = self
            .on_batches(&self.scripts.batch, &[name], Repeat::Once)
            .await?;
        (!reply.is_empty()).then(|| read_batch(reply)).transpose()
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
        repeat: Repeat,
    ) -> Result<Items, StoreError> {
        self.need_gates().await?;
        let shown = LAST_JOBS_SHOWN.to_string();
        let args = [args, &[shown.as_str()]].concat();
        Items::of(
            self.connection
                .script(script, self.keys.globals(), &args, repeat)
                .await?,
        )
    }
}

/// Parses a batch of lua/includes/batch_seen.lua.
fn read_batch(mut items: Items) -> Result<BatchSeen, StoreError> {
    let mut batch = BatchSeen {
        name: items.text()?,
        state: BatchState::of_letter(&items.text()?),
        changed_ms: Some(items.number()?).filter(|ms| *ms > 0),
        open: items.number()?,
        completed: items.number()?,
        dead: items.number()?,
        cancelled: items.number()?,
        last_jobs: Vec::new(),
    };
    let mut jobs = items.list()?;
    while !jobs.is_empty() {
        if let (Ok(queue), Ok(id)) = (Name::new(&jobs.text()?), JobId::new(&jobs.text()?)) {
            batch.last_jobs.push(JobRef { queue, id });
        }
    }
    Ok(batch)
}
