//! Enqueues the jobs of schedules, and keeps the schedules of the handlers directory in the store.

pub(crate) mod declared_schedules;
pub(crate) mod schedule_keeper;
pub(crate) mod slot_runs;
mod write;
