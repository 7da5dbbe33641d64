//! Starts claimed jobs on time, runs them, and decides their outcomes.

mod attempt_resources;
pub(crate) mod attempt_settlement;
mod deadline;
pub(crate) mod events;
pub(crate) mod executor;
pub(crate) mod executor_pool;
mod finished_attempt;
mod guest_job;
pub(crate) mod receipt;
mod recording;
pub(crate) mod retry_policy;
mod routing;
mod run_job;
pub(crate) mod sql_retries;
pub(crate) mod sql_run;
mod sql_spans;
pub(crate) mod start_check;
mod stopped_job;
pub(crate) mod timer;
mod webhook_key;
mod webhook_rule;
mod webhook_run;
