//! What the engine, the web server and the commands share: settings, actions on jobs, monitoring, and the JSON of answers.

pub mod config;
pub mod fleet;
pub mod json;
pub mod observe;
pub mod operate;
#[cfg(any(test, feature = "samples"))]
pub mod samples;
pub mod setup;
