//! Loads the current release and the pending one in tasks of their own, and decides when a release begins to serve.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_config::DeploySettings;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_fleet::report::{ReleaseLoadProgress, ReportedReleaseProgress};
use hourhand_handlers::HandlerFileStatus;
use hourhand_handlers::release::{
    self, CompiledRelease, FetchedRelease, Release, ReleaseContents, ReleaseFetchError,
    ReleaseFetcher,
};
use hourhand_handlers::versions::candidate::stable_stem;
use hourhand_store::{Store, StoreError};
use tokio::task::{JoinSet, spawn_blocking};

use super::local_cache::LocalReleaseCache;
use super::review::review_deploy;
use crate::liveness::store_health::RetryDelay;
use crate::shared::served::ServedHandlers;

// The bounds of the pause before the current release is loaded again after a failure.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// Fetches and compiles releases.
pub(super) struct ReleaseLoader {
    pub(super) store: Arc<dyn Store>,
    pub(super) served: Arc<ServedHandlers>,
    pub(super) cache: LocalReleaseCache,
    pub(super) settings: DeploySettings,
}

/// The part of a release that loads, and why the rest doesn't.
#[derive(Default)]
struct ReleaseLoadResult {
    prepared: Option<CompiledRelease>,
    error: Option<String>,
    /// Whether some modules or schedules could not be fetched, so that `prepared` lacks them.
    has_gaps: bool,
    /// The modules that don't load. `None` if that may be any.
    failed_modules: Option<BTreeSet<String>>,
    /// The warnings of a pending deploy that has passed its review.
    warnings: Option<Vec<String>>,
}

impl ReleaseLoadResult {
    fn failed(error: impl ToString) -> Self {
        Self {
            error: Some(error.to_string()),
            ..Self::default()
        }
    }

    fn lacks_only_candidates(&self) -> bool {
        let Some(failed) = &self.failed_modules else {
            return false;
        };
        !failed.is_empty() && failed.iter().all(|name| stable_stem(name).is_some())
    }
}

struct ReleaseLoadTask {
    release: Release,
    /// Empty between two tries. Dropping it ends the task.
    task: JoinSet<ReleaseLoadResult>,
    last_result: ReleaseLoadResult,
    ended_at: Monotonic,
    retry_delay: Duration,
}

struct ServingRelease {
    release: Release,
    prepared: CompiledRelease,
    is_complete: bool,
    /// Whether it lacks nothing, or only candidates.
    has_stable: bool,
}

pub(super) struct ReleaseSwitcher {
    loader: Arc<ReleaseLoader>,
    serving: Option<ServingRelease>,
    /// The current release, until all of it serves.
    current: Option<ReleaseLoadTask>,
    pending: Option<ReleaseLoadTask>,
}

impl ReleaseLoader {
    /// Fetches and compiles a release. A pending deploy is also reviewed.
    async fn load(self: Arc<Self>, release: Release) -> ReleaseLoadResult {
        let fetched = match self.fetch(&release).await {
            Ok(fetched) => fetched,
            Err(error) => return ReleaseLoadResult::failed(error),
        };
        if fetched
            .unreadable
            .iter()
            .any(|part| part.error.is_missing())
        {
            // If this fails, the next try asks again.
            let _ = self.request_missing_files().await;
        }

        let served = Arc::clone(&self.served);
        let compiled = spawn_blocking(move || self.cache_and_compile(fetched)).await;
        let loaded = compiled.unwrap_or_else(ReleaseLoadResult::failed);

        let is_pending_deploy = release.number == 0 && release.what.is_deploy();
        if !is_pending_deploy || loaded.error.is_some() {
            return loaded;
        }
        let Some(prepared) = &loaded.prepared else {
            return loaded;
        };

        match review_deploy(prepared, &served).await {
            Ok(warnings) => ReleaseLoadResult {
                warnings: Some(warnings),
                ..loaded
            },
            Err(error) => ReleaseLoadResult::failed(error),
        }
    }

    /// Blocking.
    fn cache_and_compile(&self, fetched: FetchedRelease) -> ReleaseLoadResult {
        let FetchedRelease {
            contents,
            files,
            unreadable,
        } = fetched;
        self.cache.save_files(files);
        let registry = &self.served.registry;
        let prepared = registry.prepare_release(&contents, &|kind| self.served.allows_kind(kind));

        let mut problems = Vec::from_iter(unreadable.iter().map(|part| part.error.to_string()));
        problems.extend_from_slice(prepared.problems());

        // One entry without a module's name makes the whole set `None`.
        let unfetched = unreadable.iter().map(|part| part.name.clone());
        let broken = prepared.failed_modules().iter().cloned().map(Some);
        let mut failed_modules = unfetched.chain(broken).collect();

        if problems.is_empty() {
            // A pin can bring back a kind that another module has by now, which only `check` finds.
            problems = release::check_contents(&contents);
            failed_modules = None;
        }

        ReleaseLoadResult {
            prepared: Some(prepared),
            error: (!problems.is_empty()).then(|| problems.join("; ")),
            has_gaps: !unreadable.is_empty(),
            failed_modules,
            warnings: None,
        }
    }

