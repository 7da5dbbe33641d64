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
        let (store, copy) = (Arc::clone(&link.store), OwnCopy::new(settings));
        let loader = Arc::new(Loader {
            store,
            served,
            copy,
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
        let (mut versions, mut beats) = (self.heartbeat.canaries(), self.heartbeat.schedules());
        let (served, mut losses) = (Arc::clone(&self.loader.served), 0);
        let mut blocked = monitored.blocked_on_os();
        self.known = self.with_copy(OwnCopy::list).await;
        self.with_copy(OwnCopy::trim_others).await;
        loop {
            let version = *versions.borrow_and_update();
            if self.is_in_doubt
                || self
                    .stored
                    .as_ref()
                    .is_none_or(|stored| stored.version != version)
            {
                match self.read().await {
                    Ok(()) => self.link.health.succeeded("releases"),
                    Err(error) => self.link.health.failed("releases", &error),
                }
            }
            // The runner's own list may be outdated until the store has answered.
            if self.stored.is_some() {
                let pending = self.pending().cloned();
                served.report_release(self.loads.follow(self.known.current(), pending.as_ref()));
                self.repair().await;
            }
            drop(blocked);
            let idle = monitored.idle();
            // The senders live as long as the runner. Heartbeats also time the retries and the end of the slot's lease.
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
            let now = self.heartbeat.rollback.times_restored();
            if std::mem::replace(&mut losses, now) != now {
                self.doubt();
            }
        }
    }

    fn doubt(&mut self) {
        (self.is_in_doubt, self.check, self.refused_until) = (true, Some(Check::Read), None);
    }

    /// The release that a live command wants loaded.
    fn pending(&self) -> Option<&Release> {
        let pending = self.known.loading()?;
        self.link
            .now_ms()
            .is_none_or(|now_ms| pending.is_held(now_ms))
            .then_some(&pending.release)
    }

    async fn with_copy<T: Default + Send + 'static>(
        &self,
        work: impl FnOnce(&OwnCopy) -> T + Send + 'static,
    ) -> T {
        let loader = Arc::clone(&self.loader);
        tokio::task::spawn_blocking(move || work(&loader.copy))
            .await
            .unwrap_or_default()
    }

    async fn read(&mut self) -> Result<(), StoreError> {
        let stored = self.link.store.canaries().await?;
        // A runner that lacks files writes the record without a change.
        let is_asked =
            |last: &StoredCanaries| last.version != stored.version && last.record == stored.record;
        let is_asked = self.stored.as_ref().is_some_and(is_asked);
        let canaries = Canaries::read(&stored.record);
        (self.stored, self.is_in_doubt, self.restored) = (Some(stored), false, None);
        // The keeper of canaries logs a record that this version can't read. The known release goes on serving.
        let Ok(mut canaries) = canaries else {
            return Ok(());
        };
        if canaries.releases.restore(&self.known) {
            self.restored = Some(canaries.record());
        }
        self.check = self
            .check
            .max(Some(if is_asked { Check::Read } else { Check::Listed }));
        let before = std::mem::replace(&mut self.known, canaries.releases);
        let (list, is_new) = (self.known.list.clone(), before.list != self.known.list);
        let in_use = [self.known.current(), self.pending(), self.loads.serving()];
        let in_use = Vec::from_iter(in_use.into_iter().flatten().cloned());
        self.with_copy(move |copy| {
            if is_new {
                copy.keep_list(&list);
            }
            copy.trim(&in_use, &list);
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
        let (store, list) = (Arc::clone(&self.link.store), self.known.list.clone());
        let all = move |copy: &OwnCopy| {
            list.iter()
                .flat_map(|it| copy.files_of(it))
                .map(|file| (file.hash.clone(), file))
                .collect()
        };
        let all: BTreeMap<FileHash, File> = self.with_copy(all).await;
        let catalog = if all.is_empty() {
            BTreeMap::new()
        } else {
            files::catalog(&*store).await?
        };
        let mut written = 0;
        for (hash, file) in all {
            let is_listed = catalog.get(&hash).is_some_and(|listed| listed.is_whole);
            if is_listed && (check == Check::Listed || files::read(&*store, &file).await?.is_some())
            {
                continue;
            }
            if let Some(bytes) = self.with_copy(move |copy| copy.file(&file.hash)).await {
                files::write(&*store, &hash, &bytes).await?;
                written += 1;
            }
        }
        let mut list = false;
        if let Some((stored, record)) = self.stored.as_ref().zip(self.restored.as_ref()) {
            // After a conflict, the next heartbeat brings the other writer's version.
            list = store
                .change_canaries(stored.version, record)
                .await?
                .is_some();
            (self.restored, self.is_in_doubt) = (None, true);
        }
        if list || written > 0 {
            let release = self.known.current().map(|release| release.number);
            tracing::warn!(
                release,
                list,
                files = written,
                "store lost releases: they were restored"
            );
        }
        Ok(())
    }
}
