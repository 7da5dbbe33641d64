//! Reads arguments, flags and payloads.

pub(crate) mod args;
pub(crate) mod flags;
pub(crate) mod payload;
pub(crate) mod secret;
