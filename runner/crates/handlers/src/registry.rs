//! Watches the handlers directory and publishes which handler serves each kind.
//!
//! The `handlers-scan` thread scans the directory at intervals, and earlier after a file system event. Three more
//! threads load changed files ([`loader`]). Each change replaces the [`HandlersSnapshot`] as a whole.
//!
//! A registry of releases has no directory and no threads: its owner passes it each release.

use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

use arc_swap::ArcSwap;
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_sandbox::{HandlerFileFormat, Sandbox};
use hourhand_util::loop_monitor::LoopProgressReporter;
use parking_lot::Mutex;

use super::HandlersSnapshot;
use super::directory::HandlersDirTracker;
use super::publish::{HandlersSnapshotBuilder, HandlersSnapshotInput, build_handlers};
use super::schedules_file::{ParsedSchedulesFile, SchedulesFileTracker};
use crate::canary::CanariesRecord;
use crate::directory::manifest_file;
use crate::directory::when_to_load::SCAN_PAUSE;
use crate::files::loader::{self, ModuleLoadRequest, VersionCacheTask};
use crate::files::scan::{HandlersDirScanner, ScannedFilesOfOneModule};
use crate::files::watch::HandlersDirWatch;
use crate::manifest::RuntimeOperatorSettings;
use crate::patterns::COVERED_KINDS_MAX;
use crate::release::load::{CompiledRelease, ReleaseContents, prepare};
use crate::versions::history_file::was_webhook;

mod config;
mod with_steps;

pub use config::{HandlerRegistryConfig, PAIRING_TIMEOUT};

/// The delay before rescanning a schedules file that may still be being written.
const UNFINISHED_WRITE_RESCAN_DELAY: Duration = Duration::from_millis(300);
/// The delay before a thread that panicked restarts.
const PANIC_RESTART_DELAY: Duration = Duration::from_secs(1);

/// Why a serving handler cannot run under the operator's new settings.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct OperatorConflictError(String);

hourhand_core::error_into_string!(OperatorConflictError);

