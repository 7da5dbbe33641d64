//! What a runner serves over HTTP: the API and the dashboard.

pub mod api;
pub mod dashboard;
