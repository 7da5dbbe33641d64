//! Follows the releases in the record of canaries, and restores them after the store has lost data.
//!
//! Each heartbeat brings the record's version, so the loop makes no store call while nothing changes.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use hourhand_config::RunSettings;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::troubles::Trouble;
use hourhand_handlers::canary::Canaries;
use hourhand_handlers::release::{File, FileHash, Release, Releases, files};
use hourhand_store::{StoreError, StoredCanaries};
use hourhand_util::loop_monitor::MonitoredLoop;
use tokio::sync::Notify;

use super::loads::{Loader, Loads};
use super::own_copy::OwnCopy;
use crate::liveness::heartbeat::Heartbeat;
use crate::liveness::store_link::StoreLink;
use crate::shared::served::Served;

/// The pause after the store has refused a restore.
const REFUSED_FOR: Duration = Duration::from_secs(30);

/// How the store's files are compared with the runner's copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Check {
    /// By the catalog.
    Listed,
    /// By reading them.
    Read,
}

pub(crate) struct ReleaseKeeper {
    link: Arc<StoreLink>,
    heartbeat: Arc<Heartbeat>,
    loader: Arc<Loader>,
    loads: Loads,
    /// The record as it was read last.
    stored: Option<StoredCanaries>,
    /// Whether to read it even if its version is the same.
    is_in_doubt: bool,
    /// The releases of the record, with the runner's own list if that is later.
    known: Releases,
    /// The record to write, if the store has lost releases.
    restored: Option<String>,
    /// The comparison that is due.
    check: Option<Check>,
    refused_until: Option<Monotonic>,
}

impl ReleaseKeeper {
    pub(crate) fn new(
        settings: &RunSettings,
        link: Arc<StoreLink>,
        heartbeat: Arc<Heartbeat>,
        served: Arc<Served>,
    ) -> Self {
        let loader = Arc::new(Loader {
            store: Arc::clone(&link.store),
            served,
            copy: OwnCopy::new(settings),
            settings: settings.deploy.clone(),
        });

        Self {
            link,
            heartbeat,
            loads: Loads::new(Arc::clone(&loader)),
            loader,
            stored: None,
            is_in_doubt: false,
            known: Releases::default(),
            restored: None,
            check: None,
            refused_until: None,
        }
    }

    /// Runs as long as the runner. `reloads` makes it retry what has failed.
    pub(crate) async fn run(mut self, reloads: Arc<Notify>, monitored: MonitoredLoop) {
        let mut versions = self.heartbeat.canaries();
        let mut beats = self.heartbeat.schedules();
        let served = Arc::clone(&self.loader.served);
        let mut handled_losses = 0;

        let mut blocked = monitored.blocked_on_os();
        self.known = self.with_copy(OwnCopy::list).await;
        self.with_copy(OwnCopy::trim_others).await;

        loop {
            let version = *versions.borrow_and_update();
            let read_version = self.stored.as_ref().map(|stored| stored.version);
            if self.is_in_doubt || read_version != Some(version) {
                match self.read().await {
                    Ok(()) => self.link.health.succeeded("releases"),
                    Err(error) => self.link.health.failed("releases", &error),
                }
            }

            // The runner's own list may be outdated until the store has answered.
            if self.stored.is_some() {
                let pending = self.pending().cloned();
                let report = self.loads.follow(self.known.current(), pending.as_ref());
                served.report_release(report);
                self.repair().await;
            }

            drop(blocked);
            let idle = monitored.idle();
            // The senders live as long as the runner. Heartbeats also time the retries, and the
            // expiry of a pending release's lease.
            tokio::select! {
                changed = versions.changed() => if changed.is_err() { return },
                changed = beats.changed() => if changed.is_err() { return },
                () = self.loads.ended() => {}
                () = reloads.notified() => {
                    self.loads.retry();
                    self.doubt();
                }
            }
            drop(idle);
            blocked = monitored.blocked_on_os();

            // After a loss, the store may give the same version to another record.
            let losses = self.heartbeat.rollback.times_restored();
            if losses != handled_losses {
                handled_losses = losses;
                self.doubt();
            }
        }
    }

    fn doubt(&mut self) {
        self.is_in_doubt = true;
        self.check = Some(Check::Read);
        self.refused_until = None;
    }

    /// The release that a running CLI command has asked the runners to load.
    fn pending(&self) -> Option<&Release> {
        let pending = self.known.loading()?;
        let now_ms = self.link.now_ms();
        let has_lease = now_ms.is_none_or(|now_ms| pending.is_held(now_ms));

        has_lease.then_some(&pending.release)
    }

