//! The attempts of a job, from its history and its logs.

use std::collections::BTreeSet;

use hourhand_core::cpu_usage::CpuUsage;
use hourhand_core::job::{JobState, JobView};
use hourhand_core::outcome::FailureReason;
use hourhand_store::AttemptLog;
use maud::{Html, html};

use super::markup::text_box;
use super::text::{exact_time, format_count_with_noun, format_failure, format_micros, runner_link};

/// Bytes of an error that the page shows in full. A longer one scrolls.
const ERROR_MAX: usize = 600;
/// Bytes of a log that the page shows: the last ones.
const LOG_BYTES_SHOWN: usize = 64 << 10;

/// An attempt, as reconstructed from a job's history.
pub(crate) struct JobAttempt<'a> {
    pub(crate) number: u32,
    /// `None` if its runner was lost: then the store knows only the end.
    pub(crate) started_us: Option<u64>,
    /// `None` while it runs.
    pub(crate) ended_us: Option<u64>,
    /// The word of its outcome, or `running`.
    pub(crate) outcome: &'a str,
    reason: Option<FailureReason>,
    message: Option<&'a str>,
    runner: Option<&'a str>,
    handler: Option<&'a str>,
    cpu: Option<CpuUsage>,
    /// Whether the job was not retried by hand since.
    pub(crate) is_current: bool,
}

impl JobAttempt<'_> {
    /// The class of its colour, and the word for its outcome.
    pub(crate) fn class_and_label(&self) -> (&'static str, &str) {
        match self.outcome {
            "running" => ("running", "running"),
            "completed" => ("completed", "completed"),
            "step" => ("completed", "stored a step"),
            "retry" | "dead" | "reclaimed" => ("dead", "failed"),
            "cancelled" => ("cancelled", "cancelled"),
            other => ("scheduled", other),
        }
    }
}

/// A job's attempts, oldest first. Long histories have a gap.
pub(crate) fn from_history(view: &JobView) -> Vec<JobAttempt<'_>> {
    let mut attempts: Vec<JobAttempt<'_>> = Vec::new();
    let mut started = None;
    for event in &view.history {
        match event.event.as_str() {
            "started" => started = Some(event),
            "requeued" => {
                for attempt in &mut attempts {
                    attempt.is_current = false;
                }
            }
            "enqueued" | "edited" | "rescheduled" | "restored" | "cancelling" => {}
            outcome => {
                let start = started
                    .take()
                    .filter(|start| start.attempt == event.attempt);
                // A job that ended without running has no attempt.
                if start.is_none() && outcome != "reclaimed" {
                    continue;
                }
                attempts.push(JobAttempt {
                    number: event.attempt,
                    started_us: start.map(|start| start.at_us),
                    ended_us: Some(event.at_us),
                    outcome,
                    reason: event.reason,
                    message: event.message.as_deref(),
                    runner: event.runner.as_deref(),
                    handler: start.and_then(|start| start.handler.as_deref()),
                    cpu: start.and_then(|start| start.cpu),
                    is_current: true,
                });
            }
        }
    }

    // The history records an attempt only when it ends.
    if view.state == JobState::Running {
        attempts.push(JobAttempt {
            number: view.attempt,
            started_us: view.started_us,
            ended_us: None,
            outcome: "running",
            reason: None,
            message: None,
            runner: view.runner.as_deref(),
            handler: None,
            cpu: None,
            is_current: true,
        });
    }
    attempts
}

/// The list, newest first. `logs` are those of
/// [`marked_logs`](hourhand_store::JobLogStore::marked_logs), or `None` if the list shows no logs.
pub(crate) fn render(view: &JobView, logs: Option<&[AttemptLog]>) -> Html {
    let shows_logs = logs.is_some();
    let logs = logs.unwrap_or_default();
    let attempts = from_history(view);
    let current_life = logs.iter().map(|log| log.life).max().unwrap_or(1);

    let mut shown_logs: BTreeSet<u32> = BTreeSet::new();
    let mut rows = Vec::new();
    for (index, attempt) in attempts.iter().enumerate().rev() {
        let is_last = index + 1 == attempts.len();
        let own_log = logs
            .iter()
            .find(|log| log.life == current_life && log.attempt == attempt.number);
        let own_log = own_log.filter(|_| attempt.is_current);
        shown_logs.extend(own_log.map(|log| log.attempt));
        let key = attempt.ended_us.or(attempt.started_us).unwrap_or_default();
        rows.push(html! {
            li id=(format!("attempt-{}-{key}", attempt.number)) {
                (attempt_summary(attempt, view.lateness_us.filter(|_| is_last)))
                (log_details(own_log, attempt.number, is_last, shows_logs))
            }
        });

        let previous_number = match index.checked_sub(1) {
            Some(previous) => attempts[previous].number,
            None => 0,
        };
        if attempt.is_current && previous_number + 1 < attempt.number {
            let first = previous_number + 1;
            let last = attempt.number - 1;
            rows.push(html! {
                li {
                    p.dim { "Attempts " (first) " to " (last) " are not in the history any more." }
                }
            });
        }
    }

    let is_shown = |log: &AttemptLog| log.life == current_life && shown_logs.contains(&log.attempt);
    let other_logs = logs
        .iter()
        .filter(|log| !log.text.is_empty() && !is_shown(log));
    html! {
        section #attempts {
            h2 { "Attempts" }
            @if rows.is_empty() { p.dim { "None yet." } }
            ol.attempts reversed { @for row in &rows { (row) } }
            @for log in other_logs {
                details {
                    summary {
                        "Log of attempt " (log.attempt)
                        @if log.life < current_life { ", before the job was retried by hand" }
                    }
                    (log_box("Another log", &log.text))
                }
            }
        }
    }
}

