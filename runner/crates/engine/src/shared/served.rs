//! What this runner serves: the kinds that have a handler, less those that its settings leave out.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use hourhand_config::RunSettings;
use hourhand_core::names::Name;
use hourhand_handlers::{Handler, Registry};
use hourhand_sql::Databases;
use hourhand_store::Lane;
use tokio::sync::Notify;

use super::origins::Origins;
use crate::canaries::known::KnownCanaries;

mod databases;
pub(crate) mod file_reports;
mod obstacles;
pub(crate) mod report;

pub(crate) struct Served {
    pub(crate) registry: Registry,
    /// Only these kinds; all when empty.
    kinds: HashSet<Name>,
    /// Only these queues; all when empty.
    queues: HashSet<Name>,
    pub(crate) canaries: KnownCanaries,
    pub(crate) namespace: Name,
    pub(crate) databases: Arc<Databases>,
    pub(crate) origins: Origins,
    pub(crate) steps: crate::steps::guard::Guard,
    /// Notified at SIGHUP, if the handlers come from the store.
    pub(crate) reloads: Option<Arc<Notify>>,
    pub(crate) obstacles: obstacles::MetObstacles,
    reporting: report::Reporting,
}

impl Served {
    pub(crate) fn new(registry: Registry, settings: &RunSettings) -> Self {
        let to_set = |names: &Option<BTreeSet<Name>>| names.iter().flatten().cloned().collect();

        Self {
            registry,
            kinds: to_set(&settings.kinds),
            queues: to_set(&settings.queues),
            canaries: KnownCanaries::default(),
            namespace: settings.store.namespace.clone(),
            databases: Arc::default(),
            origins: Origins::default(),
            steps: Default::default(),
            reloads: settings.deploy.is_from_store().then(Arc::default),
            obstacles: obstacles::MetObstacles::default(),
            reporting: report::Reporting::new(settings.deploy.is_from_store()),
        }
    }

    /// Retries the handlers that have failed to load.
    pub(crate) fn retry_handlers(&self) {
        match &self.reloads {
            Some(reloads) => reloads.notify_one(),
            None => self.registry.reload(),
        }
    }

    /// Whether the settings let this runner serve a kind.
    pub(crate) fn wants(&self, kind: &Name) -> bool {
        self.kinds.is_empty() || self.kinds.contains(kind) || self.wants_pattern_of(kind)
    }

    /// Whether the settings name a handler whose pattern matches this kind.
    fn wants_pattern_of(&self, kind: &Name) -> bool {
        self.registry
            .snapshot()
            .by_pattern(kind)
            .is_some_and(|handler| self.kinds.contains(&handler.kind))
    }

    /// Whether this runner claims from a lane.
    pub(crate) fn has(&self, lane: &Lane) -> bool {
        let snapshot = self.registry.snapshot();
        let is_allowed =
            self.wants(&lane.kind) && (self.queues.is_empty() || self.queues.contains(&lane.queue));
        if !is_allowed {
            return false;
        }

        snapshot.kinds.contains_key(&lane.kind) || snapshot.by_pattern(&lane.kind).is_some()
    }

    /// The kinds that are served now, in order.
    pub(crate) fn kinds(&self) -> Vec<Name> {
        let snapshot = self.registry.snapshot();
        let kinds = snapshot.kinds.keys().filter(|kind| self.wants(kind));
        kinds.cloned().collect()
    }

    /// The stable version that serves a kind at this moment.
    pub(crate) fn handler(&self, kind: &Name) -> Option<Arc<Handler>> {
        self.registry.snapshot().handler(kind).cloned()
    }
}
