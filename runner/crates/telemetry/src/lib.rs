//! What a process records of itself: logs, metrics, traces and readiness.

pub mod logging;
pub mod metrics;
pub mod status;
pub mod traces;
