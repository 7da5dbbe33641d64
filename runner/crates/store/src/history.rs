//! The stored history of a job, and the `JobView` that is derived from it.
//!
//! Events are stored as text. Parsing never fails: it skips damaged events.

use std::borrow::Cow;

use bytes::Bytes;
use hourhand_core::effects::ProgressSeen;
use hourhand_core::job::facts::{META_SUMMARY, META_UNKEPT, META_WARNINGS};
use hourhand_core::job::notes::{CompletionNote, WARNINGS_NOTE};
use hourhand_core::job::{Job, JobView, MAX_ATTEMPTS_DEFAULT, State, facts};
use hourhand_core::outcome::{Failure, HISTORY_FIRST, HISTORY_LAST, HistoryEvent, Outcome, Reason};
use hourhand_core::steps::stored::split_summary;

use super::Settlement;
use crate::operate::change::CANCELLING;

/// Separates the parts of an event.
const UNIT: char = '\u{1f}';
/// The reason of a completion whose result was not kept. It is no [`Reason`], so no version shows a failure.
const UNKEPT: &str = "unkept";
/// Stands between the reason of a completion and the number of warnings in its log.
const WARNINGS: &str = "+warnings=";
/// The reason of a snooze that is a step.
const STEP: &str = "step";
/// The most events in a history: the first and the last ones.
const EVENTS_KEPT: usize = HISTORY_FIRST + HISTORY_LAST;

/// A stored event: a run, which shows as a start and an end, or another event.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Event {
    Run {
        attempt: u32,
        started_us: u64,
        duration_us: u64,
        lateness_us: u64,
        runner: String,
        handler: String,
        /// The outcome's name; empty for a release without a message, which shows no end event.
        outcome: String,
        reason: Option<Reason>,
        message: Option<String>,
        /// Whether it is a completion whose result was not kept.
        is_unkept: bool,
        /// Of a completion: how many warnings its log has.
        warnings: u64,
        is_step: bool,
        /// The steps of a completed run. They are stored before the reason, where no version shows them as a message.
        summary: Option<String>,
    },
    Other {
        attempt: u32,
        at_us: u64,
        event: String,
        runner: Option<String>,
        reason: Option<Reason>,
        message: Option<String>,
    },
}

/// The session and token of a lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Owner {
    pub session: String,
    pub token: u64,
}

/// The progress that a job has reported last, with the lease of that run.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReportedProgress {
    pub by: Owner,
    pub seen: ProgressSeen,
}

/// What has happened to a job since its enqueue.
#[derive(Debug)]
pub struct History {
    /// Completed, cancelled or dead; `None` while the job waits.
    pub state: Option<State>,
    pub attempt: u32,
    /// 0 until a claim has set it.
    pub max_attempts: u32,
    pub crashes: u32,
    pub due_ms: u64,
    /// The last lease that was settled; `None` before the first, and after a reclaim.
    pub settled: Option<Owner>,
    pub result: Bytes,
    pub events: Vec<Event>,
}

/// The lease of a job that a runner has.
#[derive(Debug, Clone)]
pub struct LeaseFacts {
    pub owner: Owner,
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
    pub past: Option<History>,
    pub lease: Option<LeaseFacts>,
    /// The name of the runner that has the lease.
    pub runner: &'a str,
    pub reported: Option<ReportedProgress>,
}

impl ReportedProgress {
    /// The progress to show: that of the running attempt, or else of the last one. Two attempts may have the same
    /// number, so the lease identifies the attempt. A reclaim clears the lease; then only the attempt numbers are
    /// compared.
    pub fn shown(
        self,
        attempt: u32,
        running: Option<&Owner>,
        settled: Option<&Owner>,
    ) -> Option<ProgressSeen> {
        let current = match running.or(settled) {
            Some(owner) => self.by == *owner,
            None => true,
        };
        (current && self.seen.attempt == attempt).then_some(self.seen)
    }
}

fn some(text: &str) -> Option<String> {
    (!text.is_empty()).then(|| text.to_owned())
}

