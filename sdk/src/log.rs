//! The job's log: what `hourhand job logs ID` shows.
//!
//! [`Context`](crate::Context) has the same functions as methods; these are for code that has no
//! context at hand. Outside a runner and a [`TestHost`](crate::testing::TestHost) they do nothing.
//!
//! ```
//! hourhand_sdk::log::warn("the cache is cold");
//! hourhand_sdk::log::info(format_args!("{} of {} done", 3, 7));
//! ```
//!
//! With the `log` feature, the lines of the `log` crate go there too, and this module has its macros:
//!
//! ```
//! use hourhand_sdk::log;
//!
//! # #[cfg(feature = "log")]
//! log::info!("{} of {} done", 3, 7);
//! ```

use std::fmt::Display;

use crate::host;

#[cfg(feature = "log")]
pub use ::log::{debug, error, info, trace, warn};

/// The severity of a log line.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Level {
    /// Something failed.
    Error,
    /// Something is unexpected, but the job continues.
    Warn,
    /// Information for operators.
    Info,
    /// Details for debugging.
    Debug,
    /// Every step.
    Trace,
}

/// Adds a line to the job's log.
pub fn log(level: Level, message: impl Display) {
    host::log(level, &message.to_string());
}

/// Adds a line at [`Level::Error`].
pub fn error(message: impl Display) {
    log(Level::Error, message);
}

/// Adds a line at [`Level::Warn`].
pub fn warn(message: impl Display) {
    log(Level::Warn, message);
}

/// Adds a line at [`Level::Info`].
pub fn info(message: impl Display) {
    log(Level::Info, message);
}

/// Adds a line at [`Level::Debug`].
pub fn debug(message: impl Display) {
    log(Level::Debug, message);
}

/// Adds a line at [`Level::Trace`].
pub fn trace(message: impl Display) {
    log(Level::Trace, message);
}
