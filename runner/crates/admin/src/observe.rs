//! What others see of runners and their store: logs, status, metrics, traces, events and alerts.

pub mod alerts;
pub mod events;
pub mod metrics;
pub mod run_history;
pub mod status;
pub mod telemetry;
pub mod traces;
pub mod verdict;
