//! The runner's side of releases, with `handlers_from = "store"`.

mod loader;
mod local_cache;
mod review;
pub(crate) mod synchronizer;
