//! Jobs that a handler enqueues: the interface `jobs` of `wit/job.wit`.

mod attempt_id;
pub(crate) mod grant;
mod host;
#[cfg(test)]
mod tests;

pub use attempt_id::AttemptId;
pub(crate) use host::{ChildJobBuffer, enqueue, link, refusal_text};
pub use host::{EnqueueRefusedError, recheck_enqueued_jobs};
