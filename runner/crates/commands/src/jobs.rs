//! Commands on jobs, batches, queues, schedules and state.

pub(crate) mod action;
pub mod batch;
pub mod cron;
pub mod dead;
pub mod enqueue;
mod export;
pub mod job;
pub mod listing;
pub mod outage;
pub mod outbox;
pub mod queue;
pub mod send;
pub mod spool;
pub mod state;
pub mod stats;
