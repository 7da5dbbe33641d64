//! The history of a job in the model, and the details of its last attempt.

use anyhow::{Result, ensure};
use hourhand_core::job::JobView;
use hourhand_core::outcome::{FailureReason, HISTORY_FIRST, HISTORY_LAST, HistoryEvent, Outcome};
use hourhand_store::AttemptDetails;

use super::window::TimeWindow;

/// The message of an event or an error. Messages that the store writes itself aren't compared.
#[derive(Debug, Clone, PartialEq)]
enum ExpectedMessage {
    Exactly(Option<String>),
    Any,
}

impl ExpectedMessage {
    fn matches(&self, actual: Option<&str>) -> bool {
        match self {
            Self::Exactly(expected) => expected.as_deref() == actual,
            Self::Any => true,
        }
    }
}

/// An event. Its exact time may be unknown.
#[derive(Debug, Clone)]
struct ExpectedEvent {
    name: String,
    attempt: u32,
    at_us: TimeWindow,
    runner: Option<String>,
    handler: Option<String>,
    reason: Option<FailureReason>,
    message: ExpectedMessage,
}

impl ExpectedEvent {
    fn check_view(&mut self, observed: &HistoryEvent) -> Result<()> {
        let same = self.name == observed.event
            && self.attempt == observed.attempt
            && self.runner == observed.runner
            && self.handler == observed.handler
            && self.reason == observed.reason
            && self.message.matches(observed.message.as_deref());
        ensure!(same, "an event is {observed:?}, expected {self:?}");
        self.at_us
            .narrow_to("the moment of an event", observed.at_us)
    }
}

#[derive(Debug, Clone)]
struct ExpectedError {
    reason: FailureReason,
    message: ExpectedMessage,
    attempt: u32,
    at_us: TimeWindow,
}

/// The history of one job.
#[derive(Debug, Clone)]
pub(super) struct JobHistory {
    events: Vec<ExpectedEvent>,
    started_us: Option<u64>,
    ended_us: Option<TimeWindow>,
    lateness_us: Option<u64>,
    runner: Option<String>,
    handler: Option<String>,
    error: Option<ExpectedError>,
    pub(super) has_steps: bool,
}

impl JobHistory {
    /// The history of a new job, in milliseconds since 1970.
    pub(super) fn new(enqueued: TimeWindow) -> Self {
        let mut history = Self {
            events: Vec::new(),
            has_steps: false,
            started_us: None,
            ended_us: None,
            lateness_us: None,
            runner: None,
            handler: None,
            error: None,
        };

        let enqueued_us = TimeWindow {
            lo: enqueued.lo * 1_000,
            hi: enqueued.hi * 1_000,
        };
        history.push_event("enqueued", 0, enqueued_us);
        history
    }

    fn push_event(&mut self, name: &str, attempt: u32, at_us: TimeWindow) -> &mut ExpectedEvent {
        self.events.push(ExpectedEvent {
            name: name.to_owned(),
            attempt,
            at_us,
            runner: None,
            handler: None,
            reason: None,
            message: ExpectedMessage::Exactly(None),
        });

        if self.events.len() > HISTORY_FIRST + HISTORY_LAST {
            self.events.remove(HISTORY_FIRST);
        }
        self.events.last_mut().expect("an event was just added")
    }

    /// A run with its outcome.
    pub(super) fn run(&mut self, run: &AttemptDetails, attempt: u32, outcome: &Outcome) {
        let ended_us = run.started_us + run.duration_us;
        self.started_us = Some(run.started_us);
        self.ended_us = Some(TimeWindow::exact(ended_us));
        self.lateness_us = Some(run.lateness_us);
        self.runner = Some(run.runner.clone());
        self.handler = Some(run.handler.clone());

        let started = self.push_event("started", attempt, TimeWindow::exact(run.started_us));
        started.runner = Some(run.runner.clone());
        started.handler = Some(run.handler.clone());
        if matches!(outcome, Outcome::Released { message: None }) {
            return;
        }

        let (reason, message) = match outcome {
            Outcome::Snoozed { .. } | Outcome::Step { .. } => (None, run.note.clone()),
            _ => reason_of(outcome),
        };
        let ended = self.push_event(outcome.as_str(), attempt, TimeWindow::exact(ended_us));
        ended.runner = Some(run.runner.clone());
        ended.handler = Some(run.handler.clone());
        ended.reason = reason;
        ended.message = ExpectedMessage::Exactly(message.clone());

        if let Some(reason) = reason {
            let message = ExpectedMessage::Exactly(message);
            self.error = Some(ExpectedError {
                reason,
                message,
                attempt,
                at_us: TimeWindow::exact(ended_us),
            });
        } else if matches!(outcome, Outcome::Completed { .. }) {
            self.error = None;
        }
    }

