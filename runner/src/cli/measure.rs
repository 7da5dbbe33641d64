//! Commands that measure this machine.

pub(crate) mod bench;
pub(crate) mod plan;
