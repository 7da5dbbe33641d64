//! Creates the parts of a runner. Only this module, `process` and the crate's root know both the core and all features.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use hourhand_config::RunnerSettings;
use hourhand_sandbox::Sandbox;
use hourhand_store::Store;
use hourhand_telemetry::metrics::RunnerMetrics;
use hourhand_telemetry::status::RunnerStatus;
use hourhand_util::loop_monitor::LoopMonitor;
use parking_lot::Mutex;
use tokio::runtime::Handle;

use self::features::{OptionalListeners, RunnerFeatures};
use crate::databases::retries::SqlRetryCounter;
use crate::liveness::contact::StoreContactTracker;
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::session::RunnerSession;
use crate::liveness::store_handle::StoreHandle;
use crate::process::starting::RunnerStartupResult;
use crate::process::stopping::GracefulShutdown;
use crate::run::executor::JobExecutor;
use crate::run::executor_pool::ExecutorPool;
use crate::settle::outcome_writer::{OutcomeReceiver, OutcomeSender};
use crate::shared::in_flight::InFlightJobs;
use crate::shared::lane_watcher::DueLaneWatcher;
use crate::shared::runner_state::SharedRunnerState;
use crate::shared::served::ServedHandlers;
use crate::shared::session_id::new_session_id;
use crate::shared::shutdown::ShutdownSignal;
use crate::upkeep::session_lock::SessionFileLock;

mod compile_order;
pub(crate) mod features;
pub(crate) mod loops;

/// The parts of a runner that have state.
pub(crate) struct RunnerComponents {
    pub(crate) shared: SharedRunnerState,
    pub(crate) features: RunnerFeatures,
    pub(crate) heartbeat: Arc<HeartbeatSender>,
    pub(crate) executor: Arc<JobExecutor>,
    session_lock: Arc<SessionFileLock>,
    status: RunnerStatus,
    loops: LoopMonitor,
}

impl RunnerComponents {
    /// Creates the parts, and the channel on which the outcome writer receives the executor's outcomes.
    pub(crate) fn new(
        settings: &RunnerSettings,
        started: RunnerStartupResult,
        store: Arc<dyn Store>,
        guest_runtime: Handle,
        listeners: OptionalListeners,
        status: &RunnerStatus,
        loops: &LoopMonitor,
    ) -> anyhow::Result<(Self, OutcomeReceiver)> {
        let RunnerStartupResult {
            sandbox,
            registry,
            identity,
        } = started;

        let session = RunnerSession::new(
            new_session_id()?,
            settings.name.clone(),
            StoreContactTracker::new(settings.lease),
        );
        let session_lock = Arc::new(SessionFileLock::new(&settings.state_dir, &session.id));
        session_lock.acquire(&identity);

        let served = Arc::new(ServedHandlers::new(registry, settings));
        let shared = SharedRunnerState {
            store_handle: Arc::new(StoreHandle::new(store, identity, status)),
            session: Arc::new(session),
            served: served.clone(),
            in_flight: Arc::new(InFlightJobs::new(settings.concurrency as usize)),
            lane_watcher: Arc::new(DueLaneWatcher::new(served)),
            shutdown: Arc::new(ShutdownSignal::new()),
        };
        connect_gauges(&status.metrics, &shared, &sandbox);

        let features = RunnerFeatures::new(settings, &shared.store_handle, &sandbox, status)?;
        let heartbeat = Arc::new(HeartbeatSender::new(
            settings,
            &shared,
            features.heartbeat_listeners(&shared.served),
        ));
        let schedule_gate =
            Arc::new(features.schedule_gate(&shared.store_handle, heartbeat.clone()));

        let (outcomes, outcome_receiver) = OutcomeSender::new();
        let pool = ExecutorPool::new(guest_runtime, settings.cores);

        let executor = JobExecutor {
            store_handle: shared.store_handle.clone(),
            session: shared.session.clone(),
            served: shared.served.clone(),
            sandbox,
            in_flight: shared.in_flight.clone(),
            start_checks: features.start_checks(schedule_gate.clone()),
            listeners: features.attempt_listeners(schedule_gate, listeners),
            outcomes,
            retention: shared.served.retention.clone(),
            shortage_log: Default::default(),
            sql_retries: SqlRetryCounter::default(),
            repeat_turns: Default::default(),
            pool: Arc::new(pool),
            timer: Mutex::new(None),
            last_recall_at: Mutex::new(None),
        };
        let executor = executor
            .start_timer(loops.register("timer"))
            .context("cannot start the timer")?;

        let components = Self {
            shared,
            features,
            heartbeat,
            executor,
            session_lock,
            status: status.clone(),
            loops: loops.clone(),
        };
        Ok((components, outcome_receiver))
    }

    pub(crate) fn shutdown_sequence(&self, grace: Duration) -> GracefulShutdown {
        GracefulShutdown {
            heartbeat: self.heartbeat.clone(),
            store_handle: self.shared.store_handle.clone(),
            session_lock: self.session_lock.clone(),
            executor: self.executor.clone(),
            dead_letters: self.features.dead_letters.clone(),
            shutdown: self.shared.shutdown.clone(),
            grace,
        }
    }
}

/// Lets the metrics sample the slots, the databases and the sandbox.
fn connect_gauges(metrics: &RunnerMetrics, shared: &SharedRunnerState, sandbox: &Arc<Sandbox>) {
    let in_flight = shared.in_flight.clone();
    metrics.watch_slots(move || in_flight.slot_usage());

    let weak_served = Arc::downgrade(&shared.served);
    metrics.watch_databases(move || match weak_served.upgrade() {
        Some(served) => served.database_samples(),
        None => Vec::new(),
    });
    metrics.watch_sandbox(Arc::downgrade(sandbox));
}
