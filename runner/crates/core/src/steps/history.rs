//! Steps in the history of a job.

use super::Step;
use crate::outcome::HistoryEvent;

/// The word for an event of the history. The stores write a step as a snooze with a note.
pub fn event_word(event: &HistoryEvent) -> &str {
    let is_step =
        event.event == "snoozed" && event.message.as_deref().and_then(Step::named_in).is_some();
    if is_step { "step" } else { &event.event }
}
