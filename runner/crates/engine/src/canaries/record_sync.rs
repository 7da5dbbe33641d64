//! Reads and changes the canaries' record in the store, and hands it to the cache and the registry.

use std::sync::Arc;
use std::time::Duration;

use hourhand_core::names::Name;
use hourhand_core::troubles::RunnerProblemKind;
use hourhand_fleet::release_event::record_release_switch;
use hourhand_handlers::canary::{CanariesRecord, CanaryEvent, CanaryEventType};
use hourhand_store::{StoreError, StoredCanaries};

use super::record_cache::{CachedCanariesRecord, CanariesRecordCache};
use crate::liveness::store_handle::StoreHandle;
use crate::liveness::store_health::RetryDelay;
use crate::shared::served::ServedHandlers;

/// Most tries of a change that conflicts with other writers of the record.
const CHANGE_TRIES_MAX: usize = 5;
/// How long a new record waits until its promotions are in the cache directory.
const SAVE_PROMOTIONS_TIMEOUT: Duration = Duration::from_secs(2);

/// Reads the canaries of the store.
///
/// # Errors
/// When the store is unavailable.
pub(crate) async fn refresh(
    store_handle: &StoreHandle,
    served: &ServedHandlers,
    cache: &CanariesRecordCache,
) -> Result<(), StoreError> {
    let _guard = cache.store_call_lock.lock().await;
    let StoredCanaries { version, record } = store_handle.store.canaries().await?;
    let canaries = CanariesRecord::parse(&record);
    RunnerProblemKind::StoreCalls.set("reading the canaries", canaries.as_ref().err());

    let cached = match canaries {
        Ok(canaries) => CachedCanariesRecord {
            version,
            canaries: Arc::new(canaries),
            is_unreadable: false,
        },
        Err(error) => {
            tracing::warn!(%error, "cannot read the canaries: the stable versions run all jobs of this runner");
            CachedCanariesRecord {
                version,
                is_unreadable: true,
                ..CachedCanariesRecord::default()
            }
        }
    };

    adopt_record(store_handle, served, cache, cached).await;
    Ok(())
}

/// Reads the canaries before the first claim, so that no job runs on a version that a promotion has replaced. Waits while the
/// store is unavailable.
pub(crate) async fn load_at_startup(
    store_handle: &StoreHandle,
    served: &ServedHandlers,
    cache: &CanariesRecordCache,
) {
    let mut delay = RetryDelay::default();
    while let Err(error) = refresh(store_handle, served, cache).await {
        store_handle.health.record_failure("canaries", &error);
        if !error.is_passing() {
            return;
        }
        tokio::time::sleep(delay.after_failure()).await;
    }

    store_handle.health.record_success("canaries");
}

/// Changes the record by compare-and-swap. `change` gets the store's time and the record's next version. It runs again after a
/// conflict with another writer. Nothing is written if it changes nothing.
///
/// # Errors
/// When the store is unavailable.
pub(crate) async fn change_record(
    store_handle: &StoreHandle,
    served: &ServedHandlers,
    cache: &CanariesRecordCache,
    mut change: impl FnMut(&mut CanariesRecord, u64, u64),
) -> Result<(), StoreError> {
    let Some(now_ms) = store_handle.now_ms() else {
        return Ok(());
    };

    for _ in 0..CHANGE_TRIES_MAX {
        let guard = cache.store_call_lock.lock().await;
        let before = cache.get();
        let mut canaries = CanariesRecord::clone(&before.canaries);
        change(&mut canaries, now_ms, before.version + 1);
        if before.is_unreadable || canaries == *before.canaries {
            return Ok(());
        }

        let has_promoted = canaries.release_promoted("canary", now_ms);
        let written = store_handle
            .store
            .change_canaries(before.version, &canaries.to_json())
            .await?;
        let Some(version) = written else {
            // Another writer has changed the record.
            drop(guard);
            refresh(store_handle, served, cache).await?;
            continue;
        };

        report_new_events(store_handle, &before.canaries, &canaries);
        let new_release = if has_promoted {
            canaries.releases.current().cloned()
        } else {
            None
        };

        let record = CachedCanariesRecord {
            version,
            canaries: Arc::new(canaries),
            is_unreadable: false,
        };
        adopt_record(store_handle, served, cache, record).await;
        drop(guard);

        let old_release = before.canaries.releases.current();
        record_release_switch(
            &*store_handle.store,
            old_release,
            new_release.as_ref(),
            None,
        )
        .await;
        return Ok(());
    }
    Ok(())
}

/// Counts and logs the latest event of each canary, if that event is new.
fn report_new_events(store_handle: &StoreHandle, before: &CanariesRecord, after: &CanariesRecord) {
    for (kind, canary) in &after.kinds {
        let previous_event = before.kinds.get(kind).and_then(|old| old.events.last());
        if let Some(event) = canary.events.last()
            && Some(event) != previous_event
        {
            store_handle.metrics.record_canary_decision(event.what);
            log_event(kind, event);
        }
    }
}

async fn adopt_record(
    store_handle: &StoreHandle,
    served: &ServedHandlers,
    cache: &CanariesRecordCache,
    record: CachedCanariesRecord,
) {
    store_handle.metrics.set_canary_shares(&record.canaries);
    // The registry comes first: a heartbeat with the new version means that the snapshot follows it, and that the
    // candidate's file may go.
    served
        .registry
        .apply_promotions(Arc::clone(&record.canaries));
    if !record.canaries.kinds.is_empty() {
        let _ =
            tokio::time::timeout(SAVE_PROMOTIONS_TIMEOUT, served.registry.flush_history()).await;
    }

    let version = record.version;
    cache.set(record);
    served.report_canaries_version(version);
}

fn log_event(kind: &Name, event: &CanaryEvent) {
    let CanaryEvent {
        what, percent, why, ..
    } = event;
    let candidate = event.candidate_name();

    match what {
        CanaryEventType::Aborted => {
            tracing::warn!(
                %kind, candidate, percent, why,
                "canary aborted: the stable version runs all jobs"
            );
        }
        _ => tracing::info!(%kind, candidate, percent, why, "canary {}", what.as_str()),
    }
}
