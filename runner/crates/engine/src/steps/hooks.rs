//! Connects workflows to the start of a job, to its attempt, and to heartbeats.

use std::sync::Arc;

use futures_util::future::BoxFuture;
use hourhand_core::job::Mark;
use hourhand_core::outcome::{MESSAGE_BYTES_MAX, SandboxOutcome, capped};
use hourhand_handlers::route::{HandlerVersionRoute, JobWorkflowRole, NoVersionWithSteps};
use hourhand_store::{ClaimedJob, Settlement};

use super::call::send_result;
use super::driver::{AttemptSettlement, WorkflowStepDriver, released};
use super::routing::{route_workflow_job, workflow_role};
use super::stranded_runs::StrandedRuns;
use super::sweep::is_elected_sweeper;
use crate::liveness::heartbeat_listener::{AnsweredHeartbeat, HeartbeatListener};
use crate::liveness::loss_recovery::JobRestoreMode;
use crate::run::attempt::JobAttempt;
use crate::run::attempt_listener::AttemptListener;
use crate::run::ended_attempt::EndedAttempt;
use crate::run::executor::JobExecutor;
use crate::run::run_job::may_still_start;
use crate::run::start_check::StartCheck;
use crate::shared::active_job::ActiveJob;
use crate::shared::guest_job::build_guest_job;

#[derive(Default)]
pub(crate) struct WorkflowHooks {
    stranded_runs: StrandedRuns,
    /// Whether this runner deletes the steps of ended runs for the whole fleet.
    pub(super) is_sweeper: tokio::sync::watch::Sender<bool>,
}

impl StartCheck for WorkflowHooks {
    fn run_instead<'a>(
        &'a self,
        executor: &'a Arc<JobExecutor>,
        job: &'a Arc<ActiveJob>,
        route: &'a HandlerVersionRoute,
    ) -> Option<BoxFuture<'a, Settlement>> {
        if !route.handler.has_steps && workflow_role(job) == JobWorkflowRole::New {
            return None;
        }
        Some(Box::pin(self.run_with_steps(executor, job, route)))
    }
}

impl AttemptListener for WorkflowHooks {
    fn on_handler_end(&self, attempt: &mut EndedAttempt<'_>) {
        send_result(attempt.job, &mut attempt.report);
    }

    /// Lets the jobs of events run again instead of completing. A store that has failed may return
    /// with an event, but without the call that woke its workflow.
    fn on_settle_failed(&self, executor: &JobExecutor, settlements: &mut [Settlement]) {
        for settlement in settlements {
            if settlement.completes_event() {
                let lease = settlement.lease.clone();
                let lane = settlement.lane.clone();
                *settlement = executor.retention.release_lease(lease, lane);
            }
        }
    }
}

impl HeartbeatListener for WorkflowHooks {
    fn on_reply(&self, heartbeat: &AnsweredHeartbeat<'_>) {
        self.is_sweeper.send_replace(is_elected_sweeper(heartbeat));
        self.stranded_runs.on_heartbeat_reply(heartbeat);
    }

    /// The job of an event doesn't continue. The store may have lost the earlier events of its
    /// workflow, and it would overtake them.
    fn restore_mode(&self, claimed: &ClaimedJob) -> Option<JobRestoreMode> {
        if workflow_role(claimed) != JobWorkflowRole::Event {
            return None;
        }

        // An outbox table resends its lost events itself, in their order.
        match claimed.job.facts().outbox_row() {
            Some(_) => Some(JobRestoreMode::Abandon),
            None => Some(JobRestoreMode::Release),
        }
    }
}

impl WorkflowHooks {
    /// Delivers an event to its run, or executes the next step of a run.
    async fn run_with_steps(
        &self,
        executor: &Arc<JobExecutor>,
        job: &Arc<ActiveJob>,
        chosen: &HandlerVersionRoute,
    ) -> Settlement {
        let routed = route_workflow_job(executor, job, chosen).await;

        // Loading an earlier version may have taken long.
        if !may_still_start(executor, job) {
            return executor.retention.release(job);
        }
        let route = match routed {
            Some(Ok(route)) => route,
            Some(Err(NoVersionWithSteps)) => {
                let outcome = self.stranded_runs.postpone(job);
                return executor.settlement_without_run(job, outcome);
            }
            None => return executor.retention.release(job),
        };

        let driver = WorkflowStepDriver::new(executor, job, &route.handler);
        if job.job.event().is_some() {
            return driver.deliver_event().await;
        }

        let attempt = Box::pin(attempt_step(executor, job, &route));
        driver.advance_run(attempt).await
    }
}

/// Runs the handler up to the end of its next step.
async fn attempt_step(
    executor: &Arc<JobExecutor>,
    job: &Arc<ActiveJob>,
    route: &HandlerVersionRoute,
) -> AttemptSettlement {
    let guest_job = build_guest_job(&executor.served, job, &route.handler);
    let Some(mut attempt) = JobAttempt::begin(executor, job, route, &guest_job).await else {
        return released(executor, job);
    };
    let mut report = attempt.run_handler(guest_job).await;

    // Not in the sandbox: trials, replays and shadows have only one version, so a mismatch is permanent there.
    if report.is_step_mismatch {
        job.set_mark(Mark::Mismatches, job.marks.get(Mark::Mismatches) + 1);
        report.outcome = make_mismatch_retryable(report.outcome);
    }

    let final_report = attempt.end_transaction(report).await;
    let mut ended = attempt.end(final_report).await;
    let step = ended.report.step.take();
    let settlement = ended.into_settlement(executor);
    AttemptSettlement { settlement, step }
}

/// Makes a mismatch of steps retryable: during a rolling deploy, the next attempt may get the version
/// that has stored the steps. The reason stays, so the last attempt ends as a permanent failure does.
fn make_mismatch_retryable(end: SandboxOutcome) -> SandboxOutcome {
    let SandboxOutcome::Permanent { reason, message } = end else {
        return end;
    };

    SandboxOutcome::Failed {
        reason,
        // With room for the step's title.
        message: capped(message, MESSAGE_BYTES_MAX / 2)
            + " (the code doesn't match the stored steps)",
        after_ms: None,
    }
}
