//! The JSON of jobs, batches, counts, handlers and schedules in requests and responses. This module
//! does no IO and reads no clock: callers pass the time.
//!
//! The doc comments of a `JsonSchema` type are descriptions in the OpenAPI document. If a response
//! can lack a key, that key's comment begins with "Only". After a change, `make reference` writes
//! docs/reference/routes.md.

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
