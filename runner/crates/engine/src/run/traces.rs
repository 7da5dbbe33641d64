//! Gives each attempt a span, if the runner exports traces.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use hourhand_store::Settlement;
use hourhand_telemetry::traces::AttemptTracer;

use super::attempt_listener::AttemptListener;
use crate::shared::active_job::ActiveJob;

impl AttemptListener for AttemptTracer {
    fn on_start(&self, job: &ActiveJob) {
        if let Some(trace) = self.begin(job, job.store_now_ms()) {
            job.trace.get_or_init(|| trace);
        }
    }

    fn on_end<'a>(
        &'a self,
        job: &'a Arc<ActiveJob>,
        settlement: &Settlement,
    ) -> Option<BoxFuture<'a, ()>> {
        let trace = job.trace.get()?;
        self.end(trace, job, &job.log, settlement);
        None
    }
}
