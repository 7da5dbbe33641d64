//! Runs new versions of handlers as shadows and canaries.

pub(crate) mod attempt_counter;
pub(crate) mod controller;
mod orphans;
pub(crate) mod record_cache;
pub(crate) mod record_sync;
pub(crate) mod shadows;
