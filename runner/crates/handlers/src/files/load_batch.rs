//! Publishes a series of loads together, because each snapshot, scan and trim visits all modules.

use std::sync::mpsc::SyncSender;
use std::time::Duration;

use hourhand_core::clock::{self, Monotonic};

use crate::registry::HandlerRegistryState;

const PUBLISH_INTERVAL_MIN: Duration = Duration::from_millis(100);
const PUBLISH_INTERVAL_PER_MODULE: Duration = Duration::from_millis(1);

/// The work that is left over from one thread's loads.
pub(super) struct ModuleLoadBatch<'a> {
    registry: &'a HandlerRegistryState,
    wake_scanner: &'a SyncSender<()>,
    published_at: Monotonic,
    pub(super) needs_publish: bool,
    pub(super) needs_trim: bool,
}

impl<'a> ModuleLoadBatch<'a> {
    /// The first batch counts as changed, because the thread may have restarted after a panic. Its scan also finds
    /// the files that changed before the directory was watched.
    pub(super) fn new(
        registry: &'a HandlerRegistryState,
        wake_scanner: &'a SyncSender<()>,
    ) -> Self {
        Self {
            registry,
            wake_scanner,
            published_at: clock::monotonic(),
            needs_publish: true,
            needs_trim: true,
        }
    }

    pub(super) fn publish(&mut self) {
        if !self.needs_publish {
            return;
        }

        self.registry.publish();
        self.needs_publish = false;
        self.published_at = clock::monotonic();

        // Wake the scan thread, so that it recomputes when its next scan is due. A full channel wakes it too.
        let _ = self.wake_scanner.try_send(());
    }

    pub(super) fn publish_if_interval_has_passed(&mut self) {
        let modules = self.registry.directory.lock().module_count();
        if self.published_at.elapsed() >= publish_interval(modules) {
            self.publish();
        }
    }

    /// Publishes, and trims the caches. Call it when no more loads are queued.
    pub(super) fn finish(&mut self) {
        self.publish();

        if self.needs_trim {
            self.needs_trim = false;
            self.registry.sandbox.trim_cache();
            if let Some(versions) = &self.registry.config.versions {
                versions.trim();
            }
        }
    }
}

/// The time between snapshots while more loads are queued. It grows like their cost, so they take a fixed share of a start.
fn publish_interval(modules: usize) -> Duration {
    PUBLISH_INTERVAL_MIN.max(PUBLISH_INTERVAL_PER_MODULE * modules as u32)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_publish_interval_grows_with_the_directory() {
        for (modules, interval_ms) in [(0, 100), (100, 100), (300, 300), (2_000, 2_000)] {
            assert_eq!(publish_interval(modules).as_millis(), interval_ms);
        }
    }
}
