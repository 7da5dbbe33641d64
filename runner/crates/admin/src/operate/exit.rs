//! Exit codes, and the error of a command with its exit code.

use std::fmt;
use std::fmt::Display;

use hourhand_client::{EnqueueError, SpoolError};
use hourhand_config::ValidationErrors;
use hourhand_store::StoreError;

/// Exit codes of every command.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum ExitCode {
    /// Done.
    Done = 0,
    /// It failed.
    Failed = 1,
    /// Wrong use or invalid input.
    Usage = 2,
    /// Not found.
    NotFound = 3,
    /// In conflict with what exists, or ambiguous.
    Conflict = 4,
    /// The store is unavailable: the same command may succeed later.
    Unavailable = 5,
}

impl From<ExitCode> for std::process::ExitCode {
    fn from(code: ExitCode) -> Self {
        Self::from(code as u8)
    }
}

/// Why a command failed. The message goes to stderr.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ActionError {
    /// The exit code.
    pub code: ExitCode,
    /// The problems, one a line.
    pub message: String,
}

impl ActionError {
    /// It failed.
    pub fn failed(message: impl Into<String>) -> Self {
        Self {
            code: ExitCode::Failed,
            message: message.into(),
        }
    }

    /// Wrong use or invalid input.
    pub fn usage(message: impl Into<String>) -> Self {
        Self {
            code: ExitCode::Usage,
            message: message.into(),
        }
    }

    /// Not found.
    pub fn not_found(message: impl Into<String>) -> Self {
        Self {
            code: ExitCode::NotFound,
            message: message.into(),
        }
    }

    /// The error of a store call that changes `subject`. If the reply was lost, the message adds that
    /// `subject` may have been `done`.
    pub fn from_store_write(error: StoreError, subject: &str, done: &str) -> Self {
        let is_reply_lost = matches!(error, StoreError::Unreachable(_));
        let error = Self::from(error);
        if is_reply_lost {
            error.with_appended_line(&format!("{subject} may or may not have been {done}"))
        } else {
            error
        }
    }

    /// Appends a line to the message.
    pub fn with_appended_line(self, line: &str) -> Self {
        Self {
            message: format!("{}\n{line}", self.message),
            ..self
        }
    }

    /// In conflict with what exists, or ambiguous.
    pub fn conflict(message: impl Into<String>) -> Self {
        Self {
            code: ExitCode::Conflict,
            message: message.into(),
        }
    }
}

/// Why a job was not changed.
pub struct JobChangeError {
    pub error: ActionError,
    /// The state of the job, if that is the cause.
    pub state: Option<hourhand_core::job::JobState>,
}

impl From<ActionError> for JobChangeError {
    fn from(error: ActionError) -> Self {
        Self { error, state: None }
    }
}

impl From<JobChangeError> for ActionError {
    fn from(change_error: JobChangeError) -> Self {
        change_error.error
    }
}

impl fmt::Display for ActionError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.message)
    }
}

impl From<ValidationErrors> for ActionError {
    fn from(problems: ValidationErrors) -> Self {
        Self::usage(problems.to_string())
    }
}

impl From<SpoolError> for ActionError {
    fn from(error: SpoolError) -> Self {
        let code = match &error {
            SpoolError::Full(_) | SpoolError::Busy(_) => ExitCode::Unavailable,
            SpoolError::Unusable(_) => ExitCode::Failed,
        };
        Self {
            code,
            message: error.to_string(),
        }
    }
}

impl From<EnqueueError> for ActionError {
    fn from(error: EnqueueError) -> Self {
        let message = error.to_string();
        let error = match error {
            EnqueueError::Store(error) => Self::from(error),
            EnqueueError::Spool(spool) | EnqueueError::Neither { spool, .. } => Self::from(spool),
        };
        Self { message, ..error }
    }
}

impl From<StoreError> for ActionError {
    fn from(error: StoreError) -> Self {
        let code = match &error {
            StoreError::Invalid(_) => ExitCode::Usage,
            StoreError::Unreachable(_)
            | StoreError::Unreplicated(_)
            | StoreError::NotReady { .. }
            | StoreError::Full(_) => ExitCode::Unavailable,
            // Passwords and certificates change while scripts run, and those retry on this code.
            StoreError::Refused { .. } if error.is_locked_out() => ExitCode::Unavailable,
            StoreError::Refused { .. } => ExitCode::Failed,
        };
        Self {
            code,
            message: error.to_string(),
        }
    }
}

/// The error of a flag with a wrong value.
pub fn flag_error(flag: &str, message: impl Display) -> ActionError {
    ActionError::usage(format!("{flag}: {message}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_login_error_counts_as_unavailable_not_the_word_password() {
        let login = StoreError::caused_by(
            hourhand_store::StoreErrorCause::Login,
            "h wants a password".to_owned(),
        );
        assert_eq!(ActionError::from(login).code, ExitCode::Unavailable);
        let foreign = StoreError::refused(
            "h: key q:password_reset is not ours: it holds a string".to_owned(),
        );
        assert_eq!(ActionError::from(foreign).code, ExitCode::Failed);
    }
}
