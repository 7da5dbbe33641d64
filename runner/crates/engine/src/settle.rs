//! Writes outcomes and logs to the store.

pub(crate) mod conflicts;
pub(crate) mod dead_letters;
pub(crate) mod log_flusher;
pub(crate) mod outcome_writer;
pub(crate) mod pending_outcomes;
