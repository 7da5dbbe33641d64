//! Follows the releases in the record of canaries, and restores them after the store has lost data.
//!
//! Each heartbeat brings the record's version, so the loop makes no store call while nothing changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_config::RunnerSettings;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_handlers::canary::CanariesRecord;
use hourhand_handlers::release::{FileHash, FileHashAndSize, Release, ReleaseHistory, files};
use hourhand_store::{StoreError, StoredCanaries};
use hourhand_util::loop_monitor::LoopProgressReporter;
use tokio::sync::{Notify, watch};

use super::loader::{ReleaseLoader, ReleaseSwitcher};
use super::local_cache::LocalReleaseCache;
use crate::liveness::heartbeat::HeartbeatSender;
use crate::liveness::store_handle::StoreHandle;
use crate::shared::served::ServedHandlers;

/// The pause after the store has refused a restore.
const REFUSAL_BACKOFF: Duration = Duration::from_secs(30);

/// How the store's files are compared with the runner's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReleaseFileCheckDepth {
    /// By the catalog.
    Catalog,
    /// By reading them.
    Contents,
}

pub(crate) struct ReleaseSynchronizer {
    store_handle: Arc<StoreHandle>,
    heartbeat: Arc<HeartbeatSender>,
    loader: Arc<ReleaseLoader>,
    switcher: ReleaseSwitcher,
    /// The record as it was read last.
    stored: Option<StoredCanaries>,
    /// Whether to read it even if its version is the same.
    needs_reread: bool,
    /// The releases of the record, with the runner's own list if that is later.
    releases: ReleaseHistory,
    /// The record to write, if the store has lost releases.
    record_to_restore: Option<String>,
    /// The comparison that is due.
    pending_check: Option<ReleaseFileCheckDepth>,
    refused_until: Option<Monotonic>,
}

impl ReleaseSynchronizer {
    pub(crate) fn new(
        settings: &RunnerSettings,
        store_handle: Arc<StoreHandle>,
        heartbeat: Arc<HeartbeatSender>,
        served: Arc<ServedHandlers>,
    ) -> Self {
        let loader = Arc::new(ReleaseLoader {
            store: Arc::clone(&store_handle.store),
            served,
            cache: LocalReleaseCache::new(settings),
            settings: settings.deploy.clone(),
        });

        Self {
            store_handle,
            heartbeat,
            switcher: ReleaseSwitcher::new(Arc::clone(&loader)),
            loader,
            stored: None,
            needs_reread: false,
            releases: ReleaseHistory::default(),
            record_to_restore: None,
            pending_check: None,
            refused_until: None,
        }
    }

    /// Runs as long as the runner. `versions` has the record's version in the store, and `reloads`
    /// makes the loop retry what has failed.
    pub(crate) async fn run(
        mut self,
        mut versions: watch::Receiver<u64>,
        reloads: Arc<Notify>,
        monitored: LoopProgressReporter,
    ) {
        let mut beats = self.heartbeat.subscribe_replies();
        let served = Arc::clone(&self.loader.served);
        let mut handled_losses = 0;

        let mut blocked = monitored.loading_modules();
        self.releases = self.with_cache(LocalReleaseCache::read_list).await;
        self.with_cache(LocalReleaseCache::trim_other_caches).await;

        loop {
            let version = *versions.borrow_and_update();
            let read_version = self.stored.as_ref().map(|stored| stored.version);
            if self.needs_reread || read_version != Some(version) {
                match self.read_record().await {
                    Ok(()) => self.store_handle.health.record_success("releases"),
                    Err(error) => self.store_handle.health.record_failure("releases", &error),
                }
            }

            // The runner's own list may be outdated until the store has answered.
            if self.stored.is_some() {
                let pending = self.pending_release().cloned();
                let report = self
                    .switcher
                    .sync_with_releases(self.releases.current(), pending.as_ref());
                served.report_release(report);
                self.restore_if_due().await;
            }

            drop(blocked);
            let idle = monitored.idle();
            // The senders live as long as the runner. Heartbeats also time the retries, and the
            // expiry of a pending release's lease.
            tokio::select! {
                changed = versions.changed() => if changed.is_err() { return },
                changed = beats.changed() => if changed.is_err() { return },
                () = self.switcher.wait_for_load() => {}
                () = reloads.notified() => {
                    self.switcher.forget_failures();
                    self.request_full_check();
                }
            }
            drop(idle);
            blocked = monitored.loading_modules();

            // After a loss, the store may give the same version to another record.
            let losses = self.heartbeat.loss_recovery.restore_count();
            if losses != handled_losses {
                handled_losses = losses;
                self.request_full_check();
            }
        }
    }

    fn request_full_check(&mut self) {
        self.needs_reread = true;
        self.pending_check = Some(ReleaseFileCheckDepth::Contents);
        self.refused_until = None;
    }

    /// The release that a running CLI command has asked the runners to load.
    fn pending_release(&self) -> Option<&Release> {
        let pending = self.releases.loading()?;
        let now_ms = self.store_handle.now_ms();
        let has_lease = now_ms.is_none_or(|now_ms| pending.is_lease_valid(now_ms));

        has_lease.then_some(&pending.release)
    }