    /// Reads a release's files from the cache or the store. Retries while the store is unavailable.
    async fn fetch(
        self: &Arc<Self>,
        release: &Release,
    ) -> Result<FetchedRelease, ReleaseFetchError> {
        let loader = Arc::clone(self);
        let fetcher = ReleaseFetcher {
            store: &*self.store,
            local_files: Some(Arc::new(move |hash| loader.cache.read_unverified(hash))),
            keys: &self.settings.keys,
            bytes_max: self.settings.bytes_max,
        };

        let mut delay = RetryDelay::default();
        loop {
            match fetcher.fetch_release(release).await {
                Err(ReleaseFetchError::Store(error)) if error.is_passing() => {
                    tokio::time::sleep(delay.after_failure()).await;
                }
                fetched => return fetched,
            }
        }
    }

    /// Writes the record without a change. That makes the other runners compare the store's files with their copies.
    async fn request_missing_files(&self) -> Result<(), StoreError> {
        let stored = self.store.canaries().await?;
        self.store
            .change_canaries(stored.version, &stored.record)
            .await
            .map(drop)
    }
}

impl ReleaseLoadTask {
    fn start(loader: &Arc<ReleaseLoader>, release: &Release) -> Self {
        let mut load = Self {
            release: release.clone(),
            task: JoinSet::new(),
            last_result: ReleaseLoadResult::default(),
            ended_at: monotonic(),
            retry_delay: RETRY_DELAY_MIN,
        };
        load.task.spawn(Arc::clone(loader).load(release.clone()));
        load
    }

    fn is_for(&self, release: &Release) -> bool {
        self.release.id == release.id && self.release.definition() == release.definition()
    }

    fn progress(&self) -> ReleaseLoadProgress {
        match &self.last_result.error {
            Some(error) => ReleaseLoadProgress::Failed(error.clone()),
            None if self.task.is_empty() => ReleaseLoadProgress::Ready,
            None => ReleaseLoadProgress::Loading,
        }
    }

    /// Resolves when a try ends, and never without one. `serves` is the number of the serving
    /// release, for the log. Safe to cancel.
    async fn wait_for_result(load: &mut Option<Self>, serves: Option<u64>) {
        let Some(load) = load else {
            return std::future::pending().await;
        };
        let Some(loaded) = load.task.join_next().await else {
            return std::future::pending().await;
        };

        let loaded = loaded.unwrap_or_else(ReleaseLoadResult::failed);
        if let Some(error) = &loaded.error
            && loaded.error != load.last_result.error
        {
            let Release {
                number, what, by, ..
            } = &load.release;
            let release = (*number > 0).then_some(*number);
            tracing::warn!(release, %what, by, serves, error, "release does not load");
        }

        load.last_result = loaded;
        load.ended_at = monotonic();
    }
}

impl ReleaseSwitcher {
    pub(super) fn new(loader: Arc<ReleaseLoader>) -> Self {
        Self {
            loader,
            serving: None,
            current: None,
            pending: None,
        }
    }

    /// The release that serves, in whole or in part.
    pub(super) fn serving(&self) -> Option<&Release> {
        self.serving.as_ref().map(|serving| &serving.release)
    }

    /// Resolves when a load has ended. Then call [`sync_with_releases`](Self::sync_with_releases).
    pub(super) async fn wait_for_load(&mut self) {
        let serves = self.serving().map(|release| release.number);
        tokio::select! {
            () = ReleaseLoadTask::wait_for_result(&mut self.current, serves) => {}
            () = ReleaseLoadTask::wait_for_result(&mut self.pending, serves) => {}
        }
    }

    /// Forgets all failures, so that the next [`sync_with_releases`](Self::sync_with_releases) loads those releases again.
    pub(super) fn forget_failures(&mut self) {
        for load in [&mut self.current, &mut self.pending] {
            load.take_if(|load| load.task.is_empty() && load.last_result.error.is_some());
        }
    }

    /// Starts and drops loads, and serves the current release if it has loaded.
    pub(super) fn sync_with_releases(
        &mut self,
        current: Option<&Release>,
        pending: Option<&Release>,
    ) -> ReportedReleaseProgress {
        if let Some(release) = current {
            self.load_and_serve_current(release);
        }
        let is_loading_current = self
            .current
            .as_ref()
            .is_some_and(|load| load.progress() == ReleaseLoadProgress::Loading);

        let registry = &self.loader.served.registry;
        if !is_loading_current && self.serving.is_none() && !registry.is_startup_complete() {
            if current.is_none() {
                tracing::info!("the store has no release yet: jobs wait for `hourhand deploy DIR`");
            }
            registry
                .serve_release(&registry.prepare_release(&ReleaseContents::default(), &|_| true));
        }

        // A replaced version is listed until its last job has ended.
        if let Some(serving) = &self.serving
            && self.has_draining_version()
        {
            registry.serve_release(&serving.prepared);
        }

        let is_obsolete =
            |load: &mut ReleaseLoadTask| pending.is_none_or(|release| !load.is_for(release));
        self.pending.take_if(is_obsolete);
        // The current release comes first: jobs wait for it, and the pending one may reuse its
        // modules.
        if self.pending.is_none() && !is_loading_current {
            self.pending = pending.map(|release| ReleaseLoadTask::start(&self.loader, release));
        }

        self.build_report(current, pending)
    }