/// Why the registry cannot start.
#[derive(Debug, thiserror::Error)]
pub enum RegistryStartError {
    /// The directory is missing or cannot be read.
    #[error("cannot read the handlers directory {}: {source}", dir.display())]
    Directory {
        /// The directory.
        dir: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// A thread could not be started.
    #[error("cannot start a thread for the handlers directory: {0}")]
    Thread(io::Error),
}

/// The handlers directory, watched. Cheap to clone; it is watched until the last clone is dropped.
#[derive(Clone)]
pub struct HandlerRegistry(Arc<RegistryThreadsGuard>);

/// Stops the registry's threads when it is dropped.
struct RegistryThreadsGuard {
    shared: Arc<HandlerRegistryState>,
    wake_scanner: SyncSender<()>,
    /// To the thread that writes the history.
    version_tasks: mpsc::Sender<VersionCacheTask>,
}

/// The channels from the scan thread to the loader threads. The receivers are gone only when this process is about to end.
struct ModuleLoaderSenders {
    loads: mpsc::Sender<ModuleLoadRequest>,
    version_tasks: mpsc::Sender<VersionCacheTask>,
}

/// The state shared by all threads and the `HandlerRegistry` handle.
pub(crate) struct HandlerRegistryState {
    pub(crate) config: HandlerRegistryConfig,
    /// The operator settings of `config`, with the current secrets and databases.
    operator: ArcSwap<RuntimeOperatorSettings>,
    pub(crate) sandbox: Arc<Sandbox>,
    pub(crate) directory: Mutex<HandlersDirTracker>,
    pub(crate) stopping: AtomicBool,
    /// The store's canaries, once they are known.
    canaries: Mutex<Option<Arc<CanariesRecord>>>,
    /// The release that serves; `None` in a registry of a directory.
    release: Option<Mutex<Option<HandlersSnapshotInput>>>,
    snapshot_builder: Mutex<HandlersSnapshotBuilder>,
    /// The kinds whose kept versions were searched for one with steps.
    searched_for_steps: Mutex<BTreeSet<Name>>,
    snapshot: ArcSwap<HandlersSnapshot>,
    generation: tokio::sync::watch::Sender<u64>,
    startup_complete: tokio::sync::watch::Sender<bool>,
    schedules_file: Mutex<SchedulesFileTracker>,
    scanner: HandlersDirScanner,
    schedules: tokio::sync::watch::Sender<Arc<ParsedSchedulesFile>>,
}

impl HandlerRegistry {
    /// Scans the directory, starts to load what is in it, and watches it from then on. Blocks for the time of one scan.
    ///
    /// # Errors
    /// [`RegistryStartError`] when the directory is missing or cannot be read.
    pub fn start(
        config: HandlerRegistryConfig,
        sandbox: Arc<Sandbox>,
    ) -> Result<Self, RegistryStartError> {
        let scanner = HandlersDirScanner::default();
        let first_scan = scanner
            .scan(&config, &|stem| was_webhook(config.versions.as_ref(), stem))
            .map_err(|source| RegistryStartError::Directory {
                dir: config.dir.clone(),
                source,
            })?;

        let shared = Arc::new(HandlerRegistryState {
            scanner,
            ..HandlerRegistryState::new(config, sandbox)
        });
        if let Some(versions) = &shared.config.versions {
            for stem in versions.stems().unwrap_or_default() {
                let promotions = versions.promotions(&stem);
                shared.directory.lock().restore_promotions(stem, promotions);
            }
        }

        let (wake_scanner, wakeups) = mpsc::sync_channel(1);
        let (loads, to_load) = mpsc::channel();
        let (compiler, to_compile) = mpsc::channel();
        let (version_tasks, tasks) = mpsc::channel();
        let loaders = ModuleLoaderSenders {
            loads,
            version_tasks: version_tasks.clone(),
        };
        shared.apply_scan(first_scan, &loaders, None);

        shared.spawn_restarting(
            &wake_scanner,
            "handlers-load",
            move |shared, monitored, wake| {
                loader::run_module_loader(shared, monitored, &to_load, Some(&compiler), wake);
            },
        )?;
        shared.spawn_restarting(
            &wake_scanner,
            "handlers-compile",
            move |shared, monitored, wake| {
                loader::run_module_loader(shared, monitored, &to_compile, None, wake);
            },
        )?;
        shared.spawn_restarting(
            &wake_scanner,
            "handlers-versions",
            move |shared, monitored, wake| {
                loader::run_version_tasks(shared, monitored, &tasks, wake);
            },
        )?;
        shared.spawn_restarting(
            &wake_scanner,
            "handlers-scan",
            move |shared, monitored, wake| {
                shared.watch_directory(monitored, wake, &wakeups, &loaders);
            },
        )?;

        Ok(Self(Arc::new(RegistryThreadsGuard {
            shared,
            wake_scanner,
            version_tasks,
        })))
    }

    /// A registry that serves the releases passed to [`serve_release`](Self::serve_release). Its startup completes
    /// with the first one.
    pub fn for_releases(mut config: HandlerRegistryConfig, sandbox: Arc<Sandbox>) -> Self {
        config.operator = Arc::new(config.operator.for_releases());
        let shared = Arc::new(HandlerRegistryState {
            release: Some(Mutex::default()),
            ..HandlerRegistryState::new(config, sandbox)
        });
        Self(Arc::new(RegistryThreadsGuard {
            shared,
            wake_scanner: mpsc::sync_channel(1).0,
            version_tasks: mpsc::channel().0,
        }))
    }

    /// Loads a release without serving it. Only the problems of modules with a wanted kind count.
    /// Blocking.
    pub fn prepare_release(
        &self,
        contents: &ReleaseContents,
        is_wanted: &dyn Fn(&Name) -> bool,
    ) -> CompiledRelease {
        let shared = &self.0.shared;
        let snapshot = self.snapshot();
        let loaded: Vec<_> = snapshot
            .handlers_and_candidates()
            .map(|(_, handler)| Arc::clone(&handler.module))
            .collect();

        let prepared = prepare(
            contents,
            is_wanted,
            &loaded,
            &shared.sandbox,
            &self.operator(),
        );
        shared.sandbox.trim_cache();
        prepared
    }

    /// Puts a release into service: modules, candidates and schedules at once. Does nothing in a registry of a directory.
    pub fn serve_release(&self, prepared: &CompiledRelease) {
        let shared = &self.0.shared;
        let Some(release) = &shared.release else {
            return;
        };

        *release.lock() = Some(prepared.choice.clone());
        // Publishing under the channel's lock gives readers of the schedules the matching snapshot.
        shared.schedules.send_modify(|schedules| {
            *schedules = Arc::clone(&prepared.schedules);
            shared.publish();
        });
    }

