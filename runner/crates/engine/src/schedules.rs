//! Enqueues the jobs of schedules, and keeps the schedules of the handlers directory in the store.

pub(crate) mod declared_schedules;
pub(crate) mod heartbeat_data;
pub(crate) mod last_runs;
pub(crate) mod maintenance;
pub(crate) mod start_gate;
mod write;
