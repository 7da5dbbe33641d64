//! A job to enqueue, and the types of its fields.

pub use hourhand_core::job::{DueTime, JobState, NewJob, OnConflict, Priority};
