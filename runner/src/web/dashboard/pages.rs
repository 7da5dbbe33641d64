//! The pages, one a module.

pub(crate) mod bulk;
pub(crate) mod dead;
pub(crate) mod handlers;
pub(crate) mod job;
pub(crate) mod jobs;
pub(crate) mod live;
pub(crate) mod overview;
pub(crate) mod schedules;
pub(crate) mod sign_in;
