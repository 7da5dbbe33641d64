//! The output of `dev`: one line for each event, in order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hourhand_admin::json::job_out::micros_to_millis;
use hourhand_commands::local::report::{OutcomeReasonAndDelay, describe_outcome, reason_and_delay};
use hourhand_commands::local::truncate_line;
use hourhand_commands::print::output::{StdoutPrinter, escape_line};
use hourhand_core::call_stack;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_sandbox::JobLog;
use hourhand_store::Settlement;
use serde_json::{Value, json};

/// Most characters of a result on a line.
const RESULT_CHARS_MAX: usize = 300;

/// An event of a build, of the runner or of stdin, for the user to see.
pub(super) enum DevSessionEvent {
    /// A note for the user.
    Note(String),
    /// A build has started.
    Building {
        project: String,
        tool: &'static str,
    },
    /// A build has finished. `changed` are the new files.
    Built {
        project: String,
        build_ms: f64,
        changed: Vec<String>,
    },
    /// A build has failed, or its modules could not be installed.
    BuildFailed {
        project: String,
        error: String,
    },
    /// The current handlers.
    HandlersChanged(Vec<HandlerLoadStatus>),
    /// A job from stdin was enqueued.
    Enqueued {
        id: String,
        kind: String,
        served: bool,
    },
    AttemptStarted(StartedAttempt),
    AttemptEnded(Box<Settlement>),
    RunnerEnded,
}

/// A handler for a kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HandlerLoadStatus {
    pub(super) kind: String,
    /// The first 12 digits of the module's hash.
    pub(super) short_hash: String,
    /// Why the handler does not load.
    pub(super) error: Option<String>,
}

pub(super) struct StartedAttempt {
    pub(super) lease_token: u64,
    pub(super) job_id: String,
    pub(super) kind: String,
    pub(super) number: u32,
    pub(super) max_attempts: u32,
    pub(super) log: Arc<JobLog>,
}

/// A running attempt, and how much of its log was printed.
struct AttemptLogCursor {
    attempt: StartedAttempt,
    printed_version: u64,
    printed_bytes: usize,
}

/// What to do with the last line of a log if it has no line end.
#[derive(Clone, Copy, PartialEq, Eq)]
enum UnfinishedLogLinePolicy {
    /// The attempt is running, and may still append to the line.
    HoldBack,
    /// The attempt has ended.
    Print,
}

/// Prints the events.
pub(super) struct DevEventPrinter<'a> {
    out: &'a mut StdoutPrinter,
    /// The running attempts, by lease token.
    running: BTreeMap<u64, AttemptLogCursor>,
    handlers: Vec<HandlerLoadStatus>,
    /// When the last changed module was installed.
    last_installed_at: Option<Monotonic>,
}

impl<'a> DevEventPrinter<'a> {
    pub(super) fn new(out: &'a mut StdoutPrinter) -> Self {
        Self {
            out,
            running: BTreeMap::new(),
            handlers: Vec::new(),
            last_installed_at: None,
        }
    }

    /// Prints `text`, or with `--json` the `value`.
    fn print_line(&mut self, text: &str, value: &Value) {
        self.out.json_or_text(value, text);
    }

    pub(super) fn flush(&mut self) {
        self.out.flush();
    }

