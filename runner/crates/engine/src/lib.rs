//! A runner: claims due jobs, runs each in its sandbox, and writes its outcome.
//!
//! [`Runner::start`] makes its parts, each of which owns its state, and starts the loops, each of which gets
//! the parts that it needs. A job's way: [`claimer`] takes it from the store, [`executor`] gives it a slot,
//! [`run_job`] runs it, [`completer`] writes its outcome.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Context;
use hourhand_config::{RunSettings, machine, setup};
use hourhand_core::names::Name;
use hourhand_store::Store;
use hourhand_telemetry::status::RunnerStatus;
use hourhand_telemetry::traces;
use hourhand_util::loop_monitor::LoopMonitor;
use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{oneshot, watch};

use self::canaries::known;
use self::liveness::heartbeat::Heartbeat;
use self::outbox::Drainers;
use self::process::reload::{self, Reloader};
use self::process::rotation::Rotation;
use self::process::starting;
use self::process::stopping::StopSignals;
use self::process::systemd::{Reported, ServiceManager};
use self::releases::release_keeper::ReleaseKeeper;
use self::wiring::{Core, Loops};

mod canaries;
mod claim;
mod liveness;
mod outbox;
mod process;
mod releases;
mod run;
mod schedules;
mod settle;
mod shared;
mod steps;
mod upkeep;
mod wiring;

pub use process::handle::{Parts, RunnerHandle};
pub use process::reload::Reread;
pub use run::events::RunnerEvents;
pub use run::retry_policy::{Attempt, backoff_fact, outcome_of};

/// How a runner ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunnerEnd {
    /// Every job that it had claimed is settled or released.
    Clean,
    /// Some outcomes could not be written: their jobs are left to recovery.
    Unsettled,
}

/// A configured runner that has not been [started](Self::start) yet.
pub struct Runner {
    settings: RunSettings,
    events: Option<Arc<dyn RunnerEvents>>,
    reread: Option<Reread>,
    warns: bool,
    drains_outboxes: bool,
    yields_outboxes: bool,
    traces: bool,
    status: RunnerStatus,
}

impl Runner {
    /// Creates a runner with these settings.
    pub fn new(settings: RunSettings) -> Self {
        Self {
            settings,
            events: None,
            reread: None,
            warns: true,
            drains_outboxes: false,
            yields_outboxes: false,
            traces: false,
            status: RunnerStatus::default(),
        }
    }

    /// Reports each run to `events`.
    #[must_use]
    pub fn with_events(self, events: Option<Arc<dyn RunnerEvents>>) -> Self {
        Self { events, ..self }
    }

    /// Makes the runner reread its reloadable settings at SIGHUP.
    #[must_use]
    pub fn rereading(self, reread: Reread) -> Self {
        Self {
            reread: Some(reread),
            ..self
        }
    }

    /// Whether the runner drains the outbox tables of its databases. A runner with a store for trials must not take their rows.
    #[must_use]
    pub fn draining_outboxes(self, drains_outboxes: bool) -> Self {
        Self {
            drains_outboxes,
            ..self
        }
    }

    /// Whether the runner leaves alone an outbox table with rows that were sent to another store.
    #[must_use]
    pub fn yielding_outboxes(self, yields_outboxes: bool) -> Self {
        Self {
            yields_outboxes,
            ..self
        }
    }

    /// Makes the runner export traces if the environment names a collector. The jobs of benchmarks and checks get none.
    #[must_use]
    pub fn tracing(self) -> Self {
        Self {
            traces: true,
            ..self
        }
    }

    /// Turns off the warnings about the store's configuration.
    #[must_use]
    pub fn without_warnings(self) -> Self {
        Self {
            warns: false,
            ..self
        }
    }

    /// The runner's status for observers. Available before the runner starts.
    pub fn status(&self) -> RunnerStatus {
        self.status.clone()
    }

