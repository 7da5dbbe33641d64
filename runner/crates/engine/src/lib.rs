//! A runner: claims due jobs, runs each in its sandbox, and writes its outcome.
//!
//! [`Runner::start`] creates the runner's parts, each of which owns its state, and spawns the
//! loops. A job passes through four modules: `claim::claimer` takes it from the store,
//! `run::executor` gives it a slot, `run::run_job` runs it, and `settle::outcome_writer` writes its
//! outcome. None of them names an optional feature: `wiring::features` lists where those join in.

use std::collections::BTreeSet;
use std::sync::Arc;

use anyhow::Context;
use hourhand_config::{RunnerSettings, machine, setup};
use hourhand_core::names::Name;
use hourhand_store::Store;
use hourhand_telemetry::status::RunnerStatus;
use hourhand_telemetry::traces;
use hourhand_util::loop_monitor::LoopMonitor;
use tokio::runtime::Handle;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::oneshot;

use self::canaries::record_sync;
use self::process::stopping::StopSignalListener;
use self::process::systemd::SystemdNotifier;
use self::process::{moved_store, starting};
use self::wiring::RunnerComponents;
use self::wiring::features::OptionalListeners;
use self::wiring::loops::{LoopInputs, SpawnedLoops};

mod canaries;
mod claim;
mod databases;
mod liveness;
mod outbox;
mod process;
mod releases;
mod run;
mod schedules;
mod settle;
mod shared;
mod stand_ins;
mod steps;
mod stopped_jobs;
#[cfg(test)]
mod tests;
mod upkeep;
mod webhooks;
mod wiring;

pub use outbox::{OutboxDrainError, WhenToDrainOutboxTables, ownership as outbox_ownership};
pub use process::handle::{RunnerHandle, RunnerServices};
pub use process::reload::SettingsRereader;
pub use run::observer::AttemptObserver;
pub use run::retry_policy::{AttemptRetrySettings, backoff_fact, decide_outcome};

const IO_THREADS_MAX: usize = 4;

/// How a runner ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RunnerExit {
    /// Every job that it had claimed is settled or released.
    Clean,
    /// Some outcomes could not be written: their jobs are left to recovery.
    Unsettled,
}

/// A configured runner that has not been [started](Self::start) yet.
pub struct Runner {
    settings: RunnerSettings,
    observer: Option<Arc<dyn AttemptObserver>>,
    reread_settings: Option<SettingsRereader>,
    warns_about_store: bool,
    outbox_policy: WhenToDrainOutboxTables,
    exports_traces: bool,
    status: RunnerStatus,
}

impl Runner {
    /// Creates a runner with these settings.
    pub fn new(settings: RunnerSettings) -> Self {
        Self {
            settings,
            observer: None,
            reread_settings: None,
            warns_about_store: true,
            outbox_policy: WhenToDrainOutboxTables::Never,
            exports_traces: false,
            status: RunnerStatus::default(),
        }
    }

    /// Reports each attempt to `observer`.
    #[must_use]
    pub fn with_observer(self, observer: Option<Arc<dyn AttemptObserver>>) -> Self {
        Self { observer, ..self }
    }

    /// Makes the runner reread its reloadable settings at SIGHUP.
    #[must_use]
    pub fn rereading_settings(self, reread_settings: SettingsRereader) -> Self {
        Self {
            reread_settings: Some(reread_settings),
            ..self
        }
    }

    /// Whether the runner drains the outbox tables of its databases. A runner with a throwaway
    /// store must not take their rows.
    #[must_use]
    pub fn draining_outboxes(self, outbox_policy: WhenToDrainOutboxTables) -> Self {
        Self {
            outbox_policy,
            ..self
        }
    }

    /// Makes the runner export traces if the environment names a collector. Benchmarks and checks
    /// leave this off.
    #[must_use]
    pub fn exporting_traces(self) -> Self {
        Self {
            exports_traces: true,
            ..self
        }
    }

    /// Turns off the warnings about the store's configuration.
    #[must_use]
    pub fn without_warnings(self) -> Self {
        Self {
            warns_about_store: false,
            ..self
        }
    }

    /// The runner's status for observers. Available before the runner starts.
    pub fn status(&self) -> RunnerStatus {
        self.status.clone()
    }

    /// Blocks until the runner has ended. Sends its services to `services_sender` once it claims jobs.
    /// The runner stops when the sender of `stop` is dropped.
    fn run(
        self,
        services_sender: oneshot::Sender<RunnerServices>,
        stop: oneshot::Receiver<()>,
    ) -> anyhow::Result<RunnerExit> {
        if let Err(error) = machine::raise_open_file_limit() {
            tracing::warn!(%error, "cannot raise the number of files that may be open");
        }

        let cores = self.settings.cores;
        let io_runtime = build_io_runtime(cores.clamp(1, IO_THREADS_MAX))?;
        let guest_runtime = hourhand_sandbox::build_guest_runtime(cores)
            .context("cannot start the threads for handlers")?;
        let exit =
            io_runtime.block_on(self.serve(guest_runtime.handle().clone(), services_sender, stop));

        // A guest that never ends must not keep the process alive: its job is released or left to
        // recovery.
        guest_runtime.shutdown_background();
        io_runtime.shutdown_background();
        exit
    }

