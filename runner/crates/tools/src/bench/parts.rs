//! The measurements, one for each part of `bench`.

mod attached;
pub(crate) mod backlog;
pub(crate) mod cost;
pub(crate) mod duplicates;
pub(crate) mod lateness;
pub(crate) mod memory;
pub(crate) mod recovery;
pub(crate) mod reload;
pub(crate) mod throughput;
