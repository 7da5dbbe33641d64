//! Publishes which handler serves each kind. Each change replaces the [`HandlersSnapshot`] as a whole.
//!
//! The handlers come from a watched [`directory`], or from [`releases`].

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{self, SyncSender};

use arc_swap::ArcSwap;
use hourhand_core::clock;
use hourhand_core::names::Name;
use hourhand_sandbox::Sandbox;
use parking_lot::Mutex;

use super::HandlersSnapshot;
use super::directory::HandlersDirTracker;
use super::publish::{HandlersSnapshotBuilder, HandlersSnapshotInput, build_handlers};
use super::schedules_file::{ParsedSchedulesFile, SchedulesFileTracker};
use crate::canary::CanariesRecord;
use crate::files::compile_queue::CompileQueue;
use crate::files::loader::VersionCacheTask;
use crate::files::scan::HandlersDirScanner;
use crate::manifest::RuntimeOperatorSettings;
use crate::patterns::COVERED_KINDS_MAX;

mod config;
mod directory;
mod operator;
mod releases;
mod scan_loop;
mod with_steps;

pub use config::{HandlerRegistryConfig, PAIRING_TIMEOUT};
pub use directory::RegistryStartError;
pub use operator::OperatorConflictError;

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

/// The state shared by all threads and the `HandlerRegistry` handle.
pub(crate) struct HandlerRegistryState {
    pub(crate) config: HandlerRegistryConfig,
    /// The operator settings of `config`, with the current secrets and databases.
    operator: ArcSwap<RuntimeOperatorSettings>,
    pub(crate) sandbox: Arc<Sandbox>,
    pub(crate) directory: Mutex<HandlersDirTracker>,
    pub(crate) compile_queue: Mutex<CompileQueue>,
    pub(crate) compilation_queued: tokio::sync::Notify,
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
            compile_queue: Mutex::default(),
            compilation_queued: tokio::sync::Notify::new(),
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
