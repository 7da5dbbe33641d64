//! The outputs of a run, and how those of two runs differ.

use hourhand_core::effects::{Effects, StateChange};
use hourhand_core::job::{Due, Priority};
use hourhand_core::outcome::{CUT_MARK, RunEnd};
use serde::{Deserialize, Serialize};

use super::Blob;
use crate::capabilities::http::log::RecordedRequest;
use crate::capabilities::sql::log::RecordedStatement;

/// The outputs of a run: its outcome, requests, statements, enqueued jobs and state changes.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Outputs {
    /// `completed`, `failed`, `permanent`, `snoozed`, `released` or `cancelled`.
    pub end: String,
    /// Why it failed.
    pub reason: Option<String>,
    /// The message that explains the outcome.
    pub message: Option<String>,
    /// The delay that it asked for, in milliseconds.
    pub after_ms: Option<u64>,
    /// The step that it has made or failed in, with its settings, or the end of a run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub step: Option<String>,
    /// What it returned.
    pub result: Blob,
    /// Its HTTP requests.
    pub requests: Vec<RecordedRequest>,
    /// Its SQL statements.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub statements: Vec<RecordedStatement>,
    /// The jobs that it enqueued.
    pub jobs: Vec<JobMade>,
    /// The entries of state that it changed, and how.
    pub state: Vec<(String, Changed)>,
}

/// A job that was enqueued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobMade {
    kind: String,
    queue: String,
    pub(super) id: String,
    pub(super) payload: Blob,
    /// The due time and other non-default options, as name-value pairs.
    pub(super) how: Vec<(String, String)>,
}

/// A change of an entry of state.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Changed {
    /// The entry was set to this value.
    Set(Blob),
    /// It was deleted.
    Deleted,
    /// The entry was incremented by this amount.
    Added(i64),
}

impl Outputs {
    pub(super) fn of(
        end: &RunEnd,
        effects: Option<&Effects>,
        requests: Vec<RecordedRequest>,
        statements: Vec<RecordedStatement>,
    ) -> Self {
        let mut outputs = Self {
            requests,
            statements,
            ..Self::default()
        };
        let (word, reason, message) = match end {
            RunEnd::Completed(result) => {
                outputs.result = Blob::of(result);
                ("completed", None, None)
            }
            RunEnd::Failed {
                reason,
                message,
                after_ms,
            } => {
                outputs.after_ms = *after_ms;
                ("failed", Some(*reason), Some(message))
            }
            RunEnd::Permanent { reason, message } => ("permanent", Some(*reason), Some(message)),
            RunEnd::Snoozed(ms) => {
                outputs.after_ms = Some(*ms);
                ("snoozed", None, None)
            }
            RunEnd::Released(why) | RunEnd::NoRoom(why) => ("released", None, Some(why)),
            RunEnd::Cancelled => ("cancelled", None, None),
        };
        outputs.end = word.to_owned();
        (outputs.reason, outputs.message) =
            (reason.map(|reason| reason.to_string()), message.cloned());
        let Some(effects) = effects else {
            return outputs;
        };
        outputs.jobs = effects.children.iter().map(JobMade::of).collect();
        let changes = effects.state.iter().flat_map(|state| &state.changes);
        outputs.state = changes
            .map(|(key, change)| (key.clone(), Changed::of(change)))
            .collect();
        outputs
    }

    /// The approximate memory use, in bytes.
    pub(super) fn size(&self) -> usize {
        let jobs = self.jobs.iter().map(|job| job.payload.size());
        let state = self.state.iter().map(|(_, changed)| match changed {
            Changed::Set(value) => value.size(),
            Changed::Deleted | Changed::Added(_) => 0,
        });
        self.result.size() + jobs.sum::<usize>() + state.sum::<usize>()
    }

    /// The outcome in one line.
    pub fn line(&self) -> String {
        let parts = [self.reason.as_deref(), self.message.as_deref()];
        parts
            .into_iter()
            .flatten()
            .fold(self.end.clone(), |line, part| format!("{line}: {part}"))
    }

    /// Whether the run completed or snoozed.
    pub fn is_good(&self) -> bool {
        ["completed", "snoozed"].contains(&&*self.end)
    }

    /// Describes the first difference between two runs: this run's value, then that of `other`. `None` if both did the same.
    pub fn difference(&self, other: &Self) -> Option<String> {
        // A denial names the manifest, and a candidate's own one has another name.
        let plain = |outputs| {
            serde_json::to_string(outputs)
                .unwrap_or_default()
                .replace(".next.toml", ".toml")
        };
        self.exact_difference(other)
            .filter(|_| plain(self) != plain(other))
    }

