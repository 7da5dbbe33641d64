//! Errors that choose what happens to a job, in a handler and in a receiver. They pass through any error type.

use std::error::Error;
use std::fmt;
use std::time::Duration;

/// An error that fails the job permanently, whatever error type carries it.
///
/// It must be the error itself, or one of its sources. As anyhow's context it is only a message, so write
/// `.ok_or(Permanent::new(..))`, and not `.context(Permanent::new(..))`.
///
/// ```
/// use hourhand_jobs::Permanent;
///
/// fn refund(cents: &str) -> anyhow::Result<u64> {
///     let cents: u64 = cents.parse().map_err(Permanent::new)?;
///     anyhow::ensure!(cents > 0, Permanent::new("nothing to refund"));
///     Ok(cents)
/// }
///
/// assert!(refund("0").unwrap_err().is::<Permanent>());
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permanent {
    message: String,
}

impl Permanent {
    /// Takes a message, or another error. The message has the causes of an `anyhow::Error`, but not those of an [`Error`].
    pub fn new(message: impl fmt::Display) -> Self {
        // The alternate form is how anyhow and eyre print an error with its causes.
        let message = format!("{message:#}");
        Self { message }
    }
}

impl fmt::Display for Permanent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl Error for Permanent {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&FailureMarker::Permanent)
    }
}

/// An error that snoozes the job, whatever error type carries it.
///
/// Like a [`Permanent`], it must be the error itself or one of its sources, and not anyhow's context.
///
/// ```
/// use hourhand_jobs::{Snooze, minutes};
///
/// fn ship(is_packed: bool) -> anyhow::Result<()> {
///     anyhow::ensure!(is_packed, Snooze::new(minutes(5)));
///     Ok(())
/// }
///
/// assert!(ship(false).unwrap_err().is::<Snooze>());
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
/// Like a [`Permanent`], it must be the error itself or one of its sources, and not anyhow's context.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RetryAfter {
    message: String,
    marker: FailureMarker,
}

impl RetryAfter {
    /// Takes a message, or another error. If a server has requested the delay, bound it first.
    /// In a handler, `Context::retry_delay` does that.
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

/// The source of every error that chooses an outcome. Transparent wrappers, such as those of anyhow and thiserror, hide the
/// type of the error that they wrap, but not its source.
#[derive(Clone, PartialEq, Eq)]
#[doc(hidden)]
pub enum FailureMarker {
    Permanent,
    RetryAfter(Duration),
    Snooze(Duration),
}

impl fmt::Display for FailureMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Permanent => "a retry cannot help",
            Self::RetryAfter(_) => "the retry has its own delay",
            Self::Snooze(_) => "it is snoozed",
        })
    }
}

/// A derived one would add the code that prints a duration to every module with a [`Permanent`].
impl fmt::Debug for FailureMarker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl Error for FailureMarker {}

/// The outcome that the error or one of its sources has chosen.
pub fn find_marker(error: &dyn Error) -> Option<&FailureMarker> {
    sources(error).find_map(|source| source.downcast_ref())
}

fn sources(error: &dyn Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |source| (*source).source())
}

/// The error's text, and those of its sources that it does not repeat already.
pub fn message_with_sources(error: &dyn Error) -> String {
    let mut text = error.to_string();

    for source in sources(error).filter(|source| !source.is::<FailureMarker>()) {
        let source_text = source.to_string();
        if !text.ends_with(&source_text) {
            text.push_str(": ");
            text.push_str(&source_text);
        }
    }
    text
}
