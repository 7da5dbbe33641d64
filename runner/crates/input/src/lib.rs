//! Parses the jobs that programs send as JSON: in a request, a line of NDJSON, or a row of an outbox table. No IO.

pub mod fields;
pub mod job_in;
