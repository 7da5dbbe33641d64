//! What runners share through their store: the reports in their heartbeats, events, and the history of runs.

pub mod database_wait;
pub mod delay;
pub mod differences;
pub mod events;
pub mod liveness;
pub mod open_alert;
pub mod origin_wait;
pub mod outbox_report;
pub mod peer_reports;
pub mod release_event;
pub mod report;
pub mod reporter;
pub mod retention_report;
pub mod run_history;
pub mod runners;
#[cfg(any(test, feature = "samples"))]
pub mod samples;
pub mod schedules;
pub mod why_waiting;
pub mod work;
