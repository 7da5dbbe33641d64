//! Steps in the history of a job.

use super::Step;
use crate::outcome::{FailureReason, HISTORY_LAST, HistoryEvent, MESSAGE_BYTES_MAX, capped};

/// Marks the error of an attempt whose code didn't match the stored steps. A stored failure
/// has no field for this fact.
const MISMATCH_MARK: &str = " (the code doesn't match the stored steps)";
/// The events with which an attempt can end, unless it stores a step.
const ATTEMPT_ENDS: [&str; 7] = [
    "completed",
    "retry",
    "dead",
    "snoozed",
    "released",
    "cancelled",
    "reclaimed",
];

/// The word for an event of the history. The stores write a step as a snooze with a note.
pub fn event_word(event: &HistoryEvent) -> &str {
    let is_step =
        event.event == "snoozed" && event.message.as_deref().and_then(Step::named_in).is_some();
    if is_step { "step" } else { &event.event }
}

/// The events after the last stored step, the latest first.
pub fn since_last_step(history: &[HistoryEvent]) -> impl Iterator<Item = &HistoryEvent> {
    let latest_first = history.iter().rev();
    latest_first.take_while(|event| event_word(event) != "step")
}

/// Marks the message of a mismatch. It leaves room for the step's title, so that no later cut removes the mark.
pub fn mark_as_mismatch(message: String) -> String {
    capped(message, MESSAGE_BYTES_MAX / 2) + MISMATCH_MARK
}

/// A child's error for its parent. If the parent fails with that text, it has no mismatch of its own.
pub fn without_mismatch_mark(message: &str) -> String {
    message.replace(MISMATCH_MARK, "")
}

/// Whether an attempt has failed because its code didn't match the stored steps. It has run no step.
pub fn is_mismatch(reason: FailureReason, message: &str) -> bool {
    // A step that fails with another reason may quote the error of a child.
    let has_reason_of_mismatch = matches!(
        reason,
        FailureReason::Permanent | FailureReason::Decode | FailureReason::Denied
    );
    has_reason_of_mismatch && message.contains(MISMATCH_MARK)
}

/// Whether the step of the attempt with this number may have run before, even without using an attempt.
pub fn may_have_run_step(history: &[HistoryEvent], attempt: u32) -> bool {
    let events = Vec::from_iter(since_last_step(history));
    let may_have_gap = events.len() >= HISTORY_LAST;
    if may_have_gap {
        return true;
    }

    let mut mismatches = 0;
    for event in events {
        let message = event.message.as_deref().unwrap_or_default();
        if event
            .reason
            .is_some_and(|reason| is_mismatch(reason, message))
        {
            mismatches += 1;
        } else if ATTEMPT_ENDS.contains(&event.event.as_str()) {
            return true;
        }
    }

    // A store that has lost data may have no events of the earlier attempts.
    attempt > mismatches + 1
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::notes::CompletionNote;

    /// `step` is a stored step, and `!WORD` the end of a mismatch. `quote` is a retry that quotes a mismatch.
    fn event(word: &str) -> HistoryEvent {
        let marked = mark_as_mismatch("x".repeat(MESSAGE_BYTES_MAX));
        let (word, reason, message) = match word {
            "step" => ("snoozed", None, "step \"a\"".to_owned()),
            "quote" => ("retry", Some(FailureReason::Error), marked),
            "!retry" | "!dead" => (&word[1..], Some(FailureReason::Permanent), marked),
            "retry" | "dead" => (word, Some(FailureReason::Permanent), "no".to_owned()),
            _ => (word, None, String::new()),
        };

        HistoryEvent {
            at_us: 0,
            event: word.to_owned(),
            attempt: 1,
            runner: None,
            handler: None,
            reason,
            message: Some(capped(message, MESSAGE_BYTES_MAX)),
            cpu: None,
            completion: CompletionNote::default(),
        }
    }

    #[test]
    fn a_mismatch_does_not_count_as_a_run_of_the_step() {
        let too_long = "started !retry ".repeat(HISTORY_LAST / 2);

        for (words, attempt, expected) in [
            ("enqueued started", 1, false),
            ("retry step rescheduled", 1, false),
            ("step !retry !retry", 3, false),
            ("step !retry !dead requeued", 1, false),
            ("step retry !retry", 3, true),
            ("step !retry released", 2, true),
            ("step retry !dead requeued", 1, true),
            ("step reclaimed !dead requeued", 1, true),
            ("step dead requeued !retry", 2, true),
            ("step completed requeued", 1, true),
            ("step snoozed", 1, true),
            ("step quote", 2, true),
            ("restored !retry", 3, true),
            (too_long.as_str(), 21, true),
        ] {
            let history = Vec::from_iter(words.split_whitespace().map(event));
            assert_eq!(may_have_run_step(&history, attempt), expected, "{words}");
        }
    }
}
