//! Converts what versions up to 0.6 stored. The migrations of both stores use this, and nothing else does. This file has the
//! past of a job.
//!
//! Those versions had no marks but "has run", "has started" and "was requeued". Their rules found all else in the words and
//! messages of events, and their events had some numbers in the reason, or as leading zeros.

mod canaries;
mod event;
mod schedule;
#[cfg(test)]
mod tests;

use hourhand_core::job::{JobMarks, JobState, Mark};
use hourhand_core::outcome::{HISTORY_FIRST, HISTORY_LAST};
use hourhand_core::steps::Step;

pub use self::canaries::convert_canaries;
use self::event::convert_event;
pub use self::schedule::convert_schedule;
use crate::history::{EVENTS_KEPT, StoredHistoryEvent, netstring, read_event};

/// Stood before the session of the last settled lease, once for each conflict in a row.
const CONFLICT_PREFIX: char = '\u{1e}';
const MAY_HAVE_COMMITTED: &str = "; it may have committed";
const MAY_HAVE_RUN: &str = "may have run: ";
const ISOLATION_WAIT: &str = "waits for another job that may have crashed the receiver";
const MISMATCH: &str = " (the code doesn't match the stored steps)";
const ON_CANDIDATE: &str = " (on a candidate: the stable version retries it)";
const CANCELLED_BY_COPY: &str = "by store copy";
const CANCELLED_AT_HAND_OVER: &str = "its id was cancelled while the job before it ran";

/// The marks that versions from 0.4 on stored for most jobs.
#[derive(Debug, Clone, Copy)]
pub struct OldMarks {
    pub has_run: bool,
    pub has_started: bool,
    pub was_requeued: bool,
}

/// What an older store has of a job's past.
#[derive(Debug, Clone, Copy)]
pub struct OldPast<'a> {
    /// `None` unless the job has ended.
    pub end: Option<JobState>,
    pub crashes: u32,
    /// The session of the last settled lease, as it is stored.
    pub session: &'a str,
    pub marks: Option<OldMarks>,
    pub history: &'a [u8],
}

/// The same past in today's form.
#[derive(Debug)]
pub struct ConvertedPast<'a> {
    pub session: &'a str,
    pub marks: JobMarks,
    pub history: Vec<u8>,
    /// Set for a requeued job, because version 0.3 didn't record this in its metadata.
    pub completion_before_requeue: Option<EarlierCompletion>,
}

/// The last completion of a requeued job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EarlierCompletion {
    /// In microseconds since 1970; 0 if the history has none.
    pub at_us: u64,
    /// Whether the history is full, and may have dropped a later one.
    pub may_be_outdated: bool,
}

/// One event, with what the old rules looked at.
struct Event {
    is_attempt: bool,
    attempt: u32,
    /// When an attempt started, in microseconds since 1970; 0 for any other event.
    started_us: u64,
    /// When it happened or ended, in microseconds since 1970.
    at_us: u64,
    word: String,
    has_failed: bool,
    message: String,
}

impl<'a> OldPast<'a> {
    /// A damaged event stays as it is, so that the doctor finds it.
    pub fn convert(self) -> ConvertedPast<'a> {
        let mut history = Vec::with_capacity(self.history.len());
        let mut events = Vec::new();
        let mut rest = self.history;
        while let Some(old) = netstring(&mut rest) {
            let converted = convert_event(old);
            let text = converted.as_ref().map_or(old, String::as_bytes);
            history.extend([text.len().to_string().as_bytes(), b":", text, b","].concat());
            events.extend(read_event(text).map(Event::from));
        }
        history.extend(rest);

        let session = self.session.trim_start_matches(CONFLICT_PREFIX);
        let mut marks = self.marks_from(&events);
        marks.set(Mark::Conflicts, (self.session.len() - session.len()) as u64);

        let is_requeued = marks.has(Mark::RequeuedAt) && self.end != Some(JobState::Completed);
        let completion_before_requeue = is_requeued.then(|| EarlierCompletion {
            at_us: marks.get(Mark::CompletedAt),
            may_be_outdated: events.len() >= EVENTS_KEPT
                && !events[HISTORY_FIRST..].iter().any(Event::is_end),
        });
        ConvertedPast {
            session,
            marks,
            history,
            completion_before_requeue,
        }
    }

    fn marks_from(&self, events: &[Event]) -> JobMarks {
        let mut marks = JobMarks::default();
        for event in events {
            mark_life(&mut marks, event);
            mark_retries(&mut marks, event);
            mark_commit(&mut marks, event);
            mark_step(&mut marks, event);
            mark_webhook(&mut marks, event);
        }

        // A full history has lost its middle.
        let latest_us = events.last().map_or(1, |event| event.at_us);
        if let Some(stored) = self.marks {
            marks.set(Mark::Ran, stored.has_run);
            marks.set(Mark::Started, stored.has_started);
            if stored.was_requeued && !marks.has(Mark::RequeuedAt) {
                let before_gap_us = events.get(HISTORY_FIRST - 1).map_or(1, |event| event.at_us);
                marks.set(Mark::RequeuedAt, before_gap_us);
            }
        }
        if events.len() >= EVENTS_KEPT && !marks.has(Mark::RequeuedAt) {
            marks.set(Mark::MayBeRequeued, true);
        }
        let since_step = events.iter().rev().take_while(|event| !event.commits());
        if since_step.count() >= HISTORY_LAST {
            marks.set(Mark::Tried, marks.has(Mark::Ran));
        }
        if self.end == Some(JobState::Completed) {
            let mut latest = events.iter().rev().take(HISTORY_LAST);
            if !latest.any(|event| event.word == "completed") {
                marks.set(Mark::CompletedAt, latest_us);
            }
        }

        // Only the cancel of a job whose runner was lost waited for a receipt.
        if self.end.is_some() || self.crashes == 0 {
            marks.set(Mark::Cancelling, false);
        }
        marks
    }
}

