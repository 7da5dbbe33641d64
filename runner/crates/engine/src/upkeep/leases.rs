//! Lists the store's leases, releases orphaned ones, and reclaims those of lost sessions.

use std::collections::HashSet;

use hourhand_core::names::Name;
use hourhand_fleet::events::{FleetEventRecord, FleetEventType};
use hourhand_store::{
    BATCH_MAX, KindMinuteCounts, ListedLease, MinuteCountStore, Page, QueueSelection,
    ReclaimCounts, ReclaimJobs, Retention, SessionId, SessionSnapshot, SettleJobs, Settlement,
    Store, StoreError,
};
use hourhand_telemetry::metrics::RunnerMetrics;

use crate::settle::dead_letters::log_lost_jobs;
use crate::shared::retention_policy::RetentionPolicy;
use crate::shared::served::ServedHandlers;
use crate::shared::session_id::new_session_id;

/// Every lease in the store, page by page. Bounded by the slots of the fleet.
pub(crate) async fn list_all(store: &dyn ReclaimJobs) -> Result<Vec<ListedLease>, StoreError> {
    Page::all(|cursor| store.leases(cursor)).await
}

/// Whether any runner has a job of a lane that is served here.
pub(crate) async fn any_in_served_lanes(
    store: &dyn ReclaimJobs,
    served: &ServedHandlers,
) -> Result<bool, StoreError> {
    let leases = list_all(store).await?;
    let lanes: HashSet<_> = leases.into_iter().map(|listed| listed.lane).collect();
    Ok(lanes.iter().any(|lane| served.serves_lane(lane)))
}

/// Releases leases of a session whose jobs are not in flight: the replies to their claims were lost.
pub(crate) async fn release_orphaned<'a>(
    store: &dyn SettleJobs,
    policy: &RetentionPolicy,
    leases: impl IntoIterator<Item = &'a ListedLease>,
    on_progress: impl Fn(),
) -> Result<(), StoreError> {
    let leases = leases.into_iter();
    let releases: Vec<Settlement> = leases
        .map(|listed| policy.release_lease(listed.lease.clone(), listed.lane.clone()))
        .collect();

    for batch in releases.chunks(BATCH_MAX) {
        tracing::info!(
            jobs = batch.len(),
            "releasing jobs whose claim reply was lost"
        );
        on_progress();
        store.settle(batch).await?;
    }
    Ok(())
}

/// Reclaims every lease of a lost session, and removes the session once it has none. A session that no longer
/// has this `beat` is alive and keeps its jobs. Returns the event to record, if any.
///
/// # Errors
/// The store's error. The next call continues where this one stopped.
pub(crate) async fn reclaim_session(
    store: &dyn Store,
    session: &SessionId,
    beat: Option<u64>,
    leases: &[ListedLease],
    dead_retention: Retention,
    reason: &str,
    metrics: &RunnerMetrics,
) -> Result<Option<FleetEventRecord>, StoreError> {
    let lost_leases: Vec<ListedLease> = leases
        .iter()
        .filter(|listed| listed.lease.session == *session)
        .cloned()
        .collect();

    for batch in lost_leases.chunks(BATCH_MAX) {
        let lost = store.registered().await?.lost_runner(session, batch);
        // Other runners' jobs may have died in the same lanes a moment ago.
        let since_ms = store.counts_of(QueueSelection::None).await?.now_ms;
        let counts = store.reclaim(batch, beat, dead_retention, &lost).await?;
        metrics.record_reclaimed(&counts);

        let is_session_alive = beat.is_some() && counts.stale == batch.len() as u64;
        if is_session_alive {
            return Ok(None);
        }

        tracing::warn!(
            %session,
            why = reason,
            ready = counts.ready,
            dead = counts.dead,
            cancelled = counts.cancelled,
            stale = counts.stale,
            "reclaimed jobs of a lost runner"
        );
        log_lost_jobs(store, batch, counts.dead, since_ms).await;
        if let Err(error) = report_lost_attempts(store, &counts, since_ms / 60_000).await {
            tracing::debug!(%error, "cannot report counts of attempts");
        }
    }

    let sessions = store.sessions().await?;
    let snapshot = sessions.into_iter().find(|other| other.session == *session);
    store.end_session(session).await?;

    match snapshot {
        Some(snapshot) if beat.is_none_or(|beat| beat == snapshot.beat) => {
            Ok(lost_runner_event(snapshot))
        }
        _ => Ok(None),
    }
}

/// Adds the attempts that a reclaim has found lost to the counts of this minute.
async fn report_lost_attempts(
    store: &dyn MinuteCountStore,
    reclaimed: &ReclaimCounts,
    minute: u64,
) -> anyhow::Result<()> {
    let to_counts = |(kind, &lost): (&Name, &u64)| KindMinuteCounts {
        lost,
        ..KindMinuteCounts::new(minute, kind.as_str(), "")
    };
    let counts: Vec<_> = reclaimed.lost_attempts.iter().map(to_counts).collect();

    if !counts.is_empty() {
        // A reporter of its own, because a starting runner reclaims before it has a session.
        store
            .add_minute_counts(&new_session_id()?, 1, &counts)
            .await?;
    }
    Ok(())
}

/// `None` for a runner that was stopping anyway.
fn lost_runner_event(session: SessionSnapshot) -> Option<FleetEventRecord> {
    let info = session.info.filter(|info| !info.stopping)?;
    let text = format!(
        "runner {} on {} vanished without stopping",
        info.name, info.host
    );
    let event = FleetEventRecord::new(FleetEventType::RunnerLost, info.name, text)
        .happened_after(session.beat_ms);

    // A first heartbeat has no start time yet.
    let started_ms = if info.started_ms == 0 {
        session.beat_ms
    } else {
        info.started_ms
    };
    Some(FleetEventRecord {
        started_ms: Some(started_ms),
        ..event
    })
}
