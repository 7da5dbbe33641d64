//! The note of an attempt: a text for people, and the facts that the runner stores with it.
//!
//! A note is one string, because programs build the type that carries it. The facts stand before
//! the text, between marks.

use super::JobState;
use crate::outcome::HistoryEvent;

/// The start of the sentence about a completion whose log has warnings. Their number follows.
pub const WARNINGS_NOTE: &str = "warnings in its log: ";
/// The start of the note of a snooze, or of an error, after a webhook's request that may have
/// started the function.
pub const MAY_HAVE_RUN_NOTE: &str = "may have run: ";
/// Ends the message of an attempt whose transaction has an unknown result: its runner was lost, or
/// its commit got no reply. Only the job's receipt shows whether it has written.
pub const MAY_HAVE_COMMITTED_NOTE: &str = "; it may have committed";
/// Encloses the number of warnings.
const WARNINGS_MARK: char = '\u{1d}';

/// What the runner notes of a completion, apart from the steps of a run.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct CompletionNote<'a> {
    /// Why the handler's result was not kept.
    pub dropped_result_reason: Option<&'a str>,
    /// How many warnings its log has.
    pub warnings: u64,
}

impl<'a> CompletionNote<'a> {
    /// The note for a settlement. `None` if there is nothing to note.
    pub fn encode(self) -> Option<String> {
        if self.warnings == 0 {
            return self.dropped_result_reason.map(str::to_owned);
        }

        let reason = self.dropped_result_reason.unwrap_or_default();
        Some(format!(
            "{WARNINGS_MARK}{}{WARNINGS_MARK}{reason}",
            self.warnings
        ))
    }

    /// Reads what [`encode`](Self::encode) has written.
    pub fn decode(note: &'a str) -> Self {
        let marked = note
            .strip_prefix(WARNINGS_MARK)
            .and_then(|rest| rest.split_once(WARNINGS_MARK));
        // A program that was written for 0.4 sends the sentence alone.
        let sentence = note.strip_prefix(WARNINGS_NOTE).map(|count| (count, ""));
        let (warnings, text) = marked.or(sentence).unwrap_or(("0", note));

        Self {
            dropped_result_reason: (!text.is_empty()).then_some(text),
            warnings: warnings.parse().unwrap_or(0),
        }
    }

    /// The message of the completion's event.
    pub fn message(self) -> String {
        match (self.dropped_result_reason, self.warnings) {
            (reason, 0) => reason.unwrap_or_default().to_owned(),
            (None, count) => format!("{WARNINGS_NOTE}{count}"),
            (Some(reason), count) => format!("{reason}; {WARNINGS_NOTE}{count}"),
        }
    }
}

/// The part of a completion's message that counts the warnings in the log.
pub fn warnings_note(event: &HistoryEvent) -> Option<&str> {
    if event.event != JobState::Completed.as_str() {
        return None;
    }

    let message = event.message.as_deref()?;
    message
        .split("; ")
        .take(2)
        .find(|part| part.starts_with(WARNINGS_NOTE))
}
