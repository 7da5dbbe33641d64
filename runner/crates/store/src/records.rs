//! What a store keeps beside jobs: state, schedules, canaries, journals, tokens and counts of runs.

pub mod canaries;
pub mod journals;
pub mod minutes;
pub mod schedules;
pub mod tokens;