/// Parses an event as [`event_text`] and the stores write it: `R` or `E`, the attempt, and its parts separated by \31.
pub fn read_event(bytes: &[u8]) -> Option<Event> {
    let text = String::from_utf8_lossy(bytes);
    let (letter, rest) = text.split_at_checked(1)?;
    if letter == "R" {
        let parts: Vec<&str> = rest.splitn(9, UNIT).collect();
        let [
            attempt,
            started,
            duration,
            lateness,
            runner,
            handler,
            outcome,
            reason,
            message,
        ] = parts[..]
        else {
            return None;
        };
        let (summary, reason) = split_summary(reason);
        let (reason, warnings) = match reason.split_once(WARNINGS) {
            Some((reason, count)) => (reason, count.parse().ok()),
            None if outcome == "completed" => (reason, warnings_of_0_4(message)),
            None => (reason, None),
        };
        return Some(Event::Run {
            attempt: attempt.parse().ok()?,
            started_us: started.parse().ok()?,
            duration_us: duration.parse().ok()?,
            lateness_us: lateness.parse().ok()?,
            runner: runner.to_owned(),
            handler: handler.to_owned(),
            outcome: outcome.to_owned(),
            reason: reason.parse().ok(),
            message: some(message),
            // Version 0.3 writes no reason, only the note.
            is_unkept: outcome == "completed"
                && (reason == UNKEPT || message.starts_with("its result of ")),
            warnings: warnings.unwrap_or(0),
            is_step: reason == STEP,
            summary: summary.map(str::to_owned),
        });
    }
    let parts: Vec<&str> = rest.splitn(6, UNIT).collect();
    let [attempt, at, event, runner, reason, message] = parts[..] else {
        return None;
    };
    Some(Event::Other {
        attempt: attempt.parse().ok()?,
        at_us: at.parse().ok()?,
        event: event.to_owned(),
        runner: some(runner),
        reason: reason.parse().ok(),
        message: some(message),
    })
}

/// Version 0.4 has the number of warnings only in the first or second part of a completion's message.
fn warnings_of_0_4(message: &str) -> Option<u64> {
    let mut parts = message.split("; ").take(2);
    parts.find_map(|part| part.strip_prefix(WARNINGS_NOTE)?.parse().ok())
}

/// Takes one netstring from the front of `bytes`.
pub fn netstring<'a>(bytes: &mut &'a [u8]) -> Option<&'a [u8]> {
    let colon = bytes.iter().position(|b| *b == b':')?;
    let length: usize = std::str::from_utf8(&bytes[..colon]).ok()?.parse().ok()?;
    let end = (colon + 1).checked_add(length)?;
    let text = bytes.get(colon + 1..end)?;
    *bytes = bytes.get(end + 1..)?;
    Some(text)
}

/// The letter under which a store keeps a state.
pub fn letter_of(state: State) -> &'static str {
    match state {
        State::Completed => "c",
        State::Cancelled => "x",
        State::Dead => "d",
        State::Scheduled | State::Ready | State::Running => "w",
    }
}

/// The finished state with this letter.
pub fn finished_state(letter: &str) -> Option<State> {
    [State::Completed, State::Cancelled, State::Dead]
        .into_iter()
        .find(|state| letter_of(*state) == letter)
}

/// Appends an event to a history. A full history keeps the first 10 and the last 40 events, so the eleventh is dropped.
pub fn add_event(history: &mut Vec<u8>, events: &mut u32, event: &str) {
    if *events as usize >= EVENTS_KEPT {
        let mut rest = &history[..];
        for _ in 0..HISTORY_FIRST {
            netstring(&mut rest);
        }
        let from = history.len() - rest.len();
        netstring(&mut rest);
        let to = history.len() - rest.len();
        history.drain(from..to);
    } else {
        *events += 1;
    }
    history.extend(format!("{}:{event},", event.len()).bytes());
}

