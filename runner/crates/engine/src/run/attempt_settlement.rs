//! Builds the parts of an attempt's settlement, for jobs that run, expire or take a step.

use hourhand_core::clock::{BootTime, Monotonic, boot_time};
use hourhand_handlers::Handler;
use hourhand_sandbox::AttemptedWorkflowStep;
use hourhand_store::{AttemptDetails, Settlement};

use super::executor::JobExecutor;
use crate::shared::active_job::ActiveJob;

/// The settlement of an attempt as if it were a whole job, and its step.
pub(crate) struct AttemptSettlement {
    pub(crate) settlement: Settlement,
    pub(crate) step: Option<Box<AttemptedWorkflowStep>>,
}

/// The result of an attempt that releases its job without a run in the history.
pub(crate) fn released(executor: &JobExecutor, job: &ActiveJob) -> AttemptSettlement {
    AttemptSettlement {
        settlement: executor.retention.release(job),
        step: None,
    }
}

/// The attempt's details, with times on the store's clock. The start is also given on the boot
/// clock, because an attempt's duration includes time in which the machine slept.
pub(crate) fn build_attempt_details(
    executor: &JobExecutor,
    job: &ActiveJob,
    handler: &Handler,
    started_at: Monotonic,
    started_boot_time: BootTime,
) -> AttemptDetails {
    let started_us = job.clock.us_at(started_at);
    AttemptDetails {
        started_us,
        duration_us: boot_time().since(started_boot_time).as_micros() as u64,
        lateness_us: started_us.saturating_sub(job.ready_ms().saturating_mul(1_000)),
        runner: executor.runner_name.clone(),
        handler: handler.hash.clone(),
        note: None,
    }
}
