//! Runs: jobs whose handler has steps. `core/steps/stored.rs` has their stored form.

pub(crate) mod call;
mod complete;
pub(crate) mod deliver;
pub(crate) mod driver;
pub(crate) mod hooks;
mod pending;
mod recipient;
mod reopen;
pub(crate) mod routing;
mod stranded_runs;
pub(crate) mod sweep;
