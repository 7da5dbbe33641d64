//! The output of `dev`: one line for each event, in order.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use hourhand_admin::json::job_out::ms_of_us;
use hourhand_commands::local::brief;
use hourhand_commands::local::report::{outcome_parts, outcome_words};
use hourhand_commands::print::output::{Out, plain};
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::outcome::Outcome;
use hourhand_sandbox::JobLog;
use hourhand_store::Settlement;
use serde_json::{Value, json};

/// Most characters of a result on a line.
const RESULT_SHOWN_MAX: usize = 300;

/// An event of a build, of the runner or of stdin, for the user to see.
pub(super) enum News {
    /// A note for the user.
    Remark(String),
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
    NotBuilt {
        project: String,
        error: String,
    },
    /// The current handlers.
    Serving(Vec<Served>),
    /// A job from stdin was enqueued.
    Enqueued {
        id: String,
        kind: String,
        served: bool,
    },
    Begun(Begun),
    Ended(Box<Settlement>),
    Over,
}

/// A handler for a kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Served {
    pub(super) kind: String,
    /// The first 12 digits of the module's hash.
    pub(super) handler: String,
    /// Why the handler does not load.
    pub(super) error: Option<String>,
}

pub(super) struct Begun {
    pub(super) token: u64,
    pub(super) id: String,
    pub(super) kind: String,
    pub(super) number: u32,
    pub(super) max_attempts: u32,
    pub(super) log: Arc<JobLog>,
}

/// A running attempt, and how much of its log was printed.
struct Running {
    begun: Begun,
    version: u64,
    shown: usize,
}

/// Whether an attempt may still append to its log.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LogCompleteness {
    Growing,
    Complete,
}

/// Prints the events.
pub(super) struct Screen<'a> {
    out: &'a mut Out,
    /// The running attempts, by lease token.
    running: BTreeMap<u64, Running>,
    serving: Vec<Served>,
    /// When the last changed module was installed.
    installed: Option<Monotonic>,
}

impl<'a> Screen<'a> {
    pub(super) fn new(out: &'a mut Out) -> Self {
        Self {
            out,
            running: BTreeMap::new(),
            serving: Vec::new(),
            installed: None,
        }
    }

    /// Prints `text`, or with `--json` the `value`.
    fn say(&mut self, text: &str, value: &Value) {
        self.out.answer(value, text);
    }

    pub(super) fn flush(&mut self) {
        self.out.flush();
    }

    pub(super) fn show(&mut self, event: News) {
        match event {
            News::Remark(text) => {
                self.say(&plain(&text), &json!({"event": "remark", "message": text}))
            }
            News::Building { project, tool } => {
                let value = json!({"event": "building", "project": project, "tool": tool});
                let text = format!("{}: building with {tool}", plain(&project));
                self.say(&text, &value);
            }
            News::Built {
                project,
                build_ms,
                changed,
            } => self.print_built(&project, build_ms, &changed),
            News::NotBuilt { project, error } => {
                let value = json!({"event": "not_built", "project": project, "error": error});
                let serves = if self.serving.is_empty() {
                    ""
                } else {
                    "; the old modules keep serving"
                };
                let text = format!("{}: NOT BUILT: {}{serves}", plain(&project), plain(&error));
                self.say(&text, &value);
            }
            News::Serving(handlers) => self.serving(handlers),
            News::Enqueued { id, kind, served } => {
                let value = json!({"event": "enqueued", "id": id, "kind": kind, "served": served});
                let unserved = if served {
                    ""
                } else {
                    ": it waits, as no handler serves its kind yet"
                };
                self.say(&format!("{id} {kind} enqueued{unserved}"), &value);
            }
            News::Begun(attempt) => self.print_attempt_start(attempt),
            News::Ended(settlement) => self.ended(&settlement),
            News::Over => {}
        }
    }

    fn print_built(&mut self, project: &str, build_ms: f64, changed: &[String]) {
        let files = if changed.is_empty() {
            "nothing new".to_owned()
        } else {
            self.installed = Some(monotonic());
            changed.join(", ")
        };

        let seconds = build_ms / 1_000.0;
        let text = format!("{}: built in {seconds:.2} s: {files}", plain(project));
        let value =
            json!({"event": "built", "project": project, "build_ms": build_ms, "changed": changed});
        self.say(&text, &value);
    }

