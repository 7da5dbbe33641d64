//! `run --observe`: loads the handlers like a runner, claims nothing, and logs what it would have claimed beside what the
//! fleet has claimed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_config::{RunnerSettings, setup};
use hourhand_core::names::Name;
use hourhand_fleet::liveness::is_served;
use hourhand_handlers::canary::CanariesRecord;
use hourhand_handlers::{HandlerRegistry, HandlerRegistryConfig};
use hourhand_store::store_view::StoreStatsCache;
use hourhand_store::{KindMinuteCounts, StoreError};

use crate::context::CommandContext;
use crate::local::load::{single_job_config, single_job_sandbox, start_registry};
use crate::local::released;
use crate::stop::ShutdownSignals;

/// Runners report their runs every 5 s.
const REPORT_INTERVAL: Duration = Duration::from_secs(10);
/// Maximum number of kinds in one report.
const KINDS_MAX: usize = 100;

/// Observes until a signal.
pub async fn run(context: &mut CommandContext) -> Result<ExitCode, ActionError> {
    let settings = RunnerSettings::resolve(&context.layers, &context.machine)?;
    super::run::check_handlers_directory(&settings)?;
    if settings.queues.is_some() {
        return Err(ActionError::usage(
            "`run --observe` compares by kind and cannot look at single queues: leave out --queues, or `queues` in the \
             configuration"
                .to_owned(),
        ));
    }

    let store = context.open_store()?;
    let mut stop = ShutdownSignals::new()?;
    let operator = Arc::new(setup::resolve_operator(&settings.operator)?);
    let config = HandlerRegistryConfig {
        scan_interval: settings.handlers_scan,
        uses_events: settings.handlers_events,
        operator,
        ..HandlerRegistryConfig::new(settings.handlers.clone())
    };
    let cache_dir = settings.cache_dir.clone();
    let operator = &settings.operator;
    let registry = match settings.handlers_dir() {
        Some(_) => {
            let (registry, _) =
                start_registry(config, single_job_config(cache_dir, operator)).await?;
            registry
        }
        None => HandlerRegistry::for_releases(config, single_job_sandbox(cache_dir, operator)?),
    };

    let mut observer = ObserveOnlyRunner {
        settings,
        registry,
        stats_cache: StoreStatsCache::new(store),
        previous_counts: BTreeMap::new(),
        loaded_release_at_ms: None,
    };
    if observer.settings.deploy.is_from_store() {
        observer.sync_versions().await?;
    }

    let kinds: Vec<Name> = observer.claimable_kinds().into_iter().collect();
    let kinds: Vec<&str> = kinds.iter().map(Name::as_str).collect();
    tracing::info!(
        kinds = kinds.join(","),
        "observing: this runner claims no jobs"
    );
    // Notifies a service manager that waits for readiness.
    let _ = sd_notify::notify(&[sd_notify::NotifyState::Ready]);

    tokio::select! {
        () = observer.observe() => {}
        () = stop.requested() => {}
    }
    Ok(ExitCode::Done)
}

/// A runner that loads its handlers, but only logs the jobs that it would claim.
struct ObserveOnlyRunner {
    settings: RunnerSettings,
    registry: HandlerRegistry,
    stats_cache: StoreStatsCache,
    /// The numbers of attempts at the last poll.
    previous_counts: BTreeMap<MinuteKindVersionKey, u64>,
    /// The time of the release that is loaded, if the handlers come from the store.
    loaded_release_at_ms: Option<u64>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct MinuteKindVersionKey {
    minute: u64,
    kind: String,
    version: String,
}

/// The number of jobs of one kind that the fleet has claimed, and the versions that ran them.
#[derive(Default)]
struct KindClaimCountAndVersions {
    jobs: u64,
    versions: BTreeSet<String>,
}

impl ObserveOnlyRunner {
    async fn observe(&mut self) {
        let mut is_first = true;
        loop {
            match self.poll_new_claims().await {
                // The first poll only sets the baseline: earlier runs are not reported.
                Ok(_) if is_first => is_first = false,
                Ok(claimed) => self.log_claims(&claimed).await,
                Err(error) => tracing::warn!(%error, "cannot see what the fleet has claimed"),
            }
            tokio::time::sleep(REPORT_INTERVAL).await;
            let _ = sd_notify::notify(&[sd_notify::NotifyState::Watchdog]);
        }
    }

