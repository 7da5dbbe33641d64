//! Gathers the facts for [`route`], which chooses the version of a job.

use std::sync::Arc;

use hourhand_handlers::route::{JobToRoute, Route, Stage, Wait, route};
use hourhand_store::ClaimedJob;

use super::executor::Executor;
use crate::shared::served::Served;

/// The version that runs this job if it starts now, or why the job must wait. `None` if its kind
/// has no handler.
pub(super) async fn route_of(executor: &Executor, job: &ClaimedJob) -> Option<Result<Route, Wait>> {
    let routed = among_loaded(&executor.served, job);
    if !matches!(routed, Some(Err(Wait::NoVersionWithSteps))) {
        return routed;
    }

    // After a restart, the last version with steps is kept, but not loaded.
    let served = Arc::clone(&executor.served);
    let kind = job.job.kind.clone();
    let load = move || served.registry.load_last_with_steps(&kind);
    _ = executor.state.io.spawn_blocking(load).await;

    among_loaded(&executor.served, job)
}

fn among_loaded(served: &Served, job: &ClaimedJob) -> Option<Result<Route, Wait>> {
    let snapshot = served.registry.snapshot();
    let versions = snapshot.kinds.get(&job.job.kind)?;

    let facts = JobToRoute {
        id: &job.job.id,
        attempt: job.attempt,
        stage: stage_of(job),
        // Other jobs don't take the guard's lock.
        meets_old_runner: versions.has_steps() && served.steps.has_old_runner_for(&job.job.queue),
    };
    Some(route(versions, &served.canaries.get().canaries, &facts))
}

fn stage_of(job: &ClaimedJob) -> Stage {
    if job.job.event().is_some() {
        Stage::Event
    } else if job.job.has_stepped() {
        Stage::OpenRun
    } else {
        Stage::New
    }
}
