//! Why a call of a store failed.

/// What led to a [`StoreError`], where callers act on more than its variant. The code that makes
/// the error sets it, with [`StoreError::caused_by`].
#[doc(hidden)]
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StoreErrorCause {
    /// The store rejected the login, or a TLS certificate is invalid.
    Login,
    /// The store's user lacks a permission.
    Permission,
    /// The store has the jobs, but a step after the write failed.
    AfterWrite,
    /// The call did not run, because its slot is moving to another node of a cluster.
    SlotMoving,
    /// The call did not run, because the map of shards has changed.
    ShardChanged,
}

/// The variants of [`StoreError`] are released, and can get no further field. So a cause is kept as
/// a code before the message, which `Display` and [`StoreError::text`] leave out.
const CAUSE_CODES: [(StoreErrorCause, &str); 5] = [
    (StoreErrorCause::Login, "[login] "),
    (StoreErrorCause::Permission, "[permission] "),
    (StoreErrorCause::AfterWrite, "[after-write] "),
    (StoreErrorCause::SlotMoving, "[slot-moving] "),
    (StoreErrorCause::ShardChanged, "[shard-changed] "),
];

/// Why a call of a store failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The input is invalid. Nothing was done.
    #[error("{}", self.text())]
    Invalid(String),
    /// The store is unavailable, or did not answer in time. The call may or may not have been done.
    #[error("store unavailable: {}", self.text())]
    Unreachable(String),
    /// The call was done, but too few replicas have it by now, so a failover may lose it. Jobs with
    /// ids can be enqueued again safely, unless they replace or reschedule.
    #[error("not on enough replicas: {}", self.text())]
    Unreplicated(String),
    /// The store cannot do it now: there is no connection, or it is loading, read-only or busy.
    /// Nothing was done.
    #[error("store unavailable: {}", self.text())]
    NotReady(String),
    /// The store has no room for new jobs. Nothing was done.
    #[error("store full: {}", self.text())]
    Full(String),
    /// The store refused, and waiting does not help: wrong password, wrong version, foreign data
    /// under our names.
    #[error("store refused: {}", self.text())]
    Refused(String),
}

impl StoreError {
    /// Converts the error of a retry after a lost reply to `Unreachable`: the first call may or may
    /// not have taken effect.
    pub fn after_lost_reply(&self) -> Self {
        let reason = match self {
            // The new error has the same prefix, "store unavailable".
            Self::Unreachable(_) | Self::NotReady(_) => self.text().to_owned(),
            _ => self.to_string(),
        };
        Self::Unreachable(format!("an answer was lost, and now: {reason}"))
    }

    /// An error of this variant, such as `StoreError::Refused`, with a cause.
    #[doc(hidden)]
    pub fn caused_by(cause: StoreErrorCause, variant: fn(String) -> Self, message: &str) -> Self {
        let code = CAUSE_CODES
            .iter()
            .find(|(known, _)| *known == cause)
            .map_or("", |(_, code)| code);
        variant(format!("{code}{message}"))
    }

    /// Whether the error was made with this cause.
    #[doc(hidden)]
    pub fn is_caused_by(&self, cause: StoreErrorCause) -> bool {
        self.cause_and_message().0 == Some(cause)
    }

    /// The message, without the variant's prefix.
    pub fn text(&self) -> &str {
        self.cause_and_message().1
    }

    fn cause_and_message(&self) -> (Option<StoreErrorCause>, &str) {
        let (Self::Invalid(text)
        | Self::Unreachable(text)
        | Self::Unreplicated(text)
        | Self::NotReady(text)
        | Self::Full(text)
        | Self::Refused(text)) = self;

        for (cause, code) in CAUSE_CODES {
            if let Some(message) = text.strip_prefix(code) {
                return (Some(cause), message);
            }
        }
        (None, text)
    }

    /// Whether the call may have taken effect despite the error.
    pub fn is_unsure(&self) -> bool {
        matches!(self, Self::Unreachable(_) | Self::Unreplicated(_))
            || self.is_caused_by(StoreErrorCause::AfterWrite)
    }

    /// Whether the store refused the login, or its certificate is invalid.
    pub fn is_locked_out(&self) -> bool {
        self.is_caused_by(StoreErrorCause::Login)
    }

    /// Whether the error is transient, so that the same call may succeed later.
    pub fn is_passing(&self) -> bool {
        matches!(
            self,
            Self::Unreachable(_) | Self::Unreplicated(_) | Self::NotReady(_) | Self::Full(_)
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cause_comes_back_and_is_never_shown() {
        for (cause, _) in CAUSE_CODES {
            let error = StoreError::caused_by(cause, StoreError::NotReady, "why");
            assert_eq!(error.cause_and_message(), (Some(cause), "why"));
            assert_eq!(error.to_string(), "store unavailable: why");
            assert_eq!(
                error.after_lost_reply().text(),
                "an answer was lost, and now: why"
            );
        }
    }

    #[test]
    fn a_cause_is_not_inferred_from_the_message() {
        for text in [
            "h wants a password",
            "h has taken it, but no",
            "h: key [login] holds a string",
        ] {
            let error = StoreError::Refused(text.to_owned());
            assert!(!error.is_locked_out() && !error.is_unsure(), "{error}");
        }
    }
}
