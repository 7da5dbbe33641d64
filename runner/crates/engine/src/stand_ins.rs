//! Ends the stand-in for a follow-up job whose id was taken. No handler runs it: it becomes a dead letter, and its retry enqueues
//! the follow-up job again, as the retry of a refused outbox row does.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use hourhand_core::job::NewJob;
use hourhand_core::job::facts::{self, META_REQUEST};
use hourhand_core::outcome::{FailureReason, Outcome};
use hourhand_store::work::stand_ins::wanted_job;
use hourhand_store::{EnqueueDisposition, Settlement};

use crate::run::executor::JobExecutor;
use crate::run::start_check::{StartCheck, StartVerdict};
use crate::shared::active_job::ActiveJob;

pub(crate) struct StandInCheck;

impl StartCheck for StandInCheck {
    fn check_job<'a>(
        &'a self,
        executor: &'a Arc<JobExecutor>,
        job: &'a Arc<ActiveJob>,
    ) -> Option<BoxFuture<'a, StartVerdict>> {
        let wanted = wanted_job(&job.job)?;
        Some(Box::pin(async move {
            StartVerdict::Settle(end_stand_in(executor, job, wanted).await)
        }))
    }
}

async fn end_stand_in(executor: &JobExecutor, job: &ActiveJob, mut wanted: NewJob) -> Settlement {
    let id = wanted
        .id
        .as_ref()
        .map(ToString::to_string)
        .unwrap_or_default();
    let remedy = if wanted.facts().event_name().is_some() {
        "Retry this one once that job has ended. If many events of one name wait, give each an id"
    } else {
        "To run it, free the id with `hourhand job delete` (twice for a finished job), and retry this one. To avoid this, give \
         such jobs another id or on_conflict"
    };
    let dead = Outcome::Dead {
        reason: FailureReason::Permanent,
        message: format!(
            "a handler enqueued this job as {id:?}, but another job has that id. {remedy}"
        ),
    };
    if job.marks.is_untouched() {
        return executor.settlement_without_run(job, dead);
    }

    // If this runner goes away after the enqueue, the store recognizes the next runner's as a repeat.
    let request = format!("{}.{}", job.job.id, job.job.enqueued_ms);
    facts::set(&mut wanted.meta, META_REQUEST, request);

    let store = Arc::clone(&executor.store_handle.store);
    let enqueue = async move { store.enqueue(&[wanted]).await };
    let result = match executor.store_handle.io.spawn(enqueue).await {
        Ok(Ok(replies)) => replies[0].disposition,
        Ok(Err(error)) if !error.is_passing() => {
            let refused = Outcome::Dead {
                reason: FailureReason::Permanent,
                message: format!("cannot enqueue it as {id:?}: {error}"),
            };
            return executor.settlement_without_run(job, refused);
        }
        _ => return executor.retention.release(job),
    };

    let outcome = match result {
        EnqueueDisposition::Conflict => dead,
        _ => Outcome::NotStarted {
            reason: FailureReason::Cancelled,
            message: format!("its retry has enqueued it as {id:?}"),
        },
    };
    executor.settlement_without_run(job, outcome)
}
