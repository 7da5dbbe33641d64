//! The limits on the time and memory of guests.

pub(crate) mod core_demand;
pub(crate) mod core_scheduler;
pub(crate) mod cpu_timer;
pub(crate) mod engine;
pub(crate) mod guest_threads;
pub(crate) mod held_resources;
pub(crate) mod host_usage;
pub(crate) mod kernel;
pub(crate) mod limiter;
pub(crate) mod memory_budget;
pub(crate) mod ticker;
