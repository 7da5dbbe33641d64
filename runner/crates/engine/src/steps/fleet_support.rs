//! Watches for runners and handlers without steps, which would start a run again from its top.

use std::collections::BTreeSet;

use hourhand_core::names::Name;
use hourhand_core::outcome::Outcome;
use hourhand_core::troubles::{self, RunnerProblemKind};
use hourhand_fleet::liveness::is_live;
use hourhand_fleet::report::{LiveRunner, live_runners};
use hourhand_handlers::route::RoutingWaitReason;
use hourhand_store::SessionId;
use parking_lot::Mutex;

use crate::liveness::heartbeat_listener::AnsweredHeartbeat;
use crate::shared::active_job::ActiveJob;

// The bounds of the time until a job that must wait is checked again.
const WAIT_MS_MIN: u64 = 1_000;
const WAIT_MS_MAX: u64 = 30_000;

#[derive(Default)]
pub(crate) struct FleetWorkflowSupportMonitor {
    /// The live sessions that support steps. Their reports are parsed only once.
    sessions_with_steps: Mutex<BTreeSet<SessionId>>,
    /// The live runners that don't.
    runners_without_steps: Mutex<Vec<LiveRunner>>,
    /// The kind of the last run that found no version with steps, and the store's time then.
    stranded: Mutex<Option<(Name, u64)>>,
    /// Whether this runner deletes the steps of ended runs for the whole fleet.
    pub(super) is_sweeper: tokio::sync::watch::Sender<bool>,
}

impl FleetWorkflowSupportMonitor {
    /// Sorts the live runners by their support for steps, elects the sweeper, and reports the runs
    /// that are in danger or have no version with steps.
    pub(crate) fn on_heartbeat_reply(&self, heartbeat: &AnsweredHeartbeat<'_>) {
        let AnsweredHeartbeat {
            reply,
            now_ms,
            lane_watcher,
            ..
        } = *heartbeat;
        let handlers = lane_watcher.served.handler_report();
        let has_steps = |kind: &Name| {
            handlers
                .report
                .steps
                .iter()
                .flatten()
                .any(|other| other == kind)
        };

        let mut with_steps = self.sessions_with_steps.lock();
        let (unchanged, unchecked): (Vec<_>, Vec<_>) = reply
            .sessions
            .iter()
            .filter(|snapshot| is_live(snapshot, now_ms))
            .cloned()
            .partition(|snapshot| with_steps.contains(&snapshot.session));
        *with_steps = unchanged
            .into_iter()
            .map(|snapshot| snapshot.session)
            .collect();

        let mut without_steps = Vec::new();
        for runner in live_runners(&unchecked, &reply.reports, now_ms) {
            if runner.steps().is_some() {
                with_steps.insert(runner.session);
            } else {
                without_steps.push(runner);
            }
        }
        self.is_sweeper
            .send_replace(with_steps.first() == Some(heartbeat.session));

        let serves_runs = |runner: &&LiveRunner| {
            let lanes = lane_watcher.lanes();
            lanes
                .all_lanes
                .iter()
                .any(|lane| has_steps(&lane.kind) && runner.endangers_runs(&lane.queue))
        };
        report_old_runner(without_steps.iter().find(serves_runs));
        *self.runners_without_steps.lock() = without_steps;

        let mut stranded = self.stranded.lock();
        stranded.take_if(|(kind, at_ms)| {
            let is_outdated = now_ms.abs_diff(*at_ms) > 2 * WAIT_MS_MAX;
            has_steps(kind) || is_outdated
        });
        RunnerProblemKind::NoSteps.set("kind", stranded.as_ref().map(|(kind, _)| kind));
    }

    /// Whether a live runner without support for steps takes jobs of this queue.
    pub(crate) fn has_old_runner_for(&self, queue: &Name) -> bool {
        self.runners_without_steps
            .lock()
            .iter()
            .any(|runner| runner.endangers_runs(queue))
    }

    /// The snooze of a job that must wait, which uses no attempt. Reports a run that has no version
    /// with steps.
    pub(crate) fn postpone(&self, job: &ActiveJob, wait: RoutingWaitReason) -> Outcome {
        if wait == RoutingWaitReason::NoVersionWithSteps {
            let kind = &job.job.kind;
            let before = self.stranded.lock().replace((kind.clone(), job.taken_ms));
            if before.is_none() {
                tracing::error!(%kind, "open workflows wait for a version with steps");
            }
        }

        let age_ms = job.taken_ms.saturating_sub(job.job.enqueued_ms);
        Outcome::Snoozed {
            delay_ms: (age_ms / 4).clamp(WAIT_MS_MIN, WAIT_MS_MAX),
        }
    }
}

/// Sets or clears the problem that a runner without support for steps serves a queue of runs.
fn report_old_runner(runner: Option<&LiveRunner>) {
    let runner = runner.map(|runner| &runner.info.name);
    let is_new = runner.is_some()
        && !troubles::current().contains_key(RunnerProblemKind::OldRunner.as_str());
    if is_new {
        tracing::error!(
            runner,
            "a runner without support for steps serves a queue of workflows"
        );
    }

    RunnerProblemKind::OldRunner.set("no workflow starts alongside", runner);
}
