//! Loads the current release and the pending one in tasks of their own, and decides when a release begins to serve.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use hourhand_config::DeploySettings;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_fleet::report::{Progress, ReleaseReport};
use hourhand_handlers::Status;
use hourhand_handlers::release::{self, Contents, FetchError, Fetched, Fetcher, Prepared, Release};
use hourhand_handlers::versions::candidate::stable_stem;
use hourhand_store::{Store, StoreError};
use tokio::task::{JoinSet, spawn_blocking};

use super::own_copy::OwnCopy;
use super::review::review;
use crate::liveness::store_health::RetryDelay;
use crate::shared::served::Served;

// The bounds of the pause before the current release is loaded again after a failure.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(2);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);

/// Fetches and compiles releases.
pub(super) struct Loader {
    pub(super) store: Arc<dyn Store>,
    pub(super) served: Arc<Served>,
    pub(super) copy: OwnCopy,
    pub(super) settings: DeploySettings,
}

/// The part of a release that loads, and why the rest doesn't.
#[derive(Default)]
struct Loaded {
    prepared: Option<Prepared>,
    error: Option<String>,
    /// Whether some modules or schedules could not be fetched, so that `prepared` lacks them.
    has_gaps: bool,
    /// The modules that don't load. `None` if that may be any.
    lacking: Option<BTreeSet<String>>,
    /// The warnings of a pending deploy that has passed its review.
    warnings: Option<Vec<String>>,
}

impl Loaded {
    fn failed(error: impl ToString) -> Self {
        Self {
            error: Some(error.to_string()),
            ..Self::default()
        }
    }

    fn lacks_only_candidates(&self) -> bool {
        let Some(failed) = &self.lacking else {
            return false;
        };
        !failed.is_empty() && failed.iter().all(|name| stable_stem(name).is_some())
    }
}

struct Load {
    release: Release,
    /// Empty between two tries. Dropping it ends the task.
    task: JoinSet<Loaded>,
    last: Loaded,
    ended: Monotonic,
    pause: Duration,
}

struct Serving {
    release: Release,
    prepared: Prepared,
    is_whole: bool,
    /// Whether it lacks nothing, or only candidates.
    has_stable: bool,
}

pub(super) struct Loads {
    loader: Arc<Loader>,
    serving: Option<Serving>,
    /// The current release, until all of it serves.
    current: Option<Load>,
    pending: Option<Load>,
}

impl Loader {
    /// Fetches and compiles a release. A pending deploy is also reviewed.
    async fn load(self: Arc<Self>, release: Release) -> Loaded {
        let fetched = match self.fetch(&release).await {
            Ok(fetched) => fetched,
            Err(error) => return Loaded::failed(error),
        };
        if fetched.left_out.iter().any(|(_, error)| error.is_missing()) {
            // If this fails, the next try asks again.
            let _ = self.ask_for_files().await;
        }

        let served = Arc::clone(&self.served);
        let compiled = spawn_blocking(move || self.cache_and_compile(fetched)).await;
        let loaded = compiled.unwrap_or_else(Loaded::failed);

        let is_pending_deploy = release.number == 0 && release.what.is_deploy();
        if !is_pending_deploy || loaded.error.is_some() {
            return loaded;
        }
        let Some(prepared) = &loaded.prepared else {
            return loaded;
        };

        match review(prepared, &served).await {
            Ok(warnings) => Loaded {
                warnings: Some(warnings),
                ..loaded
            },
            Err(error) => Loaded::failed(error),
        }
    }

    /// Blocking.
    fn cache_and_compile(&self, fetched: Fetched) -> Loaded {
        let Fetched {
            contents,
            files,
            left_out,
        } = fetched;
        self.copy.keep(files);
        let registry = &self.served.registry;
        let prepared = registry.prepare(&contents, &|kind| self.served.wants(kind));

        let mut problems = Vec::from_iter(left_out.iter().map(|(_, error)| error.to_string()));
        problems.extend_from_slice(prepared.problems());

        // One entry without a module's name makes the whole set `None`.
        let unfetched = left_out.iter().map(|(name, _)| name.clone());
        let broken = prepared.lacking().iter().cloned().map(Some);
        let mut failed_modules = unfetched.chain(broken).collect();

        if problems.is_empty() {
            // A pin can bring back a kind that another module has by now, which only `check` finds.
            problems = release::check(&contents);
            failed_modules = None;
        }

        Loaded {
            prepared: Some(prepared),
            error: (!problems.is_empty()).then(|| problems.join("; ")),
            has_gaps: !left_out.is_empty(),
            lacking: failed_modules,
            warnings: None,
        }
    }

