//! Reports the runs that have no version with steps.

use hourhand_core::names::Name;
use hourhand_core::outcome::Outcome;
use hourhand_core::troubles::RunnerProblemKind;
use parking_lot::Mutex;

use crate::liveness::heartbeat_listener::AnsweredHeartbeat;
use crate::shared::active_job::ActiveJob;

// The bounds of the time until a job that must wait is checked again.
const WAIT_MS_MIN: u64 = 1_000;
const WAIT_MS_MAX: u64 = 30_000;

#[derive(Default)]
pub(crate) struct StrandedRuns {
    /// The kind of the last run that found no version with steps, and the store's time then.
    stranded: Mutex<Option<(Name, u64)>>,
}

impl StrandedRuns {
    /// Sets or clears the problem that runs have no version with steps.
    pub(crate) fn on_heartbeat_reply(&self, heartbeat: &AnsweredHeartbeat<'_>) {
        let now_ms = heartbeat.now_ms;
        let handlers = heartbeat.lane_watcher.served.handler_report();
        let mut stranded = self.stranded.lock();
        stranded.take_if(|(kind, at_ms)| {
            let is_outdated = now_ms.abs_diff(*at_ms) > 2 * WAIT_MS_MAX;
            handlers.report.steps.contains(kind) || is_outdated
        });
        RunnerProblemKind::NoSteps.set("kind", stranded.as_ref().map(|(kind, _)| kind));
    }

    /// Reports a run that has no version with steps. Returns its snooze, which uses no attempt.
    pub(crate) fn postpone(&self, job: &ActiveJob) -> Outcome {
        let kind = &job.job.kind;
        let before = self.stranded.lock().replace((kind.clone(), job.taken_ms));
        if before.is_none() {
            tracing::error!(%kind, "open workflows wait for a version with steps");
        }

        let age_ms = job.taken_ms.saturating_sub(job.job.enqueued_ms);
        Outcome::Snoozed {
            delay_ms: (age_ms / 4).clamp(WAIT_MS_MIN, WAIT_MS_MAX),
        }
    }
}
