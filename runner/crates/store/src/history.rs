//! The stored history of a job, and the `JobView` that is derived from it.
//!
//! Rules read the job's marks. Events are only shown, and compared by `store copy`. They are stored as text. Parsing never fails: it skips damaged events.

use std::borrow::Cow;
use std::fmt::{self, Write as _};

use bytes::Bytes;
use hourhand_core::cpu_usage::CpuUsage;
use hourhand_core::effects::StoredProgress;
use hourhand_core::job::notes::CompletionNote;
use hourhand_core::job::{Job, JobMarks, JobState, JobView, MAX_ATTEMPTS_DEFAULT};
use hourhand_core::outcome::{
    AttemptFailure, FailureReason, HISTORY_FIRST, HISTORY_LAST, HistoryEvent, Outcome,
};

use super::Settlement;
use crate::operate::change::CANCELLING;

/// Separates the parts of an event.
pub(crate) const SEPARATOR: char = '\u{1f}';
/// The reason of a completion whose result was not kept. It is no [`FailureReason`].
pub(crate) const REASON_RESULT_DROPPED: &str = "unkept";
/// Room for the event of a plain completion, so that it takes one allocation.
const EVENT_BYTES_USUAL: usize = 128;
/// The most events in a history: the first and the last ones.
pub(crate) const EVENTS_KEPT: usize = HISTORY_FIRST + HISTORY_LAST;

/// An attempt (`Run`), which shows as a start and an end, or another event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum StoredHistoryEvent {
    Run {
        attempt: u32,
        started_us: u64,
        duration_us: u64,
        lateness_us: u64,
        runner: String,
        handler: String,
        /// The outcome's name; empty for a release without a message, which shows no end event.
        outcome: String,
        reason: Option<FailureReason>,
        message: Option<String>,
        cpu: Option<CpuUsage>,
        completion: CompletionNote,
        /// The steps of a completed run.
        summary: Option<String>,
    },
    Other {
        attempt: u32,
        at_us: u64,
        event: String,
        runner: Option<String>,
        reason: Option<FailureReason>,
        message: Option<String>,
    },
}

/// Identifies one lease of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LeaseSessionAndToken {
    pub session: String,
    pub token: u64,
}

/// The progress that a job has reported last, with the lease of that attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobProgressWithLease {
    /// The lease under which the progress was reported.
    pub by: LeaseSessionAndToken,
    /// The progress itself.
    pub seen: StoredProgress,
}

/// What has happened to a job since its enqueue.
#[derive(Debug)]
pub struct JobHistory {
    /// Completed, cancelled or dead; `None` while the job waits.
    pub state: Option<JobState>,
    pub attempt: u32,
    /// 0 until a claim has set it.
    pub max_attempts: u32,
    pub crashes: u32,
    pub due_ms: u64,
    /// When a finished job's record is removed; `None` without a limit on its age.
    pub kept_until_ms: Option<u64>,
    /// The last lease that was settled; `None` before the first, and after a reclaim.
    pub settled: Option<LeaseSessionAndToken>,
    pub result: Bytes,
    pub marks: JobMarks,
    pub events: Vec<StoredHistoryEvent>,
}

/// The lease of a job that a runner has.
#[derive(Debug, Clone)]
pub struct LeaseDetails {
    pub owner: LeaseSessionAndToken,
    pub attempt: u32,
    pub max_attempts: u32,
    pub crashes: u32,
    pub claimed_ms: u64,
    /// Whether the job is claimed only to get its key.
    pub for_key: bool,
    pub due_ms: u64,
}

/// The stored data of one job.
#[derive(Debug)]
pub struct StoredJob<'a> {
    pub job: Job,
    /// The due time at its enqueue.
    pub due_ms: u64,
    /// The job's history, if anything has happened since the enqueue.
    pub past: Option<JobHistory>,
    pub lease: Option<LeaseDetails>,
    /// The name of the runner that has the lease.
    pub runner: &'a str,
    pub reported: Option<JobProgressWithLease>,
}