    /// Starts the runner, waits for a reason to stop, and shuts the runner down.
    async fn serve(
        self,
        guest_runtime: Handle,
        services_sender: oneshot::Sender<RunnerServices>,
        stop: oneshot::Receiver<()>,
    ) -> anyhow::Result<RunnerExit> {
        let Self {
            settings,
            observer,
            reread_settings,
            warns_about_store,
            outbox_policy,
            exports_traces,
            status,
        } = self;
        let mut signals = StopSignalListener::new()?;
        let sighup = listen_for_sighup()?;

        let operator = Arc::new(setup::operator_for_runner(&settings.operator)?);
        let missing_file = settings.store.missing_file();
        let store = starting::open_store(&settings)?;
        status.set_store(store.clone());
        if let Some(file) = missing_file {
            tracing::info!(file = %file.display(), "there is no store yet: making it");
        }
        log_start(&settings, &*store);

        let systemd = Arc::new(
            SystemdNotifier::from_env()
                .context("cannot start the thread for the service manager")?,
        );
        let loops = LoopMonitor::default();
        let mut stop = std::pin::pin!(async { _ = stop.await });

        // Before the first claim there is nothing to settle or release, so a stop returns at once.
        let startup = starting::start(
            &settings,
            operator,
            &*store,
            &systemd,
            &status,
            &loops,
            warns_about_store,
        );
        let started = tokio::select! {
            started = startup => started?,
            () = signals.wait_for_first() => return Ok(RunnerExit::Clean),
            () = &mut stop => return Ok(RunnerExit::Clean),
        };
        status.set_registry(&started.registry);
        let services = RunnerServices {
            store: store.clone(),
            registry: started.registry.clone(),
            io: Handle::current(),
            loops: loops.clone(),
        };

        let (tracer, trace_exporter) = if exports_traces {
            traces::start(&settings, &status.spans).unzip()
        } else {
            (None, None)
        };
        let (components, outcomes) = RunnerComponents::new(
            &settings,
            started,
            store,
            guest_runtime,
            OptionalListeners { observer, tracer },
            &status,
            &loops,
        )?;
        let shared = &components.shared;
        if warns_about_store {
            let loss_recorder = &components.heartbeat.loss_recorder;
            loss_recorder.open_file(&settings, &*shared.store_handle.store);
        }

        let canaries = &components.features.canaries.record;
        tokio::select! {
            () = record_sync::load_at_startup(&shared.store_handle, &shared.served, canaries) => {}
            () = signals.wait_for_first() => return Ok(RunnerExit::Clean),
            () = &mut stop => return Ok(RunnerExit::Clean),
        }

        let inputs = LoopInputs {
            outcomes,
            outbox_policy,
            reread_settings,
            sighup,
            systemd: systemd.clone(),
        };
        let SpawnedLoops {
            mut serving,
            mut outcome_writer,
            idle_detector,
        } = components.start_loops(&settings, inputs);
        let _ = services_sender.send(services);

        let mut moved_error = None;
        let failed_loop = tokio::select! {
            () = signals.wait_for_first() => None,
            () = &mut stop => None,
            () = idle_detector.wait_until_idle(), if settings.until_idle => None,
            name = loops.wait_for_panic() => Some(name),
            error = moved_store::wait_until_moved(&*shared.store_handle.store) => {
                moved_error = Some(error);
                None
            }
            Some(_) = serving.join_next() => Some("serving"),
            _ = &mut outcome_writer => Some("settle"),
        };
        if let Some(name) = failed_loop {
            tracing::error!(
                name,
                "a loop of the runner ended, which none should: the runner ends with it"
            );
        }

        status.claims.mark_stopping();
        systemd.notify_stopping(shared.in_flight.counts().running);
        let stopping = components.shutdown_sequence(settings.grace);
        let exit = stopping.stop(outcome_writer, &mut signals).await;

        if let Some(exporter) = trace_exporter {
            exporter.flush().await;
        }
        systemd.flush();

        if let Some(error) = moved_error {
            return Err(error.into());
        }
        match failed_loop {
            None => Ok(exit),
            Some(name) => Err(anyhow::anyhow!(
                "a loop of the runner ended ({name}); the log has the reason"
            )),
        }
    }
}

/// Logs the store, the source of handlers and the limits.
fn log_start(settings: &RunnerSettings, store: &dyn Store) {
    let comma_list = |names: &Option<BTreeSet<Name>>| {
        let names = names.as_ref()?;
        Some(names.iter().map(Name::as_str).collect::<Vec<_>>().join(","))
    };

    // The absolute path shows whether a symlink in the working directory's path was resolved. A
    // deployment can't swap a resolved link.
    let handlers = match settings.handlers_dir() {
        Some(dir) => std::path::absolute(dir).unwrap_or_else(|_| dir.to_owned()),
        None => "store".into(),
    };
    let handlers = handlers.display();

    tracing::info!(
        store = store.describe(),
        %handlers,
        concurrency = settings.concurrency,
        memory_bytes = settings.memory_bytes_total,
        lease_ms = settings.lease.as_millis() as u64,
        grace_ms = settings.grace.as_millis() as u64,
        only_kinds = comma_list(&settings.kinds),
        only_queues = comma_list(&settings.queues),
        version = env!("CARGO_PKG_VERSION"),
        "the runner starts"
    );
}

fn build_io_runtime(threads: usize) -> anyhow::Result<tokio::runtime::Runtime> {
    tokio::runtime::Builder::new_multi_thread()
        .worker_threads(threads)
        .thread_name("io")
        .enable_all()
        .build()
        .context("cannot make the io threads")
}

/// Listens for SIGHUP, which reloads handlers and settings. `None` if the runner has a terminal:
/// SIGHUP then ends it, like any program.
fn listen_for_sighup() -> anyhow::Result<Option<Signal>> {
    let has_terminal = std::fs::File::open("/dev/tty").is_ok();
    if has_terminal {
        return Ok(None);
    }

    signal(SignalKind::hangup())
        .map(Some)
        .context("cannot listen to signals")
}
