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

/// An event.
pub(super) enum News {
    /// A note for the user.
    Remark(String),
    /// A build has started.
    Building { project: String, tool: &'static str },
    /// A build has finished. `changed` are the new files.
    Built {
        project: String,
        build_ms: f64,
        changed: Vec<String>,
    },
    /// A build has failed, or its modules could not be installed.
    NotBuilt { project: String, error: String },
    /// The current handlers.
    Serving(Vec<Served>),
    /// A job from stdin was enqueued.
    Enqueued {
        id: String,
        kind: String,
        served: bool,
    },
    /// An attempt has started.
    Begun(Begun),
    /// An attempt has ended.
    Ended(Box<Settlement>),
    /// The runner has ended.
    Over,
}

/// A handler for a kind.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Served {
    pub(super) kind: String,
    /// The first 12 digits of the module's hash.
    pub(super) handler: String,
    /// Why it does not load.
    pub(super) error: Option<String>,
}

/// An attempt that has started.
pub(super) struct Begun {
    pub(super) token: u64,
    pub(super) id: String,
    pub(super) kind: String,
    pub(super) attempt: (u32, u32),
    pub(super) log: Arc<JobLog>,
}

/// A running attempt.
struct Running {
    begun: Begun,
    /// The version of the log that was printed.
    version: u64,
    /// How many bytes of the log were printed.
    shown: usize,
}

