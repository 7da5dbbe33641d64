//! Claims about the way of a job: enqueue, claim, settle, and recovery after a crash.

pub(crate) mod batches;
pub(crate) mod claim;
pub(crate) mod commit;
pub(crate) mod enqueue;
pub(crate) mod heartbeat;
pub(crate) mod keys;
pub(crate) mod keys_from;
pub(crate) mod lanes;
pub(crate) mod offer;
pub(crate) mod progress;
pub(crate) mod reclaim;
pub(crate) mod retention;
pub(crate) mod retention_bytes;
pub(crate) mod retention_dead;
pub(crate) mod settle;
pub(crate) mod steps;
pub(crate) mod subscriber;