    /// Applies the promotions in the store's record. The snapshot has them when this returns, if
    /// their modules are loaded.
    pub fn apply_promotions(&self, canaries: Arc<CanariesRecord>) {
        let shared = &self.0.shared;
        let is_first_record = shared.canaries.lock().replace(canaries).is_none();
        if is_first_record {
            // Startup may have completed without the promoted versions.
            shared.startup_complete.send_replace(false);
        }

        shared.publish();
        // The scan thread queues the resulting loads and history updates.
        self.0.trigger_scan();
    }

    /// Serves those of the store's kinds that a pattern covers. The snapshot has them when this returns.
    pub fn serve_pattern_kinds<'a>(&self, kinds: impl Iterator<Item = &'a Name>) {
        let snapshot = self.snapshot();
        let covered: BTreeSet<&Name> = kinds
            .filter(|kind| snapshot.handler_by_pattern(kind).is_some())
            .collect();
        // At the limit, the kinds that serve already stay.
        let (known, new): (Vec<_>, Vec<_>) = covered
            .into_iter()
            .partition(|kind| snapshot.kinds.contains_key(*kind));
        if new.is_empty() {
            return;
        }

        let served = known.into_iter().chain(new).take(COVERED_KINDS_MAX);
        self.0.shared.snapshot_builder.lock().pattern_kinds = served.cloned().collect();
        self.0.shared.publish();
    }

    /// Resolves when the cache directory has all changes so far, for commands and for the next start. That waits for a pinned
    /// version that is being compiled.
    pub async fn flush_history(&self) {
        let (done, answer) = tokio::sync::oneshot::channel();
        self.0.shared.send_history_updates(&self.0.version_tasks);
        // Without a thread, the sender is dropped.
        drop(self.0.version_tasks.send(VersionCacheTask::Flush(done)));
        let _ = answer.await;
    }

    /// The operator's settings that handlers have now.
    pub fn operator(&self) -> Arc<RuntimeOperatorSettings> {
        self.0.shared.operator.load_full()
    }

    /// Why a handler that serves now could not serve with these settings.
    pub fn conflict_with_operator(&self, operator: &RuntimeOperatorSettings) -> Option<String> {
        let shared = &self.0.shared;
        shared
            .snapshot_builder
            .lock()
            .rebuild_serving(&|path, version| {
                build_handlers(path, version, &shared.sandbox, operator)
            })
            .err()
    }

    /// Gives all handlers these settings at once. Running jobs keep the old ones.
    ///
    /// # Errors
    /// A [conflict](Self::conflict_with_operator) with a serving handler. Nothing changes then.
    pub fn set_operator(
        &self,
        operator: RuntimeOperatorSettings,
    ) -> Result<(), OperatorConflictError> {
        let shared = &self.0.shared;
        let mut builder = shared.snapshot_builder.lock();
        builder.serving = builder
            .rebuild_serving(&|path, version| {
                build_handlers(path, version, &shared.sandbox, &operator)
            })
            .map_err(OperatorConflictError)?;
        for with_steps in builder.last_with_steps.values_mut() {
            with_steps.invalidate_handler();
        }

        shared.operator.store(Arc::new(operator));
        drop(builder);
        shared.publish();
        Ok(())
    }

    /// Triggers a scan now, and retries all files that failed to load.
    pub fn reload(&self) {
        self.0.shared.directory.lock().retry_failed();
        self.0.shared.schedules_file.lock().force_reread();
        self.0.trigger_scan();
    }

    /// The current snapshot of the handlers.
    pub fn snapshot(&self) -> Arc<HandlersSnapshot> {
        self.0.shared.snapshot.load_full()
    }

    /// Subscribes to the generation number, which changes with each new snapshot.
    pub fn subscribe(&self) -> tokio::sync::watch::Receiver<u64> {
        self.0.shared.generation.subscribe()
    }

    /// Subscribes to the contents of `schedules.toml`.
    pub fn schedules(&self) -> tokio::sync::watch::Receiver<Arc<ParsedSchedulesFile>> {
        self.0.shared.schedules.subscribe()
    }

    /// Resolves when every file that was present at startup is loaded, reported as broken, or gone. It waits for all of
    /// them, however many there are. The wait for a file that keeps changing ends after 10 s.
    pub async fn wait_for_startup(&self) {
        let mut receiver = self.0.shared.startup_complete.subscribe();
        // The sender lives as long as `self`.
        let _ = receiver.wait_for(|is_complete| *is_complete).await;
    }

