//! Background work: pruning, draining the spool, and reclaiming the jobs of lost runners.

pub(crate) mod aliases;
pub(crate) mod databases;
mod election;
pub(crate) mod lease_recovery;
pub(crate) mod leases;
pub(crate) mod pruner;
pub(crate) mod reloads;
pub(crate) mod session_lock;
pub(crate) mod spool_drainer;
