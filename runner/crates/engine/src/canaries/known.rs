//! This runner's copy of the canaries' record: reads it, changes it, and hands it to the registry.

use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use hourhand_core::names::Name;
use hourhand_core::troubles::Trouble;
use hourhand_fleet::release_event::note_switch;
use hourhand_handlers::canary::{Canaries, Event, What};
use hourhand_store::{StoreError, StoredCanaries};
use tokio::sync::{Mutex, watch};

use crate::liveness::store_health::RetryDelay;
use crate::liveness::store_link::StoreLink;
use crate::shared::served::Served;

/// Most tries of a change that conflicts with other writers of the record.
const TRIES: usize = 5;
/// How long a new record waits until its promotions are in the cache directory.
const REMEMBERED_WITHIN: Duration = Duration::from_secs(2);

#[derive(Default)]
pub(crate) struct KnownCanaries {
    known: ArcSwap<Known>,
    adopted: watch::Sender<()>,
    /// Held from a call of the store until its answer is adopted, so that no older answer replaces a newer one.
    asking: Mutex<()>,
}

#[derive(Default)]
pub(crate) struct Known {
    /// The record's version in the store.
    pub(crate) version: u64,
    pub(crate) canaries: Arc<Canaries>,
    /// A newer version of Hourhand wrote the record: this runner ignores all canaries and changes nothing.
    pub(crate) is_foreign: bool,
}

impl KnownCanaries {
    pub(crate) fn get(&self) -> Arc<Known> {
        self.known.load_full()
    }

    /// Subscribes to each record that this runner adopts.
    pub(crate) fn subscribe(&self) -> watch::Receiver<()> {
        self.adopted.subscribe()
    }
}

/// Reads the canaries of the store.
///
/// # Errors
/// When the store is unavailable.
pub(crate) async fn read(link: &StoreLink, served: &Served) -> Result<(), StoreError> {
    let _guard = served.canaries.asking.lock().await;
    let StoredCanaries { version, record } = link.store.canaries().await?;
    let canaries = Canaries::read(&record);
    Trouble::StoreCalls.set("reading the canaries", canaries.as_ref().err());

    let cached = match canaries {
        Ok(canaries) => Known {
            version,
            canaries: Arc::new(canaries),
            is_foreign: false,
        },
        Err(error) => {
            tracing::warn!(%error, "cannot read the canaries: the stable versions run all jobs of this runner");
            Known {
                version,
                is_foreign: true,
                ..Known::default()
            }
        }
    };

    adopt(link, served, cached).await;
    Ok(())
}

/// Reads the canaries before the first claim, so that no job runs on a version that a promotion has replaced. Waits while the
/// store is unavailable.
pub(crate) async fn read_first(link: &StoreLink, served: &Served) {
    let mut delay = RetryDelay::default();
    while let Err(error) = read(link, served).await {
        link.health.failed("canaries", &error);
        if !error.is_passing() {
            return;
        }
        tokio::time::sleep(delay.after_failure()).await;
    }

    link.health.succeeded("canaries");
}

/// Changes the record by compare-and-swap. `change` gets the store's time and the record's next version. It runs again after a
/// conflict with another writer. Nothing is written if it changes nothing.
///
/// # Errors
/// When the store is unavailable.
pub(crate) async fn change(
    link: &StoreLink,
    served: &Served,
    mut change: impl FnMut(&mut Canaries, u64, u64),
) -> Result<(), StoreError> {
    let Some(now_ms) = link.now_ms() else {
        return Ok(());
    };

    for _ in 0..TRIES {
        let guard = served.canaries.asking.lock().await;
        let before = served.canaries.get();
        let mut canaries = Canaries::clone(&before.canaries);
        change(&mut canaries, now_ms, before.version + 1);
        if before.is_foreign || canaries == *before.canaries {
            return Ok(());
        }

        let has_promoted = canaries.release_promoted(now_ms);
        let written = link
            .store
            .change_canaries(before.version, &canaries.record())
            .await?;
        let Some(version) = written else {
            // Another writer has changed the record.
            drop(guard);
            read(link, served).await?;
            continue;
        };

        report_new_events(link, &before.canaries, &canaries);
        let new_release = if has_promoted {
            canaries.releases.current().cloned()
        } else {
            None
        };

        let record = Known {
            version,
            canaries: Arc::new(canaries),
            is_foreign: false,
        };
        adopt(link, served, record).await;
        drop(guard);

        let old_release = before.canaries.releases.current();
        note_switch(&*link.store, old_release, new_release.as_ref(), None).await;
        return Ok(());
    }
    Ok(())
}

/// Counts and logs the latest event of each canary, if that event is new.
fn report_new_events(link: &StoreLink, before: &Canaries, after: &Canaries) {
    for (kind, canary) in &after.kinds {
        let previous_event = before.kinds.get(kind).and_then(|old| old.events.last());
        if let Some(event) = canary.events.last()
            && Some(event) != previous_event
        {
            link.metrics.canary_decided(event.what);
            log(kind, event);
        }
    }
}

async fn adopt(link: &StoreLink, served: &Served, record: Known) {
    link.metrics.canaries(&record.canaries);
    // The registry comes first: a heartbeat with the new version means that the snapshot follows it, and that the
    // candidate's file may go.
    served.registry.follow(Arc::clone(&record.canaries));
    if !record.canaries.kinds.is_empty() {
        let _ = tokio::time::timeout(REMEMBERED_WITHIN, served.registry.remembered()).await;
    }

    served.canaries.known.store(Arc::new(record));
    served.canaries.adopted.send_replace(());
}

fn log(kind: &Name, event: &Event) {
    let Event {
        what, percent, why, ..
    } = event;
    let candidate = event.candidate_name();

    match what {
        What::Aborted => {
            tracing::warn!(
                %kind, candidate, percent, why,
                "canary aborted: the stable version runs all jobs"
            );
        }
        _ => tracing::info!(%kind, candidate, percent, why, "canary {}", what.as_str()),
    }
}
