//! Claims jobs when they are due and slots are free.

mod claim_client;
pub(crate) mod claimer;
pub(crate) mod job_keys;
pub(crate) mod obstacles;
pub(crate) mod reporter;
pub(crate) mod stall_log;
pub(crate) mod wake_ups;
