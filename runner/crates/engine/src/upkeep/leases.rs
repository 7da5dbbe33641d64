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
    let lanes: HashSet<_> = all(store)
        .await?
        .into_iter()
        .map(|seen| seen.lane)
        .collect();
    Ok(lanes.iter().any(|lane| served.has(lane)))
}

/// Releases leases of a session whose jobs are not in flight: the replies to their claims were lost.
pub(crate) async fn release<'a>(
    store: &dyn SettleJobs,
    policy: &RecordPolicy,
    leases: impl IntoIterator<Item = &'a LeaseSeen>,
    step: impl Fn(),
) -> Result<(), StoreError> {
    let leases = leases.into_iter();
    let releases: Vec<Settlement> = leases
        .map(|seen| policy.release_lease(seen.lease.clone(), seen.lane.clone()))
        .collect();
    for batch in releases.chunks(BATCH_MAX) {
        tracing::info!(
            jobs = batch.len(),
            "releasing jobs whose claim reply was lost"
        );
        step();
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
    dead: Retention,
    why: &str,
    metrics: &Metrics,
) -> Result<Option<Event>, StoreError> {
    let theirs: Vec<LeaseSeen> = leases
        .iter()
        .filter(|l| l.lease.session == *session)
        .cloned()
        .collect();
    for batch in theirs.chunks(BATCH_MAX) {
        // Other runners' jobs may have died in the same lanes a moment ago.
        let since_ms = store.counts_of(Counted::None).await?.now_ms;
        let done = store.reclaim_silent(batch, beat, dead).await?;
        metrics.reclaimed(&done);
        if beat.is_some() && done.stale == batch.len() as u64 {
            return Ok(None);
        }
        tracing::warn!(
            %session, why, ready = done.ready, dead = done.dead, cancelled = done.cancelled, stale = done.stale,
            "reclaimed jobs of a lost runner"
        );
        log_lost(store, batch, done.dead, since_ms).await;
    }
    let seen = store
        .sessions()
        .await?
        .into_iter()
        .find(|seen| seen.session == *session);
    store.end_session(session).await?;
    Ok(seen
        .filter(|seen| beat.is_none_or(|beat| beat == seen.beat))
        .and_then(lost_runner))
}

/// `None` for a runner that was stopping: it is not missed.
fn lost_runner(seen: SessionSeen) -> Option<Event> {
    let info = seen.info.filter(|info| !info.stopping)?;
    let text = format!(
        "runner {} on {} vanished without stopping",
        info.name, info.host
    );
    let event = Event::new(Sort::RunnerLost, info.name, text).after(seen.beat_ms);
    // A first heartbeat has no start time yet.
    let started_ms = if info.started_ms == 0 {
        seen.beat_ms
    } else {
        info.started_ms
    };
    Some(Event {
        started_ms: Some(started_ms),
        ..event
    })
}
