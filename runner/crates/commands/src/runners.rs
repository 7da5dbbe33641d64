//! Commands that start runners, watch them, or call their API.

pub mod alerts;
pub mod api;
pub mod background_thread;
pub mod dashboard;
pub mod events;
pub mod observe;
pub mod run;
pub mod runner;
pub mod token;
pub mod watch;
