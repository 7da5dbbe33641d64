//! Tracks the store's canaries, starts the ramps that manifests declare, judges running canaries,
//! and restarts or ends those whose versions no runner has.
//!
//! Every runner tracks them. One runner that has a candidate judges for the fleet ([`RunnerRoleElection`](hourhand_fleet::reporter::RunnerRoleElection)).
//! Changes are compare-and-swap, so two judges do no harm.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_fleet::reporter::RunnerRoleElection;
use hourhand_fleet::runners;
use hourhand_handlers::ModuleOnCanaryTrial;
use hourhand_handlers::canary::{CanariesRecord, Canary, CanaryState};
use hourhand_store::StoreError;
use hourhand_util::loop_monitor::LoopProgressReporter;
use tokio::sync::watch;

use super::hooks::CanaryHooks;
use super::orphans::{OrphanedCanaryDetector, lacks_canary_versions};
use super::record_cache::CanariesRecordCache;
use super::record_sync;
use super::shadows::ShadowRunQueue;
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::store_handle::StoreHandle;
use crate::run::executor::JobExecutor;
use crate::shared::served::ServedHandlers;
use crate::shared::shutdown::ShutdownSignal;

/// How often running canaries are judged.
const JUDGE_INTERVAL: Duration = Duration::from_secs(2);
/// How often the examples of shadows are checked, while there are any.
const EXAMPLE_CHECK_INTERVAL: Duration = Duration::from_secs(10);

pub(crate) struct CanaryController {
    store_handle: Arc<StoreHandle>,
    served: Arc<ServedHandlers>,
    record: Arc<CanariesRecordCache>,
    shadows: Arc<ShadowRunQueue>,
    shutdown: Arc<ShutdownSignal>,
    heartbeat: Arc<HeartbeatSender>,
    election: Arc<RunnerRoleElection>,
    monitored: LoopProgressReporter,
    /// The version of the record, as heartbeats report it.
    record_version: watch::Receiver<u64>,
    registry_generation: watch::Receiver<u64>,
    /// Kinds already logged as having a canary whose versions this runner lacks.
    warned_kinds: BTreeSet<Name>,
}

impl CanaryController {
    pub(crate) fn new(
        canaries: &CanaryHooks,
        executor: &JobExecutor,
        heartbeat: &Arc<HeartbeatSender>,
        shutdown: Arc<ShutdownSignal>,
        election: Arc<RunnerRoleElection>,
        monitored: LoopProgressReporter,
    ) -> Self {
        let served = Arc::clone(&executor.served);
        Self {
            store_handle: Arc::clone(&executor.store_handle),
            record: Arc::clone(&canaries.record),
            shadows: Arc::clone(&canaries.shadows),
            record_version: canaries.stored_version.subscribe(),
            registry_generation: served.registry.subscribe(),
            served,
            shutdown,
            heartbeat: Arc::clone(heartbeat),
            election,
            monitored,
            warned_kinds: BTreeSet::new(),
        }
    }

    /// Runs until shutdown is complete. Makes no store call while there is no canary.
    pub(crate) async fn run(mut self) {
        // Modules and canaries may have been loaded before this loop started.
        self.registry_generation.mark_changed();
        let mut next_example_check = monotonic();
        let mut orphans = OrphanedCanaryDetector::default();
        let mut adopted = self.record.subscribe();
        let mut had_clock = false;

        while !self.shutdown.is_finished() {
            let idle = self.monitored.idle();
            // Any runner may become the judge. Starting a ramp needs the store's clock, so polling
            // continues until one pass has had that clock.
            let needs_polling = self.record.get().canaries.any_running()
                || orphans.has_missing_versions()
                || self.has_examples()
                || self.is_record_stale()
                || !had_clock;
            // The senders live as long as the runner.
            tokio::select! {
                changed = self.record_version.changed() => if changed.is_err() { return },
                changed = self.registry_generation.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(JUDGE_INTERVAL), if needs_polling => {}
                () = self.shadows.results_ready.notified() => tokio::time::sleep(JUDGE_INTERVAL).await,
            }
            drop(idle);

            had_clock = self.store_handle.now_ms().is_some();
            let blocked = self.monitored.blocked_on_os();
            let result = self
                .update_canaries(&mut next_example_check, &mut orphans)
                .await;
            drop(blocked);

            if adopted.has_changed().is_ok_and(|has_changed| has_changed) {
                // CLI commands wait until heartbeats show that all runners have the new record.
                adopted.mark_unchanged();
                self.heartbeat.request();
            }
            self.warn_about_missing_versions();

            match result {
                Ok(()) => self.store_handle.health.record_success("canaries"),
                Err(error) => {
                    orphans.restart_waits();
                    self.store_handle.health.record_failure("canaries", &error);
                }
            }
        }
    }

    /// Whether the record has changed since this runner has read it.
    fn is_record_stale(&self) -> bool {
        *self.record_version.borrow() != self.record.get().version
    }

    async fn update_canaries(
        &self,
        next_example_check: &mut Monotonic,
        orphans: &mut OrphanedCanaryDetector,
    ) -> Result<(), StoreError> {
        if self.is_record_stale() {
            record_sync::refresh(&self.store_handle, &self.served, &self.record).await?;
        }
        if self.shutdown.has_begun() {
            return Ok(());
        }

        self.start_declared_ramps().await?;
        self.resolve_orphans(orphans).await?;
        self.flush_shadow_results().await?;
        if self.election.is_canary_judge() && self.record.get().canaries.any_running() {
            self.judge_running_canaries().await?;
        }

        if self.has_examples() && monotonic() >= *next_example_check {
            *next_example_check = monotonic() + EXAMPLE_CHECK_INTERVAL;
            self.remove_expired_examples().await?;
        }
        Ok(())
    }

