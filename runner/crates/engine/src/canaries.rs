//! Runs new versions of handlers as shadows and canaries.

pub(crate) mod canary_keeper;
pub(crate) mod known;
mod orphans;
pub(crate) mod record_cache;
pub(crate) mod runs;
pub(crate) mod shadows;
