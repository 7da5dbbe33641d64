//! Waits until files of the projects may have changed: for file system events, with polling as a fallback.

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::time::Duration;

use hourhand_handlers::files::watch::may_be_change;
use notify::{Event, RecommendedWatcher, RecursiveMode, Watcher};

/// Debounce time after an event, as editors write a file in several steps.
const DEBOUNCE: Duration = Duration::from_millis(40);
/// The longest debounce.
const DEBOUNCE_MAX: Duration = Duration::from_millis(500);
/// The polling interval: for scans of files without events, and for checks for a stop.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// After this many intervals without events, all files are scanned: a replaced directory sends no events.
const IDLE_POLLS_MAX: u32 = 4;

/// Watches the directories with sources.
pub(super) struct SourceDirectoryWatcher {
    events: Receiver<()>,
    watcher: Option<RecommendedWatcher>,
    watched: BTreeSet<PathBuf>,
    /// Why a directory could not be watched.
    watch_error: Option<String>,
    has_reported_error: bool,
    /// Polling intervals in a row without events.
    idle_polls: u32,
}

impl SourceDirectoryWatcher {
    /// Watches nothing yet.
    pub(super) fn new() -> Self {
        let (sender, events) = mpsc::sync_channel(1);
        let watcher = notify::recommended_watcher(move |event: notify::Result<Event>| {
            if event.map_or(true, |event| may_be_change(&event)) {
                // If the channel is full, an event is pending already.
                let _ = sender.try_send(());
            }
        });

        let (watcher, watch_error) = match watcher {
            Ok(watcher) => (Some(watcher), None),
            Err(error) => (None, Some(error.to_string())),
        };
        Self {
            events,
            watcher,
            watched: BTreeSet::new(),
            watch_error,
            has_reported_error: false,
            idle_polls: 0,
        }
    }

    /// Watches exactly these directories from now on.
    pub(super) fn set_directories<'a>(&mut self, dirs: impl Iterator<Item = &'a PathBuf>) {
        let wanted: BTreeSet<PathBuf> = dirs.cloned().collect();
        let Some(watcher) = &mut self.watcher else {
            return;
        };

        for removed in self.watched.difference(&wanted) {
            // Fails for a deleted directory, which is no longer watched anyway.
            let _ = watcher.unwatch(removed);
        }
        for added in wanted.difference(&self.watched) {
            if let Err(error) = watcher.watch(Path::new(added), RecursiveMode::NonRecursive)
                && added.is_dir()
            {
                self.watch_error = Some(error.to_string());
            }
        }
        self.watched = wanted;
    }

    /// Why directories are scanned instead of watched. Returned once.
    pub(super) fn take_unreported_error(&mut self) -> Option<&str> {
        if self.has_reported_error {
            return None;
        }

        self.has_reported_error = self.watch_error.is_some();
        self.watch_error.as_deref()
    }

    /// Waits until files may have changed. Returns false after a pause, so that the caller can check for a stop.
    pub(super) fn wait_for_change(&mut self) -> bool {
        match self.events.recv_timeout(POLL_INTERVAL) {
            Ok(()) => self.idle_polls = 0,
            Err(RecvTimeoutError::Timeout) => {
                self.idle_polls = (self.idle_polls + 1) % IDLE_POLLS_MAX;
                return self.watch_error.is_some() || self.idle_polls == 0;
            }
            // There is no watcher.
            Err(RecvTimeoutError::Disconnected) => {
                std::thread::sleep(POLL_INTERVAL);
                return true;
            }
        }

        let mut waited = Duration::ZERO;
        while waited < DEBOUNCE_MAX && self.events.recv_timeout(DEBOUNCE).is_ok() {
            waited += DEBOUNCE;
        }
        true
    }
}
