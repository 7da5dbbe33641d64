//! Judges a fleet, and reports its problems as alerts and metrics.

pub mod alerts;
pub mod metrics_page;
pub mod verdict;
