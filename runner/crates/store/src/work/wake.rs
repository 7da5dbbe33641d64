//! Signals from the store to its runners.

use crate::{Lane, SessionId};

/// A signal that lets a runner work earlier than planned.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum WakeSignal {
    /// A job of this lane is due at this time, and earlier than all others in the lane.
    Due {
        /// The lane.
        lane: Lane,
        /// The due time, in milliseconds since 1970.
        due_ms: u64,
    },
    /// The next due time of each of these lanes after a claim; `None` if a lane has no next job.
    /// Sent only if enabled ([`WakeSignalSource::tell_heads`](crate::WakeSignalSource::tell_heads)), and
    /// never for a lane that still has due jobs.
    Heads(Vec<(Lane, Option<u64>)>),
    /// A recall is pending for this session. The reply to its next heartbeat contains it.
    Recall(SessionId),
    /// Signals may have been lost: check all lanes.
    Missed,
}
