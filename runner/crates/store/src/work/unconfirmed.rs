//! What the history of a job shows of a commit whose result is unknown, and of a cancel that waits
//! for that result. No IO. lua/includes/unconfirmed.lua has the same rules.
//!
//! A job that may have committed may have a receipt with follow-up jobs, which only a runner can
//! read. So the job keeps its id beyond its deadline. If its runner was lost, its cancel is
//! *deferred*: the job stays in its lane with the event [`CANCELLING`], until a runner cancels it or
//! completes it from the receipt.

use hourhand_core::job::JobView;
use hourhand_core::job::notes::MAY_HAVE_COMMITTED_NOTE;

use crate::history::StoredHistoryEvent;
use crate::operate::change::CANCELLING;

/// The message with which a deferred cancel is recorded again. It repeats the
/// [note](MAY_HAVE_COMMITTED_NOTE), because a long history loses the earlier events.
pub const STILL_UNCONFIRMED: &str = "its receipt is not read yet; it may have committed";

/// Whether the job may have a receipt that no later attempt has looked for. The events begin with
/// the oldest.
///
/// An attempt that fails, completes or stores a step has looked. A snooze or a release may only
/// mean that the database is down.
pub fn may_have_committed(events: impl IntoIterator<Item = StoredHistoryEvent>) -> bool {
    let mut is_unconfirmed = false;

    for event in events {
        let (message, has_looked) = match event {
            StoredHistoryEvent::Run {
                message,
                outcome,
                reason,
                is_step,
                ..
            } => (
                message,
                outcome == "completed" || reason.is_some() || is_step,
            ),
            StoredHistoryEvent::Other { message, .. } => (message, false),
        };

        if message.is_some_and(|message| message.contains(MAY_HAVE_COMMITTED_NOTE)) {
            is_unconfirmed = true;
        } else if has_looked {
            is_unconfirmed = false;
        }
    }
    is_unconfirmed
}

/// Whether a cancel is newer than the last attempt, by the words of the events from the oldest on.
///
/// Older events don't count, because a long history loses its middle. So a deferred cancel is
/// recorded again each time that its job returns to its lane.
pub fn has_pending_cancel(words: impl IntoIterator<Item = impl AsRef<str>>) -> bool {
    let mut is_pending = false;

    for word in words {
        match word.as_ref() {
            CANCELLING => is_pending = true,
            "started" | "reclaimed" | "requeued" => is_pending = false,
            _ => {}
        }
    }
    is_pending
}

/// Whether a job that has not ended is to be cancelled, although its runner was lost.
pub fn has_deferred_cancel(view: &JobView) -> bool {
    let words = view.history.iter().map(|event| &event.event);
    !view.state.is_finished() && view.crashes > 0 && has_pending_cancel(words)
}

/// The word with which a view of the history begins this event.
pub fn first_word(event: StoredHistoryEvent) -> String {
    match event {
        StoredHistoryEvent::Run { .. } => "started".to_owned(),
        StoredHistoryEvent::Other { event, .. } => event,
    }
}