    /// The kinds that this runner would claim.
    fn claimable_kinds(&self) -> BTreeSet<Name> {
        let handlers = &self.registry.snapshot().kinds;
        let is_wanted = |kind: &&Name| {
            self.settings
                .kinds
                .as_ref()
                .is_none_or(|only| only.contains(*kind))
        };
        handlers.keys().filter(is_wanted).cloned().collect()
    }

    /// The jobs that the fleet has claimed since the last poll, by kind.
    async fn poll_new_claims(
        &mut self,
    ) -> Result<BTreeMap<String, KindClaimCountAndVersions>, StoreError> {
        let minute = self.stats_cache.look().await?.counts.now_ms / 60_000;
        let runs = self
            .stats_cache
            .store()
            .minute_counts_since(minute.saturating_sub(2))
            .await?;

        let mut claimed: BTreeMap<String, KindClaimCountAndVersions> = BTreeMap::new();
        let mut current_counts = BTreeMap::new();
        for counts in runs.iter().filter(|counts| !counts.is_of_canary()) {
            let key = MinuteKindVersionKey {
                minute: counts.minute,
                kind: counts.kind.clone(),
                version: counts.handler.clone(),
            };
            let jobs = KindMinuteCounts::runs(counts);
            let previous = self.previous_counts.get(&key).copied().unwrap_or(0);
            let new = jobs.saturating_sub(previous);
            if new > 0 {
                let of_kind = claimed.entry(counts.kind.clone()).or_default();
                of_kind.jobs += new;
                of_kind.versions.insert(counts.handler.clone());
            }
            current_counts.insert(key, jobs);
        }

        self.previous_counts = current_counts;
        Ok(claimed)
    }

    /// Loads the versions that the store's record names: promotions, or the current release.
    async fn sync_versions(&mut self) -> Result<(), ActionError> {
        let store = self.stats_cache.store();
        let canaries = Arc::new(CanariesRecord::parse(&store.canaries().await?.record)?);
        self.registry.apply_promotions(Arc::clone(&canaries));

        let deploy = &self.settings.deploy;
        if let Some(release) = canaries.releases.current()
            && deploy.is_from_store()
            && Some(release.at_ms) != self.loaded_release_at_ms
        {
            let is_complete =
                released::serve_release(&self.registry, &**store, deploy, Some(release)).await?;
            self.loaded_release_at_ms = is_complete.then_some(release.at_ms);
        }
        Ok(())
    }

    async fn log_claims(&mut self, claimed: &BTreeMap<String, KindClaimCountAndVersions>) {
        if let Err(error) = self.sync_versions().await {
            tracing::warn!(%error, "cannot follow the versions of the fleet");
        }

        let snapshot = self.registry.snapshot();
        let kinds = self.claimable_kinds();
        for (kind, KindClaimCountAndVersions { jobs, versions }) in claimed.iter().take(KINDS_MAX) {
            let handler = match Name::new(kind) {
                Ok(kind) if kinds.contains(&kind) => snapshot.handler(&kind),
                _ => None,
            };
            let would_claim = if handler.is_some() {
                jobs * u64::from(self.settings.share) / 100
            } else {
                0
            };

            let fleet: Vec<&str> = versions.iter().map(String::as_str).collect();
            let here = handler.map_or("none", |handler| &handler.version_name);
            tracing::info!(
                kind,
                claimed = jobs,
                would_claim,
                version = here,
                fleet = fleet.join(","),
                "observed"
            );
        }

        self.log_unserved_queues(&kinds).await;
    }

    /// Logs queues with overdue jobs for which only this runner has a handler.
    async fn log_unserved_queues(&self, kinds: &BTreeSet<Name>) {
        let Ok(snapshot) = self.stats_cache.look().await else {
            return;
        };
        let is_only_served_here = |kind: &&Name| {
            !is_served(kind, &snapshot.sessions, snapshot.counts.now_ms) && kinds.contains(kind)
        };

        for queue in &snapshot.counts.queues {
            if queue.overdue == 0 || queue.paused {
                continue;
            }
            if let Some(kind) = queue.kinds.iter().find(is_only_served_here) {
                tracing::info!(
                    %kind, queue = %queue.queue, overdue = queue.overdue,
                    "observed jobs that no other runner serves: this one would claim them"
                );
            }
        }
    }
}
