//! Why a call of a store failed.

/// Part of the error message if the store has the jobs although the call failed.
pub const HAS_TAKEN: &str = " has taken it, but ";

/// Part of the error message for a login without a password.
pub const WANTS_PASSWORD: &str = " wants a password";

/// Part of the error message for a login with a wrong password.
pub const WRONG_PASSWORD: &str = " does not accept the user name or password";

/// Precedes the reason in the error message for a failed TLS connection.
pub const NO_TLS: &str = ": TLS failed: ";

/// Why a call of a store failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The input is invalid. Nothing was done.
    #[error("{0}")]
    Invalid(String),
    /// The store is unavailable, or did not answer in time. The call may or may not have been done.
    #[error("store unavailable: {0}")]
    Unreachable(String),
    /// The call was done, but too few replicas have it by now, so a failover may lose it. Jobs with ids can be enqueued
    /// again safely, unless they replace or reschedule.
    #[error("not on enough replicas: {0}")]
    Unreplicated(String),
    /// The store cannot do it now: there is no connection, or it is loading, read-only or busy. Nothing was done.
    #[error("store unavailable: {0}")]
    NotReady(String),
    /// The store has no room for new jobs. Nothing was done.
    #[error("store full: {0}")]
    Full(String),
    /// The store refused, and waiting does not help: wrong password, wrong version, foreign data under our names.
    #[error("store refused: {0}")]
    Refused(String),
}

impl StoreError {
    /// Converts the error of a retry after a lost reply to `Unreachable`: the first call may or may not have taken effect.
    pub fn after_lost_reply(&self) -> Self {
        let why = match self {
            // The new error has the same prefix, "store unavailable".
            Self::Unreachable(text) | Self::NotReady(text) => text.clone(),
            _ => self.to_string(),
        };
        Self::Unreachable(format!("an answer was lost, and now: {why}"))
    }

    /// The message, without the variant's prefix.
    pub fn text(&self) -> &str {
        match self {
            Self::Invalid(text)
            | Self::Unreachable(text)
            | Self::Unreplicated(text)
            | Self::NotReady(text)
            | Self::Full(text)
            | Self::Refused(text) => text,
        }
    }

    /// Whether the call may have been done although it failed.
    pub fn is_unsure(&self) -> bool {
        match self {
            Self::Unreachable(_) | Self::Unreplicated(_) => true,
            Self::Refused(text) => text.contains(HAS_TAKEN),
            _ => false,
        }
    }

    /// Whether the store refused the login or the certificate. It is recognised by phrases with spaces, which no name
    /// of a key, queue or kind has.
    pub fn is_locked_out(&self) -> bool {
        let Self::Refused(text) = self else { return false };
        let no_tls = text.split_once(NO_TLS).is_some_and(|(_, why)| why.contains("certificate"));
        no_tls || text.contains(WANTS_PASSWORD) || text.contains(WRONG_PASSWORD)
    }

    /// Whether the same call may succeed later.
    pub fn is_passing(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Unreplicated(_) | Self::NotReady(_) | Self::Full(_))
    }
}
