//! The lifecycle of a job: enqueue, claim, settle, and recovery after a crash.

pub(crate) mod claim;
pub(crate) mod commit;
pub(crate) mod complete;
pub(crate) mod enqueue;
pub(crate) mod enqueue_plain;
pub(crate) mod heartbeat;
pub(crate) mod logs;
pub(crate) mod offer;
pub(crate) mod outbox_rows;
pub(crate) mod prune;
pub(crate) mod reclaim;
pub(crate) mod settle;
pub(crate) mod subscriber;
