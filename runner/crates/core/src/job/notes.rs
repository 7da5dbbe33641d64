//! What the runner notes about an attempt in a job's history.

/// The start of the sentence about a completion whose log has warnings. Their number follows.
const WARNINGS_NOTE: &str = "warnings in its log: ";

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
