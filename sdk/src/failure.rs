//! How a handler says that its attempt did not succeed, and what is to become of the job.

use std::error::Error;
use std::fmt;
use std::time::Duration;

/// The shortest snooze that hosts grant.
const SNOOZE_MIN: Duration = Duration::from_secs(1);

/// Why an attempt did not succeed, and what is to become of the job.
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
    /// Try again while attempts are left.
    Retry {
        /// What happened, for people.
        message: String,
        /// Wait this long instead of what the backoff says.
        after: Option<Duration>,
    },
    /// Trying again cannot help: to the dead letters. Holds what happened.
    Permanent(String),
    /// Not now: come back after so long (a second at least); uses no attempt.
    Snooze(Duration),
    /// The payload is not what this handler takes: to the dead letters. Holds what is wrong with it.
    Decode(String),
}

impl Failure {
    /// Try again by the backoff policy, while attempts are left.
    pub fn retry(message: impl fmt::Display) -> Self {
        Self::Retry {
            message: message.to_string(),
            after: None,
        }
    }

    /// Trying again cannot help: to the dead letters at once.
    pub fn permanent(message: impl fmt::Display) -> Self {
        Self::Permanent(message.to_string())
    }

    /// Not now: come back after `span`. Uses no attempt. Less than a second counts as one.
    pub fn snooze(span: Duration) -> Self {
        Self::Snooze(span.max(SNOOZE_MIN))
    }

    /// The payload is not what this handler takes: to the dead letters, with the reason `decode`. For
    /// handlers that read raw bytes; a typed payload that does not decode ends so by itself.
    pub fn decode(message: impl fmt::Display) -> Self {
        Self::Decode(message.to_string())
    }

    /// Sets how long the job waits: a retry instead of what the backoff says, a snooze instead of its
    /// own span. A job on its way to the dead letters waits for nothing, so there it changes nothing.
    ///
    /// Pass a span that a server names through [`Context::retry_delay`](crate::Context::retry_delay) first.
    ///
    /// ```
    /// use hourhand_sdk::prelude::*;
    ///
    /// let failure = Failure::retry("the bank is closed").after(hours(2));
    /// # assert!(matches!(failure, Failure::Retry { after: Some(wait), .. } if wait == hours(2)));
    /// ```
    #[must_use]
    pub fn after(self, span: Duration) -> Self {
        match self {
            Self::Retry { message, .. } => Self::Retry {
                message,
                after: Some(span),
            },
            Self::Snooze(_) => Self::snooze(span),
            dead @ (Self::Permanent(_) | Self::Decode(_)) => dead,
        }
    }
}

/// An error is a retry, unless it is or wraps a [`Permanent`]. The message includes those of its sources.
///
/// This covers every [`Error`], `anyhow::Error`, `Box<dyn Error>`, `String` and `&str`.
impl<'a, E: Into<Box<dyn Error + 'a>>> From<E> for Failure {
    fn from(error: E) -> Self {
        failure_of(&*error.into())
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
/// `anyhow::Error`, `Box<dyn Error>` and texts don't implement [`Error`]. For them, write `.map_err(Permanent::new)`.
// Wider bounds would clash with the methods of these names that handlers have defined for such errors.
pub trait FailureExt<T> {
    /// The error is permanent: the job becomes a dead letter.
    ///
    /// # Errors
    /// [`Failure::Permanent`] with the error's message.
    fn or_permanent(self) -> Result<T, Failure>;

    /// The error is a retry after `span`, whatever the backoff says. A [`Permanent`] stays permanent.
    ///
    /// # Errors
    /// [`Failure::Retry`] with the error's message.
    fn or_retry_after(self, span: Duration) -> Result<T, Failure>;
}

impl<T, E: Error> FailureExt<T> for Result<T, E> {
    fn or_permanent(self) -> Result<T, Failure> {
        self.map_err(|error| Failure::Permanent(chain(&error)))
    }

    fn or_retry_after(self, span: Duration) -> Result<T, Failure> {
        self.map_err(|error| Failure::from(error).after(span))
    }
}

/// An error that makes the job a dead letter, whatever error type carries it.
///
/// It must be the error itself, or one of its sources. As anyhow's context it is only a text: so write
/// `.ok_or(Permanent::new(..))`, and not `.context(Permanent::new(..))`.
///
/// ```
/// use hourhand_sdk::testing::{Outcome, TestHost};
/// use hourhand_sdk::{Failure, Permanent, handler};
///
/// #[handler]
/// fn refund(cents: String) -> anyhow::Result<u64> {
///     let cents: u64 = cents.parse().map_err(Permanent::new)?;
///     anyhow::ensure!(cents > 0, Permanent::new("nothing to refund"));
///     Ok(cents)
/// }
///
/// let run = TestHost::new().run::<refund>(r#""0""#);
/// assert_eq!(run.outcome, Outcome::Failed(Failure::permanent("nothing to refund")));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Permanent {
    message: String,
}

impl Permanent {
    /// Takes a text, or another error. The message has the causes of an `anyhow::Error`. For those of an [`Error`], use
    /// [`or_permanent`](FailureExt::or_permanent).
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
        Some(&NoRetry)
    }
}

/// The source of every [`Permanent`]. Transparent wrappers, such as those of anyhow and thiserror, hide the type of the
/// error that they wrap, but not its source.
#[derive(Debug)]
struct NoRetry;

impl fmt::Display for NoRetry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a retry cannot help")
    }
}

impl Error for NoRetry {}

/// What an error means for the job.
pub(crate) fn failure_of(error: &dyn Error) -> Failure {
    let message = chain(error);

    if sources(error).any(|source| source.is::<NoRetry>()) {
        Failure::Permanent(message)
    } else {
        Failure::retry(message)
    }
}

fn sources(error: &dyn Error) -> impl Iterator<Item = &(dyn Error + 'static)> {
    std::iter::successors(error.source(), |source| (*source).source())
}

/// The error's text, and those of its sources that it does not repeat already.
fn chain(error: &dyn Error) -> String {
    let mut text = error.to_string();

    for source in sources(error).filter(|source| !source.is::<NoRetry>()) {
        let source_text = source.to_string();
        if !text.ends_with(&source_text) {
            text.push_str(": ");
            text.push_str(&source_text);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    struct Layer(&'static str, Option<Box<Layer>>);

    impl fmt::Display for Layer {
        fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            f.write_str(self.0)
        }
    }

    impl Error for Layer {
        fn source(&self) -> Option<&(dyn Error + 'static)> {
            self.1
                .as_deref()
                .map(|layer| layer as &(dyn Error + 'static))
        }
    }

    #[test]
    fn an_error_is_a_retry_that_names_its_sources_once() {
        let root = Layer("refused", None);
        let middle = Layer("connect: refused", Some(Box::new(root)));
        let failure = Failure::from(Layer("no bank", Some(Box::new(middle))));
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
    fn a_dead_letter_waits_for_nothing() {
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
