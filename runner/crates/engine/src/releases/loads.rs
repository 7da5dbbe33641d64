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

/// The first and the longest pause before the current release is loaded again after a failure.
const RETRY: (Duration, Duration) = (Duration::from_secs(2), Duration::from_secs(60));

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
    /// Whether `prepared` knows nothing of some modules or schedules.
    has_gaps: bool,
    /// The modules that don't load. `None` if that may be any.
    lacking: Option<BTreeSet<String>>,
    /// Those of a pending deploy that has passed its review.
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
        let lacking = self.lacking.as_ref().filter(|names| !names.is_empty());
        lacking.is_some_and(|names| names.iter().all(|name| stable_stem(name).is_some()))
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
    async fn load(self: Arc<Self>, release: Release) -> Loaded {
        let Fetched {
            contents,
            files,
            left_out,
        } = match self.fetch(&release).await {
            Ok(fetched) => fetched,
            Err(error) => return Loaded::failed(error),
        };
        if left_out.iter().any(|(_, error)| error.is_missing()) {
            // If this fails, the next try asks again.
            let _ = self.ask_for_files().await;
        }
        let served = Arc::clone(&self.served);
        let loaded = spawn_blocking(move || {
            self.copy.keep(files);
            let prepared = self
                .served
                .registry
                .prepare(&contents, &|kind| self.served.wants(kind));
            let mut problems = Vec::from_iter(left_out.iter().map(|(_, error)| error.to_string()));
            problems.extend_from_slice(prepared.problems());
            let broken = prepared.lacking().iter().cloned().map(Some);
            let mut lacking = left_out
                .iter()
                .map(|(name, _)| name.clone())
                .chain(broken)
                .collect();
            if problems.is_empty() {
                // A pin can bring back a kind that another module has by now, which only `check` finds.
                (problems, lacking) = (release::check(&contents), None);
            }
            let error = (!problems.is_empty()).then(|| problems.join("; "));
            Loaded {
                prepared: Some(prepared),
                error,
                has_gaps: !left_out.is_empty(),
                lacking,
                warnings: None,
            }
        });
        let loaded = loaded.await.unwrap_or_else(Loaded::failed);
        let is_due = release.number == 0 && release.what.is_deploy() && loaded.error.is_none();
        let Some(prepared) = loaded.prepared.as_ref().filter(|_| is_due) else {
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

    /// Waits for a store that is unavailable.
    async fn fetch(self: &Arc<Self>, release: &Release) -> Result<Fetched, FetchError> {
        let this = Arc::clone(self);
        let fetcher = Fetcher {
            store: &*self.store,
            at_hand: Some(Arc::new(move |hash| this.copy.unchecked(hash))),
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
        let (task, last) = (JoinSet::new(), Loaded::default());
        let mut load = Self {
            release: release.clone(),
            task,
            last,
            ended: monotonic(),
            pause: RETRY.0,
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

    /// Resolves when a try ends. Safe to cancel.
    async fn end(load: &mut Option<Self>, serves: Option<u64>) {
        let Some(load) = load else {
            return std::future::pending().await;
        };
        let Some(loaded) = load.task.join_next().await else {
            return std::future::pending().await;
        };
        let loaded = loaded.unwrap_or_else(Loaded::failed);
        if let Some(error) = loaded
            .error
            .as_ref()
            .filter(|_| loaded.error != load.last.error)
        {
            let Release {
                number, what, by, ..
            } = &load.release;
            let release = Some(*number).filter(|number| *number > 0);
            tracing::warn!(release, %what, by, serves, error, "release does not load");
        }
        (load.last, load.ended) = (loaded, monotonic());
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
        let is_busy = self
            .current
            .as_ref()
            .is_some_and(|load| load.progress() == Progress::Loading);
        let registry = &self.loader.served.registry;
        if !is_busy && self.serving.is_none() && !registry.is_settled() {
            if current.is_none() {
                tracing::info!("the store has no release yet: jobs wait for `hourhand deploy DIR`");
            }
            registry.serve(&registry.prepare(&Contents::default(), &|_| true));
        }
        // A replaced version is listed until its last job has ended.
        if let Some(serving) = &self.serving
            && registry
                .snapshot()
                .files
                .iter()
                .any(|file| file.status == Status::Draining)
        {
            registry.serve(&serving.prepared);
        }
        self.pending
            .take_if(|load| pending.is_none_or(|release| !load.is_of(release)));
        // The current release comes first: jobs wait for it, and the pending one may reuse its modules.
        if self.pending.is_none() && !is_busy {
            self.pending = pending.map(|release| Load::start(&self.loader, release));
        }
        let progress = |load: &Load| match load.progress() {
            Progress::Failed(why) if self.loses_nothing(load) => Progress::Part(why),
            progress => progress,
        };
        let of_pending = pending.map(|it| {
            (
                it.id,
                self.pending.as_ref().map_or(Progress::Loading, progress),
            )
        });
        let is_part = |it: &&Serving| !it.is_whole && !registry.snapshot().kinds.is_empty();
        ReleaseReport {
            serves: self
                .serving
                .as_ref()
                .filter(|it| it.is_whole)
                .map(|it| it.release.number),
            part: self
                .serving
                .as_ref()
                .filter(is_part)
                .map(|it| it.release.number),
            has_stable: self.serving.as_ref().is_some_and(|it| it.has_stable),
            current: current.map(|release| release.number),
            keys: self
                .loader
                .settings
                .keys
                .iter()
                .map(ToString::to_string)
                .collect(),
            next: of_pending.or_else(|| {
                self.current
                    .as_ref()
                    .map(|it| (it.release.number, it.progress()))
            }),
            warnings: self
                .pending
                .as_ref()
                .and_then(|load| load.last.warnings.clone()),
        }
    }

    /// Whether the runner serves only a part now, and `load` fails in none of the modules of that part.
    fn loses_nothing(&self, load: &Load) -> bool {
        let (served, snapshot) = (&self.loader.served, self.loader.served.registry.snapshot());
        let keeps_all = |lacking: &BTreeSet<String>| {
            !snapshot
                .handlers()
                .any(|(kind, it)| served.wants(kind) && lacking.contains(&it.name))
        };
        self.serving.as_ref().is_some_and(|it| !it.is_whole)
            && load.last.lacking.as_ref().is_some_and(keeps_all)
    }

    fn follow_current(&mut self, release: &Release) {
        let is_it = |it: &&Serving| {
            it.release.at_ms == release.at_ms && it.release.definition() == release.definition()
        };
        let serving = self.serving.as_ref().filter(is_it);
        if serving.is_some_and(|serving| serving.is_whole) {
            self.current = None;
            return;
        }
        let registry = &self.loader.served.registry;
        let may_serve_part = serving.is_some() || registry.snapshot().kinds.is_empty();
        let load = self.current.take().filter(|load| load.is_of(release));
        // A deploy may have switched without this runner. Its checks don't hold for the current release.
        let is_past_checks =
            |load: &Load| !release.what.is_deploy() || load.progress() == Progress::Ready;
        let load = load.or_else(|| {
            self.pending
                .take_if(|load| load.is_of(release) && is_past_checks(load))
        });
        let mut load = load.unwrap_or_else(|| Load::start(&self.loader, release));
        load.release.clone_from(release);
        let is_whole = load.last.error.is_none();
        let may_serve = is_whole || may_serve_part || self.loses_nothing(&load);
        if let Some(prepared) = load.last.prepared.take().filter(|_| may_serve) {
            // With gaps it counts as older than any release, so that it removes no schedule from the store.
            let prepared = prepared.released_at(if load.last.has_gaps { 0 } else { release.at_ms });
            registry.serve(&prepared);
            let has_stable = is_whole || load.last.lacks_only_candidates();
            self.serving = Some(Serving {
                release: release.clone(),
                prepared,
                is_whole,
                has_stable,
            });
            if is_whole {
                let Release {
                    number, what, by, ..
                } = release;
                tracing::info!(release = number, %what, by, "release serves");
                return;
            }
        }
        if load.task.is_empty() && monotonic() >= load.ended + load.pause {
            load.pause = (load.pause * 2).min(RETRY.1);
            load.task
                .spawn(Arc::clone(&self.loader).load(release.clone()));
        }
        self.current = Some(load);
    }
}
