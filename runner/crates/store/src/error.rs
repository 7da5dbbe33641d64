//! Why a call of a store failed.

/// What led to a [`StoreError`], where callers act on more than its variant. The code that makes
/// the error sets it, with [`StoreError::caused_by`].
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
    /// The store has the format of an earlier version, and needs `hourhand store migrate`.
    OlderFormat,
}

/// Why a call of a store failed.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum StoreError {
    /// The input is invalid. Nothing was done.
    #[error("{0}")]
    Invalid(String),
    /// The store is unavailable, or did not answer in time. The call may or may not have been done.
    #[error("store unavailable: {0}")]
    Unreachable(String),
    /// The call was done, but too few replicas have it by now, so a failover may lose it. Jobs with
    /// ids can be enqueued again safely, unless they replace or reschedule.
    #[error("not on enough replicas: {0}")]
    Unreplicated(String),
    /// The store cannot do it now: there is no connection, or it is loading, read-only or busy.
    /// Nothing was done.
    #[error("store unavailable: {message}")]
    NotReady {
        /// What happened, for people.
        message: String,
        /// What led to it, if callers act on that.
        cause: Option<StoreErrorCause>,
    },
    /// The store has no room for new jobs. Nothing was done.
    #[error("store full: {0}")]
    Full(String),
    /// The store refused, and waiting does not help: wrong password, wrong version, foreign data
    /// under our names.
    #[error("store refused: {message}")]
    Refused {
        /// What happened, for people.
        message: String,
        /// What led to it, if callers act on that.
        cause: Option<StoreErrorCause>,
    },
}

impl StoreError {
    /// [`NotReady`](Self::NotReady), without a cause.
    #[doc(hidden)]
    pub fn not_ready(message: String) -> Self {
        Self::NotReady {
            message,
            cause: None,
        }
    }

    /// [`Refused`](Self::Refused), without a cause.
    #[doc(hidden)]
    pub fn refused(message: String) -> Self {
        Self::Refused {
            message,
            cause: None,
        }
    }

    /// An error with a cause, which decides the variant.
    #[doc(hidden)]
    pub fn caused_by(cause: StoreErrorCause, message: String) -> Self {
        match cause {
            StoreErrorCause::Login | StoreErrorCause::Permission | StoreErrorCause::AfterWrite => {
                Self::Refused {
                    message,
                    cause: Some(cause),
                }
            }
            StoreErrorCause::SlotMoving
            | StoreErrorCause::ShardChanged
            | StoreErrorCause::OlderFormat => Self::NotReady {
                message,
                cause: Some(cause),
            },
        }
    }

    /// Converts the error of a retry after a lost reply to `Unreachable`: the first call may or may
    /// not have taken effect.
    #[doc(hidden)]
    pub fn after_lost_reply(&self) -> Self {
        let reason = match self {
            // The new error has the same prefix, "store unavailable".
            Self::Unreachable(_) | Self::NotReady { .. } => self.text().to_owned(),
            _ => self.to_string(),
        };
        Self::Unreachable(format!("an answer was lost, and now: {reason}"))
    }

    /// Whether the error was made with this cause.
    #[doc(hidden)]
    pub fn is_caused_by(&self, wanted: StoreErrorCause) -> bool {
        match self {
            Self::NotReady { cause, .. } | Self::Refused { cause, .. } => *cause == Some(wanted),
            _ => false,
        }
    }

    /// The message, without the variant's prefix.
    pub fn text(&self) -> &str {
        match self {
            Self::Invalid(message)
            | Self::Unreachable(message)
            | Self::Unreplicated(message)
            | Self::NotReady { message, .. }
            | Self::Full(message)
            | Self::Refused { message, .. } => message,
        }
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
            Self::Unreachable(_) | Self::Unreplicated(_) | Self::NotReady { .. } | Self::Full(_)
        )
    }
}
