//! Claims about what a store keeps beside jobs.

pub(crate) mod canaries;
pub(crate) mod minutes;
pub(crate) mod schedules;
pub(crate) mod state;
pub(crate) mod state_commit;
pub(crate) mod tokens;
