//! The JSON of jobs, batches, counts, handlers and schedules, as programs send and get it. No IO and no clock: callers pass the
//! time.

pub mod batch_out;
pub mod deploy_bodies;
pub mod fields;
pub mod grants_out;
pub mod handler_out;
pub mod job_in;
pub mod job_out;
pub mod schedule_out;
pub mod stats_out;