    /// Runs `work` on a blocking thread.
    async fn with_copy<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&OwnCopy) -> T + Send + 'static,
    ) -> T {
        let loader = Arc::clone(&self.loader);
        tokio::task::spawn_blocking(move || work(&loader.copy))
            .await
            .unwrap_or_default()
    }

    /// Reads the store's releases, schedules a check for lost ones, and updates the local cache.
    async fn read(&mut self) -> Result<(), StoreError> {
        let stored = self.link.store.canaries().await?;
        // A runner that lacks files writes the record without a change.
        let are_files_requested = self
            .stored
            .as_ref()
            .is_some_and(|last| last.version != stored.version && last.record == stored.record);
        let canaries = Canaries::read(&stored.record);

        self.stored = Some(stored);
        self.is_in_doubt = false;
        self.restored = None;

        // The canary loop logs a record that this version can't read. The last release keeps
        // serving.
        let Ok(mut canaries) = canaries else {
            return Ok(());
        };
        if canaries.releases.restore(&self.known) {
            self.restored = Some(canaries.record());
        }
        let depth = if are_files_requested {
            Check::Read
        } else {
            Check::Listed
        };
        self.check = self.check.max(Some(depth));

        let has_list_changed = self.known.list != canaries.releases.list;
        self.known = canaries.releases;

        let list = self.known.list.clone();
        let in_use = [self.known.current(), self.pending(), self.loads.serving()];
        let in_use = Vec::from_iter(in_use.into_iter().flatten().cloned());
        self.with_copy(move |cache| {
            if has_list_changed {
                cache.keep_list(&list);
            }
            cache.trim(&in_use, &list);
        })
        .await;
        Ok(())
    }

    /// Restores what the store has lost, if a comparison is due.
    async fn repair(&mut self) {
        let Some(check) = self.check else { return };
        if self.refused_until.is_some_and(|until| until > monotonic()) {
            return;
        }

        match self.restore(check).await {
            Ok(()) => self.check = None,
            Err(error @ (StoreError::Unreachable(_) | StoreError::NotReady(_))) => {
                tracing::debug!(%error, "cannot compare the releases yet");
            }
            Err(error) => {
                tracing::warn!(%error, "cannot restore the releases that the store has lost");
                Trouble::StoreCalls.recur("restoring lost releases", error);
                self.refused_until = Some(monotonic() + REFUSED_FOR);
            }
        }
    }

    /// Writes the files first, so that no runner finds a release without them.
    async fn restore(&mut self, check: Check) -> Result<(), StoreError> {
        let restored_files = self.restore_files(check).await?;
        let has_restored_list = self.restore_list().await?;

        if has_restored_list || restored_files > 0 {
            let release = self.known.current().map(|release| release.number);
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
    async fn restore_files(&self, check: Check) -> Result<usize, StoreError> {
        let store = &*self.link.store;
        let list = self.known.list.clone();
        let list_files = move |cache: &OwnCopy| {
            list.iter()
                .flat_map(|release| cache.files_of(release))
                .map(|file| (file.hash.clone(), file))
                .collect()
        };
        let expected: BTreeMap<FileHash, File> = self.with_copy(list_files).await;
        if expected.is_empty() {
            return Ok(0);
        }

        let catalog = files::catalog(store).await?;
        let mut written = 0;
        for (hash, file) in expected {
            let is_listed = catalog.get(&hash).is_some_and(|listed| listed.is_whole);
            let is_intact = match check {
                Check::Listed => is_listed,
                Check::Read => is_listed && files::read(store, &file).await?.is_some(),
            };
            if is_intact {
                continue;
            }

            if let Some(bytes) = self.with_copy(move |cache| cache.file(&file.hash)).await {
                files::write(store, &hash, &bytes).await?;
                written += 1;
            }
        }
        Ok(written)
    }

    /// Writes the list of releases back, if the store has lost any. Returns whether it was written.
    async fn restore_list(&mut self) -> Result<bool, StoreError> {
        let (Some(stored), Some(record)) = (&self.stored, &self.restored) else {
            return Ok(false);
        };

        // After a conflict, the next heartbeat brings the other writer's version.
        let store = &self.link.store;
        let new_version = store.change_canaries(stored.version, record).await?;

        self.restored = None;
        self.is_in_doubt = true;
        Ok(new_version.is_some())
    }
}