    /// Blocks until the runner has ended. `parts` receives its parts once it claims jobs. The runner stops when the sender of
    /// `stop` is dropped.
    fn run(
        self,
        parts: oneshot::Sender<Parts>,
        stop: oneshot::Receiver<()>,
    ) -> anyhow::Result<RunnerEnd> {
        machine::tune_allocator();
        if let Err(error) = machine::raise_open_files() {
            tracing::warn!(%error, "cannot raise the number of files that may be open");
        }
        let cores = std::thread::available_parallelism().map_or(2, usize::from);
        let io = runtime("io", cores.clamp(1, 4))?;
        let guests = runtime("guest", hourhand_sandbox::guest_threads())?;
        let end = io.block_on(self.serve(guests.handle().clone(), parts, stop));
        // A guest that never ends must not keep the process alive: its job is released or left to recovery.
        guests.shutdown_background();
        io.shutdown_background();
        end
    }

    async fn serve(
        self,
        guests: Handle,
        parts: oneshot::Sender<Parts>,
        stop: oneshot::Receiver<()>,
    ) -> anyhow::Result<RunnerEnd> {
        let Self {
            settings,
            events,
            reread,
            warns,
            drains_outboxes,
            yields_outboxes,
            traces,
            status,
        } = self;
        let mut signals = StopSignals::new()?;
        let hang_up = hang_up()?;
        let operator = Arc::new(setup::operator_for_runner(&settings.operator)?);
        let missing = settings.store.missing_file();
        let store = setup::open_store(&settings.store)?;
        status.has_opened(store.clone());
        if let Some(file) = missing {
            tracing::info!(file = %file.display(), "there is no store yet: making it");
        }
        log_start(&settings, &*store);
        let manager = Arc::new(
            ServiceManager::find().context("cannot start the thread for the service manager")?,
        );
        let loops = LoopMonitor::default();
        let mut stop = std::pin::pin!(async { _ = stop.await });
        // Before the first claim there is nothing to settle or release, so a stop returns at once.
        let started = tokio::select! {
            started = starting::start(&settings, operator, &*store, (&manager, &status), &loops, warns) => started?,
            () = signals.first() => return Ok(RunnerEnd::Clean),
            () = &mut stop => return Ok(RunnerEnd::Clean),
        };
        let (registry, io) = (started.registry.clone(), Handle::current());
        status.has_handlers(&registry);
        let given = Parts {
            store: store.clone(),
            registry,
            io,
            loops: loops.clone(),
        };
        let (tracer, exporting) = traces
            .then(|| traces::start(&settings, &status.spans))
            .flatten()
            .unzip();
        let (core, outcomes) = Core::new(
            &settings,
            started,
            store,
            guests,
            (events, tracer),
            &status,
            &loops,
        )?;
        if warns {
            core.heartbeat
                .losses
                .open_file(&settings, &*core.link.store);
        }
        tokio::select! {
            () = known::read_first(&core.link, &core.executor.served) => {}
            () = signals.first() => return Ok(RunnerEnd::Clean),
            () = &mut stop => return Ok(RunnerEnd::Clean),
        }
        let (drains, spool_wanted) = watch::channel(reload::drained(&settings.spool));
        let (served, core) = (core.executor.served.clone(), Arc::new(core));
        let mut drainers =
            drains_outboxes.then(|| Drainers::new(&settings, &core, &loops, yields_outboxes));
        let outboxes = drainers
            .iter_mut()
            .flat_map(|it| it.follow(&served.registry.operator().databases))
            .collect();
        let Loops {
            mut serving,
            mut completer,
            idle,
        } = core.start_loops(outcomes, spool_wanted, outboxes, &status, &loops);
        if let Some(reloads) = core.executor.served.reloads.clone() {
            let (link, served) = (core.link.clone(), core.executor.served.clone());
            let keeper = ReleaseKeeper::new(&settings, link, core.heartbeat.clone(), served);
            serving.spawn(keeper.run(reloads, loops.enter("releases")));
        }
        let (rotation, spool) = (
            Rotation::new(&settings, served.clone(), drainers),
            settings.spool.clone(),
        );
        let reloader = Reloader {
            served,
            reread,
            rotation,
            spool,
            drains,
            status: status.clone(),
        };
        serving.spawn(reloader.run(hang_up, loops.enter("hang-up")));
        let reported = core.reported(&loops);
        serving.spawn(report(
            reported,
            core.heartbeat.clone(),
            manager.clone(),
            status.clone(),
        ));
        let _ = parts.send(given);

        let ended = tokio::select! {
            () = signals.first() => Ok(()),
            () = &mut stop => Ok(()),
            () = idle.idle(), if settings.until_idle => Ok(()),
            name = loops.broken() => Err(name),
            Some(_) = serving.join_next() => Err("serving"),
            _ = &mut completer => Err("settle"),
        };
        if let Err(name) = ended {
            tracing::error!(
                name,
                "a loop of the runner ended, which none should: the runner ends with it"
            );
        }
        status.claims.stopping();
        manager.stopping(core.in_flight.counts().running);
        let end = core
            .stopping(settings.grace)
            .stop(completer, &mut signals)
            .await;
        if let Some(exporting) = exporting {
            exporting.flush().await;
        }
        manager.flush();
        match ended {
            Ok(()) => Ok(end),
            Err(name) => Err(anyhow::anyhow!(
                "a loop of the runner ended ({name}); the log has the reason"
            )),
        }
    }
}

