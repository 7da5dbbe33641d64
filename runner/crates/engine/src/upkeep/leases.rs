//! Lists the store's leases, releases orphaned ones, and reclaims those of lost sessions.

use std::collections::HashSet;

use hourhand_fleet::events::{Event, Sort};
use hourhand_store::{
    BATCH_MAX, Counted, LeaseSeen, Page, ReclaimJobs, Retention, SessionId, SessionSeen,
    SettleJobs, Settlement, Store, StoreError,
};
use hourhand_telemetry::metrics::Metrics;

use crate::settle::dead_letters::log_lost;
use crate::shared::record_policy::RecordPolicy;
use crate::shared::served::Served;

/// Every lease in the store, page by page. Bounded by the slots of the fleet.
pub(crate) async fn all(store: &dyn ReclaimJobs) -> Result<Vec<LeaseSeen>, StoreError> {
    Page::all(|cursor| store.leases(cursor)).await
}

/// Whether any runner has a job of a lane that is served here.
pub(crate) async fn any_served(
    store: &dyn ReclaimJobs,
    served: &Served,
) -> Result<bool, StoreError> {
    let leases = all(store).await?;
    let lanes: HashSet<_> = leases.into_iter().map(|listed| listed.lane).collect();
    Ok(lanes.iter().any(|lane| served.has(lane)))
}

/// Releases leases of a session whose jobs are not in flight: the replies to their claims were lost.
pub(crate) async fn release<'a>(
    store: &dyn SettleJobs,
    policy: &RecordPolicy,
    leases: impl IntoIterator<Item = &'a LeaseSeen>,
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
pub(crate) async fn reclaim(
    store: &dyn Store,
    session: &SessionId,
    beat: Option<u64>,
    leases: &[LeaseSeen],
    dead_retention: Retention,
    reason: &str,
    metrics: &Metrics,
) -> Result<Option<Event>, StoreError> {
    let lost_leases: Vec<LeaseSeen> = leases
        .iter()
        .filter(|listed| listed.lease.session == *session)
        .cloned()
        .collect();

    for batch in lost_leases.chunks(BATCH_MAX) {
        // Other runners' jobs may have died in the same lanes a moment ago.
        let since_ms = store.counts_of(Counted::None).await?.now_ms;
        let counts = store.reclaim_silent(batch, beat, dead_retention).await?;
        metrics.reclaimed(&counts);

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
        log_lost(store, batch, counts.dead, since_ms).await;
    }

    let sessions = store.sessions().await?;
    let snapshot = sessions.into_iter().find(|other| other.session == *session);
    store.end_session(session).await?;

    match snapshot {
        Some(snapshot) if beat.is_none_or(|beat| beat == snapshot.beat) => {
            Ok(lost_runner(snapshot))
        }
        _ => Ok(None),
    }
}

/// `None` for a runner that was stopping anyway.
fn lost_runner(session: SessionSeen) -> Option<Event> {
    let info = session.info.filter(|info| !info.stopping)?;
    let text = format!(
        "runner {} on {} vanished without stopping",
        info.name, info.host
    );
    let event = Event::new(Sort::RunnerLost, info.name, text).after(session.beat_ms);

    // A first heartbeat has no start time yet.
    let started_ms = if info.started_ms == 0 {
        session.beat_ms
    } else {
        info.started_ms
    };
    Some(Event {
        started_ms: Some(started_ms),
        ..event
    })
}
