//! Claims about the way of a job: enqueue, claim, settle, and recovery after a crash.

pub mod batches;
pub mod cancels;
pub mod claim;
pub mod commit;
pub mod enqueue;
pub mod events;
pub mod expiry;
pub mod heartbeat;
pub mod keys;
pub mod keys_from;
pub mod lanes;
pub mod offer;
pub mod outbox_rows;
pub mod progress;
pub mod reclaim;
pub mod repeats;
pub mod retention;
pub mod retention_bytes;
pub mod retention_dead;
pub mod retention_in_force;
pub mod settle;
pub mod steps;
pub mod subscriber;
