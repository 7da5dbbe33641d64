//! Reads facts about a running job that its claim doesn't bring.

use std::sync::Arc;

use hourhand_core::job::JobView;
use hourhand_store::checks::lasting_name;

use super::executor::JobExecutor;
use crate::shared::active_job::ActiveJob;

/// Reads a running job from the store, with its history.
pub(crate) async fn read_job_views(
    executor: &JobExecutor,
    job: &ActiveJob,
) -> Result<Vec<JobView>, String> {
    let store = Arc::clone(&executor.store_handle.store);
    let queue = job.job.queue.clone();
    // A newer job may have its id.
    let name = lasting_name(&job.job.id, job.current_lease().record);
    let find = async move { store.find(Some(&queue), &name).await };

    // Not on the guest threads: they may all be computing when the store replies.
    match executor.store_handle.io.spawn(find).await {
        Ok(views) => views.map_err(|error| error.to_string()),
        Err(join_error) => Err(join_error.to_string()),
    }
}
