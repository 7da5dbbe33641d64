//! Which modules were loaded, and which failed to load, by the states of the handlers directory.

use std::collections::BTreeSet;
use std::path::PathBuf;

use hourhand_handlers::{HandlerFileStatus, HandlerStatus};

/// How many modules have loaded, and how many have failed to load.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ModuleLoadCounts {
    pub loaded: u64,
    pub failed: u64,
}

/// Remembers the loads that it has counted, to count each one once.
#[derive(Default)]
pub struct ModuleLoadCounter {
    counted: BTreeSet<CountedModuleLoad>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct CountedModuleLoad {
    has_failed: bool,
    file: PathBuf,
    since_ms: u64,
}

impl ModuleLoadCounter {
    /// How many versions have begun to serve since the last call, and how many problems are new.
    pub fn count_new(&mut self, handlers: &[HandlerStatus]) -> ModuleLoadCounts {
        let current: BTreeSet<_> = handlers
            .iter()
            .filter(|handler| handler.status != HandlerFileStatus::Draining)
            .map(|handler| CountedModuleLoad {
                has_failed: handler.status == HandlerFileStatus::Broken,
                file: handler.file.clone(),
                since_ms: handler.since_ms,
            })
            .collect();

        let mut loaded = 0;
        let mut failed = 0;
        for new_result in current.difference(&self.counted) {
            if new_result.has_failed {
                failed += 1;
            } else {
                loaded += 1;
            }
        }

        self.counted = current;
        ModuleLoadCounts { loaded, failed }
    }
}
