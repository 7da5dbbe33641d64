//! Commands on jobs, batches, queues, schedules and state.

pub(crate) mod action;
pub(crate) mod batch;
pub(crate) mod cron;
pub(crate) mod dead;
pub(crate) mod enqueue;
pub(crate) mod job;
pub(crate) mod listing;
pub(crate) mod outage;
pub(crate) mod outbox;
pub(crate) mod queue;
pub(crate) mod spool;
pub(crate) mod state;
pub(crate) mod stats;