impl JobProgressWithLease {
    /// The progress to show: that of the running attempt, or else of the last one. Two attempts may
    /// have the same number, so the lease identifies the attempt. A reclaim clears the lease; then
    /// only the attempt numbers are compared.
    pub fn shown(
        self,
        attempt: u32,
        running: Option<&LeaseSessionAndToken>,
        settled: Option<&LeaseSessionAndToken>,
    ) -> Option<StoredProgress> {
        let is_current_lease = match running.or(settled) {
            Some(owner) => self.by == *owner,
            None => true,
        };
        (is_current_lease && self.seen.attempt == attempt).then_some(self.seen)
    }
}

fn non_empty(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// Parses an event as [`event_text`] and the stores write it: `R` or `E`, the attempt, and its
/// parts separated by \31.
pub fn read_event(bytes: &[u8]) -> Option<StoredHistoryEvent> {
    let text = String::from_utf8_lossy(bytes);
    let (letter, rest) = text.split_at_checked(1)?;

    match letter {
        "R" => parse_attempt_event(rest),
        _ => parse_other_event(rest),
    }
}

fn parse_attempt_event(text: &str) -> Option<StoredHistoryEvent> {
    let parts: Vec<&str> = text.splitn(13, SEPARATOR).collect();
    let [
        attempt,
        started,
        duration,
        lateness,
        runner,
        handler,
        outcome,
        reason,
        cpu,
        core_wait,
        warnings,
        summary,
        message,
    ] = parts[..]
    else {
        return None;
    };

    let cpu = cpu.parse().ok().zip(core_wait.parse().ok());
    // Further notes may follow in the message.
    let first_note = message.split("; ").next();
    let completion = CompletionNote {
        dropped_result_reason: first_note
            .filter(|_| reason == REASON_RESULT_DROPPED)
            .and_then(non_empty),
        warnings: warnings.parse().unwrap_or(0),
    };

    Some(StoredHistoryEvent::Run {
        attempt: attempt.parse().ok()?,
        started_us: started.parse().ok()?,
        duration_us: duration.parse().ok()?,
        lateness_us: lateness.parse().ok()?,
        runner: runner.to_owned(),
        handler: handler.to_owned(),
        outcome: outcome.to_owned(),
        reason: reason.parse().ok(),
        message: non_empty(message),
        cpu: cpu.map(|(cpu_us, core_wait_us)| CpuUsage {
            cpu_us,
            core_wait_us,
        }),
        completion,
        summary: non_empty(summary),
    })
}

fn parse_other_event(text: &str) -> Option<StoredHistoryEvent> {
    let parts: Vec<&str> = text.splitn(6, SEPARATOR).collect();
    let [attempt, at, event, runner, reason, message] = parts[..] else {
        return None;
    };

    Some(StoredHistoryEvent::Other {
        attempt: attempt.parse().ok()?,
        at_us: at.parse().ok()?,
        event: event.to_owned(),
        runner: non_empty(runner),
        reason: reason.parse().ok(),
        message: non_empty(message),
    })
}

/// Removes one netstring, `LENGTH:TEXT,`, from the front of `bytes`, and returns its text.
pub fn netstring<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let colon = bytes.iter().position(|byte| *byte == b':')?;
    let length: usize = std::str::from_utf8(&bytes[..colon]).ok()?.parse().ok()?;
    let end = (colon + 1).checked_add(length)?;

    let text = bytes.get(colon + 1..end)?;
    *bytes = bytes.get(end + 1..)?;
    Some(text)
}

/// The letter under which a store keeps a state.
pub fn letter_of(state: JobState) -> &'static str {
    match state {
        JobState::Completed => "c",
        JobState::Cancelled => "x",
        JobState::Dead => "d",
        JobState::Scheduled | JobState::Ready | JobState::Running => "w",
    }
}

/// The finished state with this letter.
pub fn finished_state(letter: &str) -> Option<JobState> {
    [JobState::Completed, JobState::Cancelled, JobState::Dead]
        .into_iter()
        .find(|state| letter_of(*state) == letter)
}

