//! Starts claimed jobs on time, runs them, and decides their outcomes.

mod attempt_resources;
pub(crate) mod attempt_settlement;
pub(crate) mod deadline;
pub(crate) mod executor;
pub(crate) mod executor_pool;
pub(crate) mod finished_attempt;
pub(crate) mod observer;
pub(crate) mod prefetch_timer;
mod recording;
pub(crate) mod retry_policy;
mod run_job;
