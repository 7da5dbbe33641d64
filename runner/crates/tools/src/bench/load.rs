//! The load generator: enqueues jobs one at a time, from concurrent callers, at a constant rate, or in bulk.

use std::cell::Cell;
use std::time::Duration;

use futures_util::future::try_join_all;
use hourhand_core::clock::monotonic;
use hourhand_core::job::{Due, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, EnqueueJobs, StoreError};

use super::plan::Plan;

/// Callers that enqueue jobs one by one at the same time.
const CALLERS: usize = 16;
/// Concurrent callers in a bulk enqueue: one builds its batch while the store writes the other's.
const BULK_CALLERS: usize = 2;
/// Far ahead: 10 days, in milliseconds.
pub(super) const FAR: Due = Due::In(864_000_000);

/// The jobs to enqueue.
pub(super) struct Load<'a> {
    pub(super) plan: &'a Plan,
    pub(super) kind: &'a Name,
    /// Whether the caller chooses the job ids, as most programs do.
    pub(super) named: bool,
}

/// How many jobs were enqueued, and at what rate.
#[derive(Debug, Clone, Copy)]
pub(super) struct Taken {
    pub(super) jobs: usize,
    pub(super) per_second: f64,
}

impl Load<'_> {
    fn job(&self, number: usize, due: Due) -> NewJob {
        let payload = self.plan.payloads[number % self.plan.payloads.len()].clone();
        // As long as a typical order id.
        let id = self
            .named
            .then(|| JobId::new(&format!("order-{number:014}")).ok())
            .flatten();
        NewJob {
            id,
            payload,
            due,
            ..NewJob::new(self.kind.clone())
        }
    }

    /// Enqueues from one caller, one job per call. Stops after `jobs` jobs, or after `within`.
    pub(super) async fn single(
        &self,
        store: &dyn EnqueueJobs,
        jobs: usize,
        within: Duration,
    ) -> Result<Taken, StoreError> {
        self.one_by_one(store, 1, jobs, within).await
    }

    /// Enqueues from 16 concurrent callers, one job per call.
    pub(super) async fn pipelined(
        &self,
        store: &dyn EnqueueJobs,
        jobs: usize,
        within: Duration,
    ) -> Result<Taken, StoreError> {
        self.one_by_one(store, CALLERS, jobs, within).await
    }

    async fn one_by_one(
        &self,
        store: &dyn EnqueueJobs,
        callers: usize,
        jobs: usize,
        within: Duration,
    ) -> Result<Taken, StoreError> {
        let (began, next) = (monotonic(), Cell::new(0));
        let caller = || async {
            while next.get() < jobs && began.elapsed() < within {
                let number = next.replace(next.get() + 1);
                store.enqueue(&[self.job(number, Due::NOW)]).await?;
            }
            Ok(())
        };
        try_join_all((0..callers).map(|_| caller())).await?;
        Ok(Taken {
            jobs: next.get(),
            per_second: next.get() as f64 / began.elapsed().as_secs_f64(),
        })
    }

    /// Enqueues one job per call at a constant rate, for `seconds`.
    pub(super) async fn paced(
        &self,
        store: &dyn EnqueueJobs,
        per_second: f64,
        seconds: f64,
    ) -> Result<Taken, StoreError> {
        let (began, next) = (monotonic(), Cell::new(0));
        let caller = || async {
            loop {
                let number = next.replace(next.get() + 1);
                let at = number as f64 / per_second;
                if at >= seconds || began.elapsed().as_secs_f64() >= seconds {
                    // Time is up: this job is not enqueued, so it doesn't count.
                    next.set(next.get() - 1);
                    return Ok(());
                }
                tokio::time::sleep_until((began + Duration::from_secs_f64(at)).into()).await;
                store.enqueue(&[self.job(number, Due::NOW)]).await?;
            }
        };
        try_join_all((0..CALLERS).map(|_| caller())).await?;
        let took = began.elapsed().as_secs_f64().max(seconds);
        Ok(Taken {
            jobs: next.get(),
            per_second: next.get() as f64 / took,
        })
    }

    /// Enqueues in the largest batches that a call allows.
    pub(super) async fn bulk(
        &self,
        store: &dyn EnqueueJobs,
        jobs: usize,
        due: impl Fn(usize) -> Due,
    ) -> Result<Taken, StoreError> {
        let batch =
            (BATCH_PAYLOAD_BYTES_MAX / self.plan.payload_bytes().max(1)).clamp(1, BATCH_MAX);
        let (began, next) = (monotonic(), Cell::new(0));
        let caller = || async {
            while next.get() < jobs {
                let from = next.get();
                let to = (from + batch).min(jobs);
                next.set(to);
                let some: Vec<NewJob> = (from..to)
                    .map(|number| self.job(number, due(number)))
                    .collect();
                store.enqueue(&some).await?;
            }
            Ok(())
        };
        try_join_all((0..BULK_CALLERS).map(|_| caller())).await?;
        Ok(Taken {
            jobs,
            per_second: jobs as f64 / began.elapsed().as_secs_f64(),
        })
    }
}
