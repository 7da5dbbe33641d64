//! Runs: jobs whose handler has steps. `core/steps/stored.rs` has their stored form.

pub(crate) mod call;
pub(crate) mod deliver;
pub(crate) mod guard;
pub(crate) mod sweep;
pub(crate) mod turn;