/// Appends an event to a history. A full history keeps the first 10 and the last 40 events, so the
/// eleventh is dropped.
pub fn add_event(history: &mut Vec<u8>, event_count: &mut u32, event: &str) {
    if *event_count as usize >= EVENTS_KEPT {
        let mut rest = &history[..];
        for _ in 0..HISTORY_FIRST {
            netstring(&mut rest);
        }
        let dropped_start = history.len() - rest.len();
        netstring(&mut rest);
        let dropped_end = history.len() - rest.len();
        history.drain(dropped_start..dropped_end);
    } else {
        *event_count += 1;
    }

    history.extend(format!("{}:{event},", event.len()).bytes());
}

/// Builds the view of a stored job at `now_ms`, from its history and its lease.
pub fn view(stored: StoredJob<'_>, now_ms: u64) -> JobView {
    let mut view = view_at_enqueue(stored.job, stored.due_ms);
    let mut final_state = None;
    let mut settled_by = None;
    if let Some(history) = stored.past {
        apply_history(&mut view, &history);
        final_state = history.state;
        settled_by = history.settled;
    }

    if let Some(lease) = stored.lease {
        view.crashes = lease.crashes;

        // A prefetched job shows as waiting.
        let has_started = lease.due_ms <= now_ms && !lease.for_key;
        if has_started {
            show_as_running(&mut view, &lease, stored.runner);
            if let Some(reported) = stored.reported {
                view.progress = reported.shown(view.attempt, Some(&lease.owner), None);
            }
            return view;
        }
    }

    if let Some(reported) = stored.reported {
        view.progress = reported.shown(view.attempt, None, settled_by.as_ref());
    }
    view.state = match final_state {
        Some(state) => state,
        None if view.due_ms <= now_ms => JobState::Ready,
        None => JobState::Scheduled,
    };
    view
}

fn view_at_enqueue(job: Job, due_ms: u64) -> JobView {
    JobView {
        state: JobState::Scheduled,
        attempt: 0,
        max_attempts: job.max_attempts.unwrap_or(MAX_ATTEMPTS_DEFAULT),
        crashes: 0,
        due_ms,
        started_us: None,
        ended_us: None,
        kept_until_ms: None,
        lateness_us: None,
        runner: None,
        handler: None,
        error: None,
        result: None,
        progress: None,
        marks: JobMarks::default(),
        history: vec![enqueued_event(&job)],
        blocked: None,
        job,
        cpu: None,
        steps_summary: None,
    }
}

fn show_as_running(view: &mut JobView, lease: &LeaseDetails, runner: &str) {
    view.state = JobState::Running;
    view.attempt = lease.attempt;
    view.max_attempts = lease.max_attempts;
    view.due_ms = lease.due_ms;

    clear_last_attempt(view);
    let started_ms = lease.claimed_ms.max(lease.due_ms);
    view.started_us = Some(started_ms.saturating_mul(1_000));
    view.runner = non_empty(runner);
}

fn clear_last_attempt(view: &mut JobView) {
    view.started_us = None;
    view.ended_us = None;
    view.lateness_us = None;
    view.cpu = None;
    view.runner = None;
    view.handler = None;
}

fn enqueued_event(job: &Job) -> HistoryEvent {
    HistoryEvent {
        at_us: job.enqueued_ms.saturating_mul(1_000),
        event: "enqueued".to_owned(),
        attempt: 0,
        runner: None,
        handler: None,
        reason: None,
        message: None,
        cpu: None,
        completion: CompletionNote::default(),
    }
}

/// Fills the view with the history's counters, result and events, and with its last attempt.
fn apply_history(view: &mut JobView, history: &JobHistory) {
    let is_completed = history.state == Some(JobState::Completed);
    view.attempt = history.attempt;
    view.crashes = history.crashes;
    view.due_ms = history.due_ms;
    view.kept_until_ms = history.kept_until_ms;
    view.marks = history.marks.clone();
    if history.max_attempts > 0 {
        view.max_attempts = history.max_attempts;
    }
    if is_completed && !history.result.is_empty() {
        view.result = Some(history.result.clone());
    }

    let mut last_summary = None;
    for event in &history.events {
        match event {
            StoredHistoryEvent::Run { summary, .. } => {
                apply_attempt_event(view, event);
                last_summary = summary.as_ref();
            }
            StoredHistoryEvent::Other { .. } => apply_other_event(view, event),
        }
    }

    if is_completed {
        view.steps_summary = last_summary.cloned();
    }

    let event_count = view.history.len();
    if event_count > EVENTS_KEPT {
        view.history
            .drain(HISTORY_FIRST..event_count - HISTORY_LAST);
    }
}