fn mark_life(marks: &mut JobMarks, event: &Event) {
    if event.is_attempt || event.word == "reclaimed" {
        marks.set(Mark::Ran, true);
        marks.set(Mark::Started, true);
    }

    match event.word.as_str() {
        "reclaimed" => marks.set(Mark::Lost, true),
        "requeued" => marks.record_requeue(event.at_us),
        "rescheduled" => {
            marks.set(Mark::RescheduledAt, event.at_us);
            if event.is_by_operator() {
                marks.set(Mark::RescheduledDirectlyAt, event.at_us);
            }
        }
        "cancelled" => {
            marks.set(Mark::CancelledByCopy, event.message == CANCELLED_BY_COPY);
            marks.set(Mark::CancelledAt, event.at_us);
            marks.set(
                Mark::CancelledAtHandOver,
                event.message == CANCELLED_AT_HAND_OVER,
            );
        }
        "edited" => {
            marks.set(Mark::EditedAt, event.at_us);
            marks.set(Mark::CancelledByCopy, false);
        }
        "retry" => marks.set(Mark::ExtraAttempt, event.message.contains(ON_CANDIDATE)),
        "dead" => marks.set(Mark::DiedAt, event.at_us),
        "completed" => {
            marks.set(Mark::CompletedAt, event.at_us);
            marks.set(Mark::Lost, false);
            marks.set(Mark::CancelledAtHandOver, false);
        }
        _ => {}
    }
}

fn mark_retries(marks: &mut JobMarks, event: &Event) {
    if event.is_attempt && event.word != "completed" || event.word == "reclaimed" {
        marks.set(Mark::AttemptStartedAt, event.started_us);
        marks.set(Mark::AttemptEndedAt, event.at_us);
    }

    match event.word.as_str() {
        "retry" => marks.record_failure(event.at_us),
        "reclaimed" if event.attempt > 0 => marks.record_failure(event.at_us),
        "snoozed" => marks.set(Mark::RetryingSince, false),
        _ => {}
    }
}

fn mark_commit(marks: &mut JobMarks, event: &Event) {
    if event.message.contains(MAY_HAVE_COMMITTED) {
        marks.set(Mark::Unconfirmed, true);
    } else if event.is_attempt && event.has_failed {
        marks.set(Mark::Unconfirmed, false);
    }

    if event.word == "cancelling" {
        marks.set(Mark::Cancelling, true);
    } else if event.is_attempt || event.word == "reclaimed" {
        marks.set(Mark::Cancelling, false);
    }
}

fn mark_step(marks: &mut JobMarks, event: &Event) {
    if event.commits() {
        for mark in Mark::UNTIL_STEP {
            marks.set(mark, false);
        }
    } else if event.has_failed && event.message.contains(MISMATCH) {
        marks.set(Mark::Mismatches, marks.get(Mark::Mismatches) + 1);
    } else if event.is_attempt || matches!(event.word.as_str(), "reclaimed" | "retry" | "dead") {
        marks.set(Mark::Tried, true);
    }

    if event.word == "reclaimed" || event.message.contains(MISMATCH) {
        marks.set(Mark::FailedStep, false);
    } else if event.word == "retry" {
        let step = Step::named_in(&event.message);
        marks.set(Mark::FailedStep, step.map_or(0, |step| step.identity()));
    }
    if event.word == "snoozed" {
        marks.set(Mark::Snoozed, true);
    }
}

fn mark_webhook(marks: &mut JobMarks, event: &Event) {
    let may_have_run = event.message.starts_with(MAY_HAVE_RUN);
    let add_one = |marks: &mut JobMarks, mark| marks.set(mark, marks.get(mark) + 1);

    match event.word.as_str() {
        "retry" if may_have_run => {
            marks.set(Mark::MayHaveRunAgain, true);
            marks.set(Mark::Rejections, false);
        }
        "snoozed" if may_have_run => {
            add_one(marks, Mark::FreeFailures);
            marks.set(Mark::MayHaveRun, true);
            marks.set(Mark::Rejections, false);
        }
        "snoozed" if !event.message.is_empty() => {
            add_one(marks, Mark::FreeFailures);
            if event.message != ISOLATION_WAIT {
                add_one(marks, Mark::Rejections);
            }
        }
        "retry" | "snoozed" | "step" | "completed" => {
            for mark in Mark::OF_WEBHOOK {
                marks.set(mark, false);
            }
        }
        _ => {}
    }
}

impl Event {
    fn commits(&self) -> bool {
        matches!(self.word.as_str(), "step" | "completed")
    }

    fn is_by_operator(&self) -> bool {
        self.message.starts_with("by ") && !self.message.starts_with("by outbox:")
    }

    fn is_end(&self) -> bool {
        matches!(self.word.as_str(), "completed" | "dead")
    }
}

impl From<StoredHistoryEvent> for Event {
    fn from(stored: StoredHistoryEvent) -> Self {
        match stored {
            StoredHistoryEvent::Run {
                attempt,
                started_us,
                duration_us,
                outcome,
                reason,
                message,
                ..
            } => Self {
                is_attempt: true,
                attempt,
                started_us,
                at_us: started_us.saturating_add(duration_us),
                word: outcome,
                has_failed: reason.is_some(),
                message: message.unwrap_or_default(),
            },
            StoredHistoryEvent::Other {
                attempt,
                at_us,
                event,
                reason,
                message,
                ..
            } => Self {
                is_attempt: false,
                attempt,
                started_us: 0,
                at_us,
                word: event,
                has_failed: reason.is_some(),
                message: message.unwrap_or_default(),
            },
        }
    }
}