/// Prints the events.
pub(super) struct Screen<'a> {
    out: &'a mut Out,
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

    fn say(&mut self, text: &str, value: &Value) {
        self.out.answer(value, text);
    }

    /// Flushes the output.
    pub(super) fn flush(&mut self) {
        self.out.flush();
    }

    /// Prints an event.
    pub(super) fn show(&mut self, news: News) {
        match news {
            News::Remark(text) => {
                self.say(&plain(&text), &json!({"event": "remark", "message": text}))
            }
            News::Building { project, tool } => {
                let value = json!({"event": "building", "project": project, "tool": tool});
                self.say(
                    &format!("{}: building with {tool}", plain(&project)),
                    &value,
                );
            }
            News::Built {
                project,
                build_ms,
                changed,
            } => {
                let what = if changed.is_empty() {
                    "nothing new".to_owned()
                } else {
                    changed.join(", ")
                };
                self.installed = if changed.is_empty() {
                    self.installed
                } else {
                    Some(monotonic())
                };
                let value = json!({"event": "built", "project": project, "build_ms": build_ms, "changed": changed});
                self.say(
                    &format!(
                        "{}: built in {:.2} s: {what}",
                        plain(&project),
                        build_ms / 1_000.0
                    ),
                    &value,
                );
            }
            News::NotBuilt { project, error } => {
                let value = json!({"event": "not_built", "project": project, "error": error});
                let serves = if self.serving.is_empty() {
                    ""
                } else {
                    "; the old modules keep serving"
                };
                self.say(
                    &format!("{}: NOT BUILT: {}{serves}", plain(&project), plain(&error)),
                    &value,
                );
            }
            News::Serving(now) => self.serving(now),
            News::Enqueued { id, kind, served } => {
                let value = json!({"event": "enqueued", "id": id, "kind": kind, "served": served});
                let unserved = if served {
                    ""
                } else {
                    ": it waits, as no handler serves its kind yet"
                };
                self.say(&format!("{id} {kind} enqueued{unserved}"), &value);
            }
            News::Begun(begun) => {
                let (attempt, max) = begun.attempt;
                let value = json!({
                    "event": "began", "id": begun.id, "kind": begun.kind, "attempt": attempt, "max_attempts": max
                });
                self.say(
                    &format!(
                        "{} {} attempt {attempt} of {max}",
                        plain(&begun.id),
                        begun.kind
                    ),
                    &value,
                );
                self.running.insert(
                    begun.token,
                    Running {
                        begun,
                        version: 0,
                        shown: 0,
                    },
                );
            }
            News::Ended(settlement) => self.ended(&settlement),
            News::Over => {}
        }
    }

    fn serving(&mut self, now: Vec<Served>) {
        let before = std::mem::replace(&mut self.serving, now.clone());
        let after_ms = self
            .installed
            .map(|at| ms_of_us(monotonic().duration_since(at).as_micros() as u64));
        // If one of two files with the same kind was broken and is gone, the other is reported again.
        let was_broken = |served: &Served| {
            let of_kind = |other: &&Served| other.kind == served.kind && other.error.is_some();
            before.iter().any(|old| of_kind(&old)) && !now.iter().any(|new| of_kind(&new))
        };
        for served in now
            .iter()
            .filter(|served| !before.contains(served) || was_broken(served))
        {
            let Served {
                kind,
                handler,
                error,
            } = served;
            let value = json!({
                "event": if error.is_some() { "broken" } else { "serving" },
                "kind": kind, "handler": handler, "error": error, "after_ms": after_ms
            });
            let text = match error {
                Some(error) => format!("{}: NOT LOADED: {}", plain(kind), plain(error)),
                None => format!("{kind} is served by {handler}"),
            };
            self.say(&text, &value);
        }
        // A kind can be there twice: served, and by a broken file.
        let kinds: BTreeSet<&str> = before.iter().map(|old| old.kind.as_str()).collect();
        for gone in kinds
            .into_iter()
            .filter(|kind| !now.iter().any(|new| new.kind == *kind))
        {
            let value = json!({"event": "gone", "kind": gone});
            self.say(&format!("{} is no longer served", plain(gone)), &value);
        }
    }

    /// Prints new log lines of running jobs.
    pub(super) fn show_logs(&mut self) {
        let mut running = std::mem::take(&mut self.running);
        for run in running.values_mut() {
            self.show_log(run, false);
        }
        self.running = running;
    }

    fn show_log(&mut self, run: &mut Running, ended: bool) {
        let version = run.begun.log.version();
        if version == run.version && !ended {
            return;
        }
        let text = run.begun.log.text();
        // The log was truncated in the middle, so the offset is invalid: print it again from the start.
        if !text.is_char_boundary(run.shown) || text.len() < run.shown {
            run.shown = 0;
        }
        let new = &text[run.shown..];
        // The last line may be incomplete.
        let whole = if ended {
            new.len()
        } else {
            new.rfind('\n').map_or(0, |at| at + 1)
        };
        for line in new[..whole].lines() {
            let value =
                json!({"event": "log", "id": run.begun.id, "kind": run.begun.kind, "line": line});
            self.say(
                &format!("{} | {}", plain(&run.begun.id), plain(line)),
                &value,
            );
        }
        run.shown += whole;
        run.version = version;
    }

    fn ended(&mut self, settlement: &Settlement) {
        let Some(mut run) = self.running.remove(&settlement.lease.token) else {
            return;
        };
        self.show_log(&mut run, true);
        let facts = settlement.run.as_ref();
        let times = facts.map(|facts| (ms_of_us(facts.duration_us), ms_of_us(facts.lateness_us)));
        let (reason, message, delay_ms) = outcome_parts(&settlement.outcome);
        let result = match &settlement.outcome {
            Outcome::Completed { result } => result.as_deref().map(String::from_utf8_lossy),
            _ => None,
        };
        let value = json!({
            "event": "ended", "id": run.begun.id, "kind": run.begun.kind, "attempt": run.begun.attempt.0,
            "handler": facts.map(|facts| facts.handler.as_str()), "outcome": settlement.word(),
            "reason": reason, "message": message, "delay_ms": delay_ms, "result": result, "step": settlement.step().map(|step| step.name),
            "duration_ms": times.map(|times| times.0), "lateness_ms": times.map(|times| times.1)
        });
        let step = settlement.step().filter(|_| settlement.is_step());
        let words = step.map_or_else(
            || outcome_words(&settlement.outcome),
            |step| step.to_string(),
        );
        let mut text = format!("{} {words}", plain(&run.begun.id));
        if let Some((duration, lateness)) = times {
            text.push_str(&format!(" ({duration:.3} ms, {lateness:.3} ms late)"));
        }
        if let Some(result) = result {
            text.push_str(&format!(": {}", brief(&result, RESULT_SHOWN_MAX)));
        }
        self.say(&text, &value);
    }
}
