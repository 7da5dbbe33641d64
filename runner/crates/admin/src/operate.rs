//! The operations that the command line and the HTTP API share, such as finding, cancelling,
//! retrying and deleting jobs, with their results and errors.

pub mod act;
pub mod actions;
pub mod aliases;
pub mod batches;
pub mod bulk;
pub mod canaries;
pub mod dead;
pub mod enqueue;
pub mod exit;
pub mod find;
pub mod follow;
pub mod open_runs;
pub mod queues;
pub mod releases;
mod removal;
pub mod schedules;
pub mod search;
pub mod since;
pub mod spooled;
pub mod steps;
