//! Creates the parts of a runner, and starts each loop with the parts that it needs.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Context;
use hourhand_client::Spool;
use hourhand_config::RunnerSettings;
use hourhand_store::Store;
use hourhand_telemetry::status::RunnerStatus;
use hourhand_telemetry::traces::AttemptTracer;
use hourhand_util::loop_monitor::LoopMonitor;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use super::canaries::controller::CanaryController;
use super::canaries::shadows::ShadowRunQueue;
use super::claim::claimer::JobClaimer;
use super::claim::fleet_share::poll_fleet_runs;
use super::claim::wake_ups::{listen_to_handler_changes, listen_to_store};
use super::databases::retries::SqlRetryCounter;
use super::liveness::contact::StoreContactTracker;
use super::liveness::heartbeat::{HeartbeatDependencies, HeartbeatSender};
use super::liveness::session::RunnerSession;
use super::liveness::store_handle::StoreHandle;
use super::process::idle_detector::IdleDetector;
use super::process::starting::{self, RunnerStartupResult};
use super::process::stopping::GracefulShutdown;
use super::process::systemd::SystemdStatusSources;
use super::run::executor::JobExecutor;
use super::run::executor_pool::ExecutorPool;
use super::run::observer::AttemptObserver;
use super::schedules::declared_schedules::{DeclaredScheduleSyncer, RELEASES_HOME};
use super::schedules::maintenance::ScheduleMaintenanceLoop;
use super::schedules::start_gate::CronJobStartGate;
use super::settle::dead_letters::ThrottledDeadLetterLogger;
use super::settle::log_flusher::flush_logs;
use super::settle::outcome_writer::{OutcomeReceiver, OutcomeSender, OutcomeWriter};
use super::shared::active_job::KeyValueStateReader;
use super::shared::attempt_counts::report_attempt_counts;
use super::shared::in_flight::InFlightJobs;
use super::shared::lane_watcher::DueLaneWatcher;
use super::shared::memory_pressure::MemoryPressure;
use super::shared::retention_policy::RetentionPolicy;
use super::shared::served::ServedHandlers;
use super::shared::shutdown::ShutdownSignal;
use super::upkeep::databases::maintain_databases;
use super::upkeep::lease_recovery::LeaseRecoveryLoop;
use super::upkeep::pruner::run_pruner;
use super::upkeep::reloads::record_reloads;
use super::upkeep::session_lock::SessionFileLock;
use super::upkeep::spool_drainer::SpoolDrainer;

/// The parts of a runner that have state. Each loop gets only those that it needs.
pub(super) struct RunnerComponents {
    pub(super) store_handle: Arc<StoreHandle>,
    session: Arc<RunnerSession>,
    session_lock: Arc<SessionFileLock>,
    pub(super) in_flight: Arc<InFlightJobs>,
    lane_watcher: Arc<DueLaneWatcher>,
    pub(super) heartbeat: Arc<HeartbeatSender>,
    pub(super) executor: Arc<JobExecutor>,
    pub(super) shutdown: Arc<ShutdownSignal>,
    /// The directory of handlers, if they come from one.
    handlers_dir: Option<PathBuf>,
}

pub(super) struct SpawnedLoops {
    /// The loops that run until the runner stops.
    pub(super) serving: JoinSet<()>,
    /// Ends when every outcome is written after the executor is closed.
    pub(super) outcome_writer: JoinHandle<()>,
    pub(super) idle_detector: IdleDetector,
}

/// The optional listeners to the start and the end of each attempt.
pub(super) struct AttemptListeners {
    pub(super) observer: Option<Arc<dyn AttemptObserver>>,
    pub(super) tracer: Option<AttemptTracer>,
}