fn attempt_summary(attempt: &JobAttempt<'_>, start_delay_us: Option<u64>) -> Html {
    let (class, word) = attempt.class_and_label();
    let ran_us = attempt
        .ended_us
        .zip(attempt.started_us)
        .map(|(end, start)| end.saturating_sub(start));
    let facts = [
        start_delay_us.map(|us| format!("started {} late", format_micros(us))),
        ran_us.map(|us| format!("ran {}", format_micros(us))),
        attempt
            .cpu
            .map(|usage| format!("CPU {}", format_micros(usage.cpu_us))),
        attempt
            .cpu
            .map(|usage| format!("waited {} for a core", format_micros(usage.core_wait_us))),
        attempt.handler.map(|handler| format!("handler {handler}")),
    ];

    html! {
        div.head {
            h3 { "Attempt " (attempt.number) " " span.state.(class) { (word) } } " "
            span.dim { (exact_time(attempt.started_us.or(attempt.ended_us).unwrap_or_default())) }
        }
        @if let Some(reason) = attempt.reason {
            @match attempt.message {
                Some(message) if message.len() > ERROR_MAX => {
                    p.bad { (reason) ":" }
                    div.bad { (text_box(&format!("Error of attempt {}", attempt.number), message)) }
                }
                Some(message) => p.bad { (format_failure(reason, message)) },
                None => p.bad { (reason) },
            }
        } @else if let Some(message) = attempt.message {
            p { (message) }
        }
        p.dim {
            (facts.into_iter().flatten().collect::<Vec<_>>().join(", "))
            @if let Some(name) = attempt.runner { " on " (runner_link(name)) }
        }
    }
}

fn log_details(log: Option<&AttemptLog>, number: u32, open: bool, shows_logs: bool) -> Html {
    let Some(log) = log.filter(|log| !log.text.is_empty()) else {
        return html! { @if shows_logs && open { p.dim { "No log." } } };
    };
    let lines = log.text.lines().count();
    html! {
        details open[open] {
            summary { "Log " span.dim { (format_count_with_noun(lines as u64, "line")) } }
            (log_box(&format!("Log of attempt {number}"), &log.text))
        }
    }
}

/// The end of a log.
pub(super) fn log_box(label: &str, text: &str) -> Html {
    let from = text.ceil_char_boundary(text.len().saturating_sub(LOG_BYTES_SHOWN));

    html! {
        @if from > 0 { p.dim { "The beginning is left out: " code { "hourhand job logs" } " has all." } }
        (text_box(label, &text[from..]))
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::job::notes::CompletionNote;
    use hourhand_core::outcome::HistoryEvent;
    use hourhand_fleet::samples::dead_job;

    use super::*;

    fn event(at_us: u64, event: &str, attempt: u32) -> HistoryEvent {
        HistoryEvent {
            at_us,
            event: event.to_owned(),
            attempt,
            runner: None,
            handler: None,
            reason: None,
            message: None,
            cpu: None,
            completion: CompletionNote::default(),
        }
    }

    #[test]
    fn an_attempt_without_a_start_was_lost_and_one_before_a_retry_by_hand_is_old() {
        let history = vec![
            event(1, "enqueued", 0),
            event(2, "started", 1),
            event(3, "retry", 1),
            event(4, "requeued", 0),
            event(5, "reclaimed", 1),
            event(6, "reclaimed", 2),
            event(6, "dead", 2),
        ];
        let view = JobView {
            state: JobState::Dead,
            history,
            ..dead_job()
        };
        let attempts: Vec<_> = from_history(&view)
            .iter()
            .map(|a| (a.number, a.started_us, a.is_current))
            .collect();
        assert_eq!(
            attempts,
            [(1, Some(2), false), (1, None, true), (2, None, true)]
        );
    }

    #[test]
    fn a_cancelled_job_that_never_ran_has_no_attempt() {
        let history = vec![event(1, "enqueued", 0), event(2, "cancelled", 0)];
        let view = JobView {
            state: JobState::Cancelled,
            history,
            ..dead_job()
        };
        assert!(from_history(&view).is_empty());
    }
}