    /// Reads a release's files from the cache or the store. Retries while the store is unavailable.
    async fn fetch(self: &Arc<Self>, release: &Release) -> Result<Fetched, FetchError> {
        let loader = Arc::clone(self);
        let fetcher = Fetcher {
            store: &*self.store,
            at_hand: Some(Arc::new(move |hash| loader.copy.unchecked(hash))),
            keys: &self.settings.keys,
            bytes_max: self.settings.bytes,
        };

        let mut delay = RetryDelay::default();
        loop {
            match fetcher.release(release).await {
                Err(FetchError::Store(error)) if error.is_passing() => {
                    tokio::time::sleep(delay.after_failure()).await;
                }
                fetched => return fetched,
            }
        }
    }

    /// Writes the record without a change. That makes the other runners compare the store's files with their copies.
    async fn ask_for_files(&self) -> Result<(), StoreError> {
        let stored = self.store.canaries().await?;
        self.store
            .change_canaries(stored.version, &stored.record)
            .await
            .map(drop)
    }
}

impl Load {
    fn start(loader: &Arc<Loader>, release: &Release) -> Self {
        let mut load = Self {
            release: release.clone(),
            task: JoinSet::new(),
            last: Loaded::default(),
            ended: monotonic(),
            pause: RETRY_DELAY_MIN,
        };
        load.task.spawn(Arc::clone(loader).load(release.clone()));
        load
    }

    fn is_of(&self, release: &Release) -> bool {
        self.release.id == release.id && self.release.definition() == release.definition()
    }

    fn progress(&self) -> Progress {
        match &self.last.error {
            Some(error) => Progress::Failed(error.clone()),
            None if self.task.is_empty() => Progress::Ready,
            None => Progress::Loading,
        }
    }

    /// Resolves when a try ends, and never without one. `serves` is the number of the serving
    /// release, for the log. Safe to cancel.
    async fn end(load: &mut Option<Self>, serves: Option<u64>) {
        let Some(load) = load else {
            return std::future::pending().await;
        };
        let Some(loaded) = load.task.join_next().await else {
            return std::future::pending().await;
        };

        let loaded = loaded.unwrap_or_else(Loaded::failed);
        if let Some(error) = &loaded.error
            && loaded.error != load.last.error
        {
            let Release {
                number, what, by, ..
            } = &load.release;
            let release = (*number > 0).then_some(*number);
            tracing::warn!(release, %what, by, serves, error, "release does not load");
        }

        load.last = loaded;
        load.ended = monotonic();
    }
}

