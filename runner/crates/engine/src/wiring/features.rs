//! The parts around a job's path, and the three lists through which the core calls them.
//!
//! The core calls each list from top to bottom. A comment marks each place where the order matters.

use std::sync::Arc;

use anyhow::Context;
use hourhand_config::RunnerSettings;
use hourhand_core::steps::stored;
use hourhand_fleet::reporter::RunnerRoleElection;
use hourhand_sandbox::Sandbox;
use hourhand_telemetry::status::RunnerStatus;
use hourhand_telemetry::traces::AttemptTracer;

use crate::canaries::hooks::CanaryHooks;
use crate::claim::obstacles::ClaimObstacleTracker;
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::heartbeat_listener::HeartbeatListener;
use crate::liveness::store_handle::StoreHandle;
use crate::outbox::OutboxLagGate;
use crate::run::attempt_listener::AttemptListener;
use crate::run::journal_keeper::JournalKeeper;
use crate::run::observer::AttemptObserver;
use crate::run::start_check::StartCheck;
use crate::schedules::heartbeat_data::ScheduleHeartbeatData;
use crate::schedules::last_runs::ScheduleLastRunRecorder;
use crate::schedules::start_gate::CronJobStartGate;
use crate::settle::conflicts::StateConflictLogger;
use crate::settle::dead_letters::ThrottledDeadLetterLogger;
use crate::shared::fleet_share::FleetShareLimiter;
use crate::shared::served::ServedHandlers;
use crate::stand_ins::StandInCheck;
use crate::steps::hooks::WorkflowHooks;
use crate::stopped_jobs::StoppedJobCheck;
use crate::upkeep::aliases::AliasRecorder;
use crate::webhooks::origins::WebhookServerStatesByOrigin;

/// The features' state, and the parts of the core that are listeners too.
pub(crate) struct RunnerFeatures {
    pub(crate) election: Arc<RunnerRoleElection>,
    pub(crate) share: Arc<FleetShareLimiter>,
    pub(crate) obstacles: Arc<ClaimObstacleTracker>,
    pub(crate) dead_letters: Arc<ThrottledDeadLetterLogger>,
    pub(crate) schedule_data: Arc<ScheduleHeartbeatData>,
    pub(crate) schedule_runs: Arc<ScheduleLastRunRecorder>,
    pub(crate) outbox_gate: Arc<OutboxLagGate>,
    pub(crate) canaries: Arc<CanaryHooks>,
    pub(crate) workflows: Arc<WorkflowHooks>,
    webhooks: Arc<WebhookServerStatesByOrigin>,
}

/// The listeners of attempts that only some runners have.
#[derive(Default)]
pub(crate) struct OptionalListeners {
    pub(crate) observer: Option<Arc<dyn AttemptObserver>>,
    pub(crate) tracer: Option<AttemptTracer>,
}

impl RunnerFeatures {
    pub(super) fn start_checks(
        &self,
        schedule_gate: Arc<CronJobStartGate>,
    ) -> Vec<Arc<dyn StartCheck>> {
        vec![
            // First, so that an expired or cancelled job doesn't acquire its schedule.
            Arc::new(StoppedJobCheck),
            Arc::new(StandInCheck),
            schedule_gate,
            self.outbox_gate.clone(),
            self.canaries.clone(),
            // Before webhooks: a kind that has become a webhook may still have open runs and events.
            self.workflows.clone(),
            self.webhooks.clone(),
        ]
    }

    pub(super) fn attempt_listeners(
        &self,
        schedule_gate: Arc<CronJobStartGate>,
        optional: OptionalListeners,
    ) -> Vec<Arc<dyn AttemptListener>> {
        // An observer shows dead letters itself.
        let observer_or_log: Arc<dyn AttemptListener> = match optional.observer {
            Some(observer) => Arc::new(observer),
            None => self.dead_letters.clone(),
        };
        // Conflicts on a run's steps are expected: an event may arrive while the run parks.
        let conflicts = StateConflictLogger::ignoring_bucket(stored::BUCKET);

        let mut listeners = vec![
            observer_or_log,
            Arc::new(conflicts),
            self.workflows.clone(),
            // Before canaries, which take the journal for a shadow run.
            Arc::new(JournalKeeper),
            self.canaries.clone(),
            self.schedule_runs.clone(),
            schedule_gate,
        ];
        if let Some(tracer) = optional.tracer {
            // First, because it adds a line to the log that an observer shows.
            listeners.insert(0, Arc::new(tracer));
        }
        listeners
    }

    pub(super) fn heartbeat_listeners(
        &self,
        served: &Arc<ServedHandlers>,
    ) -> Vec<Arc<dyn HeartbeatListener>> {
        vec![
            // First, because the loops that later listeners wake read the election.
            self.election.clone(),
            self.share.clone(),
            self.obstacles.clone(),
            served.retention.peers.clone(),
            Arc::new(AliasRecorder::new(served.clone())),
            self.workflows.clone(),
            self.webhooks.clone(),
            self.schedule_data.clone(),
            self.canaries.clone(),
            self.outbox_gate.clone(),
        ]
    }

    pub(super) fn new(
        settings: &RunnerSettings,
        store_handle: &Arc<StoreHandle>,
        sandbox: &Arc<Sandbox>,
        status: &RunnerStatus,
    ) -> anyhow::Result<Self> {
        let canaries = CanaryHooks::start(store_handle.clone(), sandbox.clone())
            .context("cannot start the thread for shadows")?;

        Ok(Self {
            election: status.reporter.clone(),
            share: Arc::new(FleetShareLimiter::new(settings.share)),
            obstacles: Arc::default(),
            dead_letters: Arc::default(),
            schedule_data: Arc::default(),
            schedule_runs: Arc::default(),
            outbox_gate: Arc::default(),
            canaries: Arc::new(canaries),
            workflows: Arc::default(),
            webhooks: Arc::default(),
        })
    }

    /// This part sends heartbeats, so it is created after their listeners.
    pub(super) fn schedule_gate(
        &self,
        store_handle: &StoreHandle,
        heartbeat: Arc<HeartbeatSender>,
    ) -> CronJobStartGate {
        CronJobStartGate {
            store: store_handle.store.clone(),
            io: store_handle.io.clone(),
            heartbeat,
            heartbeat_data: self.schedule_data.clone(),
        }
    }
}
