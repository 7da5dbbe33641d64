//! The runner's side of releases, with `handlers_from = "store"`.

mod loads;
mod own_copy;
pub(crate) mod release_keeper;
mod review;
