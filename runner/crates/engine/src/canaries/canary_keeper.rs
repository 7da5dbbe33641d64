//! Tracks the store's canaries, starts the ramps that manifests declare, judges running canaries, and settles [`Orphans`].
//!
//! Every runner tracks them. One runner that has a candidate judges for the fleet ([`Reporter`](hourhand_fleet::reporter::Reporter)).
//! Changes are compare-and-swap, so two judges do no harm.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::names::Name;
use hourhand_fleet::reporter::Reporter;
use hourhand_fleet::runners;
use hourhand_handlers::Trial;
use hourhand_handlers::canary::{Canaries, Canary, State};
use hourhand_store::StoreError;
use hourhand_util::loop_monitor::MonitoredLoop;
use tokio::sync::watch;

use super::known;
use super::orphans::{Orphans, is_missing};
use super::shadows::Shadows;
use crate::liveness::heartbeat::Heartbeat;
use crate::liveness::store_link::StoreLink;
use crate::run::executor::Executor;
use crate::shared::served::Served;
use crate::shared::shutdown::Shutdown;

/// How often running canaries are judged.
const JUDGE_EVERY: Duration = Duration::from_secs(2);
/// How often the examples of shadows are checked, while there are any.
const EXAMPLES_EVERY: Duration = Duration::from_secs(10);

pub(crate) struct CanaryKeeper {
    link: Arc<StoreLink>,
    served: Arc<Served>,
    shadows: Arc<Shadows>,
    shutdown: Arc<Shutdown>,
    heartbeat: Arc<Heartbeat>,
    reporter: Arc<Reporter>,
    monitored: MonitoredLoop,
    /// The version of the record, as heartbeats report it.
    versions: watch::Receiver<u64>,
    generations: watch::Receiver<u64>,
    /// Kinds already logged as having a canary whose versions this runner lacks.
    without: BTreeSet<Name>,
}

impl CanaryKeeper {
    pub(crate) fn new(
        executor: &Executor,
        heartbeat: &Arc<Heartbeat>,
        shutdown: Arc<Shutdown>,
        reporter: Arc<Reporter>,
        monitored: MonitoredLoop,
    ) -> Self {
        let served = Arc::clone(&executor.served);
        Self {
            link: Arc::clone(&executor.link),
            shadows: Arc::clone(&executor.shadows),
            versions: heartbeat.canaries(),
            generations: served.registry.subscribe(),
            served,
            shutdown,
            heartbeat: Arc::clone(heartbeat),
            reporter,
            monitored,
            without: BTreeSet::new(),
        }
    }

    /// Runs until shutdown is complete. Makes no store call while there is no canary.
    pub(crate) async fn run(mut self) {
        // Modules and canaries may have been loaded before this loop started.
        self.generations.mark_changed();
        let mut next_example_check = monotonic();
        let mut orphans = Orphans::default();
        let mut adopted = self.served.canaries.subscribe();
        let mut had_clock = false;

        while !self.shutdown.is_over() {
            let idle = self.monitored.idle();
            // Any runner may become the judge. Starting a ramp needs the store's clock, so polling
            // continues until one pass has had that clock.
            let needs_polling = self.served.canaries.get().canaries.any_running()
                || orphans.lacks_any()
                || self.has_examples()
                || self.is_behind()
                || !had_clock;
            // The senders live as long as the runner.
            tokio::select! {
                changed = self.versions.changed() => if changed.is_err() { return },
                changed = self.generations.changed() => if changed.is_err() { return },
                () = tokio::time::sleep(JUDGE_EVERY), if needs_polling => {}
                () = self.shadows.arrived.notified() => tokio::time::sleep(JUDGE_EVERY).await,
            }
            drop(idle);

            had_clock = self.link.now_ms().is_some();
            let blocked = self.monitored.blocked_on_os();
            let result = self.look(&mut next_example_check, &mut orphans).await;
            drop(blocked);

            if adopted.has_changed().is_ok_and(|has_changed| has_changed) {
                // CLI commands wait until heartbeats show that all runners have the new record.
                adopted.mark_unchanged();
                self.heartbeat.request();
            }
            self.tell_what_is_missing();

            match result {
                Ok(()) => self.link.health.succeeded("canaries"),
                Err(error) => {
                    orphans.interrupt();
                    self.link.health.failed("canaries", &error);
                }
            }
        }
    }

    /// Whether the record has changed since this runner has read it.
    fn is_behind(&self) -> bool {
        *self.versions.borrow() != self.served.canaries.get().version
    }

