//! The data of a store other than jobs: state, schedules, canaries, journals, tokens and counts of
//! runs.

pub(crate) mod canaries;
pub(crate) mod journals;
pub(crate) mod minutes;
pub(crate) mod schedules;
pub(crate) mod state;
pub(crate) mod tokens;
