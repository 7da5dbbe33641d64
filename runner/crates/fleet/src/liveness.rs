//! Which runners are live, and which jobs they take. Leases don't depend on this.

use hourhand_core::names::Name;
use hourhand_handlers::patterns::covers;
use hourhand_store::{QueueCounts, RunnerInfo, SessionSeen};

/// Age of a heartbeat from which a runner is not live, in milliseconds.
pub const FRESH_MS: u64 = 10_000;

/// Whether the last heartbeat is recent. `now_ms` is the store's clock.
pub fn is_live(session: &SessionSeen, now_ms: u64) -> bool {
    session.beat_ms > 0 && now_ms.saturating_sub(session.beat_ms) < FRESH_MS
}

/// Whether a live runner that is not stopping serves `kind`, in some queue.
pub fn is_served(kind: &Name, sessions: &[SessionSeen], now_ms: u64) -> bool {
    serving(sessions, now_ms).any(|info| {
        info.kinds
            .iter()
            .any(|served| covers(served, kind.as_str()))
    })
}

/// Whether a live runner that is not stopping takes jobs of `kind` from a queue.
pub fn is_lane_served(kind: &Name, queue: &Name, sessions: &[SessionSeen], now_ms: u64) -> bool {
    serving(sessions, now_ms).any(|info| {
        info.kinds
            .iter()
            .any(|served| covers(served, kind.as_str()) && serves(info, served, queue))
    })
}

/// Whether a live runner that is not stopping takes any jobs from a queue.
pub fn is_queue_served(queue: &QueueCounts, sessions: &[SessionSeen], now_ms: u64) -> bool {
    serving(sessions, now_ms).any(|info| {
        queue
            .kinds
            .iter()
            .any(|kind| serves(info, kind, &queue.queue))
    })
}

/// Live runners that are not stopping.
pub fn serving(sessions: &[SessionSeen], now_ms: u64) -> impl Iterator<Item = &RunnerInfo> {
    let live = sessions
        .iter()
        .filter(move |session| is_live(session, now_ms));
    live.filter_map(|session| session.info.as_ref())
        .filter(|info| !info.stopping)
}

/// Whether a runner takes jobs of a kind from a queue.
pub fn serves(info: &RunnerInfo, kind: &Name, queue: &Name) -> bool {
    info.kinds.contains(kind) && (info.queues.is_empty() || info.queues.contains(queue))
}
