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
use super::liveness::heartbeat::Heartbeat;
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

impl Core {
    /// Creates the parts, and the channel on which the completer receives the executor's outcomes.
    pub(super) fn new(
        settings: &RunSettings,
        Started {
            sandbox,
            registry,
            identity,
        }: Started,
        store: Arc<dyn Store>,
        guests: Handle,
        (events, tracer): (Option<Arc<dyn RunnerEvents>>, Option<Tracer>),
        status: &RunnerStatus,
        loops: &LoopMonitor,
    ) -> anyhow::Result<(Self, OutcomeReceiver)> {
        let session = Arc::new(Session::new(
            starting::new_session()?,
            Contact::new(settings.lease),
        ));
        let lock = Arc::new(SessionLock::new(&settings.state_dir, &session.id));
        lock.take(&identity);
        let link = Arc::new(StoreLink::new(store.clone(), status));
        let served = Arc::new(Served::new(registry, settings));
        let in_flight = Arc::new(InFlight::new(settings.concurrency as usize));
        let counted = in_flight.clone();
        status.metrics.watch_slots(move || counted.use_of_slots());
        let sampled = Arc::downgrade(&served);
        status.metrics.watch_databases(move || {
            sampled
                .upgrade()
                .map(|served| served.database_samples())
                .unwrap_or_default()
        });
        status.metrics.watch_sandbox(Arc::downgrade(&sandbox));
        let next_due = Arc::new(NextDue::new(served.clone()));
        let shutdown = Arc::new(Shutdown::new());
        let (of_link, of_next_due) = ((link.clone(), identity), next_due.clone());
        let heartbeat = Arc::new(Heartbeat::new(
            settings,
            of_link,
            session.clone(),
            in_flight.clone(),
            of_next_due,
            shutdown.clone(),
            status.reporter.clone(),
        ));
        let (outcomes, to_write) = Outcomes::new();
        let shadows =
            Shadows::start(sandbox.clone()).context("cannot start the thread for shadows")?;
        let of_pool = sandbox.clone();
        let guests_compute = move || of_pool.has_computing_guests();
        let executor = Executor {
            shadows: Arc::new(shadows),
            name: settings.name.clone(),
            served,
            sandbox,
            session: session.clone(),
            in_flight: in_flight.clone(),
            outcomes,
            policy: RecordPolicy::new(settings),
            events,
            tracer,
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
            pool: Arc::new(ExecutorPool::new(
                guests,
                hourhand_sandbox::guest_threads(),
                guests_compute,
            )),
            recalled: parking_lot::Mutex::default(),
            timer: Mutex::new(None),
        };
        let executor = executor
            .start(loops.enter("timer"))
            .context("cannot start the timer")?;
        let handlers = settings
            .directory()
            .map(|dir| std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()));
        Ok((
            Self {
                link,
                session,
                lock,
                in_flight,
                next_due,
                heartbeat,
                executor,
                shutdown,
                handlers,
            },
            to_write,
        ))
    }

    /// Spawns the loops. `spool` holds the spool that the runner drains, if any.
    pub(super) fn start_loops(
        &self,
        outcomes: OutcomeReceiver,
        spool: watch::Receiver<Option<Spool>>,
        outboxes: Vec<Arc<AtomicBool>>,
        status: &RunnerStatus,
        loops: &LoopMonitor,
    ) -> Loops {
        let monitored = |name| loops.enter(name);
        let link = || self.link.clone();
        let session = || self.session.clone();
        let in_flight = || self.in_flight.clone();
        let next_due = || self.next_due.clone();
        let heartbeat = || self.heartbeat.clone();
        let executor = || self.executor.clone();
        let shutdown = || self.shutdown.clone();
        let spool_waits = Arc::new(AtomicBool::new(true));

        let mut serving = JoinSet::new();
        let health = status.claims.clone();
        let claimer = Claimer::new(
            link(),
            heartbeat(),
            next_due(),
            executor(),
            shutdown(),
            (health, monitored("claims")),
        );
        serving.spawn(claimer.run());
        serving.spawn(listen_to_store(
            link(),
            next_due(),
            heartbeat(),
            monitored("wakes"),
        ));
        let metrics = status.metrics.clone();
        serving.spawn(follow_handlers(
            executor(),
            next_due(),
            heartbeat(),
            metrics,
            monitored("handlers"),
        ));
        // A release records its own event.
        if self.handlers.is_some() {
            serving.spawn(record_reloads(
                self.executor.served.registry.clone(),
                self.link.store.clone(),
                self.executor.name.clone(),
            ));
        }
        serving.spawn(
            Rescuer::new(
                link(),
                heartbeat(),
                executor(),
                shutdown(),
                monitored("heartbeat"),
            )
            .run(),
        );
        serving.spawn(prune(link(), in_flight(), shutdown(), monitored("prune")));
        let (served, store) = (self.executor.served.clone(), self.link.store.clone());
        serving.spawn(super::steps::sweep::sweep(link(), served.clone()));
        serving.spawn(keep_databases(
            served,
            store,
            shutdown(),
            monitored("databases"),
        ));
        serving.spawn(follow_fleet(
            link(),
            self.heartbeat.share.clone(),
            shutdown(),
            monitored("share"),
        ));
        serving.spawn(report_runs(
            link(),
            session(),
            shutdown(),
            monitored("counts"),
        ));
        let (declared, retention) = (self.declared_schedules(), self.executor.policy.finished);
        let keeper = ScheduleKeeper::new(
            link(),
            heartbeat(),
            declared,
            retention,
            shutdown(),
            monitored("schedules"),
        );
        serving.spawn(keeper.run());
        let reporter = status.reporter.clone();
        let keeper = CanaryKeeper::new(
            &self.executor,
            &self.heartbeat,
            shutdown(),
            reporter,
            monitored("canaries"),
        );
        serving.spawn(keeper.run());
        serving.spawn(flush_logs(
            link(),
            in_flight(),
            shutdown(),
            monitored("logs"),
        ));
        let drainer = SpoolDrainer::new(
            link(),
            heartbeat(),
            shutdown(),
            spool_waits.clone(),
            monitored("spool"),
        );
        serving.spawn(drainer.run(spool));
        let sources = outboxes.into_iter().chain([spool_waits]).collect();
        serving.spawn(
            self.lock
                .clone()
                .follow(self.heartbeat.store_names(), monitored("store-name")),
        );
        let completer = Completer::new(
            link(),
            next_due(),
            heartbeat(),
            executor(),
            shutdown(),
            monitored("settle"),
        );
        Loops {
            serving,
            completer: tokio::spawn(completer.run(outcomes)),
            idle: IdleWatch {
                link: link(),
                session: session(),
                in_flight: in_flight(),
                next_due: next_due(),
                sources,
            },
        }
    }

    fn declared_schedules(&self) -> DeclaredSchedules {
        let about = &self.heartbeat.about;
        let home = self.handlers.as_ref().map_or(RELEASES.to_owned(), |dir| {
            format!("{}:{}", about.host, dir.display())
        });
        DeclaredSchedules::new(
            self.executor.served.clone(),
            &self.session.id,
            &about.name,
            home,
        )
    }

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
        let Self {
            link,
            lock,
            executor,
            shutdown,
            ..
        } = self;
        Stopping {
            heartbeat: self.heartbeat.clone(),
            link: link.clone(),
            lock: lock.clone(),
            executor: executor.clone(),
            shutdown: shutdown.clone(),
            grace,
        }
    }
}
