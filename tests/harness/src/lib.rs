//! The test harness: real servers on free ports, the real binary, and real modules.
//!
//! Dropping a value ends the processes that it started, by pid. The harness doesn't read `REDIS_URL` or other settings of the
//! machine: every process gets its own environment.

#![allow(
    clippy::new_without_default,
    reason = "these create files and processes"
)]

pub mod api;
pub mod browser;
pub mod cache_dir;
pub mod calendar;
pub mod disk;
pub mod doctor;
pub mod gate;
pub mod guests;
pub mod hourhand;
pub mod inputs;
mod job_probe;
pub mod machine;
pub mod not_tried;
pub mod output;
pub mod paths;
pub mod random;
pub mod released;
pub mod scenario;
pub mod seeds;
pub mod servers;
pub mod size;
pub mod test_store;
pub mod waiting;
