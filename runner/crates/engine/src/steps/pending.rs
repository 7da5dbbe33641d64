//! Finds the undelivered events of a waiting run. Each is still a job.

use hourhand_core::job::{DueTime, Job, JobView};
use hourhand_core::steps::Step;
use hourhand_core::steps::event::{WorkflowEventRef, ordering_key};
use hourhand_store::checks::lasting_name;
use hourhand_store::{ConcurrencyKeyRef, JobRef, Store, StoreError};

/// Makes the jobs of undelivered events due, because they may have failed before their run existed.
/// Returns whether the wait's timeout must be postponed: after an outage, an event's job starts
/// together with the timeout, and must win.
pub(super) async fn make_event_jobs_due(
    store: &dyn Store,
    run: &Job,
    wait: &Step,
    now_ms: u64,
) -> Result<bool, StoreError> {
    let (mut jobs, first_with_id) = tokio::try_join!(
        event_jobs_without_id(store, run, wait),
        first_event_job_with_id(store, run)
    )?;
    jobs.extend(first_with_id);

    let mut is_pending = false;
    for view in jobs {
        let Some((_, name)) = view.job.event() else {
            continue;
        };
        if view.state.is_finished() || view.job.kind != run.kind {
            continue;
        }

        // An event of another name may have the awaited one behind it.
        is_pending |= wait.is_wait_for(name) || view.job.enqueued_ms <= wait.until_ms();
        if view.due_ms > now_ms {
            let job = JobRef {
                queue: view.job.queue,
                id: view.job.id,
            };
            store.reschedule(&job, DueTime::NOW).await?;
        }
    }
    Ok(is_pending)
}

async fn event_jobs_without_id(
    store: &dyn Store,
    run: &Job,
    wait: &Step,
) -> Result<Vec<JobView>, StoreError> {
    let queue = Some(&run.queue);
    let mut jobs = Vec::new();

    for name in wait.event_names() {
        let id = WorkflowEventRef::without_id(name).job_id(&run.id);
        let Some(newest) = store.find(queue, &id).await?.pop() else {
            continue;
        };
        for record in Vec::from_iter(newest.job.follows()) {
            jobs.extend(store.find(queue, &lasting_name(&id, record)).await?);
        }
        jobs.push(newest);
    }

    // An event that waits for the run's own key would never arrive.
    jobs.retain(|view| view.job.key().is_none());
    Ok(jobs)
}

async fn first_event_job_with_id(
    store: &dyn Store,
    run: &Job,
) -> Result<Option<JobView>, StoreError> {
    let key = ConcurrencyKeyRef {
        queue: run.queue.clone(),
        kind: None,
        key: ordering_key(&run.id),
    };
    Ok(store.key_jobs(&key, 1).await?.into_iter().next())
}
