//! Creates the parts of a runner, and starts each loop with the parts that it needs.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use anyhow::Context;
use hourhand_client::Spool;
use hourhand_config::RunSettings;
use hourhand_store::Store;
use hourhand_telemetry::status::RunnerStatus;
use hourhand_telemetry::traces::Tracer;
use hourhand_util::loop_monitor::LoopMonitor;
use parking_lot::Mutex;
use tokio::runtime::Handle;
use tokio::sync::watch;
use tokio::task::{JoinHandle, JoinSet};

use super::canaries::canary_keeper::CanaryKeeper;
use super::canaries::shadows::Shadows;
use super::claim::claimer::Claimer;
use super::claim::fleet_share::follow_fleet;
use super::claim::idle::IdleWatch;
use super::claim::listeners::{follow_handlers, listen_to_store};
use super::liveness::contact::Contact;
use super::liveness::heartbeat::{Heartbeat, HeartbeatDependencies};
use super::liveness::session::Session;
use super::liveness::store_link::StoreLink;
use super::process::starting::{self, Started};
use super::process::stopping::Stopping;
use super::process::systemd::Reported;
use super::run::events::RunnerEvents;
use super::run::executor::Executor;
use super::run::executor_pool::ExecutorPool;
use super::run::sql_run::Repeats;
use super::run::start_check::StartCheck;
use super::schedules::declared_schedules::{DeclaredSchedules, RELEASES};
use super::schedules::schedule_keeper::ScheduleKeeper;
use super::settle::completer::{Completer, OutcomeReceiver, Outcomes};
use super::settle::dead_letters::DeadLetterLog;
use super::settle::log_flusher::flush_logs;
use super::shared::active_job::StateReader;
use super::shared::in_flight::InFlight;
use super::shared::memory_pressure::MemoryPressure;
use super::shared::next_due::NextDue;
use super::shared::record_policy::RecordPolicy;
use super::shared::run_counts::report_runs;
use super::shared::served::Served;
use super::shared::shutdown::Shutdown;
use super::upkeep::databases::keep_databases;
use super::upkeep::pruner::prune;
use super::upkeep::reloads::record_reloads;
use super::upkeep::rescuer::Rescuer;
use super::upkeep::session_lock::SessionLock;
use super::upkeep::spool_drainer::SpoolDrainer;

/// The parts of a runner that have state. Each loop gets only those that it needs.
pub(super) struct Core {
    pub(super) link: Arc<StoreLink>,
    session: Arc<Session>,
    lock: Arc<SessionLock>,
    pub(super) in_flight: Arc<InFlight>,
    next_due: Arc<NextDue>,
    pub(super) heartbeat: Arc<Heartbeat>,
    pub(super) executor: Arc<Executor>,
    pub(super) shutdown: Arc<Shutdown>,
    /// The directory of handlers, if they come from one.
    handlers: Option<PathBuf>,
}

pub(super) struct Loops {
    /// The loops that run until the runner stops.
    pub(super) serving: JoinSet<()>,
    /// Ends when every outcome is written after the executor is closed.
    pub(super) completer: JoinHandle<()>,
    pub(super) idle: IdleWatch,
}

/// The optional listeners to the start and the end of each attempt.
pub(super) struct JobObservers {
    pub(super) events: Option<Arc<dyn RunnerEvents>>,
    pub(super) tracer: Option<Tracer>,
}

