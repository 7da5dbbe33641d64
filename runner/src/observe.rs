//! What others see of runners and their store: logs, status, metrics and alerts.

pub mod alerts;
pub mod metrics;
pub mod status;
pub mod telemetry;
