//! Starts the registry of a handlers directory, and passes requests to its threads.
//!
//! One thread runs the [scan loop](super::scan_loop), and three more load changed files ([`loader`]).

use std::collections::BTreeSet;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, SyncSender};
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_sandbox::Sandbox;
use hourhand_util::loop_monitor::LoopProgressReporter;

use super::scan_loop::ModuleLoaderSenders;
use super::{HandlerRegistry, HandlerRegistryConfig, HandlerRegistryState, RegistryThreadsGuard};
use crate::canary::CanariesRecord;
use crate::files::loader::{self, VersionCacheTask};
use crate::files::scan::HandlersDirScanner;
use crate::versions::history_file::was_webhook;

/// The delay before a thread that panicked restarts.
const PANIC_RESTART_DELAY: Duration = Duration::from_secs(1);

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
                loader::run_module_loader(shared, monitored, &to_load, &compiler, wake);
            },
        )?;
        shared.spawn_restarting(
            &wake_scanner,
            "handlers-compile",
            move |shared, monitored, wake| {
                loader::run_module_compiler(shared, monitored, &to_compile, wake);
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

    /// Resolves when the cache directory has all changes so far, for commands and for the next start. That waits for a pinned
    /// version that is being compiled.
    pub async fn flush_history(&self) {
        let (done, answer) = tokio::sync::oneshot::channel();
        self.0.shared.send_history_updates(&self.0.version_tasks);
        // Without a thread, the sender is dropped.
        drop(self.0.version_tasks.send(VersionCacheTask::Flush(done)));
        let _ = answer.await;
    }

    /// Resolves when several modules wait for the compiler. Only one task may wait at a time.
    pub async fn wait_for_compile_backlog(&self) {
        let shared = &self.0.shared;
        while !shared.compile_queue.lock().has_backlog() {
            shared.compilation_queued.notified().await;
        }
    }

    /// Compiles the modules of these kinds before all others, until the next call. A running compilation continues.
    pub fn compile_first(&self, kinds: BTreeSet<Name>) {
        self.0.shared.compile_queue.lock().set_overdue_kinds(kinds);
    }

    /// Triggers a scan now, and retries all files that failed to load.
    pub fn reload(&self) {
        self.0.shared.directory.lock().retry_failed();
        self.0.shared.schedules_file.lock().force_reread();
        self.0.trigger_scan();
    }
}

impl HandlerRegistryState {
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
}
