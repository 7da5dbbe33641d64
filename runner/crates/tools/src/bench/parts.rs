//! The measurements, one for each part of `bench`.

pub(crate) mod backlog;
pub(crate) mod cost;
pub(crate) mod duplicates;
pub(crate) mod lateness;
mod logs_and_journals;
pub(crate) mod memory;
pub(crate) mod recovery;
pub(crate) mod reload;
pub(crate) mod throughput;
