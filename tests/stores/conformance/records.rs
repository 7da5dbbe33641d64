//! Claims about what a store keeps beside jobs.

pub mod canaries;
pub mod minutes;
pub mod schedules;
pub mod state;
pub mod state_commit;
pub mod tokens;
