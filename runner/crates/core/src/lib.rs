//! What all parts of Hourhand share: jobs, names, outcomes and the clock. Programs use it through
//! the crate `hourhand`.

pub mod backoff;
pub mod clock;
pub mod effects;
pub mod hex;
pub mod job;
pub mod names;
pub mod outbox;
pub mod outcome;
pub mod steps;
pub mod throttled;
pub mod tls;
pub mod troubles;
pub mod words;