    async fn look(
        &self,
        next_example_check: &mut Monotonic,
        orphans: &mut Orphans,
    ) -> Result<(), StoreError> {
        if self.is_behind() {
            known::read(&self.link, &self.served).await?;
        }
        if self.shutdown.is_begun() {
            return Ok(());
        }

        self.follow_trials().await?;
        self.settle_orphans(orphans).await?;
        self.note_shadows().await?;
        if self.reporter.is_judge() && self.served.canaries.get().canaries.any_running() {
            self.judge().await?;
        }

        if self.has_examples() && monotonic() >= *next_example_check {
            *next_example_check = monotonic() + EXAMPLES_EVERY;
            self.remove_expired_examples().await?;
        }
        Ok(())
    }

    fn has_examples(&self) -> bool {
        let cached = self.served.canaries.get();
        let mut canaries = cached.canaries.kinds.values();
        canaries.any(|canary| !canary.shadow.examples.is_empty())
    }

    /// Every runner does this, because there is no judge once the candidate's file is removed.
    async fn remove_expired_examples(&self) -> Result<(), StoreError> {
        let Some(now_ms) = self.link.now_ms() else {
            return Ok(());
        };

        let cached = self.served.canaries.get();
        let mut expired = Vec::new();
        for canary in cached.canaries.kinds.values() {
            for example in &canary.shadow.examples {
                if example.has_expired(&*self.link.store, now_ms).await? {
                    expired.push(example);
                }
            }
        }

        self.change(|canaries, _, _| {
            for canary in canaries.kinds.values_mut() {
                let examples = &mut canary.shadow.examples;
                examples.retain(|example| !expired.contains(&example));
            }
        })
        .await
    }

    /// Starts the manifest's ramp for each candidate that has not been tried yet. Adds the kinds that a canary lacks, because
    /// Hourhand 0.2 has written it or a shared manifest has changed.
    async fn follow_trials(&self) -> Result<(), StoreError> {
        let snapshot = self.served.registry.snapshot();
        if snapshot.candidates().next().is_none() {
            return Ok(());
        }

        self.change(|canaries, now_ms, version| {
            for (kind, candidate) in snapshot.candidates() {
                let Trial {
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
                        .of_module(Some(module.clone()));
                    canaries.begin(kinds, canary, "its manifest has a ramp");
                } else if let Some(canary) = canaries.of_mut(kinds, versions) {
                    canary.add_kinds(std::slice::from_ref(kind));
                }
            }
        })
        .await
    }

    async fn settle_orphans(&self, orphans: &mut Orphans) -> Result<(), StoreError> {
        let cached = self.served.canaries.get();
        let snapshot = self.served.registry.snapshot();
        orphans.update(&cached.canaries, &snapshot, monotonic());
        if !orphans.lacks_any() {
            return Ok(());
        }

        let live = runners::live(&*self.link.store).await?;
        for orphan in orphans.look(&cached.canaries, &snapshot, &live, monotonic()) {
            self.change(|canaries, now_ms, version| orphan.settle(canaries, now_ms, version))
                .await?;
        }

        // The next pass may come only after the files have changed again.
        orphans.update(&self.served.canaries.get().canaries, &snapshot, monotonic());
        Ok(())
    }

    async fn judge(&self) -> Result<(), StoreError> {
        let cached = self.served.canaries.get();
        let running = cached
            .canaries
            .kinds
            .values()
            .filter(|canary| canary.state == State::Running);
        let Some(since) = running.map(Canary::counts_since).min() else {
            return Ok(());
        };

        let minutes = self.link.store.runs_since(since).await?;
        self.change(|canaries, now_ms, version| {
            for canary in canaries.kinds.values_mut() {
                canary.judge(&minutes, now_ms, version);
            }
        })
        .await
    }

    /// Adds this runner's new shadow results to the record.
    async fn note_shadows(&self) -> Result<(), StoreError> {
        let results = self.shadows.take();
        if results.is_empty() {
            return Ok(());
        }

        let written = self
            .change(|canaries, _, _| {
                for (kind, result) in &results {
                    let kinds = std::slice::from_ref(kind);
                    if let Some(canary) = canaries.of_mut(kinds, &result.versions) {
                        canary.add_shadow(result.stats.clone());
                    }
                }
            })
            .await;

        if written.is_err() {
            self.shadows.put_back(results);
        }
        written
    }

    async fn change(&self, change: impl FnMut(&mut Canaries, u64, u64)) -> Result<(), StoreError> {
        known::change(&self.link, &self.served, change).await
    }

    /// Logs, once for each, the canaries whose versions this runner does not have.
    fn tell_what_is_missing(&mut self) {
        let cached = self.served.canaries.get();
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
            if is_missing(canary, &snapshot) && !follows_release(kind, canary) {
                missing.insert(kind.clone());
            }
        }

        for kind in missing.difference(&self.without) {
            let versions = &cached.canaries.kinds[kind].versions;
            tracing::warn!(
                %kind, candidate = versions.candidate_name(), stable = versions.stable_name(),
                "this runner has other versions than the canary, which has no effect on it"
            );
        }
        self.without = missing;
    }
}
