//! What this runner serves: the kinds that have a handler, less those that its settings leave out.

use std::collections::{BTreeSet, HashSet};
use std::sync::Arc;

use hourhand_config::RunnerSettings;
use hourhand_core::aliases::KindAliases;
use hourhand_core::names::Name;
use hourhand_handlers::{Handler, HandlerRegistry, HandlersSnapshot};
use hourhand_sql::DatabaseRegistry;
use hourhand_store::Lane;
use parking_lot::Mutex;
use tokio::sync::Notify;

use super::retention_policy::RetentionPolicy;
use super::slot_reserve::SlotReserve;

pub(crate) mod databases;
pub(crate) mod file_reports;
pub(crate) mod report;

pub(crate) struct ServedHandlers {
    pub(crate) registry: HandlerRegistry,
    /// Only these kinds; all when empty.
    only_kinds: HashSet<Name>,
    /// Only these queues; all when empty.
    only_queues: HashSet<Name>,
    pub(crate) namespace: Name,
    pub(crate) databases: Arc<DatabaseRegistry>,
    pub(crate) retention: RetentionPolicy,
    /// Notified at SIGHUP, if the handlers come from the store.
    pub(crate) reload_requests: Option<Arc<Notify>>,
    /// The store's record, as [`AliasRecorder`](crate::upkeep::aliases::AliasRecorder) has read it last.
    pub(crate) recorded_aliases: Mutex<KindAliases>,
    reporting: report::HandlerReportCache,
}

impl ServedHandlers {
    pub(crate) fn new(registry: HandlerRegistry, settings: &RunnerSettings) -> Self {
        let to_set = |names: &Option<BTreeSet<Name>>| names.iter().flatten().cloned().collect();

        Self {
            retention: RetentionPolicy::new(settings, registry.clone()),
            registry,
            only_kinds: to_set(&settings.kinds),
            only_queues: to_set(&settings.queues),
            namespace: settings.store.namespace.clone(),
            databases: Arc::default(),
            reload_requests: settings.deploy.is_from_store().then(Arc::default),
            recorded_aliases: Mutex::default(),
            reporting: report::HandlerReportCache::new(settings.deploy.is_from_store()),
        }
    }

    /// Retries the handlers that have failed to load.
    pub(crate) fn retry_handlers(&self) {
        match &self.reload_requests {
            Some(reloads) => reloads.notify_one(),
            None => self.registry.reload(),
        }
    }

    /// Whether the settings let this runner serve a kind.
    pub(crate) fn allows_kind(&self, kind: &Name) -> bool {
        self.only_kinds.is_empty() || self.only_kinds.contains(kind) || self.allows_pattern_of(kind)
    }

    /// Whether the settings name a handler whose pattern matches this kind.
    fn allows_pattern_of(&self, kind: &Name) -> bool {
        self.registry
            .snapshot()
            .handler_by_pattern(kind)
            .is_some_and(|handler| self.only_kinds.contains(&handler.kind))
    }

    /// Whether this runner claims from a lane.
    pub(crate) fn serves_lane(&self, lane: &Lane) -> bool {
        let snapshot = self.registry.snapshot();
        let is_allowed = self.allows_kind(&lane.kind)
            && (self.only_queues.is_empty() || self.only_queues.contains(&lane.queue));
        if !is_allowed {
            return false;
        }

        snapshot.kinds.contains_key(&lane.kind) || snapshot.handler_by_pattern(&lane.kind).is_some()
    }

    /// The kinds that are served now, in order.
    pub(crate) fn kinds(&self) -> Vec<Name> {
        let snapshot = self.registry.snapshot();
        let kinds = snapshot.kinds.keys().filter(|kind| self.allows_kind(kind));
        kinds.cloned().collect()
    }

    /// The aliases of all renamed kinds, by the last reading of their record.
    pub(crate) fn aliases(&self) -> KindAliases {
        self.with_own_aliases(&self.recorded_aliases.lock())
    }

    /// The recorded aliases, and those that this runner is about to record.
    pub(crate) fn with_own_aliases(&self, recorded: &KindAliases) -> KindAliases {
        let snapshot = self.registry.snapshot();
        recorded.iter().chain(self.own_aliases(&snapshot)).collect()
    }

    /// The aliases that this runner declares. Its handlers can't redirect a kind that it must leave to others.
    pub(crate) fn own_aliases<'a>(
        &self,
        snapshot: &'a HandlersSnapshot,
    ) -> impl Iterator<Item = (&'a Name, &'a Name)> {
        let all = snapshot.aliases.iter();
        all.filter(|(kind, alias)| self.allows_kind(kind) && self.allows_kind(alias))
    }

    /// The reserve that the served kinds need on a runner with this many slots.
    pub(crate) fn slot_reserve(&self, slots: usize) -> SlotReserve {
        let snapshot = self.registry.snapshot();
        let served = snapshot
            .handlers()
            .map(|(kind, handler)| (kind, handler.concurrency));
        // After a restart, the first module's backlog would otherwise take all slots before the second has loaded.
        let unloaded = snapshot.reserved_kinds.iter().map(|kind| (kind, None));

        let kinds = unloaded
            .chain(served)
            .filter(|(kind, _)| self.allows_kind(kind));
        SlotReserve::new(slots, kinds.collect())
    }

    /// The stable version that serves a kind at this moment.
    pub(crate) fn handler(&self, kind: &Name) -> Option<Arc<Handler>> {
        self.registry.snapshot().handler(kind).cloned()
    }
}
