//! Lists, shows and deletes batches.

use async_trait::async_trait;
use hourhand_store::{
    BatchQuery, BatchSnapshot, BatchState, BatchStore, DeleteBatchOutcome, JobRef, LAST_JOBS_SHOWN,
    Page, StoreError,
};

use super::view::load_job;
use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::Tx;
use crate::tables::batches::batch_gate;

/// A cursor is this prefix, followed by the last name of its page.
const CURSOR_PREFIX: &str = "n";

#[async_trait]
impl BatchStore for SqliteStore {
    async fn batches(&self, query: &BatchQuery) -> Result<Page<BatchSnapshot>, StoreError> {
        query.check()?;
        let cursor = query.cursor.as_deref().unwrap_or(CURSOR_PREFIX);
        let Some(after) = cursor.strip_prefix(CURSOR_PREFIX) else {
            return Err(query.invalid_cursor());
        };

        let after = after.to_owned();
        let query = query.clone();
        self.database
            .read(move |tx| batch_page(tx, &query, &after))
            .await
    }

    async fn batch(&self, name: &str) -> Result<Option<BatchSnapshot>, StoreError> {
        let name = name.to_owned();
        self.database.read(move |tx| load_batch(tx, &name)).await
    }

    async fn delete_batch(&self, name: &str) -> Result<DeleteBatchOutcome, StoreError> {
        let name = name.to_owned();
        let delete = move |tx: &Tx<'_>| match load_batch(tx, &name)? {
            None => Ok(DeleteBatchOutcome::NotFound),
            Some(batch) if batch.open > 0 || !batch.last_jobs.is_empty() => {
                Ok(DeleteBatchOutcome::InUse(batch))
            }
            Some(_) => {
                tx.exec(
                    "DELETE FROM batches WHERE gate = ?1",
                    [batch_gate(tx, &name)],
                )?;
                Ok(DeleteBatchOutcome::Done)
            }
        };
        self.database.write(NeedsFsync::Yes, delete).await
    }
}

fn batch_page(
    tx: &Tx<'_>,
    query: &BatchQuery,
    after: &str,
) -> Result<Page<BatchSnapshot>, StoreError> {
    let names = tx.rows(
        "SELECT name FROM (SELECT gate, substr(gate, instr(gate, '/') + 1) AS name FROM batches) \
         WHERE gate >= max(?1, ?2) AND gate <> ?2 AND gate < ?1 || X'FF' AND substr(name, -length(?3), length(?3)) = ?3 \
         ORDER BY gate LIMIT ?4",
        (batch_gate(tx, &query.prefix), batch_gate(tx, after), &query.suffix, query.limit),
        |row| row.get::<_, String>(0),
    )?;

    let cursor = names
        .get(query.limit - 1)
        .map(|last| format!("{CURSOR_PREFIX}{last}"));
    let items = names
        .iter()
        .filter_map(|name| load_batch(tx, name).transpose())
        .collect::<Result<_, _>>()?;
    Ok(Page { items, cursor })
}

fn load_batch(tx: &Tx<'_>, name: &str) -> Result<Option<BatchSnapshot>, StoreError> {
    let gate = batch_gate(tx, name);
    let batch = tx.row(
        "SELECT state, changed_ms, completed, dead, cancelled, (SELECT count(*) FROM members WHERE gate = ?1) \
         FROM batches WHERE gate = ?1",
        [&gate],
        |row| {
            Ok(BatchSnapshot {
                name: name.to_owned(),
                state: BatchState::of_letter(&row.get::<_, String>(0)?),
                changed_ms: row.get::<_, Option<u64>>(1)?.filter(|ms| *ms > 0),
                completed: row.get(2)?,
                dead: row.get(3)?,
                cancelled: row.get(4)?,
                open: row.get(5)?,
                last_jobs: Vec::new(),
            })
        },
    )?;
    let Some(mut batch) = batch else {
        return Ok(None);
    };

    let waiting = "SELECT record FROM lines WHERE gate = ?1 ORDER BY later, due_ms, place LIMIT ?2";
    for record in tx.rows(waiting, (&gate, LAST_JOBS_SHOWN), |row| row.get(0))? {
        if let Some(loaded) = load_job(tx, record)? {
            let job = loaded.into_addressable_job();
            batch.last_jobs.push(JobRef {
                queue: job.queue,
                id: job.id,
            });
        }
    }
    Ok(Some(batch))
}
