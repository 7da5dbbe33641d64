//! Gathers the facts for [`route_by_steps`], which keeps a run on a version with steps.

use std::sync::Arc;

use hourhand_handlers::route::{
    HandlerVersionRoute, JobWorkflowRole, NoVersionWithSteps, route_by_steps,
};
use hourhand_store::ClaimedJob;

use crate::run::executor::JobExecutor;

/// The version that runs the job in place of `chosen`, or why the job must wait. `None` if its kind
/// no longer has a handler.
pub(crate) async fn route_workflow_job(
    executor: &JobExecutor,
    job: &ClaimedJob,
    chosen: &HandlerVersionRoute,
) -> Option<Result<HandlerVersionRoute, NoVersionWithSteps>> {
    let route_among_loaded = || {
        let snapshot = executor.served.registry.snapshot();
        let versions = snapshot.kinds.get(&job.job.kind)?;
        Some(route_by_steps(versions, chosen.clone(), workflow_role(job)))
    };

    let routed = route_among_loaded()?;
    if routed.is_ok() {
        return Some(routed);
    }

    // After a restart, the last version with steps is kept, but not loaded.
    let served = Arc::clone(&executor.served);
    let kind = job.job.kind.clone();
    let load = move || served.registry.load_last_with_steps(&kind);
    _ = executor.store_handle.io.spawn_blocking(load).await;

    route_among_loaded()
}

pub(super) fn workflow_role(job: &ClaimedJob) -> JobWorkflowRole {
    if job.job.event().is_some() {
        JobWorkflowRole::Event
    } else if job.job.has_stepped() {
        JobWorkflowRole::OpenRun
    } else {
        JobWorkflowRole::New
    }
}
