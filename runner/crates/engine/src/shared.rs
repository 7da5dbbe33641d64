//! State that several of the runner's loops share.

pub(crate) mod active_job;
pub(crate) mod attempt_counts;
pub(crate) mod batch_linger;
pub(crate) mod claim_stagger;
pub(crate) mod in_flight;
pub(crate) mod lane_watcher;
pub(crate) mod lanes;
pub(crate) mod memory_pressure;
pub(crate) mod retention_policy;
pub(crate) mod served;
pub(crate) mod shutdown;

/// The earlier of two optional times. `None` only if both are missing.
pub(crate) fn earliest<T: Ord>(a: Option<T>, b: Option<T>) -> Option<T> {
    a.into_iter().chain(b).min()
}
pub(crate) mod guest_job;
