//! `run --observe`: loads the handlers like a runner, claims nothing, and logs what it would have claimed beside what the
//! fleet has claimed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use hourhand_admin::operate::exit::{ActionError, ExitCode};
use hourhand_config::{RunSettings, setup};
use hourhand_core::names::Name;
use hourhand_fleet::liveness::is_served;
use hourhand_handlers::canary::Canaries;
use hourhand_handlers::{Registry, RegistryConfig};
use hourhand_store::store_view::StoreView;
use hourhand_store::{KindMinute, StoreError};

use crate::context::Context;
use crate::local::load::{load, sandbox};
use crate::local::released;
use crate::stop::Stop;

/// Runners report their runs every 5 s.
const REPORT_EVERY: Duration = Duration::from_secs(10);
/// Maximum number of kinds in one report.
const KINDS_MAX: usize = 100;

/// Observes until a signal.
pub async fn run(context: &mut Context) -> Result<ExitCode, ActionError> {
    let settings = RunSettings::resolve(&context.layers, &context.machine, false)?;
    super::run::check_handlers_directory(&settings)?;
    if settings.queues.is_some() {
        return Err(ActionError::usage(
            "`run --observe` compares by kind and cannot look at single queues: leave out --queues, or `queues` in the \
             configuration"
                .to_owned(),
        ));
    }

    let store = context.store()?;
    let mut stop = Stop::new()?;
    let operator = Arc::new(setup::operator(&settings.operator)?);
    let config = RegistryConfig {
        scan_every: settings.handlers_scan,
        events: settings.handlers_events,
        operator,
        ..RegistryConfig::new(settings.handlers.clone())
    };
    let cache_dir = settings.cache_dir.clone();
    let operator = &settings.operator;
    let registry = match settings.directory() {
        Some(_) => {
            let (registry, _) = load(config, cache_dir, operator, None).await?;
            registry
        }
        None => Registry::of_releases(config, sandbox(cache_dir, operator, None)?),
    };

    let mut observer = Observer {
        settings,
        registry,
        view: StoreView::new(store),
        seen: BTreeMap::new(),
        release_ms: None,
    };
    if observer.settings.deploy.is_from_store() {
        observer.follow().await?;
    }

    let kinds: Vec<Name> = observer.kinds().into_iter().collect();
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

struct Observer {
    settings: RunSettings,
    registry: Registry,
    view: StoreView,
    /// The run counts at the last poll.
    seen: BTreeMap<RunCountKey, u64>,
    /// The time of the release that is loaded, if the handlers come from the store.
    release_ms: Option<u64>,
}

#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RunCountKey {
    minute: u64,
    kind: String,
    version: String,
}

/// The number of jobs of one kind that the fleet has claimed, and the versions that ran them.
#[derive(Default)]
struct Claimed {
    jobs: u64,
    versions: BTreeSet<String>,
}

impl Observer {
    async fn observe(&mut self) {
        let mut is_first = true;
        loop {
            match self.look().await {
                // The first poll only sets the baseline: earlier runs are not reported.
                Ok(_) if is_first => is_first = false,
                Ok(claimed) => self.report(&claimed).await,
                Err(error) => tracing::warn!(%error, "cannot see what the fleet has claimed"),
            }
            tokio::time::sleep(REPORT_EVERY).await;
            let _ = sd_notify::notify(&[sd_notify::NotifyState::Watchdog]);
        }
    }

    /// The kinds that this runner would claim.
    fn kinds(&self) -> BTreeSet<Name> {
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
    async fn look(&mut self) -> Result<BTreeMap<String, Claimed>, StoreError> {
        let minute = self.view.look().await?.counts.now_ms / 60_000;
        let runs = self
            .view
            .store()
            .runs_since(minute.saturating_sub(2))
            .await?;

        let mut claimed: BTreeMap<String, Claimed> = BTreeMap::new();
        let mut current_counts = BTreeMap::new();
        for counts in runs.iter().filter(|counts| !counts.is_of_canary()) {
            let key = RunCountKey {
                minute: counts.minute,
                kind: counts.kind.clone(),
                version: counts.handler.clone(),
            };
            let jobs = KindMinute::runs(counts);
            let previous = self.seen.get(&key).copied().unwrap_or(0);
            let new = jobs.saturating_sub(previous);
            if new > 0 {
                let of_kind = claimed.entry(counts.kind.clone()).or_default();
                of_kind.jobs += new;
                of_kind.versions.insert(counts.handler.clone());
            }
            current_counts.insert(key, jobs);
        }

        self.seen = current_counts;
        Ok(claimed)
    }

    /// Loads the versions that the store's record names: promotions, or the current release.
    async fn follow(&mut self) -> Result<(), ActionError> {
        let store = self.view.store();
        let canaries = Arc::new(Canaries::read(&store.canaries().await?.record)?);
        self.registry.follow(Arc::clone(&canaries));

        let deploy = &self.settings.deploy;
        if let Some(release) = canaries.releases.current()
            && deploy.is_from_store()
            && Some(release.at_ms) != self.release_ms
        {
            let is_complete =
                released::serve(&self.registry, &**store, deploy, Some(release)).await?;
            self.release_ms = is_complete.then_some(release.at_ms);
        }
        Ok(())
    }

    async fn report(&mut self, claimed: &BTreeMap<String, Claimed>) {
        if let Err(error) = self.follow().await {
            tracing::warn!(%error, "cannot follow the versions of the fleet");
        }

        let snapshot = self.registry.snapshot();
        let kinds = self.kinds();
        for (kind, Claimed { jobs, versions }) in claimed.iter().take(KINDS_MAX) {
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
            let here = handler.map_or("none", |handler| &handler.hash);
            tracing::info!(
                kind,
                claimed = jobs,
                would_claim,
                version = here,
                fleet = fleet.join(","),
                "observed"
            );
        }

        self.report_waiting(&kinds).await;
    }

    /// Logs queues with overdue jobs for which only this runner has a handler.
    async fn report_waiting(&self, kinds: &BTreeSet<Name>) {
        let Ok(snapshot) = self.view.look().await else {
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