impl Core {
    /// Creates the parts, and the channel on which the completer receives the executor's outcomes.
    pub(super) fn new(
        settings: &RunSettings,
        started: Started,
        store: Arc<dyn Store>,
        guest_runtime: Handle,
        observers: JobObservers,
        status: &RunnerStatus,
        loops: &LoopMonitor,
    ) -> anyhow::Result<(Self, OutcomeReceiver)> {
        let Started {
            sandbox,
            registry,
            identity,
        } = started;

        let session_id = starting::new_session()?;
        let session = Arc::new(Session::new(session_id, Contact::new(settings.lease)));
        let lock = Arc::new(SessionLock::new(&settings.state_dir, &session.id));
        lock.take(&identity);

        let link = Arc::new(StoreLink::new(store.clone(), status));
        let served = Arc::new(Served::new(registry, settings));
        let in_flight = Arc::new(InFlight::new(settings.concurrency as usize));

        let sampled_jobs = in_flight.clone();
        status
            .metrics
            .watch_slots(move || sampled_jobs.use_of_slots());
        let weak_served = Arc::downgrade(&served);
        status
            .metrics
            .watch_databases(move || match weak_served.upgrade() {
                Some(served) => served.database_samples(),
                None => Vec::new(),
            });
        status.metrics.watch_sandbox(Arc::downgrade(&sandbox));

        let next_due = Arc::new(NextDue::new(served.clone()));
        let shutdown = Arc::new(Shutdown::new());
        let heartbeat_parts = HeartbeatDependencies {
            link: link.clone(),
            session: session.clone(),
            in_flight: in_flight.clone(),
            next_due: next_due.clone(),
            shutdown: shutdown.clone(),
            reporter: status.reporter.clone(),
        };
        let heartbeat = Arc::new(Heartbeat::new(settings, identity, heartbeat_parts));

        let (outcomes, outcome_receiver) = Outcomes::new();
        let shadows =
            Shadows::start(sandbox.clone()).context("cannot start the thread for shadows")?;
        let pool_sandbox = sandbox.clone();
        let has_computing_guests = move || pool_sandbox.has_computing_guests();
        let pool = ExecutorPool::new(
            guest_runtime,
            hourhand_sandbox::guest_threads(),
            has_computing_guests,
        );

        let executor = Executor {
            shadows: Arc::new(shadows),
            name: settings.name.clone(),
            served,
            sandbox,
            session: session.clone(),
            in_flight: in_flight.clone(),
            outcomes,
            policy: RecordPolicy::new(settings),
            events: observers.events,
            tracer: observers.tracer,
            state: StateReader {
                store: store.clone(),
                io: Handle::current(),
            },
            link: link.clone(),
            start_check: StartCheck {
                store,
                io: Handle::current(),
                heartbeat: heartbeat.clone(),
            },
            memory: MemoryPressure::default(),
            store_name: heartbeat.store_names(),
            repeats: Repeats::default(),
            dead_letters: DeadLetterLog::default(),
            pool: Arc::new(pool),
            recalled: Mutex::new(None),
            timer: Mutex::new(None),
        };
        let executor = executor
            .start(loops.enter("timer"))
            .context("cannot start the timer")?;

        let handlers = settings
            .directory()
            .map(|dir| std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()));
        let components = Self {
            link,
            session,
            lock,
            in_flight,
            next_due,
            heartbeat,
            executor,
            shutdown,
            handlers,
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
    ) -> Loops {
        let mut tasks = JoinSet::new();
        self.spawn_claim_loops(&mut tasks, status, loops);
        self.spawn_upkeep_loops(&mut tasks, loops);
        self.spawn_fleet_loops(&mut tasks, status, loops);
        tasks.spawn(flush_logs(
            self.link.clone(),
            self.in_flight.clone(),
            self.shutdown.clone(),
            loops.enter("logs"),
        ));

        let spool_has_jobs = Arc::new(AtomicBool::new(true));
        let drainer = SpoolDrainer::new(
            self.link.clone(),
            self.heartbeat.clone(),
            self.shutdown.clone(),
            spool_has_jobs.clone(),
            loops.enter("spool"),
        );
        tasks.spawn(drainer.run(spool));

        let session_lock = self.lock.clone();
        tasks.spawn(session_lock.follow(self.heartbeat.store_names(), loops.enter("store-name")));

        let completer = Completer::new(
            self.link.clone(),
            self.next_due.clone(),
            self.heartbeat.clone(),
            self.executor.clone(),
            self.shutdown.clone(),
            loops.enter("settle"),
        );
        Loops {
            serving: tasks,
            completer: tokio::spawn(completer.run(outcomes)),
            idle: IdleWatch {
                link: self.link.clone(),
                session: self.session.clone(),
                in_flight: self.in_flight.clone(),
                next_due: self.next_due.clone(),
                sources: outboxes.into_iter().chain([spool_has_jobs]).collect(),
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
        let claimer = Claimer::new(
            self.link.clone(),
            self.heartbeat.clone(),
            self.next_due.clone(),
            self.executor.clone(),
            self.shutdown.clone(),
            status.claims.clone(),
            loops.enter("claims"),
        );
        tasks.spawn(claimer.run());

        tasks.spawn(listen_to_store(
            self.link.clone(),
            self.next_due.clone(),
            self.heartbeat.clone(),
            loops.enter("wakes"),
        ));
        tasks.spawn(follow_handlers(
            self.executor.clone(),
            self.next_due.clone(),
            self.heartbeat.clone(),
            status.metrics.clone(),
            loops.enter("handlers"),
        ));
    }

    /// Spawns the loops that record reloads, send heartbeats, delete old data and check databases.
    fn spawn_upkeep_loops(&self, tasks: &mut JoinSet<()>, loops: &LoopMonitor) {
        let served = &self.executor.served;

        // Only for a directory of handlers: a release records its own event.
        if self.handlers.is_some() {
            tasks.spawn(record_reloads(
                served.registry.clone(),
                self.link.store.clone(),
                self.executor.name.clone(),
            ));
        }

        let rescuer = Rescuer::new(
            self.link.clone(),
            self.heartbeat.clone(),
            self.executor.clone(),
            self.shutdown.clone(),
            loops.enter("heartbeat"),
        );
        tasks.spawn(rescuer.run());

        tasks.spawn(prune(
            self.link.clone(),
            self.in_flight.clone(),
            self.shutdown.clone(),
            loops.enter("prune"),
        ));
        tasks.spawn(super::steps::sweep::sweep(
            self.link.clone(),
            served.clone(),
        ));
        tasks.spawn(keep_databases(
            served.clone(),
            self.link.store.clone(),
            self.shutdown.clone(),
            loops.enter("databases"),
        ));
    }

    /// Spawns the loops for state that all runners share: run counts, schedules and canaries.
    fn spawn_fleet_loops(
        &self,
        tasks: &mut JoinSet<()>,
        status: &RunnerStatus,
        loops: &LoopMonitor,
    ) {
        tasks.spawn(follow_fleet(
            self.link.clone(),
            self.heartbeat.share.clone(),
            self.shutdown.clone(),
            loops.enter("share"),
        ));
        tasks.spawn(report_runs(
            self.link.clone(),
            self.session.clone(),
            self.shutdown.clone(),
            loops.enter("counts"),
        ));

        let schedule_keeper = ScheduleKeeper::new(
            self.link.clone(),
            self.heartbeat.clone(),
            self.declared_schedules(),
            self.executor.policy.finished,
            self.shutdown.clone(),
            loops.enter("schedules"),
        );
        tasks.spawn(schedule_keeper.run());

        let canary_keeper = CanaryKeeper::new(
            &self.executor,
            &self.heartbeat,
            self.shutdown.clone(),
            status.reporter.clone(),
            loops.enter("canaries"),
        );
        tasks.spawn(canary_keeper.run());
    }

    fn declared_schedules(&self) -> DeclaredSchedules {
        let runner = &self.heartbeat.about;
        let source = match &self.handlers {
            Some(dir) => format!("{}:{}", runner.host, dir.display()),
            None => RELEASES.to_owned(),
        };

        DeclaredSchedules::new(
            self.executor.served.clone(),
            &self.session.id,
            &runner.name,
            source,
        )
    }

    /// The parts from which the status for the service manager is read.
    pub(super) fn reported(&self, loops: &LoopMonitor) -> Reported {
        Reported {
            link: self.link.clone(),
            in_flight: self.in_flight.clone(),
            served: self.executor.served.clone(),
            shutdown: self.shutdown.clone(),
            loops: loops.clone(),
        }
    }

    pub(super) fn stopping(&self, grace: Duration) -> Stopping {
        Stopping {
            heartbeat: self.heartbeat.clone(),
            link: self.link.clone(),
            lock: self.lock.clone(),
            executor: self.executor.clone(),
            shutdown: self.shutdown.clone(),
            grace,
        }
    }
}