    pub(super) fn print_event(&mut self, event: DevSessionEvent) {
        match event {
            DevSessionEvent::Note(text) => self.print_line(
                &escape_line(&text),
                &json!({"event": "remark", "message": text}),
            ),
            DevSessionEvent::Building { project, tool } => {
                let value = json!({"event": "building", "project": project, "tool": tool});
                let text = format!("{}: building with {tool}", escape_line(&project));
                self.print_line(&text, &value);
            }
            DevSessionEvent::Built {
                project,
                build_ms,
                changed,
            } => self.print_built(&project, build_ms, &changed),
            DevSessionEvent::BuildFailed { project, error } => {
                let value = json!({"event": "not_built", "project": project, "error": error});
                let serves = if self.handlers.is_empty() {
                    ""
                } else {
                    "; the old modules keep serving"
                };
                let text = format!(
                    "{}: NOT BUILT: {}{serves}",
                    escape_line(&project),
                    escape_line(&error)
                );
                self.print_line(&text, &value);
            }
            DevSessionEvent::HandlersChanged(handlers) => self.print_handler_changes(handlers),
            DevSessionEvent::Enqueued { id, kind, served } => {
                let value = json!({"event": "enqueued", "id": id, "kind": kind, "served": served});
                let unserved = if served {
                    ""
                } else {
                    ": it waits, as no handler serves its kind yet"
                };
                self.print_line(&format!("{id} {kind} enqueued{unserved}"), &value);
            }
            DevSessionEvent::AttemptStarted(attempt) => self.print_attempt_start(attempt),
            DevSessionEvent::AttemptEnded(settlement) => self.print_attempt_end(&settlement),
            DevSessionEvent::RunnerEnded => {}
        }
    }

    fn print_built(&mut self, project: &str, build_ms: f64, changed: &[String]) {
        let files = if changed.is_empty() {
            "nothing new".to_owned()
        } else {
            self.last_installed_at = Some(monotonic());
            changed.join(", ")
        };

        let seconds = build_ms / 1_000.0;
        let text = format!("{}: built in {seconds:.2} s: {files}", escape_line(project));
        let value =
            json!({"event": "built", "project": project, "build_ms": build_ms, "changed": changed});
        self.print_line(&text, &value);
    }

    /// Prints that an attempt has started, and begins to follow its log.
    fn print_attempt_start(&mut self, attempt: StartedAttempt) {
        let value = json!({
            "event": "began",
            "id": attempt.job_id,
            "kind": attempt.kind,
            "attempt": attempt.number,
            "max_attempts": attempt.max_attempts,
        });
        let text = format!(
            "{} {} attempt {} of {}",
            escape_line(&attempt.job_id),
            attempt.kind,
            attempt.number,
            attempt.max_attempts
        );
        self.print_line(&text, &value);

        let cursor = AttemptLogCursor {
            attempt,
            printed_version: 0,
            printed_bytes: 0,
        };
        self.running.insert(cursor.attempt.lease_token, cursor);
    }

    /// Prints the handlers that are new, changed or gone since the last call.
    fn print_handler_changes(&mut self, current: Vec<HandlerLoadStatus>) {
        let previous = std::mem::replace(&mut self.handlers, current.clone());
        let since_install_ms = self.last_installed_at.map(|installed_at| {
            micros_to_millis(monotonic().duration_since(installed_at).as_micros() as u64)
        });

        for handler in &current {
            // If one of two files with the same kind was broken and is gone, the other is reported
            // again.
            let is_broken =
                |other: &HandlerLoadStatus| other.kind == handler.kind && other.error.is_some();
            let is_repaired = previous.iter().any(is_broken) && !current.iter().any(is_broken);
            if !previous.contains(handler) || is_repaired {
                self.print_handler_status(handler, since_install_ms);
            }
        }

        // A kind can be there twice: served, and by a broken file.
        let previous_kinds: BTreeSet<&str> = previous.iter().map(|old| old.kind.as_str()).collect();
        for kind in previous_kinds {
            if !current.iter().any(|handler| handler.kind == kind) {
                let value = json!({"event": "gone", "kind": kind});
                self.print_line(
                    &format!("{} is no longer served", escape_line(kind)),
                    &value,
                );
            }
        }
    }

    fn print_handler_status(&mut self, status: &HandlerLoadStatus, since_install_ms: Option<f64>) {
        let kind = &status.kind;
        let text = match &status.error {
            Some(error) => format!("{}: NOT LOADED: {}", escape_line(kind), escape_line(error)),
            None => format!("{kind} is served by {}", status.short_hash),
        };

        let value = json!({
            "event": if status.error.is_some() { "broken" } else { "serving" },
            "kind": kind,
            "handler": status.short_hash,
            "error": status.error,
            "after_ms": since_install_ms,
        });
        self.print_line(&text, &value);
    }

