//! How a handler fails an attempt, and chooses between a retry, a snooze and a dead letter.

use std::error::Error;
use std::fmt;
use std::time::Duration;

use hourhand_jobs::__private::{FailureMarker, find_marker, message_with_sources};

/// The shortest snooze that hosts grant.
const SNOOZE_MIN: Duration = Duration::from_secs(1);

/// Why an attempt did not succeed, and what happens to the job next.
///
/// `?` turns an error into a retry:
///
/// ```
/// use hourhand_sdk::prelude::*;
///
/// #[handler]
/// fn count(text: Raw) -> Result<usize, Failure> {
///     let text = String::from_utf8(text.0)?; // not UTF-8: a retry
///     if text.is_empty() {
///         return Err(Failure::permanent("nothing to count"));
///     }
///     Ok(text.split_whitespace().count())
/// }
///
/// assert_eq!(count(Raw(b"one two".to_vec())).unwrap(), 2);
/// assert_eq!(count(Raw(Vec::new())).unwrap_err(), Failure::permanent("nothing to count"));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Failure {
    /// The runner retries the job while attempts are left.
    Retry {
        /// The error message.
        message: String,
        /// A delay that replaces the backoff.
        after: Option<Duration>,
    },
    /// A retry cannot help, so the job becomes a dead letter. Holds the error message.
    Permanent(String),
    /// The job runs again after this delay, of at least a second. A snooze uses no attempt.
    Snooze(Duration),
    /// The payload is invalid, so the job becomes a dead letter. Holds the error message.
    Decode(String),
}

impl Failure {
    /// Retries the job after its backoff, while attempts are left.
    pub fn retry(message: impl fmt::Display) -> Self {
        Self::Retry {
            message: message.to_string(),
            after: None,
        }
    }

    /// Fails the job permanently, because a retry cannot help.
    pub fn permanent(message: impl fmt::Display) -> Self {
        Self::Permanent(message.to_string())
    }

    /// Runs the job again after `delay`, without using an attempt. The minimum is one second.
    pub fn snooze(delay: Duration) -> Self {
        Self::Snooze(delay.max(SNOOZE_MIN))
    }

    /// Fails the job permanently, with the reason `decode`. Use it in a handler that parses raw
    /// bytes. An invalid typed payload fails like this automatically.
    pub fn decode(message: impl fmt::Display) -> Self {
        Self::Decode(message.to_string())
    }

    /// Sets the delay of a retry or a snooze. It has no effect on a failure that makes the job a
    /// dead letter.
    ///
    /// If a server has requested the delay, bound it with
    /// [`Context::retry_delay`](crate::Context::retry_delay) first.
    ///
    /// ```
    /// use hourhand_sdk::prelude::*;
    ///
    /// let failure = Failure::retry("the bank is closed").after(hours(2));
    /// # assert!(matches!(failure, Failure::Retry { after: Some(wait), .. } if wait == hours(2)));
    /// ```
    #[must_use]
    pub fn after(self, delay: Duration) -> Self {
        match self {
            Self::Retry { message, .. } => Self::Retry {
                message,
                after: Some(delay),
            },
            Self::Snooze(_) => Self::snooze(delay),
            dead @ (Self::Permanent(_) | Self::Decode(_)) => dead,
        }
    }
}

/// An error is a retry, unless it is or wraps a [`Permanent`](crate::Permanent) or a [`Snooze`](crate::Snooze). The message includes those of its sources.
///
/// This covers every [`Error`], `anyhow::Error`, `Box<dyn Error>`, `String` and `&str`.
impl<'a, E: Into<Box<dyn Error + 'a>>> From<E> for Failure {
    fn from(error: E) -> Self {
        classify_error(&*error.into())
    }
}

/// Chooses at the `?` what an [`Error`] means for the job.
///
/// ```
/// use hourhand_sdk::{Failure, FailureExt};
///
/// fn port(text: &str) -> Result<u16, Failure> {
///     text.parse().or_permanent()
/// }
///
/// assert_eq!(port("80"), Ok(80));
/// assert!(matches!(port("x"), Err(Failure::Permanent(_))));
/// ```
///
/// `anyhow::Error`, `Box<dyn Error>` and strings don't implement [`Error`]. For them, write `.map_err(Permanent::new)`.
// Wider bounds would clash with the methods of these names that handlers have defined for such errors.
pub trait FailureExt<T> {
    /// The error is permanent: the job becomes a dead letter.
    ///
    /// # Errors
    /// [`Failure::Permanent`] with the error's message.
    fn or_permanent(self) -> Result<T, Failure>;

    /// The error is a retry after `delay` instead of the backoff. A [`Permanent`](crate::Permanent) stays permanent.
    ///
    /// # Errors
    /// [`Failure::Retry`] with the error's message.
    fn or_retry_after(self, delay: Duration) -> Result<T, Failure>;
}

impl<T, E: Error> FailureExt<T> for Result<T, E> {
    fn or_permanent(self) -> Result<T, Failure> {
        self.map_err(|error| Failure::Permanent(message_with_sources(&error)))
    }

    fn or_retry_after(self, delay: Duration) -> Result<T, Failure> {
        self.map_err(|error| Failure::from(error).after(delay))
    }
}

/// The failure that the error or one of its sources has chosen, otherwise a retry.
pub(crate) fn classify_error(error: &dyn Error) -> Failure {
    let message = message_with_sources(error);

    match find_marker(error) {
        Some(FailureMarker::Permanent) => Failure::Permanent(message),
        Some(FailureMarker::Snooze(delay)) => Failure::snooze(*delay),
        Some(FailureMarker::RetryAfter(delay)) => Failure::Retry {
            message,
            after: Some(*delay),
        },
        None => Failure::Retry {
            message,
            after: None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct ChainedError(&'static str, Option<Box<ChainedError>>);

    impl fmt::Display for ChainedError {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }
    }

    impl Error for ChainedError {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.1
                .as_deref()
                .map(|layer| layer as &(dyn Error + 'static))
        }
    }

    #[test]
    fn an_error_is_a_retry_that_names_its_sources_once() {
        let root = ChainedError("refused", None);
        let middle = ChainedError("connect: refused", Some(Box::new(root)));
        let failure = Failure::from(ChainedError("no bank", Some(Box::new(middle))));
        assert_eq!(failure, Failure::retry("no bank: connect: refused"));
    }

    #[test]
    fn a_snooze_is_a_second_at_least() {
        assert_eq!(
            Failure::snooze(Duration::ZERO),
            Failure::Snooze(Duration::from_secs(1))
        );
        assert_eq!(
            Failure::snooze(SNOOZE_MIN * 90).after(Duration::ZERO),
            Failure::Snooze(SNOOZE_MIN)
        );
    }

    #[test]
    fn after_does_not_change_a_permanent_or_decode_failure() {
        assert_eq!(
            Failure::permanent("no").after(SNOOZE_MIN),
            Failure::permanent("no")
        );
        assert_eq!(
            Failure::decode("no").after(SNOOZE_MIN),
            Failure::decode("no")
        );
    }
}