    /// The last run was a step, so earlier failures are over.
    pub(super) fn stepped(&mut self) {
        self.error = None;
        self.has_steps = true;
    }

    /// The end of a prefetched job that never started.
    pub(super) fn ended_unstarted(&mut self, attempt: u32, outcome: &Outcome, now: TimeWindow) {
        match outcome {
            Outcome::Released {
                message: Some(message),
            } => {
                let event = self.push_event("released", attempt, now.micros());
                event.message = ExpectedMessage::Exactly(Some(message.clone()));
            }
            Outcome::Cancelled => self.cancelled(attempt, now),
            _ => {}
        }
    }

    /// Accepts any message in the last event, because the store writes that message itself.
    pub(super) fn accept_any_last_message(&mut self) {
        if let Some(event) = self.events.last_mut() {
            event.message = ExpectedMessage::Any;
        }
    }

    /// The completion has skipped these new jobs.
    pub(super) fn skipped_children(&mut self, skipped: &[String]) {
        let Some(event) = self.events.last_mut() else {
            return;
        };

        let names: Vec<_> = skipped
            .iter()
            .map(|name| format!("{name} (not ended)"))
            .collect();
        let mut text = format!(
            "not enqueued, because another job has the id: {}",
            names.join(", ")
        );

        if let ExpectedMessage::Exactly(Some(note)) = &event.message {
            text = format!("{note}; {text}");
        }
        event.message = ExpectedMessage::Exactly(Some(text));
    }

    pub(super) fn cancelled(&mut self, attempt: u32, now: TimeWindow) {
        self.push_event("cancelled", attempt, now.micros()).message = ExpectedMessage::Any;
        self.error = Some(ExpectedError {
            reason: FailureReason::Cancelled,
            message: ExpectedMessage::Any,
            attempt,
            at_us: now.micros(),
        });
        self.ended_us = Some(now.micros());
    }

    pub(super) fn cancelling(&mut self, attempt: u32, now: TimeWindow) {
        self.push_event("cancelling", attempt, now.micros());
    }

    pub(super) fn rescheduled(&mut self, attempt: u32, now: TimeWindow) {
        self.push_event("rescheduled", attempt, now.micros());
    }

    pub(super) fn edited(&mut self, attempt: u32, now: TimeWindow) {
        self.push_event("edited", attempt, now.micros());
    }

    /// The store has lost the job, and restored it from a runner's offer.
    pub(super) fn restored(&mut self, attempt: u32, now: TimeWindow) {
        self.push_event("restored", attempt, now.micros()).message = ExpectedMessage::Any;
    }

    pub(super) fn requeued(&mut self, now: TimeWindow) {
        self.push_event("requeued", 0, now.micros());

        self.started_us = None;
        self.ended_us = None;
        self.lateness_us = None;
        self.runner = None;
        self.handler = None;
        self.error = None;
    }

    /// Its runner was lost; `runner` is its name, if it is still known.
    pub(super) fn reclaimed(&mut self, attempt: u32, runner: Option<String>, now: TimeWindow) {
        let event = self.push_event("reclaimed", attempt, now.micros());
        event.runner.clone_from(&runner);
        event.reason = Some(FailureReason::Lost);
        event.message = ExpectedMessage::Any;

        self.lost(attempt, now);
        self.started_us = None;
        self.lateness_us = None;
        self.handler = None;
        self.runner = runner;
    }