    /// Whether [`wait_for_startup`](Self::wait_for_startup) would return at once.
    pub fn is_startup_complete(&self) -> bool {
        *self.0.shared.startup_complete.borrow()
    }
}

impl RegistryThreadsGuard {
    fn trigger_scan(&self) {
        // A full channel wakes the scan thread too.
        let _ = self.wake_scanner.try_send(());
    }
}

impl Drop for RegistryThreadsGuard {
    fn drop(&mut self) {
        self.shared.stopping.store(true, Ordering::Release);
        self.trigger_scan();
    }
}

impl HandlerRegistryState {
    fn new(config: HandlerRegistryConfig, sandbox: Arc<Sandbox>) -> Self {
        Self {
            scanner: HandlersDirScanner::default(),
            directory: Mutex::new(HandlersDirTracker::new(
                config.module_bytes_max,
                config.pairing_timeout,
                config.serves_last_while_compiling,
            )),
            operator: ArcSwap::new(Arc::clone(&config.operator)),
            config,
            sandbox,
            stopping: AtomicBool::new(false),
            canaries: Mutex::default(),
            release: None,
            snapshot_builder: Mutex::default(),
            searched_for_steps: Mutex::default(),
            snapshot: ArcSwap::default(),
            generation: tokio::sync::watch::Sender::new(0),
            startup_complete: tokio::sync::watch::Sender::new(false),
            schedules_file: Mutex::new(SchedulesFileTracker::new(clock::monotonic())),
            schedules: tokio::sync::watch::Sender::default(),
        }
    }

    /// Starts a thread that restarts its body after a panic, because an unwatched directory would go unnoticed for days.
    /// Restarting the whole runner wouldn't help: a manifest that causes the panic would cause it again.
    fn spawn_restarting(
        self: &Arc<Self>,
        wake_scanner: &SyncSender<()>,
        name: &'static str,
        body: impl Fn(&Self, &LoopProgressReporter, &SyncSender<()>) + Send + 'static,
    ) -> Result<(), RegistryStartError> {
        let shared = Arc::clone(self);
        let wake_scanner = wake_scanner.clone();
        let monitored = self.config.loops.register(name);

        let run = move || {
            while catch_unwind(AssertUnwindSafe(|| {
                body(&shared, &monitored, &wake_scanner)
            }))
            .is_err()
            {
                tracing::error!(
                    thread = name,
                    "a thread of the handlers directory panicked: restarting it"
                );
                std::thread::sleep(PANIC_RESTART_DELAY);
            }
        };

        std::thread::Builder::new()
            .name(name.to_owned())
            .spawn(run)
            .map(drop)
            .map_err(RegistryStartError::Thread)
    }

    /// The scan thread: scans at intervals, when it is woken, and when a file is due for a recheck.
    fn watch_directory(
        &self,
        monitored: &LoopProgressReporter,
        wake_scanner: &SyncSender<()>,
        wakeups: &Receiver<()>,
        loaders: &ModuleLoaderSenders,
    ) {
        let mut watch = HandlersDirWatch::new(
            &self.config,
            wake_scanner.clone(),
            Arc::clone(&self.scanner.writers),
        );
        let mut is_readable = true;

        loop {
            let wait = self.time_until_next_scan();
            let idle = monitored.idle();
            let woken = wakeups.recv_timeout(wait);
            drop(idle);
            if woken == Err(RecvTimeoutError::Disconnected) || self.stopping.load(Ordering::Acquire)
            {
                return;
            }

            // A network file system may block for any time.
            let blocked = monitored.blocked_on_os();
            watch.renew_if_needed();
            let scanned = self
                .scanner
                .scan(&self.config, &|stem| self.was_webhook(stem));
            drop(blocked);

            // The owner of a temporary directory removes it after the stop.
            if self.stopping.load(Ordering::Acquire) {
                return;
            }

            RunnerProblemKind::HandlersDir
                .set(&self.config.dir.to_string_lossy(), scanned.as_ref().err());
            let was_readable = std::mem::replace(&mut is_readable, scanned.is_ok());
            match scanned {
                Ok(scanned) => self.apply_scan(scanned, loaders, Some(monitored)),
                // Nothing is unloaded: a short failure of a network file system must not stop jobs.
                Err(error) if was_readable => {
                    tracing::error!(
                        dir = %self.config.dir.display(), %error,
                        "cannot read the handlers directory: loaded handlers keep serving"
                    );
                }
                Err(_) => {}
            }

            // Debounce: events come in bursts, and one scan covers them all.
            std::thread::sleep(SCAN_PAUSE);
        }
    }

