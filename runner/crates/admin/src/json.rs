//! The JSON of jobs, batches, counts, handlers and schedules, as programs send and get it. No IO and no clock: callers pass the
//! time.
//!
//! Where a type derives `JsonSchema`, its doc comments are descriptions in the OpenAPI document. That of a key which answers can
//! lack begins with "Only". After a change, `make reference` writes docs/reference/routes.md.

pub mod batch_out;
pub mod deploy_bodies;
pub mod event_out;
pub mod grants_out;
pub mod handler_out;
pub mod job_line;
pub mod job_out;
pub mod schedule_out;
pub mod stats_out;
pub mod step_out;
pub mod waits_out;