/// Shows an attempt as the view's last one, and adds its start and its end to the view's history.
fn apply_attempt_event(view: &mut JobView, event: &StoredHistoryEvent) {
    let StoredHistoryEvent::Run {
        attempt,
        started_us,
        duration_us,
        lateness_us,
        runner,
        handler,
        outcome,
        reason,
        message,
        cpu,
        completion,
        ..
    } = event
    else {
        return;
    };

    let ended_us = started_us.saturating_add(*duration_us);
    view.started_us = Some(*started_us);
    view.ended_us = Some(ended_us);
    view.lateness_us = Some(*lateness_us);
    view.cpu = *cpu;
    view.runner = non_empty(runner);
    view.handler = non_empty(handler);

    let new_event = |at_us, word: &str| HistoryEvent {
        at_us,
        event: word.to_owned(),
        attempt: *attempt,
        runner: non_empty(runner),
        handler: non_empty(handler),
        reason: None,
        message: None,
        cpu: None,
        completion: CompletionNote::default(),
    };

    // A cancel request during the attempt is stored before the attempt's own event. Show the start
    // before that request.
    let newest_first = view.history.iter().rev().take(EVENTS_KEPT);
    let cancel_requests = newest_first
        .take_while(|event| event.event == CANCELLING && event.at_us >= *started_us)
        .count();
    let start_index = view.history.len() - cancel_requests;
    let start = HistoryEvent {
        cpu: *cpu,
        ..new_event(*started_us, "started")
    };
    view.history.insert(start_index, start);
    if outcome.is_empty() {
        return;
    }

    view.history.push(HistoryEvent {
        reason: *reason,
        message: message.clone(),
        completion: completion.clone(),
        ..new_event(ended_us, outcome)
    });

    if outcome == "completed" || outcome == "step" {
        view.error = None;
    } else if let Some(reason) = reason {
        view.error = Some(failure(*reason, message, *attempt, ended_us));
    }
}

/// Adds any other event to the view's history, and updates the error and the last attempt.
fn apply_other_event(view: &mut JobView, event: &StoredHistoryEvent) {
    let StoredHistoryEvent::Other {
        attempt,
        at_us,
        event,
        runner,
        reason,
        message,
    } = event
    else {
        return;
    };

    view.history.push(HistoryEvent {
        at_us: *at_us,
        event: event.clone(),
        attempt: *attempt,
        runner: runner.clone(),
        handler: None,
        reason: *reason,
        message: message.clone(),
        cpu: None,
        completion: CompletionNote::default(),
    });

    match event.as_str() {
        "requeued" => {
            view.error = None;
            clear_last_attempt(view);
        }
        "cancelled" => {
            let reason = reason.unwrap_or(FailureReason::Cancelled);
            view.error = Some(failure(reason, message, *attempt, *at_us));
            view.ended_us = Some(*at_us);
        }
        "reclaimed" => {
            view.error = Some(failure(FailureReason::Lost, message, *attempt, *at_us));
            clear_last_attempt(view);
            view.ended_us = Some(*at_us);
            view.runner = runner.clone();
        }
        "dead" => {
            if let Some(reason) = reason {
                view.error = Some(failure(*reason, message, *attempt, *at_us));
            }
            view.ended_us = Some(*at_us);
        }
        _ => {}
    }
}

fn failure(
    reason: FailureReason,
    message: &Option<String>,
    attempt: u32,
    at_us: u64,
) -> AttemptFailure {
    AttemptFailure {
        reason,
        message: message.clone().unwrap_or_default(),
        attempt,
        at_us,
    }
}

