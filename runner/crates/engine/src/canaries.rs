//! Runs new versions of handlers as shadows and canaries.

mod attempt_counter;
pub(crate) mod controller;
pub(crate) mod hooks;
mod orphans;
mod record_cache;
pub(crate) mod record_sync;
mod shadows;