    /// Prints new log lines of running jobs.
    pub(super) fn print_new_log_lines(&mut self) {
        let mut running = std::mem::take(&mut self.running);
        for cursor in running.values_mut() {
            self.print_log(cursor, UnfinishedLogLinePolicy::HoldBack);
        }
        self.running = running;
    }

    /// Prints the lines that an attempt has logged since the last call.
    fn print_log(
        &mut self,
        cursor: &mut AttemptLogCursor,
        unfinished_line: UnfinishedLogLinePolicy,
    ) {
        let version = cursor.attempt.log.version();
        if version == cursor.printed_version && unfinished_line == UnfinishedLogLinePolicy::HoldBack
        {
            return;
        }

        let text = cursor.attempt.log.text();
        // The log was truncated in the middle, so the offset is invalid: print it again from the start.
        if !text.is_char_boundary(cursor.printed_bytes) || text.len() < cursor.printed_bytes {
            cursor.printed_bytes = 0;
        }
        let unprinted = &text[cursor.printed_bytes..];
        let printable_bytes = match unfinished_line {
            UnfinishedLogLinePolicy::Print => unprinted.len(),
            UnfinishedLogLinePolicy::HoldBack => {
                unprinted.rfind('\n').map_or(0, |newline| newline + 1)
            }
        };

        let id = &cursor.attempt.job_id;
        let kind = &cursor.attempt.kind;
        for line in unprinted[..printable_bytes].lines() {
            let value = json!({"event": "log", "id": id, "kind": kind, "line": line});
            self.print_line(
                &format!("{} | {}", escape_line(id), escape_line(line)),
                &value,
            );
        }

        cursor.printed_bytes += printable_bytes;
        cursor.printed_version = version;
    }

    fn print_attempt_end(&mut self, settlement: &Settlement) {
        let Some(mut cursor) = self.running.remove(&settlement.lease.token) else {
            return;
        };
        self.print_log(&mut cursor, UnfinishedLogLinePolicy::Print);

        let attempt = &cursor.attempt;
        let metadata = settlement.run.as_ref();
        let duration_ms = metadata.map(|metadata| micros_to_millis(metadata.duration_us));
        let lateness_ms = metadata.map(|metadata| micros_to_millis(metadata.lateness_us));
        let OutcomeReasonAndDelay {
            reason,
            message,
            delay_ms,
        } = reason_and_delay(&settlement.outcome);
        let result = settlement.outcome.result().map(String::from_utf8_lossy);
        let value = json!({
            "event": "ended",
            "id": attempt.job_id,
            "kind": attempt.kind,
            "attempt": attempt.number,
            "handler": metadata.map(|metadata| metadata.handler.as_str()),
            "outcome": settlement.outcome.as_str(),
            "reason": reason,
            "message": message,
            "delay_ms": delay_ms,
            "result": result,
            "step": settlement.step().map(|step| step.name),
            "duration_ms": duration_ms,
            "lateness_ms": lateness_ms,
        });

        let outcome = match settlement.step() {
            Some(step) if settlement.is_step() => step.to_string(),
            _ => describe_outcome(&settlement.outcome),
        };
        let mut text = format!("{} {outcome}", escape_line(&attempt.job_id));
        if let (Some(duration), Some(lateness)) = (duration_ms, lateness_ms) {
            text.push_str(&format!(" ({duration:.3} ms, {lateness:.3} ms late)"));
        }
        if let Some(result) = result {
            text.push_str(&format!(": {}", truncate_line(&result, RESULT_CHARS_MAX)));
        }
        for call in call_stack::calls(message.unwrap_or_default()) {
            text.push_str(&format!("\n    in {}", escape_line(call)));
        }
        self.print_line(&text, &value);
    }
}
