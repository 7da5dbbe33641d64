//! The runner's process: start, reload, stop, and the service manager.

pub(crate) mod handle;
pub(crate) mod idle_detector;
pub(crate) mod moved_store;
pub(crate) mod readiness;
pub(crate) mod reload;
pub(crate) mod rotation;
pub(crate) mod starting;
pub(crate) mod stopping;
pub(crate) mod systemd;
