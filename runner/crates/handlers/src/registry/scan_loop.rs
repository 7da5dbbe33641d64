//! The `handlers-scan` thread. It scans the directory at intervals, and earlier after a file system event.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, Receiver, RecvTimeoutError, SyncSender};
use std::time::Duration;

use hourhand_core::clock;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_sandbox::HandlerFileFormat;
use hourhand_util::loop_monitor::LoopProgressReporter;

use super::HandlerRegistryState;
use crate::directory::manifest_file;
use crate::directory::when_to_load::SCAN_PAUSE;
use crate::files::loader::{ModuleLoadRequest, VersionCacheTask};
use crate::files::scan::ScannedFilesOfOneModule;
use crate::files::watch::HandlersDirWatch;
use crate::versions::history_file::was_webhook;

/// The delay before rescanning a schedules file that may still be being written.
const UNFINISHED_WRITE_RESCAN_DELAY: Duration = Duration::from_millis(300);

/// The channels from the scan thread to the loader threads. The receivers are gone only when this process is about to end.
pub(super) struct ModuleLoaderSenders {
    pub(super) loads: mpsc::Sender<ModuleLoadRequest>,
    pub(super) version_tasks: mpsc::Sender<VersionCacheTask>,
}

impl HandlerRegistryState {
    /// The scan thread: scans at intervals, when it is woken, and when a file is due for a recheck.
    pub(super) fn watch_directory(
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
    pub(super) fn apply_scan(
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
    pub(super) fn send_history_updates(&self, version_tasks: &mpsc::Sender<VersionCacheTask>) {
        for update in self.snapshot_builder.lock().history_updates.drain(..) {
            let _ = version_tasks.send(VersionCacheTask::UpdateHistory(update));
        }
    }
}
