//! What the runner notes about an attempt in a job's history.

/// The start of the sentence about a completion whose log has warnings. Their number follows.
pub const WARNINGS_NOTE: &str = "warnings in its log: ";
/// The start of the note of a snooze, or of an error, after a webhook's request that may have
/// started the function.
pub const MAY_HAVE_RUN_NOTE: &str = "may have run: ";
/// Ends the message of an attempt whose transaction has an unknown result: its runner was lost, or
/// its commit got no reply. Only the job's receipt shows whether it has written.
pub const MAY_HAVE_COMMITTED_NOTE: &str = "; it may have committed";

/// What the runner notes of a completion, apart from the steps of a run.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CompletionNote {
    /// Why the handler's result was not kept.
    pub dropped_result_reason: Option<String>,
    /// How many warnings its log has.
    pub warnings: u64,
}

impl CompletionNote {
    /// The message of the completion's event. `None` if there is nothing to note.
    pub fn message(&self) -> Option<String> {
        match (&self.dropped_result_reason, self.warnings) {
            (reason, 0) => reason.clone(),
            (None, count) => Some(format!("{WARNINGS_NOTE}{count}")),
            (Some(reason), count) => Some(format!("{reason}; {WARNINGS_NOTE}{count}")),
        }
    }
}