    fn exact_difference(&self, other: &Self) -> Option<String> {
        let texts = |what: &str, one: String, two: String| format!("{what}: {one}, then {two}");
        let step = |of: &Self| {
            of.step
                .clone()
                .unwrap_or_else(|| format!("none ({})", of.line()))
        };
        if self.step != other.step {
            return Some(texts("step", step(self), step(other)));
        }
        let (requests, statements) = (
            [&self.requests, &other.requests],
            [&self.statements, &other.statements],
        );
        let call = first_difference(
            "request",
            requests,
            RecordedRequest::line,
            RecordedRequest::difference,
        )
        .or_else(|| {
            first_difference(
                "statement",
                statements,
                RecordedStatement::line,
                RecordedStatement::difference,
            )
        });
        if call.is_some() {
            return call;
        }
        if (&self.end, &self.reason, self.after_ms) != (&other.end, &other.reason, other.after_ms)
            || !is_same_message(self.message.as_deref(), other.message.as_deref())
        {
            return Some(texts("outcome", self.line(), other.line()));
        }
        if self.result != other.result {
            return Some(texts("result", self.result.shown(), other.result.shown()));
        }
        let job = |jobs: &[JobMade], place: usize| {
            jobs.get(place).map_or("none".to_owned(), JobMade::line)
        };
        let places = 0..self.jobs.len().max(other.jobs.len());
        if let Some(place) = places
            .clone()
            .find(|place| self.jobs.get(*place) != other.jobs.get(*place))
        {
            let what = format!("job {} that it enqueued", place + 1);
            return Some(texts(
                &what,
                job(&self.jobs, place),
                job(&other.jobs, place),
            ));
        }
        let state = |state: &[(String, Changed)], place: usize| {
            state.get(place).map_or("none".to_owned(), |(key, change)| {
                format!("{key} {}", change.shown())
            })
        };
        let mut places = 0..self.state.len().max(other.state.len());
        let place = places.find(|place| self.state.get(*place) != other.state.get(*place))?;
        Some(texts(
            "state",
            state(&self.state, place),
            state(&other.state, place),
        ))
    }
}

/// Describes the first of two runs' calls that differs.
fn first_difference<T>(
    what: &str,
    [was, now]: [&Vec<T>; 2],
    line: fn(&T) -> String,
    difference: fn(&T, &T) -> Option<String>,
) -> Option<String> {
    (0..was.len().max(now.len())).find_map(|place| {
        let line = |call: Option<&T>| call.map_or("none".to_owned(), line);
        let text = match (was.get(place), now.get(place)) {
            (Some(was), Some(now)) => difference(was, now)?,
            (was, now) => format!("{}, then {}", line(was), line(now)),
        };
        Some(format!("{what} {}: {text}", place + 1))
    })
}

/// Marks move the place where a long message is cut. So a cut message is compared up to shortly before its cut.
fn is_same_message(one: Option<&str>, other: Option<&str>) -> bool {
    const UNSURE_BYTES: usize = 32;
    let is_beginning = |cut: Option<&str>, of: Option<&str>| {
        let kept = cut?.strip_suffix(CUT_MARK)?.as_bytes();
        Some(
            of?.as_bytes()
                .starts_with(&kept[..kept.len().checked_sub(UNSURE_BYTES)?]),
        )
    };
    one == other || [is_beginning(one, other), is_beginning(other, one)].contains(&Some(true))
}

impl JobMade {
    fn of(job: &hourhand_core::job::NewJob) -> Self {
        let mut how = Vec::new();
        let mut add = |name: &str, value: String| how.push((name.to_owned(), value));
        match job.due {
            Due::In(0) => {}
            Due::In(ms) => add("delay_ms", ms.to_string()),
            Due::At(ms) => add("due_ms", ms.to_string()),
        }
        if job.priority != Priority::Normal {
            add("priority", job.priority.as_str().to_owned());
        }
        job.max_attempts
            .into_iter()
            .for_each(|attempts| add("max_attempts", attempts.to_string()));
        job.timeout_ms
            .into_iter()
            .for_each(|ms| add("timeout_ms", ms.to_string()));
        job.meta
            .iter()
            .for_each(|(name, value)| add(&format!("meta {name}"), value.clone()));
        Self {
            kind: job.kind.to_string(),
            queue: job.queue.to_string(),
            id: job.id.as_ref().map(ToString::to_string).unwrap_or_default(),
            payload: Blob::of(&job.payload),
            how,
        }
    }

    fn line(&self) -> String {
        let line = format!("{} {}", self.kind, self.payload.shown());
        self.how.iter().fold(line, |line, (name, value)| {
            format!("{line}, {name} {value}")
        })
    }
}

impl Changed {
    fn of(change: &StateChange) -> Self {
        match change {
            StateChange::Set(value) => Self::Set(Blob::of(value)),
            StateChange::Delete => Self::Deleted,
            StateChange::Add(by) => Self::Added(*by),
        }
    }

    fn shown(&self) -> String {
        match self {
            Self::Set(value) => format!("= {}", value.shown()),
            Self::Deleted => "deleted".to_owned(),
            Self::Added(by) => format!("{by:+}"),
        }
    }
}