    /// The reclaimed job is dead, because it has no crashes or attempts left.
    pub(super) fn died_of_crash(&mut self, attempt: u32, now: TimeWindow) {
        let event = self.push_event("dead", attempt, now.micros());
        event.reason = Some(FailureReason::Lost);
        event.message = ExpectedMessage::Any;
        self.lost(attempt, now);
    }

    fn lost(&mut self, attempt: u32, now: TimeWindow) {
        let at_us = now.micros();
        self.error = Some(ExpectedError {
            reason: FailureReason::Lost,
            message: ExpectedMessage::Any,
            attempt,
            at_us,
        });
        self.ended_us = Some(at_us);
    }

    /// When the last attempt ended, in milliseconds since 1970.
    pub(super) fn ended_ms(&self) -> Option<TimeWindow> {
        self.ended_us.map(|at| TimeWindow {
            lo: at.lo / 1_000,
            hi: at.hi / 1_000,
        })
    }

    /// The most bytes that its events take.
    pub(super) fn bytes_max(&self) -> usize {
        self.events.len() * 600
    }

    /// Whether the last failure has this text in its reason or message. `None` if the model doesn't have the message.
    pub(super) fn error_has(&self, text: &str) -> Option<bool> {
        let Some(error) = &self.error else {
            return Some(false);
        };
        match &error.message {
            _ if error.reason.as_str().contains(text) => Some(true),
            ExpectedMessage::Exactly(message) => {
                Some(message.as_deref().unwrap_or_default().contains(text))
            }
            ExpectedMessage::Any => None,
        }
    }

    /// Checks the history in the store's view. A running job shows its current attempt in place of the last one.
    pub(super) fn check_view(&mut self, observed: &JobView, is_running: bool) -> Result<()> {
        ensure!(
            self.events.len() == observed.history.len(),
            "{} events, expected {}: {:?}, expected {:?}",
            observed.history.len(),
            self.events.len(),
            observed.history,
            self.events
        );
        for (event, observed) in self.events.iter_mut().zip(&observed.history) {
            event.check_view(observed)?;
        }

        self.check_error(observed)?;
        if !is_running {
            self.check_last_attempt(observed)?;
        }
        Ok(())
    }

    fn check_error(&mut self, observed: &JobView) -> Result<()> {
        match (&mut self.error, &observed.error) {
            (None, None) => {}
            (Some(error), Some(observed)) => {
                let same = error.reason == observed.reason
                    && error.attempt == observed.attempt
                    && (error.message.matches(Some(&observed.message))
                        || (observed.message.is_empty() && error.message.matches(None)));
                ensure!(same, "the error is {observed:?}, expected {error:?}");
                error
                    .at_us
                    .narrow_to("the moment of the error", observed.at_us)?;
            }
            (expected, observed) => {
                anyhow::bail!("the error is {observed:?}, expected {expected:?}")
            }
        }
        Ok(())
    }

    fn check_last_attempt(&mut self, observed: &JobView) -> Result<()> {
        let actual = (
            observed.started_us,
            observed.lateness_us,
            &observed.runner,
            &observed.handler,
        );
        let expected = (
            self.started_us,
            self.lateness_us,
            &self.runner,
            &self.handler,
        );
        ensure!(
            actual == expected,
            "start, lateness, runner, handler are {actual:?}, expected {expected:?}"
        );

        match (&mut self.ended_us, observed.ended_us) {
            (None, None) => Ok(()),
            (Some(at), Some(observed)) => at.narrow_to("the end", observed),
            (expected, observed) => anyhow::bail!("the end is {observed:?}, expected {expected:?}"),
        }
    }
}

fn reason_of(outcome: &Outcome) -> (Option<FailureReason>, Option<String>) {
    let non_empty = |text: &String| (!text.is_empty()).then(|| text.clone());
    match outcome {
        Outcome::Retry {
            reason, message, ..
        }
        | Outcome::Dead { reason, message } => (Some(*reason), non_empty(message)),
        Outcome::Released { message } => (None, message.as_ref().and_then(non_empty)),
        _ => (None, None),
    }
}
