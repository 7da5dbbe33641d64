//! Starts claimed jobs on time, runs them, and decides their outcomes.

pub(crate) mod attempt;
pub(crate) mod attempt_listener;
pub(crate) mod deadline;
pub(crate) mod ended_attempt;
pub(crate) mod executor;
pub(crate) mod executor_pool;
pub(crate) mod journal_keeper;
pub(crate) mod observer;
pub(crate) mod prefetch_timer;
pub(crate) mod repeat_turns;
pub(crate) mod retry_policy;
pub(crate) mod run_job;
pub(crate) mod sent_requests;
pub(crate) mod start_check;
pub(crate) mod stored_job;
mod traces;
mod unconfirmed;
