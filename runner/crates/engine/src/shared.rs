//! State that several of the runner's loops share.

use tokio::sync::watch;

pub(crate) mod active_job;
pub(crate) mod attempt_counts;
pub(crate) mod batch_linger;
pub(crate) mod claim_limits;
pub(crate) mod claim_stagger;
pub(crate) mod fleet_share;
pub(crate) mod guest_job;
pub(crate) mod held_slots;
pub(crate) mod in_flight;
pub(crate) mod lane_watcher;
pub(crate) mod lanes;
pub(crate) mod peer_retention;
pub(crate) mod retention_policy;
pub(crate) mod runner_state;
pub(crate) mod sent_so_far;
pub(crate) mod served;
pub(crate) mod session_id;
pub(crate) mod shutdown;
pub(crate) mod slot_reserve;

/// The earlier of two optional times. `None` only if both are missing.
pub(crate) fn earliest<T: Ord>(a: Option<T>, b: Option<T>) -> Option<T> {
    a.into_iter().chain(b).min()
}

/// A uniform random number in 0.0..1.0. Returns 0.5 if the system's random source fails.
pub(crate) fn random_unit() -> f64 {
    // The top 53 bits fill the mantissa of an `f64`.
    getrandom::u64().map_or(0.5, |bits| (bits >> 11) as f64 / (1u64 << 53) as f64)
}

/// Sets the value, and wakes the subscribers only if it has changed.
pub(crate) fn send_if_changed<T: PartialEq>(sender: &watch::Sender<T>, value: T) {
    sender.send_if_modified(|current| {
        let has_changed = *current != value;
        *current = value;
        has_changed
    });
}