/// A job as it is at `now_ms`.
pub fn view(stored: StoredJob<'_>, now_ms: u64) -> JobView {
    let StoredJob {
        job,
        due_ms: enqueued_due_ms,
        past,
        lease,
        runner,
        reported,
    } = stored;
    let mut view = JobView {
        state: State::Scheduled,
        attempt: 0,
        max_attempts: job.max_attempts.unwrap_or(MAX_ATTEMPTS_DEFAULT),
        crashes: 0,
        due_ms: enqueued_due_ms,
        started_us: None,
        ended_us: None,
        lateness_us: None,
        runner: None,
        handler: None,
        error: None,
        result: None,
        progress: None,
        history: vec![enqueued_event(&job)],
        blocked: None,
        job,
    };
    let (mut end, mut settled) = (None, None);
    if let Some(mut past) = past {
        end = past.state;
        settled = past.settled.take();
        view.attempt = past.attempt;
        view.crashes = past.crashes;
        view.due_ms = past.due_ms;
        if past.max_attempts > 0 {
            view.max_attempts = past.max_attempts;
        }
        if end == Some(State::Completed) && !past.result.is_empty() {
            view.result = Some(past.result.clone());
        }
        add_history(&mut view, &past);
    }
    if let Some(lease) = &lease {
        view.crashes = lease.crashes;
    }
    // A prefetched job shows as waiting.
    if let Some(lease) = lease.filter(|lease| lease.due_ms <= now_ms && !lease.for_key) {
        view.attempt = lease.attempt;
        view.max_attempts = lease.max_attempts;
        view.due_ms = lease.due_ms;
        view.state = State::Running;
        view.started_us = Some(lease.claimed_ms.max(lease.due_ms).saturating_mul(1_000));
        (view.ended_us, view.lateness_us, view.handler) = (None, None, None);
        view.runner = some(runner);
        view.progress =
            reported.and_then(|reported| reported.shown(view.attempt, Some(&lease.owner), None));
        return view;
    }
    view.progress =
        reported.and_then(|reported| reported.shown(view.attempt, None, settled.as_ref()));
    let waits = if view.due_ms <= now_ms {
        State::Ready
    } else {
        State::Scheduled
    };
    view.state = end.unwrap_or(waits);
    view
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
    }
}

/// Adds the history, and the details of the last attempt.
fn add_history(view: &mut JobView, past: &History) {
    let mut last_summary = None;
    for event in &past.events {
        match event {
            Event::Run {
                started_us,
                duration_us,
                lateness_us,
                runner,
                handler,
                summary,
                ..
            } => {
                add_run(view, event);
                last_summary = summary.as_ref();
                view.started_us = Some(*started_us);
                view.ended_us = Some(started_us.saturating_add(*duration_us));
                view.lateness_us = Some(*lateness_us);
                (view.runner, view.handler) = (some(runner), some(handler));
            }
            Event::Other { .. } => add_other(view, event),
        }
    }
    if let Some(summary) = last_summary.filter(|_| past.state == Some(State::Completed)) {
        facts::set(&mut view.job.meta, META_SUMMARY, summary.clone());
    }
    if let Some(Event::Run {
        warnings: count @ 1..,
        ..
    }) = past.events.last()
    {
        facts::set(&mut view.job.meta, META_WARNINGS, count.to_string());
    }
    let events = view.history.len();
    if events > EVENTS_KEPT {
        view.history.drain(HISTORY_FIRST..events - HISTORY_LAST);
    }
}

fn add_run(view: &mut JobView, event: &Event) {
    let Event::Run {
        attempt,
        started_us,
        duration_us,
        runner,
        handler,
        outcome,
        reason,
        message,
        ..
    } = event
    else {
        return;
    };
    let entry = |at_us, word: &str, reason, message| HistoryEvent {
        at_us,
        event: word.to_owned(),
        attempt: *attempt,
        runner: some(runner),
        handler: some(handler),
        reason,
        message,
    };
    // A cancel request during the run is stored before the run's own event. Show the start before that request.
    let asked = |event: &&HistoryEvent| event.event == CANCELLING && event.at_us >= *started_us;
    let later = view
        .history
        .iter()
        .rev()
        .take(EVENTS_KEPT)
        .take_while(asked)
        .count();
    view.history.insert(
        view.history.len() - later,
        entry(*started_us, "started", None, None),
    );
    if outcome.is_empty() {
        return;
    }
    let ended_us = started_us.saturating_add(*duration_us);
    view.history
        .push(entry(ended_us, outcome, *reason, message.clone()));
    if matches!(
        event,
        Event::Run {
            is_unkept: true,
            ..
        }
    ) {
        view.job
            .meta
            .push((META_UNKEPT.to_owned(), ended_us.to_string()));
    }
    match (outcome.as_str(), reason) {
        ("completed", _) => view.error = None,
        _ if matches!(event, Event::Run { is_step: true, .. }) => view.error = None,
        (_, Some(reason)) => {
            view.error = Some(failure(*reason, message, *attempt, ended_us));
        }
        _ => {}
    }
}

