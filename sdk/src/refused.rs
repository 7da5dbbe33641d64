//! The error of a call that the runner has refused.

use std::error::Error;
use std::fmt;

/// Why the runner has refused a call of the handler.
///
/// With `?` it is a retry like any error, because an operator may add the missing grant, and an
/// unavailable store may recover. If the attempt fails after a call was [denied](Self::Denied) or
/// exceeded a [limit](Self::Limit), the job's record has the reason `denied`.
///
/// ```
/// use hourhand_sdk::prelude::*;
///
/// #[handler]
/// fn remind(ctx: &Context, address: String) -> Result<(), Failure> {
///     match ctx.secret("mail_key") {
///         Ok(_key) => Ok(()),
///         // Without the key, a retry cannot help.
///         Err(Refused::Denied(message)) => Err(Failure::permanent(message)),
///         Err(other) => Err(other.into()),
///     }
/// }
///
/// let run = TestHost::new().run::<remind>(r#""ada@example.com""#);
/// assert!(matches!(run.outcome, Outcome::Failed(Failure::Permanent(_))));
/// ```
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Refused {
    /// The manifest doesn't grant the call. The message names the missing line and its file.
    Denied(String),
    /// The call exceeds one of the job's limits.
    Limit(String),
    /// An argument is invalid. The message has the expected and the actual value.
    Invalid(String),
    /// The runner could not reach its store. A later attempt may succeed.
    Unavailable(String),
}

impl fmt::Display for Refused {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Denied(text)
            | Self::Limit(text)
            | Self::Invalid(text)
            | Self::Unavailable(text) => f.write_str(text),
        }
    }
}

impl Error for Refused {}
