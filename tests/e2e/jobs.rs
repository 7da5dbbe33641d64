//! What happens to jobs, from the enqueue to the outcome.

pub(crate) mod cancelling;
pub(crate) mod expressions;
pub(crate) mod fixed_ids;
pub(crate) mod keys;
pub(crate) mod limits;
pub(crate) mod minutes;
pub(crate) mod on_time;
pub(crate) mod outcomes;
pub(crate) mod schedules;
