//! Errors of files in the handlers directory, and when to report them. It does no IO and reads no clock.

use std::path::Path;
use std::time::Duration;

use hourhand_core::clock::Monotonic;

use super::when_to_load::{CHANGING_FILE_TIMEOUT, ERROR_REPORT_DELAY};
use crate::files::path_state::PathAccessError;

/// Why the newest contents of a file are not used.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct HandlerFileProblem {
    /// The hash of the contents, if they are the cause of the problem.
    pub(crate) sha256: Option<String>,
    pub(crate) message: String,
    pub(crate) since_ms: u64,
}

impl HandlerFileProblem {
    /// A problem that the contents of a module didn't cause.
    pub(crate) fn without_hash(message: String, since_ms: u64) -> Self {
        Self {
            sha256: None,
            message,
            since_ms,
        }
    }
}

/// A path whose metadata cannot be read: a dangling symlink, or access denied. Or a file that is being written. It is
/// reported only after a while, because a deployment may be in progress.
#[derive(Debug)]
pub(crate) struct UnreadablePath {
    report_at: Monotonic,
    is_reported: bool,
    problem: HandlerFileProblem,
}

impl UnreadablePath {
    pub(crate) fn new(
        path: &Path,
        reason: &PathAccessError,
        now: Monotonic,
        since_ms: u64,
    ) -> Self {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let (message, report_delay) = match reason {
            PathAccessError::BeingWritten => (
                format!(
                    "{name}: {reason}: it loads when the writer closes it, or when it is copied again"
                ),
                CHANGING_FILE_TIMEOUT,
            ),
            _ => (
                format!("{name}: cannot be accessed: {reason}"),
                ERROR_REPORT_DELAY,
            ),
        };

        Self {
            report_at: now + report_delay,
            is_reported: false,
            problem: HandlerFileProblem::without_hash(message, since_ms),
        }
    }

    /// The problem, once it is time to report it.
    pub(crate) fn problem(&self, now: Monotonic) -> Option<&HandlerFileProblem> {
        (now >= self.report_at).then_some(&self.problem)
    }

    /// Like `problem`, but returns the problem only once.
    pub(crate) fn take_unreported_problem(
        &mut self,
        now: Monotonic,
    ) -> Option<&HandlerFileProblem> {
        if self.is_reported || self.problem(now).is_none() {
            return None;
        }

        self.is_reported = true;
        Some(&self.problem)
    }

    /// The time until it is reported.
    pub(crate) fn next_check(&self, now: Monotonic) -> Option<Duration> {
        (!self.is_reported).then(|| self.report_at.saturating_duration_since(now))
    }
}
