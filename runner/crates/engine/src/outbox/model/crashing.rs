//! The store as a drainer sees it in the model: jobs start between its calls, and it can crash after each call.

use std::collections::HashMap;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;

use async_trait::async_trait;
use hourhand_core::effects::{StateBucketSummary, StateEffects, StateEntry, StateSnapshot};
use hourhand_core::job::JobView;
use hourhand_core::names::{JobId, Name};
use hourhand_core::outbox::{OutboxRowId, OutboxRowResult};
use hourhand_store::work::outbox_rows::{OutboxRowBatch, OutboxRowReply};
use hourhand_store::{
    ApplyOutboxRows, FindJobs, HandlerStateStore, JobListQuery, JobRef, Page, Store, StoreError,
};
use tokio::sync::Mutex;

use super::worker::SimulatedRunner;

pub(super) struct CrashingStore<'a> {
    pub(super) store: &'a dyn Store,
    /// `None` while no job may start.
    pub(super) worker: Option<&'a Mutex<SimulatedRunner>>,
    /// The last of these calls is made, but the drainer doesn't get its answer.
    pub(super) calls_left: AtomicU64,
    /// The numbers of the rows that the store has refused.
    pub(super) refused: Mutex<Vec<i64>>,
    /// The numbers of the rows that have made jobs, in order.
    pub(super) made_jobs: Mutex<Vec<i64>>,
}

impl CrashingStore<'_> {
    async fn call_or_crash<T>(
        &self,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let crashed = || StoreError::Unreachable("the drainer has crashed".to_owned());
        let left = self
            .calls_left
            .try_update(SeqCst, SeqCst, |left| left.checked_sub(1))
            .map_err(|_| crashed())?;

        let answer = call.await.expect("the store answers");
        if left == 1 {
            Err(crashed())
        } else {
            Ok(answer)
        }
    }

    async fn call_then_run_jobs<T>(
        &self,
        call: impl Future<Output = Result<T, StoreError>>,
    ) -> Result<T, StoreError> {
        let answer = self.call_or_crash(call).await;
        if let Some(worker) = self.worker {
            worker.lock().await.run_due_jobs(self.store).await;
        }
        answer
    }
}

#[async_trait]
impl ApplyOutboxRows for CrashingStore<'_> {
    async fn apply_rows(&self, call: &OutboxRowBatch) -> Result<Vec<OutboxRowReply>, StoreError> {
        self.call_then_run_jobs(async {
            let replies = self.store.apply_rows(call).await?;
            for (command, reply) in call.rows.iter().zip(&replies) {
                let seq = command.row.seq;
                match reply {
                    OutboxRowReply::Conflict(..) => self.refused.lock().await.push(seq),
                    OutboxRowReply::Result(
                        OutboxRowResult::Created | OutboxRowResult::Replaced,
                    ) => self.made_jobs.lock().await.push(seq),
                    _ => {}
                }
            }
            Ok(replies)
        })
        .await
    }

    async fn row_results(
        &self,
        database: &Name,
        rows: &[OutboxRowId],
    ) -> Result<HashMap<OutboxRowId, OutboxRowResult>, StoreError> {
        self.call_then_run_jobs(self.store.row_results(database, rows))
            .await
    }

    async fn forget_row_results(
        &self,
        database: &Name,
        first_kept: OutboxRowId,
    ) -> Result<(), StoreError> {
        self.call_or_crash(self.store.forget_row_results(database, first_kept))
            .await
    }
}

#[async_trait]
impl FindJobs for CrashingStore<'_> {
    async fn find(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<JobView>, StoreError> {
        self.call_or_crash(self.store.find(queue, id)).await
    }

    async fn list(&self, query: &JobListQuery) -> Result<Page<JobView>, StoreError> {
        self.call_or_crash(self.store.list(query)).await
    }

    async fn awaited_batch(&self, job: &JobRef) -> Result<Option<String>, StoreError> {
        self.call_or_crash(self.store.awaited_batch(job)).await
    }
}

#[async_trait]
impl HandlerStateStore for CrashingStore<'_> {
    async fn read_state(
        &self,
        bucket: &Name,
        keys: &[String],
    ) -> Result<StateSnapshot, StoreError> {
        self.call_or_crash(self.store.read_state(bucket, keys))
            .await
    }

    fn expect_state(&self, kind: &Name) {
        self.store.expect_state(kind);
    }

    async fn buckets(
        &self,
        cursor: Option<String>,
    ) -> Result<Page<StateBucketSummary>, StoreError> {
        self.call_or_crash(self.store.buckets(cursor)).await
    }

    async fn state_page(
        &self,
        bucket: &Name,
        cursor: Option<String>,
    ) -> Result<Page<StateEntry>, StoreError> {
        self.call_or_crash(self.store.state_page(bucket, cursor))
            .await
    }

    async fn set_state(&self, bucket: &Name, key: &str, value: &[u8]) -> Result<u64, StoreError> {
        self.call_or_crash(self.store.set_state(bucket, key, value))
            .await
    }

    async fn change_state(&self, effects: &StateEffects) -> Result<bool, StoreError> {
        self.call_or_crash(self.store.change_state(effects)).await
    }

    async fn delete_state(&self, bucket: &Name, key: &str) -> Result<bool, StoreError> {
        self.call_or_crash(self.store.delete_state(bucket, key))
            .await
    }

    async fn empty_bucket(&self, bucket: &Name) -> Result<(u64, bool), StoreError> {
        self.call_or_crash(self.store.empty_bucket(bucket)).await
    }
}
