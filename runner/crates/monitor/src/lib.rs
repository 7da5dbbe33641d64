//! Judges a fleet, and reports its problems.
//!
//! [`snapshot`] reads the fleet's state from the store, and [`verdict`] finds its problems without
//! IO. [`verdicts`] shares the latest result among [`alerts`], the [`metrics_page`], commands and
//! the dashboard.

pub mod alerts;
pub mod metrics_page;
#[cfg(test)]
mod scene;
pub mod snapshot;
pub mod verdict;
pub mod verdicts;
