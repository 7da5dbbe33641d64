//! Reads arguments and payloads.

pub mod args;
pub mod payload;
