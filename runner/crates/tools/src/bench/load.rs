//! The load generator: enqueues jobs one at a time, from concurrent callers, at a constant rate, or in bulk.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::try_join_all;
use hourhand_core::clock::monotonic;
use hourhand_core::job::{DueTime, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, EnqueueJobs, StoreError};

use super::plan::BenchmarkPlan;

/// Callers that enqueue jobs one by one at the same time.
const CALLERS: usize = 16;
/// Concurrent callers in a bulk enqueue: one builds its batch while the store writes the other's.
const BULK_CALLERS: usize = 2;
/// Far ahead: 10 days, in milliseconds.
pub(super) const DUE_FAR_AHEAD: DueTime = DueTime::In(864_000_000);

/// Enqueues jobs of one kind, with the plan's payloads.
pub(super) struct LoadGenerator<'a> {
    pub(super) plan: &'a BenchmarkPlan,
    pub(super) kind: &'a Name,
    /// Whether the caller chooses the job ids, as most programs do.
    pub(super) sets_job_ids: bool,
}

/// How many jobs were enqueued, and at what rate.
#[derive(Debug, Clone, Copy)]
pub(super) struct EnqueueThroughput {
    pub(super) jobs: usize,
    pub(super) per_second: f64,
}

impl LoadGenerator<'_> {
    fn new_job(&self, number: usize, due: DueTime) -> NewJob {
        let payload = self.plan.payloads[number % self.plan.payloads.len()].clone();
        let id = if self.sets_job_ids {
            // As long as a typical order id.
            JobId::new(&format!("order-{number:014}")).ok()
        } else {
            None
        };

        NewJob {
            id,
            payload,
            due,
            ..NewJob::new(self.kind.clone())
        }
    }

    /// Enqueues from one caller, one job per call. Stops after `jobs` jobs, or after `time_limit`.
    pub(super) async fn enqueue_sequentially(
        &self,
        store: &dyn EnqueueJobs,
        jobs: usize,
        time_limit: Duration,
    ) -> Result<EnqueueThroughput, StoreError> {
        self.enqueue_one_per_call(store, 1, jobs, time_limit).await
    }

    /// Enqueues from 16 concurrent callers, one job per call.
    pub(super) async fn enqueue_pipelined(
        &self,
        store: &dyn EnqueueJobs,
        jobs: usize,
        time_limit: Duration,
    ) -> Result<EnqueueThroughput, StoreError> {
        self.enqueue_one_per_call(store, CALLERS, jobs, time_limit)
            .await
    }

    async fn enqueue_one_per_call(
        &self,
        store: &dyn EnqueueJobs,
        callers: usize,
        jobs: usize,
        time_limit: Duration,
    ) -> Result<EnqueueThroughput, StoreError> {
        let started = monotonic();
        let next_number = Cell::new(0);

        let caller = || async {
            while next_number.get() < jobs && started.elapsed() < time_limit {
                let number = next_number.replace(next_number.get() + 1);
                store.enqueue(&[self.new_job(number, DueTime::NOW)]).await?;
            }
            Ok(())
        };
        try_join_all((0..callers).map(|_| caller())).await?;

        Ok(EnqueueThroughput {
            jobs: next_number.get(),
            per_second: next_number.get() as f64 / started.elapsed().as_secs_f64(),
        })
    }

    /// Enqueues one job per call at a constant rate, for `seconds`.
    pub(super) async fn enqueue_at_rate(
        &self,
        store: &dyn EnqueueJobs,
        per_second: f64,
        seconds: f64,
    ) -> Result<EnqueueThroughput, StoreError> {
        let started = monotonic();
        let next_number = Cell::new(0);

        let caller = || async {
            loop {
                let number = next_number.replace(next_number.get() + 1);
                let offset_seconds = number as f64 / per_second;
                if offset_seconds >= seconds || started.elapsed().as_secs_f64() >= seconds {
                    // Time is up: this job is not enqueued, so it doesn't count.
                    next_number.set(next_number.get() - 1);
                    return Ok(());
                }

                let send_at = started + Duration::from_secs_f64(offset_seconds);
                tokio::time::sleep_until(send_at.into()).await;
                store.enqueue(&[self.new_job(number, DueTime::NOW)]).await?;
            }
        };
        try_join_all((0..CALLERS).map(|_| caller())).await?;

        let elapsed_seconds = started.elapsed().as_secs_f64().max(seconds);
        Ok(EnqueueThroughput {
            jobs: next_number.get(),
            per_second: next_number.get() as f64 / elapsed_seconds,
        })
    }

    /// Enqueues in the largest batches that a call allows.
    pub(super) async fn enqueue_in_bulk(
        &self,
        store: &dyn EnqueueJobs,
        jobs: usize,
        due: impl Fn(usize) -> DueTime,
    ) -> Result<EnqueueThroughput, StoreError> {
        let payloads_per_call = BATCH_PAYLOAD_BYTES_MAX / self.plan.payload_bytes().max(1);
        let batch_size = payloads_per_call.clamp(1, BATCH_MAX);
        let started = monotonic();
        let next_number = Cell::new(0);

        let caller = || async {
            while next_number.get() < jobs {
                let start = next_number.get();
                let end = (start + batch_size).min(jobs);
                next_number.set(end);

                let batch: Vec<NewJob> = (start..end)
                    .map(|number| self.new_job(number, due(number)))
                    .collect();
                store.enqueue(&batch).await?;
            }
            Ok(())
        };
        try_join_all((0..BULK_CALLERS).map(|_| caller())).await?;

        Ok(EnqueueThroughput {
            jobs,
            per_second: jobs as f64 / started.elapsed().as_secs_f64(),
        })
    }
}
