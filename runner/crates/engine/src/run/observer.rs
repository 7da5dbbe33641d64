//! Callbacks for observers of a runner: `hourhand dev` shows jobs as they run, and `bench` counts them.

use std::fmt::Debug;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use hourhand_sandbox::JobLog;
use hourhand_store::{ClaimedJob, Settlement};

use super::attempt_listener::AttemptListener;
use crate::shared::active_job::ActiveJob;

/// Called for each run, on the guests' threads: must not block.
pub trait AttemptObserver: Debug + Send + Sync {
    /// A job has a slot, and its run begins. Its log grows meanwhile.
    fn on_run_start(&self, job: &ClaimedJob, log: &Arc<JobLog>);

    /// The run has ended, and `settlement` will be written. Its lease matches that of the job
    /// passed to [`Self::on_run_start`].
    fn on_run_end(&self, settlement: &Settlement);
}

impl AttemptListener for Arc<dyn AttemptObserver> {
    fn on_start(&self, job: &ActiveJob) {
        self.on_run_start(job, &job.log);
    }

    fn on_end<'a>(
        &'a self,
        _job: &'a Arc<ActiveJob>,
        settlement: &Settlement,
    ) -> Option<BoxFuture<'a, ()>> {
        self.on_run_end(settlement);
        None
    }
}