impl RunnerComponents {
    /// Creates the parts, and the channel on which the outcome writer receives the executor's outcomes.
    pub(super) fn new(
        settings: &RunnerSettings,
        started: RunnerStartupResult,
        store: Arc<dyn Store>,
        guest_runtime: Handle,
        observers: AttemptListeners,
        status: &RunnerStatus,
        loops: &LoopMonitor,
    ) -> anyhow::Result<(Self, OutcomeReceiver)> {
        let RunnerStartupResult {
            sandbox,
            registry,
            identity,
        } = started;

        let session_id = starting::new_session_id()?;
        let session = Arc::new(RunnerSession::new(
            session_id,
            StoreContactTracker::new(settings.lease),
        ));
        let session_lock = Arc::new(SessionFileLock::new(&settings.state_dir, &session.id));
        session_lock.acquire(&identity);

        let store_handle = Arc::new(StoreHandle::new(store.clone(), status));
        let served = Arc::new(ServedHandlers::new(registry, settings));
        let in_flight = Arc::new(InFlightJobs::new(settings.concurrency as usize));

        let sampled_jobs = in_flight.clone();
        status
            .metrics
            .watch_slots(move || sampled_jobs.slot_usage());
        let weak_served = Arc::downgrade(&served);
        status
            .metrics
            .watch_databases(move || match weak_served.upgrade() {
                Some(served) => served.database_samples(),
                None => Vec::new(),
            });
        status.metrics.watch_sandbox(Arc::downgrade(&sandbox));

        let lane_watcher = Arc::new(DueLaneWatcher::new(served.clone()));
        let shutdown = Arc::new(ShutdownSignal::new());
        let heartbeat_parts = HeartbeatDependencies {
            store_handle: store_handle.clone(),
            session: session.clone(),
            in_flight: in_flight.clone(),
            lane_watcher: lane_watcher.clone(),
            shutdown: shutdown.clone(),
            election: status.reporter.clone(),
        };
        let heartbeat = Arc::new(HeartbeatSender::new(settings, identity, heartbeat_parts));

        let (outcomes, outcome_receiver) = OutcomeSender::new();
        let shadows = ShadowRunQueue::start(sandbox.clone())
            .context("cannot start the thread for shadows")?;
        let pool_sandbox = sandbox.clone();
        let has_computing_guests = move || pool_sandbox.has_computing_guests();
        let pool = ExecutorPool::new(
            guest_runtime,
            hourhand_sandbox::guest_threads(),
            has_computing_guests,
        );

        let executor = JobExecutor {
            shadows: Arc::new(shadows),
            runner_name: settings.name.clone(),
            served,
            sandbox,
            session: session.clone(),
            in_flight: in_flight.clone(),
            outcomes,
            retention: RetentionPolicy::new(settings),
            observer: observers.observer,
            tracer: observers.tracer,
            state_reader: KeyValueStateReader {
                store: store.clone(),
                io: Handle::current(),
            },
            store_handle: store_handle.clone(),
            schedule_gate: CronJobStartGate {
                store,
                io: Handle::current(),
                heartbeat: heartbeat.clone(),
            },
            memory_pressure: MemoryPressure::default(),
            store_identity: heartbeat.subscribe_store_identity(),
            sql_retries: SqlRetryCounter::default(),
            dead_letters: ThrottledDeadLetterLogger::default(),
            pool: Arc::new(pool),
            last_recall_at: Mutex::new(None),
            timer: Mutex::new(None),
        };
        let executor = executor
            .start_timer(loops.register("timer"))
            .context("cannot start the timer")?;

        let handlers_dir = settings
            .handlers_dir()
            .map(|dir| std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()));
        let components = Self {
            store_handle,
            session,
            session_lock,
            in_flight,
            lane_watcher,
            heartbeat,
            executor,
            shutdown,
            handlers_dir,
        };
        Ok((components, outcome_receiver))
    }

    /// Spawns the loops. `spool` holds the spool that the runner drains, if any. `outboxes` has a
    /// flag for each outbox table, which is set while the table may have jobs.
    pub(super) fn start_loops(
        &self,
        outcomes: OutcomeReceiver,
        spool: watch::Receiver<Option<Spool>>,
        outboxes: Vec<Arc<AtomicBool>>,
        status: &RunnerStatus,
        loops: &LoopMonitor,
    ) -> SpawnedLoops {
        let mut tasks = JoinSet::new();
        self.spawn_claim_loops(&mut tasks, status, loops);
        self.spawn_upkeep_loops(&mut tasks, loops);
        self.spawn_fleet_loops(&mut tasks, status, loops);
        tasks.spawn(flush_logs(
            self.store_handle.clone(),
            self.in_flight.clone(),
            self.shutdown.clone(),
            loops.register("logs"),
        ));

        let spool_has_jobs = Arc::new(AtomicBool::new(true));
        let drainer = SpoolDrainer::new(
            self.store_handle.clone(),
            self.heartbeat.clone(),
            self.shutdown.clone(),
            spool_has_jobs.clone(),
            loops.register("spool"),
        );
        tasks.spawn(drainer.run(spool));

        let session_lock = self.session_lock.clone();
        tasks.spawn(session_lock.follow_store_identity(
            self.heartbeat.subscribe_store_identity(),
            loops.register("store-name"),
        ));

        let outcome_writer = OutcomeWriter::new(
            self.store_handle.clone(),
            self.lane_watcher.clone(),
            self.heartbeat.clone(),
            self.executor.clone(),
            self.shutdown.clone(),
            loops.register("settle"),
        );
        SpawnedLoops {
            serving: tasks,
            outcome_writer: tokio::spawn(outcome_writer.run(outcomes)),
            idle_detector: IdleDetector {
                store_handle: self.store_handle.clone(),
                session: self.session.clone(),
                in_flight: self.in_flight.clone(),
                lane_watcher: self.lane_watcher.clone(),
                sources_have_jobs: outboxes.into_iter().chain([spool_has_jobs]).collect(),
            },
        }
    }

    /// Spawns the claimer, and the listeners that wake it.
    fn spawn_claim_loops(
        &self,
        tasks: &mut JoinSet<()>,
        status: &RunnerStatus,
        loops: &LoopMonitor,
    ) {
        let claimer = JobClaimer::new(
            self.store_handle.clone(),
            self.heartbeat.clone(),
            self.lane_watcher.clone(),
            self.executor.clone(),
            self.shutdown.clone(),
            status.claims.clone(),
            loops.register("claims"),
        );
        tasks.spawn(claimer.run());

        tasks.spawn(listen_to_store(
            self.store_handle.clone(),
            self.lane_watcher.clone(),
            self.heartbeat.clone(),
            loops.register("wakes"),
        ));
        tasks.spawn(listen_to_handler_changes(
            self.executor.clone(),
            self.lane_watcher.clone(),
            self.heartbeat.clone(),
            status.metrics.clone(),
            loops.register("handlers"),
        ));
    }

    /// Spawns the loops that record reloads, send heartbeats, delete old data and check databases.
    fn spawn_upkeep_loops(&self, tasks: &mut JoinSet<()>, loops: &LoopMonitor) {
        let served = &self.executor.served;

        // Only for a directory of handlers: a release records its own event.
        if self.handlers_dir.is_some() {
            tasks.spawn(record_reloads(
                served.registry.clone(),
                self.store_handle.store.clone(),
                self.executor.runner_name.clone(),
            ));
        }

        let lease_recovery = LeaseRecoveryLoop::new(
            self.store_handle.clone(),
            self.heartbeat.clone(),
            self.executor.clone(),
            self.shutdown.clone(),
            loops.register("heartbeat"),
        );
        tasks.spawn(lease_recovery.run());

        tasks.spawn(run_pruner(
            self.store_handle.clone(),
            self.in_flight.clone(),
            self.shutdown.clone(),
            loops.register("prune"),
        ));
        tasks.spawn(super::steps::sweep::sweep_orphaned_runs(
            self.store_handle.clone(),
            served.clone(),
        ));
        tasks.spawn(maintain_databases(
            served.clone(),
            self.store_handle.store.clone(),
            self.shutdown.clone(),
            loops.register("databases"),
        ));
    }

    /// Spawns the loops for state that all runners share: run counts, schedules and canaries.
    fn spawn_fleet_loops(
        &self,
        tasks: &mut JoinSet<()>,
        status: &RunnerStatus,
        loops: &LoopMonitor,
    ) {
        tasks.spawn(poll_fleet_runs(
            self.store_handle.clone(),
            self.heartbeat.share.clone(),
            self.shutdown.clone(),
            loops.register("share"),
        ));
        tasks.spawn(report_attempt_counts(
            self.store_handle.clone(),
            self.session.clone(),
            self.shutdown.clone(),
            loops.register("counts"),
        ));

        let schedule_loop = ScheduleMaintenanceLoop::new(
            self.store_handle.clone(),
            self.heartbeat.clone(),
            self.declared_schedules(),
            self.executor.retention.finished,
            self.shutdown.clone(),
            loops.register("schedules"),
        );
        tasks.spawn(schedule_loop.run());

        let canary_controller = CanaryController::new(
            &self.executor,
            &self.heartbeat,
            self.shutdown.clone(),
            status.reporter.clone(),
            loops.register("canaries"),
        );
        tasks.spawn(canary_controller.run());
    }

    fn declared_schedules(&self) -> DeclaredScheduleSyncer {
        let runner = &self.heartbeat.static_info;
        let source = match &self.handlers_dir {
            Some(dir) => format!("{}:{}", runner.host, dir.display()),
            None => RELEASES_HOME.to_owned(),
        };

        DeclaredScheduleSyncer::new(
            self.executor.served.clone(),
            &self.session.id,
            &runner.name,
            source,
        )
    }

    /// The parts from which the status for the service manager is read.
    pub(super) fn systemd_status_sources(&self, loops: &LoopMonitor) -> SystemdStatusSources {
        SystemdStatusSources {
            store_handle: self.store_handle.clone(),
            in_flight: self.in_flight.clone(),
            served: self.executor.served.clone(),
            shutdown: self.shutdown.clone(),
            loops: loops.clone(),
        }
    }

    pub(super) fn shutdown_sequence(&self, grace: Duration) -> GracefulShutdown {
        GracefulShutdown {
            heartbeat: self.heartbeat.clone(),
            store_handle: self.store_handle.clone(),
            session_lock: self.session_lock.clone(),
            executor: self.executor.clone(),
            shutdown: self.shutdown.clone(),
            grace,
        }
    }
}
