//! Watches the handlers directory for file system events, which trigger scans.
//!
//! The directory is watched, not its files: editors and deployments replace files, and a watch stays with the old one.
//! Where there are no events (network file systems, no inotify watch left), only scans find changes.

use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::SyncSender;
use std::time::Duration;

use hourhand_core::clock::{self, Monotonic};
use notify::event::{AccessKind, AccessMode, ModifyKind};
use notify::{Event, EventKind, RecommendedWatcher, RecursiveMode, Watcher};

use super::network::network_file_system;
use super::writers::FileWriteTracker;
use crate::HandlerRegistryConfig;

/// The delay between two attempts to set up the watch.
const RETRY_INTERVAL: Duration = Duration::from_secs(60);

/// The watch on the handlers directory. It is renewed when another directory replaces the one at the path.
pub(crate) struct HandlersDirWatch {
    dir: PathBuf,
    scan_interval: Duration,
    uses_events: bool,
    wake_scanner: SyncSender<()>,
    writers: Arc<FileWriteTracker>,
    /// The device and inode numbers of the watched directory.
    watched_inode: Option<(u64, u64)>,
    /// Events stop when this is dropped.
    watcher: Option<RecommendedWatcher>,
    /// The directory was moved or deleted. Another one may take its path, and even its inode number.
    is_dir_lost: Arc<AtomicBool>,
    failed_at: Option<Monotonic>,
    is_failure_logged: bool,
}

impl HandlersDirWatch {
    /// Watches the directory, and wakes the scanner for each relevant event. Logs how changes are
    /// detected.
    pub(crate) fn new(
        config: &HandlerRegistryConfig,
        wake_scanner: SyncSender<()>,
        writers: Arc<FileWriteTracker>,
    ) -> Self {
        let mut watch = Self {
            dir: config.dir.clone(),
            scan_interval: config.scan_interval,
            uses_events: config.uses_events,
            wake_scanner,
            writers,
            watched_inode: None,
            watcher: None,
            is_dir_lost: Arc::default(),
            failed_at: None,
            is_failure_logged: false,
        };

        watch.renew_if_needed();
        watch.log_detection_method();
        watch
    }

    fn log_detection_method(&self) {
        let dir = std::path::absolute(&self.dir).unwrap_or_else(|_| self.dir.clone());
        let dir = dir.display();
        let every_ms = self.scan_interval.as_millis() as u64;

        if !self.uses_events {
            tracing::info!(
                %dir, every_ms,
                "file system events are off: scanning the handlers directory for changes"
            );
        } else if let Some(kind) = network_file_system(&self.dir) {
            tracing::info!(
                %dir, every_ms, file_system = kind,
                "the file system does not report changes made on other machines: scanning the handlers \
                 directory for changes"
            );
        } else if self.watcher.is_some() {
            tracing::info!(%dir, every_ms, "watching the handlers directory");
        }
    }

    /// Renews the watch if the directory at the path was replaced, or if a retry is due.
    pub(crate) fn renew_if_needed(&mut self) {
        if !self.uses_events {
            return;
        }
        let Ok(metadata) = fs::metadata(&self.dir) else {
            return;
        };

        let inode = (metadata.dev(), metadata.ino());
        let was_lost = self.is_dir_lost.swap(false, Ordering::AcqRel);
        let was_replaced = was_lost || self.watched_inode != Some(inode);
        let now = clock::monotonic();
        let is_retry_due = self
            .failed_at
            .is_some_and(|failed_at| now.duration_since(failed_at) >= RETRY_INTERVAL);
        if !was_replaced && !is_retry_due {
            return;
        }

        self.watched_inode = Some(inode);
        match self.start_watcher() {
            Ok(watcher) => {
                self.watcher = Some(watcher);
                self.failed_at = None;
                if self.is_failure_logged {
                    self.is_failure_logged = false;
                    tracing::info!(
                        dir = %self.dir.display(),
                        "file system events for the handlers directory are back"
                    );
                }
            }
            Err(error) => {
                self.watcher = None;
                self.failed_at = Some(now);
                if !self.is_failure_logged {
                    self.is_failure_logged = true;
                    let every_ms = self.scan_interval.as_millis() as u64;
                    tracing::warn!(
                        dir = %self.dir.display(), %error, every_ms,
                        "no file system events for the handlers directory: scanning it for changes"
                    );
                }
            }
        }
    }

    fn start_watcher(&self) -> notify::Result<RecommendedWatcher> {
        let wake_scanner = self.wake_scanner.clone();
        let is_dir_lost = Arc::clone(&self.is_dir_lost);
        let dir = self.dir.clone();
        let writers = Arc::clone(&self.writers);

        // Events were lost while there was no watch.
        writers.record_event(None);

        let mut watcher = notify::recommended_watcher(move |event: notify::Result<Event>| {
            let event = event.as_ref().ok();
            writers.record_event(event);

            if event.is_some_and(|event| ends_the_watch(event, &dir)) {
                is_dir_lost.store(true, Ordering::Release);
            }
            if event.is_none_or(may_be_change) {
                // If the channel is full, a wake-up is already pending.
                let _ = wake_scanner.try_send(());
            }
        })?;

        watcher.watch(&self.dir, RecursiveMode::NonRecursive)?;
        Ok(watcher)
    }
}

/// Whether the event shows that the directory itself was moved or deleted.
fn ends_the_watch(event: &Event, dir: &Path) -> bool {
    let is_about_dir = event.paths.iter().any(|path| path == dir);
    let is_move_or_removal = matches!(
        event.kind,
        EventKind::Remove(_) | EventKind::Modify(ModifyKind::Name(_))
    );

    is_about_dir && is_move_or_removal
}

/// Whether an event may be a change. Reading files causes events too, which must not trigger another scan.
pub fn may_be_change(event: &Event) -> bool {
    event.need_rescan()
        || match event.kind {
            EventKind::Access(AccessKind::Close(AccessMode::Write)) => true,
            EventKind::Access(_) => false,
            _ => true,
        }
}