fn add_other(view: &mut JobView, event: &Event) {
    let Event::Other {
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
    });
    match event.as_str() {
        "requeued" => {
            view.error = None;
            (view.started_us, view.ended_us, view.lateness_us) = (None, None, None);
            (view.runner, view.handler) = (None, None);
        }
        "cancelled" => {
            view.error = Some(failure(
                reason.unwrap_or(Reason::Cancelled),
                message,
                *attempt,
                *at_us,
            ));
            view.ended_us = Some(*at_us);
        }
        "reclaimed" => {
            view.error = Some(failure(Reason::Lost, message, *attempt, *at_us));
            (view.started_us, view.lateness_us, view.handler) = (None, None, None);
            (view.ended_us, view.runner) = (Some(*at_us), runner.clone());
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

fn failure(reason: Reason, message: &Option<String>, attempt: u32, at_us: u64) -> Failure {
    Failure {
        reason,
        message: message.clone().unwrap_or_default(),
        attempt,
        at_us,
    }
}

/// The event text of a settlement: `R` or `E`, then the fields after the attempt. The store inserts the attempt and,
/// for `E`, the timestamp. Empty if the settlement adds no event.
pub fn event_text(settlement: &Settlement, outcome: &Outcome) -> String {
    let run = settlement.run.as_ref();
    let whole = run.and_then(|run| run.note.as_deref()).unwrap_or_default();
    let (mut summary, note) = ("", split_summary(whole).1);
    let completion;
    let (reason, message) = match outcome {
        Outcome::Retry {
            reason, message, ..
        }
        | Outcome::Dead { reason, message }
        | Outcome::NotStarted { reason, message } => (reason.as_str(), message.as_str()),
        Outcome::Released { message } => ("", message.as_deref().unwrap_or_default()),
        Outcome::Completed { result } => {
            summary = &whole[..whole.len() - note.len()];
            completion = completion_parts(CompletionNote::decode(note), result.is_some());
            (completion.0.as_str(), completion.1.as_str())
        }
        _ => (if settlement.is_step() { STEP } else { "" }, note),
    };
    let silent = matches!(outcome, Outcome::Released { message: None });
    let word = if silent { "" } else { outcome.as_str() };
    match run {
        Some(run) => {
            let (runner, handler) = (plain(&run.runner), plain(&run.handler));
            let (started, took, late) = (run.started_us, run.duration_us, run.lateness_us);
            format!(
                "R{started}{UNIT}{took}{UNIT}{late}{UNIT}{runner}{UNIT}{handler}{UNIT}{word}{UNIT}{summary}{reason}{UNIT}{message}"
            )
        }
        None if silent => String::new(),
        None => format!("E{word}{UNIT}{UNIT}{reason}{UNIT}{message}"),
    }
}

/// The reason and the message of a completion's event.
fn completion_parts(note: CompletionNote<'_>, has_result: bool) -> (String, String) {
    let mut reason = String::new();
    if note.unkept.is_some() && !has_result {
        reason.push_str(UNKEPT);
    }
    if note.warnings > 0 {
        reason = format!("{reason}{WARNINGS}{}", note.warnings);
    }
    (reason, note.message())
}

/// Replaces control characters in a name with `?`, because they separate fields.
pub fn plain(text: &str) -> Cow<'_, str> {
    match text.contains(char::is_control) {
        true => text.replace(char::is_control, "?").into(),
        false => text.into(),
    }
}
