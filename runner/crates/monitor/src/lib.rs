//! Judges a fleet, and reports its problems.
//!
//! [`snapshot`] reads the fleet's state from the store, and [`verdict`] finds its problems without
//! IO. [`verdict_cache`] shares the latest result among [`alerts`], the [`metrics_page`], commands and
//! the dashboard.

pub mod alerts;
pub mod metrics_page;
pub mod snapshot;
#[cfg(test)]
mod snapshot_builder;
pub mod verdict;
pub mod verdict_cache;
