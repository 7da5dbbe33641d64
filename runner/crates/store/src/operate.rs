//! An operator's verbs on jobs and queues, and their lists and counts.

pub mod change;
pub mod counts;
pub mod listing;
pub(crate) mod verdict;