    fn time_until_next_scan(&self) -> Duration {
        let mut wait = self.config.scan_interval;

        let next_check = self.directory.lock().next_check(clock::monotonic());
        if let Some(next_check) = next_check {
            wait = wait.min(next_check);
        }
        if self.schedules_file.lock().has_unread_change()
            || self.scanner.writers.has_unfinished_writes()
        {
            wait = wait.min(UNFINISHED_WRITE_RESCAN_DELAY);
        }

        wait
    }

    /// Whether the version of a name that served last is a webhook, in this process or else before it.
    fn was_webhook(&self, stem: &str) -> bool {
        let last_format = self
            .directory
            .lock()
            .get(stem)
            .and_then(|entry| Some(entry.last_served.as_ref()?.module.format()));

        match last_format {
            Some(format) => format == HandlerFileFormat::Webhook,
            None => was_webhook(self.config.versions.as_ref(), stem),
        }
    }

    /// Applies the result of a scan: queues loads, reads manifests, and publishes the changes.
    fn apply_scan(
        &self,
        scanned: Vec<ScannedFilesOfOneModule>,
        loaders: &ModuleLoaderSenders,
        monitored: Option<&LoopProgressReporter>,
    ) {
        let now = clock::monotonic();
        let mut directory = self.directory.lock();
        let loads = directory.apply_scan(scanned, now, clock::wall_ms());
        let restores = directory.restores_due(now);
        let manifests = directory.manifests_due(now);
        drop(directory);

        for request in loads {
            let _ = loaders.loads.send(request);
        }
        for request in restores {
            let _ = loaders
                .version_tasks
                .send(VersionCacheTask::Restore(request));
        }

        for (path, fingerprint) in manifests {
            let blocked = monitored.map(LoopProgressReporter::blocked_on_os);
            let read = manifest_file::read_if_unchanged(&path, &fingerprint);
            drop(blocked);
            if let Some(entry) = self.directory.lock().get_mut(&path) {
                entry.manifest.apply_read_result(
                    fingerprint,
                    read,
                    clock::monotonic(),
                    clock::wall_ms(),
                );
            }
        }

        let blocked = monitored.map(LoopProgressReporter::blocked_on_os);
        let schedules = self.schedules_file.lock().poll(
            &self.config.dir,
            &self.scanner.writers,
            clock::monotonic(),
        );
        drop(blocked);
        if let Some(schedules) = schedules {
            self.schedules.send_replace(schedules);
        }

        self.publish();
        self.send_history_updates(&loaders.version_tasks);
    }

    /// Hands the pending updates of the history to the thread that writes them.
    fn send_history_updates(&self, version_tasks: &mpsc::Sender<VersionCacheTask>) {
        for update in self.snapshot_builder.lock().history_updates.drain(..) {
            let _ = version_tasks.send(VersionCacheTask::UpdateHistory(update));
        }
    }

    /// Replaces the snapshot, if it has changed.
    pub(crate) fn publish(&self) {
        let mut builder = self.snapshot_builder.lock();
        let now = clock::monotonic();
        let wall_ms = clock::wall_ms();
        let build = |path: &_, version: &mut _| {
            build_handlers(path, version, &self.sandbox, &self.operator.load())
        };

        let (choice, is_startup_complete) = match &self.release {
            Some(release) => {
                let Some(choice) = release.lock().clone() else {
                    return;
                };
                (choice, true)
            }
            None => {
                let mut directory = self.directory.lock();
                let canaries = self.canaries.lock().clone();
                let mut choice = directory.choose_versions(
                    &build,
                    canaries.as_deref(),
                    now,
                    wall_ms,
                    &mut builder.history_updates,
                );
                choice
                    .ignored
                    .extend(self.scanner.strays.lock().files_to_report(now));
                (choice, directory.is_startup_complete(now))
            }
        };

        if let Some(snapshot) = builder.next_snapshot(&choice, &build, is_startup_complete, wall_ms)
        {
            let generation = snapshot.generation;
            self.snapshot.store(Arc::new(snapshot));
            self.generation.send_replace(generation);
        }
        if is_startup_complete {
            self.startup_complete.send_replace(true);
        }
    }
}
