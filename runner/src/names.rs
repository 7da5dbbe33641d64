//! The names of kinds, queues and namespaces, and the ids of jobs.

pub use hourhand_core::names::{InvalidNameError, JobId, Name};