    fn has_examples(&self) -> bool {
        let cached = self.record.get();
        let mut canaries = cached.canaries.kinds.values();
        canaries.any(|canary| !canary.shadow.examples.is_empty())
    }

    /// Every runner does this, because there is no judge once the candidate's file is removed.
    async fn remove_expired_examples(&self) -> Result<(), StoreError> {
        let Some(now_ms) = self.store_handle.now_ms() else {
            return Ok(());
        };

        let cached = self.record.get();
        let mut expired = Vec::new();
        for canary in cached.canaries.kinds.values() {
            for example in &canary.shadow.examples {
                if example
                    .has_expired(&*self.store_handle.store, now_ms)
                    .await?
                {
                    expired.push(example);
                }
            }
        }

        self.change_record(|canaries, _, _| {
            for canary in canaries.kinds.values_mut() {
                let examples = &mut canary.shadow.examples;
                examples.retain(|example| !expired.contains(&example));
            }
        })
        .await
    }

    /// Starts the manifest's ramp for each candidate that has not been tried yet. Adds the kinds that a canary lacks, because
    /// its module or a shared manifest has changed.
    async fn start_declared_ramps(&self) -> Result<(), StoreError> {
        let snapshot = self.served.registry.snapshot();
        if snapshot.candidates().next().is_none() {
            return Ok(());
        }

        self.change_record(|canaries, now_ms, version| {
            for (kind, candidate) in snapshot.candidates() {
                let ModuleOnCanaryTrial {
                    module,
                    kinds,
                    versions,
                    ..
                } = &*candidate.trial;
                // The record may be ahead of the release that this runner serves.
                let is_outdated = snapshot.is_from_release(kind)
                    && !canaries.releases.has_candidate(kinds, versions);

                if let Some(ramp) = &candidate.handler.ramp
                    && !is_outdated
                    && !canaries.has_tried(kinds, versions)
                {
                    let canary = Canary::new(versions.clone(), ramp.clone(), now_ms, version)
                        .with_module(Some(module.clone()));
                    canaries.begin(kinds, canary, "its manifest has a ramp");
                } else if let Some(canary) = canaries.find_mut(kinds, versions) {
                    canary.add_kinds(std::slice::from_ref(kind));
                }
            }
        })
        .await
    }

    async fn resolve_orphans(
        &self,
        orphans: &mut OrphanedCanaryDetector,
    ) -> Result<(), StoreError> {
        let cached = self.record.get();
        let snapshot = self.served.registry.snapshot();
        orphans.update(&cached.canaries, &snapshot, monotonic());
        if !orphans.has_missing_versions() {
            return Ok(());
        }

        let live = runners::read_live(&*self.store_handle.store).await?;
        for orphan in orphans.find_orphans(&cached.canaries, &snapshot, &live, monotonic()) {
            self.change_record(|canaries, now_ms, version| {
                orphan.restart_or_end(canaries, now_ms, version)
            })
            .await?;
        }

        // The next pass may come only after the files have changed again.
        orphans.update(&self.record.get().canaries, &snapshot, monotonic());
        Ok(())
    }

    async fn judge_running_canaries(&self) -> Result<(), StoreError> {
        let cached = self.record.get();
        let running = cached
            .canaries
            .kinds
            .values()
            .filter(|canary| canary.state == CanaryState::Running);
        let Some(since) = running.map(Canary::counts_since).min() else {
            return Ok(());
        };

        let minutes = self.store_handle.store.minute_counts_since(since).await?;
        self.change_record(|canaries, now_ms, version| {
            for canary in canaries.kinds.values_mut() {
                canary.judge(&minutes, now_ms, version);
            }
        })
        .await
    }

    /// Adds this runner's new shadow results to the record.
    async fn flush_shadow_results(&self) -> Result<(), StoreError> {
        let results = self.shadows.take_results();
        if results.is_empty() {
            return Ok(());
        }

        let written = self
            .change_record(|canaries, _, _| {
                for (kind, result) in &results {
                    let kinds = std::slice::from_ref(kind);
                    if let Some(canary) = canaries.find_mut(kinds, &result.versions) {
                        canary.add_shadow(result.stats.clone());
                    }
                }
            })
            .await;

        if written.is_err() {
            self.shadows.put_back_results(results);
        }
        written
    }

    async fn change_record(
        &self,
        change: impl FnMut(&mut CanariesRecord, u64, u64),
    ) -> Result<(), StoreError> {
        record_sync::change_record(&self.store_handle, &self.served, &self.record, change).await
    }

    /// Logs, once for each, the canaries whose versions this runner does not have.
    fn warn_about_missing_versions(&mut self) {
        let cached = self.record.get();
        let snapshot = self.served.registry.snapshot();

        // Later releases replace a promoted version on all runners, and a canary may begin with the
        // switch to its release.
        let follows_release = |kind: &Name, canary: &Canary| {
            let releases = &cached.canaries.releases;
            let is_in_release = releases.has_candidate(&canary.kinds, &canary.versions);
            (is_in_release || !canary.is_undecided()) && snapshot.is_from_release(kind)
        };

        let mut missing = BTreeSet::new();
        for (kind, canary) in &cached.canaries.kinds {
            if lacks_canary_versions(canary, &snapshot) && !follows_release(kind, canary) {
                missing.insert(kind.clone());
            }
        }

        for kind in missing.difference(&self.warned_kinds) {
            let versions = &cached.canaries.kinds[kind].versions;
            tracing::warn!(
                %kind, candidate = versions.candidate_name(), stable = versions.stable_name(),
                "this runner has other versions than the canary, which has no effect on it"
            );
        }
        self.warned_kinds = missing;
    }
}