impl Loads {
    pub(super) fn new(loader: Arc<Loader>) -> Self {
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

    /// Resolves when a load has ended. Then call [`follow`](Self::follow).
    pub(super) async fn ended(&mut self) {
        let serves = self.serving().map(|release| release.number);
        tokio::select! {
            () = Load::end(&mut self.current, serves) => {}
            () = Load::end(&mut self.pending, serves) => {}
        }
    }

    /// Forgets all failures, so that the next [`follow`](Self::follow) loads those releases again.
    pub(super) fn retry(&mut self) {
        for load in [&mut self.current, &mut self.pending] {
            load.take_if(|load| load.task.is_empty() && load.last.error.is_some());
        }
    }

    /// Starts and drops loads, and serves the current release if it has loaded.
    pub(super) fn follow(
        &mut self,
        current: Option<&Release>,
        pending: Option<&Release>,
    ) -> ReleaseReport {
        if let Some(release) = current {
            self.follow_current(release);
        }
        let is_loading_current = self
            .current
            .as_ref()
            .is_some_and(|load| load.progress() == Progress::Loading);

        let registry = &self.loader.served.registry;
        if !is_loading_current && self.serving.is_none() && !registry.is_settled() {
            if current.is_none() {
                tracing::info!("the store has no release yet: jobs wait for `hourhand deploy DIR`");
            }
            registry.serve(&registry.prepare(&Contents::default(), &|_| true));
        }

        // A replaced version is listed until its last job has ended.
        if let Some(serving) = &self.serving
            && self.has_draining_version()
        {
            registry.serve(&serving.prepared);
        }

        let is_obsolete = |load: &mut Load| pending.is_none_or(|release| !load.is_of(release));
        self.pending.take_if(is_obsolete);
        // The current release comes first: jobs wait for it, and the pending one may reuse its
        // modules.
        if self.pending.is_none() && !is_loading_current {
            self.pending = pending.map(|release| Load::start(&self.loader, release));
        }

        self.build_report(current, pending)
    }

    fn build_report(&self, current: Option<&Release>, pending: Option<&Release>) -> ReleaseReport {
        let next = match (pending, &self.current) {
            (Some(release), _) => Some((release.id, self.pending_progress())),
            (None, Some(load)) => Some((load.release.number, load.progress())),
            (None, None) => None,
        };

        let serving = self.serving.as_ref();
        let complete = serving.filter(|serving| serving.is_whole);
        let partial = serving.filter(|serving| !serving.is_whole && self.serves_any_kind());
        let keys = &self.loader.settings.keys;

        ReleaseReport {
            serves: complete.map(|serving| serving.release.number),
            part: partial.map(|serving| serving.release.number),
            has_stable: serving.is_some_and(|serving| serving.has_stable),
            current: current.map(|release| release.number),
            keys: keys.iter().map(ToString::to_string).collect(),
            next,
            warnings: self
                .pending
                .as_ref()
                .and_then(|load| load.last.warnings.clone()),
        }
    }

    fn pending_progress(&self) -> Progress {
        let Some(load) = &self.pending else {
            return Progress::Loading;
        };

        match load.progress() {
            Progress::Failed(reason) if self.loses_nothing(load) => Progress::Part(reason),
            progress => progress,
        }
    }

    fn has_draining_version(&self) -> bool {
        let snapshot = self.loader.served.registry.snapshot();
        snapshot
            .files
            .iter()
            .any(|file| file.status == Status::Draining)
    }

    fn serves_any_kind(&self) -> bool {
        !self.loader.served.registry.snapshot().kinds.is_empty()
    }

    /// Whether the runner serves only a part now, and `load` fails in none of that part's modules.
    fn loses_nothing(&self, load: &Load) -> bool {
        let (Some(serving), Some(failed_modules)) = (&self.serving, &load.last.lacking) else {
            return false;
        };
        if serving.is_whole {
            return false;
        }

        let served = &self.loader.served;
        let snapshot = served.registry.snapshot();
        !snapshot
            .handlers()
            .any(|(kind, handler)| served.wants(kind) && failed_modules.contains(&handler.name))
    }

    /// Serves the current release once it has loaded, and retries a failed load with a backoff. A
    /// part of the release serves only if that takes no handler of another release away.
    fn follow_current(&mut self, release: &Release) {
        let serving = self.serving.as_ref().filter(|serving| {
            serving.release.at_ms == release.at_ms
                && serving.release.definition() == release.definition()
        });
        if serving.is_some_and(|serving| serving.is_whole) {
            self.current = None;
            return;
        }

        let may_serve_part = serving.is_some() || !self.serves_any_kind();
        let mut load = self.take_or_start_load(release);
        load.release.clone_from(release);

        let is_complete = load.last.error.is_none();
        let may_serve = is_complete || may_serve_part || self.loses_nothing(&load);
        if let Some(prepared) = load.last.prepared.take()
            && may_serve
        {
            // With gaps it counts as older than any release, so that it removes no stored schedule.
            let released_ms = if load.last.has_gaps { 0 } else { release.at_ms };
            let prepared = prepared.released_at(released_ms);
            self.loader.served.registry.serve(&prepared);
            self.serving = Some(Serving {
                release: release.clone(),
                prepared,
                is_whole: is_complete,
                has_stable: is_complete || load.last.lacks_only_candidates(),
            });

            if is_complete {
                let Release {
                    number, what, by, ..
                } = release;
                tracing::info!(release = number, %what, by, "release serves");
                return;
            }
        }

        let is_retry_due = load.task.is_empty() && monotonic() >= load.ended + load.pause;
        if is_retry_due {
            load.pause = (load.pause * 2).min(RETRY_DELAY_MAX);
            load.task
                .spawn(Arc::clone(&self.loader).load(release.clone()));
        }
        self.current = Some(load);
    }

    /// Reuses the current or the pending load if it is for this release.
    fn take_or_start_load(&mut self, release: &Release) -> Load {
        if let Some(load) = self.current.take()
            && load.is_of(release)
        {
            return load;
        }

        // A deploy may have switched without this runner. The review of a pending deploy doesn't
        // apply to the current release.
        let is_reusable = |load: &mut Load| {
            load.is_of(release) && (!release.what.is_deploy() || load.progress() == Progress::Ready)
        };
        match self.pending.take_if(is_reusable) {
            Some(load) => load,
            None => Load::start(&self.loader, release),
        }
    }
}