/// The event text of a settlement: `R` or `E`, then the fields after the attempt. The store inserts
/// the attempt and, for `E`, the timestamp. Empty if the settlement adds no event.
pub fn event_text(settlement: &Settlement, outcome: &Outcome) -> String {
    let run = settlement.run.as_ref();
    let note = run.and_then(|run| run.note.as_deref()).unwrap_or_default();

    let completion = run
        .map(|run| &run.completion)
        .filter(|_| outcome.is_completion());
    let completion_message = completion
        .and_then(CompletionNote::message)
        .unwrap_or_default();

    let (reason, message) = match outcome {
        Outcome::Retry {
            reason, message, ..
        }
        | Outcome::Dead { reason, message }
        | Outcome::NotStarted { reason, message } => (reason.as_str(), message.as_str()),
        Outcome::Released { message } => ("", message.as_deref().unwrap_or_default()),
        Outcome::Completed { .. } | Outcome::EventCompleted { .. } => {
            let is_dropped = completion.is_some_and(|note| note.dropped_result_reason.is_some())
                && outcome.result().is_none();
            let reason = if is_dropped {
                REASON_RESULT_DROPPED
            } else {
                ""
            };
            (reason, completion_message.as_str())
        }
        Outcome::Step { .. } | Outcome::Snoozed { .. } | Outcome::Cancelled => ("", note),
    };

    let is_silent = matches!(outcome, Outcome::Released { message: None });
    let word = match outcome {
        _ if is_silent => "",
        Outcome::EventCompleted { .. } => "completed",
        _ => outcome.as_str(),
    };
    let Some(run) = run else {
        if is_silent {
            return String::new();
        }
        return format!("E{word}{SEPARATOR}{SEPARATOR}{reason}{SEPARATOR}{message}");
    };

    let event = AttemptEventFields {
        started_us: run.started_us,
        duration_us: run.duration_us,
        lateness_us: run.lateness_us,
        runner: &plain(&run.runner),
        handler: &plain(&run.handler),
        outcome: word,
        reason,
        cpu: settlement.cpu,
        warnings: completion.map_or(0, |note| note.warnings),
        summary: completion
            .and(run.steps_summary.as_deref())
            .unwrap_or_default(),
        message,
    };
    let mut text = String::with_capacity(EVENT_BYTES_USUAL);
    // Writing to a `String` can't fail.
    let _ = write!(text, "R{event}");
    text
}

/// The fields of an attempt's event after its number. It displays as they are stored.
pub(crate) struct AttemptEventFields<'a> {
    pub(crate) started_us: u64,
    pub(crate) duration_us: u64,
    pub(crate) lateness_us: u64,
    pub(crate) runner: &'a str,
    pub(crate) handler: &'a str,
    pub(crate) outcome: &'a str,
    pub(crate) reason: &'a str,
    pub(crate) cpu: Option<CpuUsage>,
    pub(crate) warnings: u64,
    /// JSON, which has no control characters.
    pub(crate) summary: &'a str,
    pub(crate) message: &'a str,
}

impl fmt::Display for AttemptEventFields<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for number in [self.started_us, self.duration_us, self.lateness_us] {
            write!(f, "{number}{SEPARATOR}")?;
        }
        for text in [self.runner, self.handler, self.outcome, self.reason] {
            write!(f, "{text}{SEPARATOR}")?;
        }

        let optional_numbers = [
            self.cpu.map(|usage| usage.cpu_us),
            self.cpu.map(|usage| usage.core_wait_us),
            (self.warnings > 0).then_some(self.warnings),
        ];
        for number in optional_numbers {
            if let Some(number) = number {
                write!(f, "{number}")?;
            }
            f.write_char(SEPARATOR)?;
        }
        write!(f, "{}{SEPARATOR}{}", self.summary, self.message)
    }
}

/// Replaces control characters in a name with `?`, because they separate fields.
pub fn plain(text: &str) -> Cow<'_, str> {
    if text.contains(char::is_control) {
        text.replace(char::is_control, "?").into()
    } else {
        text.into()
    }
}
