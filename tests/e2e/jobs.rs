//! What happens to jobs, from the enqueue to the outcome.

pub(crate) mod cancelling;
pub(crate) mod effects;
pub(crate) mod exactly_once;
pub(crate) mod expressions;
pub(crate) mod first_job;
pub(crate) mod fixed_ids;
pub(crate) mod keys;
pub(crate) mod limits;
pub(crate) mod minutes;
pub(crate) mod on_time;
pub(crate) mod outcomes;
pub(crate) mod pills;
pub(crate) mod schedules;
