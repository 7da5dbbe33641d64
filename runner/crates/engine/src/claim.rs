//! Claims jobs when they are due and slots are free.

pub(crate) mod claimer;
mod claims;
pub(crate) mod fleet_share;
pub(crate) mod idle;
pub(crate) mod job_keys;
pub(crate) mod listeners;
pub(crate) mod stalled;