    /// Prints that an attempt has started, and begins to follow its log.
    fn print_attempt_start(&mut self, attempt: Begun) {
        let value = json!({
            "event": "began",
            "id": attempt.id,
            "kind": attempt.kind,
            "attempt": attempt.number,
            "max_attempts": attempt.max_attempts,
        });
        let text = format!(
            "{} {} attempt {} of {}",
            plain(&attempt.id),
            attempt.kind,
            attempt.number,
            attempt.max_attempts
        );
        self.say(&text, &value);

        let cursor = Running {
            begun: attempt,
            version: 0,
            shown: 0,
        };
        self.running.insert(cursor.begun.token, cursor);
    }

    /// Prints the handlers that are new, changed or gone since the last call.
    fn serving(&mut self, current: Vec<Served>) {
        let previous = std::mem::replace(&mut self.serving, current.clone());
        let since_install_ms = self.installed.map(|installed_at| {
            ms_of_us(monotonic().duration_since(installed_at).as_micros() as u64)
        });

        for handler in &current {
            // If one of two files with the same kind was broken and is gone, the other is reported
            // again.
            let is_broken = |other: &Served| other.kind == handler.kind && other.error.is_some();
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
                self.say(&format!("{} is no longer served", plain(kind)), &value);
            }
        }
    }

    fn print_handler_status(&mut self, status: &Served, since_install_ms: Option<f64>) {
        let kind = &status.kind;
        let text = match &status.error {
            Some(error) => format!("{}: NOT LOADED: {}", plain(kind), plain(error)),
            None => format!("{kind} is served by {}", status.handler),
        };

        let value = json!({
            "event": if status.error.is_some() { "broken" } else { "serving" },
            "kind": kind,
            "handler": status.handler,
            "error": status.error,
            "after_ms": since_install_ms,
        });
        self.say(&text, &value);
    }

    /// Prints new log lines of running jobs.
    pub(super) fn show_logs(&mut self) {
        let mut running = std::mem::take(&mut self.running);
        for cursor in running.values_mut() {
            self.show_log(cursor, LogCompleteness::Growing);
        }
        self.running = running;
    }

    /// Prints the lines that an attempt has logged since the last call.
    fn show_log(&mut self, cursor: &mut Running, completeness: LogCompleteness) {
        let version = cursor.begun.log.version();
        if version == cursor.version && completeness == LogCompleteness::Growing {
            return;
        }

        let text = cursor.begun.log.text();
        // The log was truncated in the middle, so the offset is invalid: print it again from the start.
        if !text.is_char_boundary(cursor.shown) || text.len() < cursor.shown {
            cursor.shown = 0;
        }
        let unprinted = &text[cursor.shown..];
        let printable_bytes = match completeness {
            LogCompleteness::Complete => unprinted.len(),
            // The last line may be incomplete.
            LogCompleteness::Growing => unprinted.rfind('\n').map_or(0, |newline| newline + 1),
        };

        let id = &cursor.begun.id;
        let kind = &cursor.begun.kind;
        for line in unprinted[..printable_bytes].lines() {
            let value = json!({"event": "log", "id": id, "kind": kind, "line": line});
            self.say(&format!("{} | {}", plain(id), plain(line)), &value);
        }

        cursor.shown += printable_bytes;
        cursor.version = version;
    }

    fn ended(&mut self, settlement: &Settlement) {
        let Some(mut cursor) = self.running.remove(&settlement.lease.token) else {
            return;
        };
        self.show_log(&mut cursor, LogCompleteness::Complete);

        let attempt = &cursor.begun;
        let metadata = settlement.run.as_ref();
        let duration_ms = metadata.map(|metadata| ms_of_us(metadata.duration_us));
        let lateness_ms = metadata.map(|metadata| ms_of_us(metadata.lateness_us));
        let (reason, message, delay_ms) = outcome_parts(&settlement.outcome);
        let result = match &settlement.outcome {
            Outcome::Completed { result } => result.as_deref().map(String::from_utf8_lossy),
            _ => None,
        };
        let value = json!({
            "event": "ended",
            "id": attempt.id,
            "kind": attempt.kind,
            "attempt": attempt.number,
            "handler": metadata.map(|metadata| metadata.handler.as_str()),
            "outcome": settlement.word(),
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
            _ => outcome_words(&settlement.outcome),
        };
        let mut text = format!("{} {outcome}", plain(&attempt.id));
        if let (Some(duration), Some(lateness)) = (duration_ms, lateness_ms) {
            text.push_str(&format!(" ({duration:.3} ms, {lateness:.3} ms late)"));
        }
        if let Some(result) = result {
            text.push_str(&format!(": {}", brief(&result, RESULT_SHOWN_MAX)));
        }
        self.say(&text, &value);
    }
}
