//! The way of a job: enqueue, claim, settle, and recovery after a crash.

pub(crate) mod claim;
pub mod continuity;
pub(crate) mod enqueued;
pub mod logs;
pub mod recovery;
pub(crate) mod retention;
pub mod session;
pub(crate) mod settlement;
pub mod skipped_children;
pub(crate) mod wake;
