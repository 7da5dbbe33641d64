//! Errors that choose when the job runs again, and that pass through any error type.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use crate::failure::FailureMarker;

/// An error that snoozes the job, whatever error type carries it. See [`Failure::snooze`](crate::Failure::snooze).
///
/// Like a [`Permanent`](crate::Permanent), it must be the error itself or one of its sources, and not anyhow's context.
///
/// ```
/// use hourhand_sdk::Snooze;
/// use hourhand_sdk::prelude::*;
///
/// #[handler]
/// fn ship(is_packed: bool) -> anyhow::Result<()> {
///     anyhow::ensure!(is_packed, Snooze::new(minutes(5)));
///     Ok(())
/// }
///
/// assert_eq!(TestHost::new().run::<ship>("false").outcome, Outcome::Failed(Failure::snooze(minutes(5))));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Snooze {
    marker: FailureMarker,
}

impl Snooze {
    /// Runs the job again after `delay`, without using an attempt. The minimum is one second.
    pub fn new(delay: Duration) -> Self {
        Self {
            marker: FailureMarker::Snooze(delay),
        }
    }
}

impl fmt::Display for Snooze {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the job is too early")
    }
}

impl Error for Snooze {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.marker)
    }
}

/// An error whose retry waits for a given delay instead of the backoff, whatever error type carries it.
///
/// Like a [`Permanent`](crate::Permanent), it must be the error itself or one of its sources, and not anyhow's context.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryAfter {
    message: String,
    marker: FailureMarker,
}

impl RetryAfter {
    /// Takes a message, or another error. If a server has requested the delay, bound it with
    /// [`Context::retry_delay`](crate::Context::retry_delay) first.
    pub fn new(delay: Duration, message: impl fmt::Display) -> Self {
        Self {
            message: format!("{message:#}"),
            marker: FailureMarker::RetryAfter(delay),
        }
    }
}

impl fmt::Display for RetryAfter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for RetryAfter {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&self.marker)
    }
}