    /// Runs `work` on a blocking thread.
    async fn with_cache<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&LocalReleaseCache) -> T + Send + 'static,
    ) -> T {
        let loader = Arc::clone(&self.loader);
        tokio::task::spawn_blocking(move || work(&loader.cache))
            .await
            .unwrap_or_default()
    }

    /// Reads the store's releases, schedules a check for lost ones, and updates the local cache.
    async fn read_record(&mut self) -> Result<(), StoreError> {
        let stored = self.store_handle.store.canaries().await?;
        // A runner that lacks files writes the record without a change.
        let are_files_requested = self
            .stored
            .as_ref()
            .is_some_and(|last| last.version != stored.version && last.record == stored.record);
        let canaries = CanariesRecord::parse(&stored.record);

        self.stored = Some(stored);
        self.needs_reread = false;
        self.record_to_restore = None;

        // The canary loop logs a record that this version can't read. The last release keeps
        // serving.
        let Ok(mut canaries) = canaries else {
            return Ok(());
        };
        if canaries.releases.restore_if_newer(&self.releases) {
            self.record_to_restore = Some(canaries.to_json());
        }
        let depth = if are_files_requested {
            ReleaseFileCheckDepth::Contents
        } else {
            ReleaseFileCheckDepth::Catalog
        };
        self.pending_check = self.pending_check.max(Some(depth));

        let has_list_changed = self.releases.list != canaries.releases.list;
        self.releases = canaries.releases;

        let list = self.releases.list.clone();
        let in_use = [
            self.releases.current(),
            self.pending_release(),
            self.switcher.serving(),
        ];
        let in_use = Vec::from_iter(in_use.into_iter().flatten().cloned());
        self.with_cache(move |cache| {
            if has_list_changed {
                cache.save_list(&list);
            }
            cache.remove_unused_files(&in_use, &list);
        })
        .await;
        Ok(())
    }

    /// Restores what the store has lost, if a comparison is due.
    async fn restore_if_due(&mut self) {
        let Some(check) = self.pending_check else {
            return;
        };
        if self.refused_until.is_some_and(|until| until > monotonic()) {
            return;
        }

        match self.restore(check).await {
            Ok(()) => self.pending_check = None,
            Err(error @ (StoreError::Unreachable(_) | StoreError::NotReady { .. })) => {
                tracing::debug!(%error, "cannot compare the releases yet");
            }
            Err(error) => {
                tracing::warn!(%error, "cannot restore the releases that the store has lost");
                RunnerProblemKind::StoreCalls.recur("restoring lost releases", error);
                self.refused_until = Some(monotonic() + REFUSAL_BACKOFF);
            }
        }
    }

    /// Writes the files first, so that no runner finds a release without them.
    async fn restore(&mut self, check: ReleaseFileCheckDepth) -> Result<(), StoreError> {
        let restored_files = self.restore_files(check).await?;
        let has_restored_list = self.restore_list().await?;

        if has_restored_list || restored_files > 0 {
            let release = self.releases.current().map(|release| release.number);
            tracing::warn!(
                release,
                list = has_restored_list,
                files = restored_files,
                "store lost releases: they were restored"
            );
        }
        Ok(())
    }

    /// Writes the cached files that the store lacks. Returns their number.
    async fn restore_files(&self, check: ReleaseFileCheckDepth) -> Result<usize, StoreError> {
        let store = &*self.store_handle.store;
        let list = self.releases.list.clone();
        let list_files = move |cache: &LocalReleaseCache| {
            list.iter()
                .flat_map(|release| cache.files_of(release))
                .map(|file| (file.hash.clone(), file))
                .collect()
        };
        let expected: BTreeMap<FileHash, FileHashAndSize> = self.with_cache(list_files).await;
        if expected.is_empty() {
            return Ok(0);
        }

        let catalog = files::read_catalog(store).await?;
        let mut written = 0;
        for (hash, file) in expected {
            let is_listed = catalog.get(&hash).is_some_and(|listed| listed.is_whole);
            let is_intact = match check {
                ReleaseFileCheckDepth::Catalog => is_listed,
                ReleaseFileCheckDepth::Contents => {
                    is_listed && files::read(store, &file).await?.is_some()
                }
            };
            if is_intact {
                continue;
            }

            if let Some(bytes) = self
                .with_cache(move |cache| cache.read_verified(&file.hash))
                .await
            {
                files::write(store, &hash, &bytes).await?;
                written += 1;
            }
        }
        Ok(written)
    }

    /// Writes the list of releases back, if the store has lost any. Returns whether it was written.
    async fn restore_list(&mut self) -> Result<bool, StoreError> {
        let (Some(stored), Some(record)) = (&self.stored, &self.record_to_restore) else {
            return Ok(false);
        };

        // After a conflict, the next heartbeat brings the other writer's version.
        let store = &self.store_handle.store;
        let new_version = store.change_canaries(stored.version, record).await?;

        self.record_to_restore = None;
        self.needs_reread = true;
        Ok(new_version.is_some())
    }
}
