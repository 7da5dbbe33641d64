//! Operator actions on jobs and queues, and their lists and counts.

pub(crate) mod batches;
pub(crate) mod change;
pub(crate) mod counts;
pub(crate) mod ids;
pub(crate) mod keys;
pub(crate) mod list;
pub(crate) mod queues;
pub(crate) mod view;