/// Logs the store, the source of handlers and the limits.
fn log_start(settings: &RunSettings, store: &dyn Store) {
    let only = |names: &Option<BTreeSet<Name>>| {
        let names = names.as_ref()?;
        Some(names.iter().map(Name::as_str).collect::<Vec<_>>().join(","))
    };
    // The absolute path shows whether a link in the working directory's path was resolved, and so can't be swapped.
    let handlers = match settings.directory() {
        Some(dir) => std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()),
        None => "store".into(),
    };
    let handlers = handlers.display();
    tracing::info!(
        store = store.describe(), %handlers, concurrency = settings.concurrency,
        memory_bytes = settings.memory_bytes_total, lease_ms = settings.lease.as_millis() as u64,
        grace_ms = settings.grace.as_millis() as u64, only_kinds = only(&settings.kinds),
        only_queues = only(&settings.queues), version = env!("CARGO_PKG_VERSION"), "the runner starts"
    );
}

/// Reports readiness to the log, `/readyz` and the service manager once every module found at startup has loaded or failed.
/// Then keeps the service manager up to date.
async fn report(
    runner: Reported,
    heartbeat: Arc<Heartbeat>,
    manager: Arc<ServiceManager>,
    status: RunnerStatus,
) {
    tokio::select! {
        () = runner.served.registry.settled() => {}
        () = manager.watch(&runner, false) => {}
    }
    // Heartbeat first, so that a job enqueued after the log line below finds its kind served.
    if let Err(error) = heartbeat.send(None).await {
        runner.link.health.failed("heartbeat", &error);
    }
    let served = Arc::clone(&runner.served);
    status.has_loaded(move || served.ready());
    let kinds: Vec<String> = runner
        .served
        .kinds()
        .iter()
        .map(ToString::to_string)
        .collect();
    tracing::info!(kinds = kinds.join(","), session = %heartbeat.session(), "the runner serves");
    manager.ready(&runner);
    manager.watch(&runner, true).await;
}

fn runtime(name: &str, threads: usize) -> anyhow::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name(name)
        .enable_all()
        .build()
        .with_context(|| format!("cannot make the {name} threads"))
}

/// Listens for SIGHUP, which reloads handlers and settings. `None` if the runner has a terminal: SIGHUP then ends it, like any program.
fn hang_up() -> anyhow::Result<Option<Signal>> {
    if std::fs::File::open("/dev/tty").is_ok() {
        return Ok(None);
    }
    signal(SignalKind::hangup())
        .map(Some)
        .context("cannot listen to signals")
}

/// A uniform number in 0.0..1.0, from the system's source; 0.5 should that fail.
pub(crate) fn random_unit() -> f64 {
    getrandom::u64().map_or(0.5, |n| (n >> 11) as f64 / (1u64 << 53) as f64)
}
