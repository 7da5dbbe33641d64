//! The pages, each in its own module.

pub(crate) mod batches;
pub(crate) mod bulk;
pub(crate) mod charts;
pub(crate) mod dead;
pub(crate) mod events;
pub(crate) mod handlers;
pub(crate) mod job;
pub(crate) mod jobs;
pub(crate) mod keys;
pub(crate) mod live;
pub(crate) mod new_job;
pub(crate) mod new_schedule;
pub(crate) mod overview;
pub(crate) mod runner;
pub(crate) mod schedule;
pub(crate) mod schedules;
pub(crate) mod sign_in;
