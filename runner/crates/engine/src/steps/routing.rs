//! Gathers the facts for [`route`], which chooses the version of a job.

use std::sync::Arc;

use hourhand_handlers::route::{
    HandlerVersionRoute, JobToRoute, JobWorkflowRole, RoutingWaitReason, route,
};
use hourhand_store::ClaimedJob;

use crate::run::executor::JobExecutor;
use crate::shared::served::ServedHandlers;

/// The version that runs this job if it starts now, or why the job must wait. `None` if its kind
/// has no handler.
pub(crate) async fn route_job(
    executor: &JobExecutor,
    job: &ClaimedJob,
) -> Option<Result<HandlerVersionRoute, RoutingWaitReason>> {
    let routed = route_among_loaded(&executor.served, job);
    if !matches!(routed, Some(Err(RoutingWaitReason::NoVersionWithSteps))) {
        return routed;
    }

    // After a restart, the last version with steps is kept, but not loaded.
    let served = Arc::clone(&executor.served);
    let kind = job.job.kind.clone();
    let load = move || served.registry.load_last_with_steps(&kind);
    _ = executor.state_reader.io.spawn_blocking(load).await;

    route_among_loaded(&executor.served, job)
}

fn route_among_loaded(
    served: &ServedHandlers,
    job: &ClaimedJob,
) -> Option<Result<HandlerVersionRoute, RoutingWaitReason>> {
    let snapshot = served.registry.snapshot();
    let versions = snapshot.kinds.get(&job.job.kind)?;

    let facts = JobToRoute {
        id: &job.job.id,
        attempt: job.attempt,
        workflow_role: routing_stage(job),
        // Other jobs don't take the guard's lock.
        queue_has_old_runner: versions.has_steps()
            && served.step_support.has_old_runner_for(&job.job.queue),
    };
    Some(route(versions, &served.canaries.get().canaries, &facts))
}

fn routing_stage(job: &ClaimedJob) -> JobWorkflowRole {
    if job.job.event().is_some() {
        JobWorkflowRole::Event
    } else if job.job.has_stepped() {
        JobWorkflowRole::OpenRun
    } else {
        JobWorkflowRole::New
    }
}