    fn build_report(
        &self,
        current: Option<&Release>,
        pending: Option<&Release>,
    ) -> ReportedReleaseProgress {
        let next = match (pending, &self.current) {
            (Some(release), _) => Some((release.id, self.pending_progress())),
            (None, Some(load)) => Some((load.release.number, load.progress())),
            (None, None) => None,
        };

        let serving = self.serving.as_ref();
        let complete = serving.filter(|serving| serving.is_complete);
        let partial = serving.filter(|serving| !serving.is_complete && self.serves_any_kind());
        let keys = &self.loader.settings.keys;

        ReportedReleaseProgress {
            serves: complete.map(|serving| serving.release.number),
            part: partial.map(|serving| serving.release.number),
            has_stable: serving.is_some_and(|serving| serving.has_stable),
            current: current.map(|release| release.number),
            keys: keys.iter().map(ToString::to_string).collect(),
            next,
            warnings: self
                .pending
                .as_ref()
                .and_then(|load| load.last_result.warnings.clone()),
        }
    }

    fn pending_progress(&self) -> ReleaseLoadProgress {
        let Some(load) = &self.pending else {
            return ReleaseLoadProgress::Loading;
        };

        match load.progress() {
            ReleaseLoadProgress::Failed(reason) if self.keeps_all_served_modules(load) => {
                ReleaseLoadProgress::Part(reason)
            }
            progress => progress,
        }
    }

    fn has_draining_version(&self) -> bool {
        let snapshot = self.loader.served.registry.snapshot();
        snapshot
            .files
            .iter()
            .any(|file| file.status == HandlerFileStatus::Draining)
    }

    fn serves_any_kind(&self) -> bool {
        !self.loader.served.registry.snapshot().kinds.is_empty()
    }

    /// Whether the runner serves only a part now, and `load` fails in none of that part's modules.
    fn keeps_all_served_modules(&self, load: &ReleaseLoadTask) -> bool {
        let (Some(serving), Some(failed_modules)) =
            (&self.serving, &load.last_result.failed_modules)
        else {
            return false;
        };
        if serving.is_complete {
            return false;
        }

        let served = &self.loader.served;
        let snapshot = served.registry.snapshot();
        !snapshot.handlers().any(|(kind, handler)| {
            served.allows_kind(kind) && failed_modules.contains(&handler.name)
        })
    }

    /// Serves the current release once it has loaded, and retries a failed load with a backoff. A
    /// part of the release serves only if that takes no handler of another release away.
    fn load_and_serve_current(&mut self, release: &Release) {
        let serving = self.serving.as_ref().filter(|serving| {
            serving.release.at_ms == release.at_ms
                && serving.release.definition() == release.definition()
        });
        if serving.is_some_and(|serving| serving.is_complete) {
            self.current = None;
            return;
        }

        let may_serve_part = serving.is_some() || !self.serves_any_kind();
        let mut load = self.take_or_start_load(release);
        load.release.clone_from(release);

        let is_complete = load.last_result.error.is_none();
        let may_serve = is_complete || may_serve_part || self.keeps_all_served_modules(&load);
        if let Some(prepared) = load.last_result.prepared.take()
            && may_serve
        {
            // With gaps it counts as older than any release, so that it removes no stored schedule.
            let released_ms = if load.last_result.has_gaps {
                0
            } else {
                release.at_ms
            };
            let prepared = prepared.released_at(released_ms);
            self.loader.served.registry.serve_release(&prepared);
            self.serving = Some(ServingRelease {
                release: release.clone(),
                prepared,
                is_complete,
                has_stable: is_complete || load.last_result.lacks_only_candidates(),
            });

            if is_complete {
                let Release {
                    number, what, by, ..
                } = release;
                tracing::info!(release = number, %what, by, "release serves");
                return;
            }
        }

        let is_retry_due = load.task.is_empty() && monotonic() >= load.ended_at + load.retry_delay;
        if is_retry_due {
            load.retry_delay = (load.retry_delay * 2).min(RETRY_DELAY_MAX);
            load.task
                .spawn(Arc::clone(&self.loader).load(release.clone()));
        }
        self.current = Some(load);
    }

    /// Reuses the current or the pending load if it is for this release.
    fn take_or_start_load(&mut self, release: &Release) -> ReleaseLoadTask {
        if let Some(load) = self.current.take()
            && load.is_for(release)
        {
            return load;
        }

        // A deploy may have switched without this runner. The review of a pending deploy doesn't
        // apply to the current release.
        let is_reusable = |load: &mut ReleaseLoadTask| {
            load.is_for(release)
                && (!release.what.is_deploy() || load.progress() == ReleaseLoadProgress::Ready)
        };
        match self.pending.take_if(is_reusable) {
            Some(load) => load,
            None => ReleaseLoadTask::start(&self.loader, release),
        }
    }
}
