//! Runs: jobs whose handler has steps. `core/steps/stored.rs` has their stored form.

pub(crate) mod call;
mod complete;
pub(crate) mod deliver;
pub(crate) mod guard;
mod pending;
mod recipient;
mod reopen;
pub(crate) mod sweep;
pub(crate) mod turn;
