//! Jobs that a handler enqueues: the interface `jobs` of `wit/job.wit`.

pub(crate) mod grant;
mod host;
mod run_id;
#[cfg(test)]
mod tests;

pub(crate) use host::{ChildJobBuffer, enqueue, link, refusal_text};
pub use host::{EnqueueRefusedError, recheck_enqueued_jobs};
pub use run_id::AttemptId;
