//! Which runners are live, and which jobs they take. Leases don't depend on this.

use hourhand_core::names::Name;
use hourhand_handlers::patterns::covers;
use hourhand_store::{QueueCounts, RunnerInfo, SessionSnapshot};

/// Age of a heartbeat from which a runner is not live, in milliseconds.
pub const LIVENESS_TIMEOUT_MS: u64 = 10_000;

/// Whether the last heartbeat is recent. `now_ms` is the store's clock.
pub fn is_live(session: &SessionSnapshot, now_ms: u64) -> bool {
    session.beat_ms > 0 && now_ms.saturating_sub(session.beat_ms) < LIVENESS_TIMEOUT_MS
}

/// Whether a live runner that is not stopping serves `kind`, in some queue.
pub fn is_served(kind: &Name, sessions: &[SessionSnapshot], now_ms: u64) -> bool {
    serving_runners(sessions, now_ms).any(|info| {
        info.kinds
            .iter()
            .any(|served| covers(served, kind.as_str()))
    })
}

/// Whether a live runner that is not stopping takes jobs of `kind` from a queue.
pub fn is_lane_served(
    kind: &Name,
    queue: &Name,
    sessions: &[SessionSnapshot],
    now_ms: u64,
) -> bool {
    serving_runners(sessions, now_ms).any(|info| {
        info.kinds
            .iter()
            .any(|served| covers(served, kind.as_str()) && serves_lane(info, served, queue))
    })
}

/// Whether a live runner that is not stopping takes any jobs from a queue.
pub fn is_queue_served(queue: &QueueCounts, sessions: &[SessionSnapshot], now_ms: u64) -> bool {
    serving_runners(sessions, now_ms).any(|info| {
        queue
            .kinds
            .iter()
            .any(|kind| serves_lane(info, kind, &queue.queue))
    })
}

/// Live runners that are not stopping.
pub fn serving_runners(
    sessions: &[SessionSnapshot],
    now_ms: u64,
) -> impl Iterator<Item = &RunnerInfo> {
    let live = sessions
        .iter()
        .filter(move |session| is_live(session, now_ms));
    live.filter_map(|session| session.info.as_ref())
        .filter(|info| !info.stopping)
}

/// Whether a runner takes jobs of a kind from a queue.
pub fn serves_lane(info: &RunnerInfo, kind: &Name, queue: &Name) -> bool {
    info.kinds.contains(kind) && (info.queues.is_empty() || info.queues.contains(queue))
}
