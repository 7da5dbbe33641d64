//! The journal of a run: its recorded inputs and outputs.
//!
//! A journal has every input that can differ between two runs of one module: the job, clock readings, random numbers,
//! HTTP responses, and the state that was read. A [`Recorder`] records these and replays them to a later run. A replay has
//! no side effects: its requests are answered from the journal, and its jobs and state are never committed.

use bytes::Bytes;
use hourhand_core::effects::{Effects, StateChange};
use hourhand_core::job::{Due, Priority};
use hourhand_core::outcome::RunEnd;
use serde::{Deserialize, Serialize};

use super::{GuestJob, RunId};

mod blob;
mod clocks;
mod recorder;
mod scrub;
mod secret_marks;
mod seeded_rng;

use blob::Blob;
pub(super) use clocks::{RecordedMonotonic, RecordedWall};
pub use recorder::Recorder;
pub(super) use recorder::{BodyEnd, Exchange, Played, RecordedServices};
pub use scrub::Scrub;
pub(super) use seeded_rng::SeededRng;

/// The format of stored journals.
const FORMAT: u32 = 1;

/// The recorded inputs and outputs of a run.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Journal {
    format: u32,
    /// The hash of the module: 64 hex digits.
    pub module: String,
    /// The job.
    pub job: RecordedJob,
    /// The inputs that the run received while it ran.
    #[serde(rename = "given")]
    pub inputs: Inputs,
    /// The outputs of the run.
    #[serde(rename = "did")]
    pub outputs: Outputs,
    /// How long it took, in microseconds.
    pub duration_us: u64,
    /// The most memory that it used, in bytes.
    pub memory_bytes: u64,
    /// Descriptions of the data that was omitted from the journal.
    pub left_out: Vec<String>,
    #[serde(skip)]
    size: usize,
}

/// A job as its handler sees it.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the fields of GuestJob")]
pub struct RecordedJob {
    pub id: String,
    pub kind: String,
    pub queue: String,
    pub attempt: u32,
    pub max_attempts: u32,
    pub enqueued_ms: u64,
    pub due_ms: u64,
    pub meta: Vec<(String, String)>,
    pub facts: Vec<(String, String)>,
    pub payload: Blob,
    /// The parts of the job's [`RunId`], from which the ids of enqueued jobs are derived.
    pub run: (u64, String, u64),
}

/// The inputs that a run received while it ran.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
pub struct Inputs {
    /// The seed of all random numbers, in hex digits.
    seed: String,
    /// The deadline of the run, in milliseconds since 1970.
    deadline_ms: u64,
    /// Wall-clock readings, in nanoseconds since 1970, delta-encoded.
    wall: Vec<i64>,
    /// Monotonic-clock readings, in nanoseconds, delta-encoded.
    monotonic: Vec<i64>,
    /// The responses to the run's requests, in the order of [`Outputs::requests`].
    answers: Vec<RecordedResponse>,
    /// The state entries that the run read, each as of its first access.
    state: Vec<RecordedEntry>,
}

/// A state entry, and the size of its bucket when the entry was read.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct RecordedEntry {
    key: String,
    value: Option<Blob>,
    version: u64,
    entries: u64,
    bytes: u64,
}

/// The recorded response to an HTTP request.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
struct RecordedResponse {
    /// The status; 0 if there was no response.
    status: u16,
    headers: Vec<(String, String)>,
    body: Blob,
    /// Why the response is missing or its body is incomplete: an error code and a message.
    failure: Option<(String, String)>,
    /// The run ended before the response did.
    unfinished: bool,
}

/// The outputs of a run: its outcome, requests, enqueued jobs and state changes.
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
    /// What it returned.
    pub result: Blob,
    /// Its HTTP requests.
    pub requests: Vec<RecordedRequest>,
    /// The jobs that it enqueued.
    pub jobs: Vec<JobMade>,
    /// The entries of state that it changed, and how.
    pub state: Vec<(String, Changed)>,
}

/// An HTTP request.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RecordedRequest {
    /// Its method.
    pub method: String,
    /// Its URL.
    pub url: String,
    headers: Vec<(String, String)>,
    body: Blob,
}

/// A job that was enqueued.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobMade {
    kind: String,
    queue: String,
    id: String,
    payload: Blob,
    /// The due time and other non-default options, as name-value pairs.
    how: Vec<(String, String)>,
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

impl Journal {
    /// Reads a stored journal.
    ///
    /// # Errors
    /// When it is damaged, or a newer version of Hourhand has written it.
    pub fn read(bytes: &[u8]) -> Result<Self, String> {
        let journal: Self = serde_json::from_slice(bytes)
            .map_err(|error| format!("the journal cannot be read by this version: {error}"))?;
        if journal.format != FORMAT {
            return Err(format!("expected a journal of format {FORMAT}, got {}", journal.format));
        }
        Ok(journal)
    }

    /// The first digits of the module's hash.
    pub fn version(&self) -> &str {
        self.module.get(..12).unwrap_or(&self.module)
    }

    /// The approximate memory use, in bytes.
    pub fn size(&self) -> usize {
        self.size
    }

    /// Serializes the journal for the store.
    pub fn bytes(&self) -> Bytes {
        // Serializing strings and numbers to JSON can't fail.
        serde_json::to_vec(self).unwrap_or_default().into()
    }

    /// The job, to run it again.
    pub fn guest_job(&self) -> GuestJob {
        let job = self.job.clone();
        let (record, session, token) = job.run;
        GuestJob {
            id: job.id,
            kind: job.kind,
            queue: job.queue,
            attempt: job.attempt,
            max_attempts: job.max_attempts,
            enqueued_ms: job.enqueued_ms,
            due_ms: job.due_ms,
            meta: job.meta,
            facts: job.facts,
            payload: job.payload.bytes(),
            run_id: RunId { record, session: session.into(), token },
        }
    }
}

impl RecordedJob {
    fn of(job: &GuestJob) -> Self {
        let RunId { record, session, token } = &job.run_id;
        Self {
            id: job.id.clone(),
            kind: job.kind.clone(),
            queue: job.queue.clone(),
            attempt: job.attempt,
            max_attempts: job.max_attempts,
            enqueued_ms: job.enqueued_ms,
            due_ms: job.due_ms,
            meta: job.meta.clone(),
            facts: job.facts.clone(),
            payload: Blob::of(&job.payload),
            run: (*record, session.to_string(), *token),
        }
    }
}

impl Outputs {
    fn of(end: &RunEnd, effects: Option<&Effects>, requests: Vec<RecordedRequest>) -> Self {
        let mut outputs = Self { requests, ..Self::default() };
        let (word, reason, message) = match end {
            RunEnd::Completed(result) => {
                outputs.result = Blob::of(result);
                ("completed", None, None)
            }
            RunEnd::Failed { reason, message, after_ms } => {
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
        (outputs.reason, outputs.message) = (reason.map(|reason| reason.to_string()), message.cloned());
        let Some(effects) = effects else { return outputs };
        outputs.jobs = effects.children.iter().map(JobMade::of).collect();
        let changes = effects.state.iter().flat_map(|state| &state.changes);
        outputs.state = changes.map(|(key, change)| (key.clone(), Changed::of(change))).collect();
        outputs
    }

    /// The approximate memory use, in bytes.
    fn size(&self) -> usize {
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
        parts.into_iter().flatten().fold(self.end.clone(), |line, part| format!("{line}: {part}"))
    }

    /// Whether the run completed or snoozed.
    pub fn is_good(&self) -> bool {
        ["completed", "snoozed"].contains(&&*self.end)
    }

    /// Describes the first difference between two runs: this run's value, then that of `other`. `None` if both did the same.
    pub fn difference(&self, other: &Self) -> Option<String> {
        let texts = |what: &str, one: String, two: String| format!("{what}: {one}, then {two}");
        for (place, asked) in self.requests.iter().enumerate() {
            let Some(now) = other.requests.get(place) else {
                return Some(format!("request {}: {}, then none", place + 1, asked.line()));
            };
            if let Some(difference) = asked.difference(now) {
                return Some(format!("request {}: {difference}", place + 1));
            }
        }
        if let Some(more) = other.requests.get(self.requests.len()) {
            return Some(format!("request {}: none, then {}", self.requests.len() + 1, more.line()));
        }
        if (&self.end, &self.reason, &self.message, self.after_ms)
            != (&other.end, &other.reason, &other.message, other.after_ms)
        {
            return Some(texts("outcome", self.line(), other.line()));
        }
        if self.result != other.result {
            return Some(texts("result", self.result.shown(), other.result.shown()));
        }
        let job = |jobs: &[JobMade], place: usize| jobs.get(place).map_or("none".to_owned(), JobMade::line);
        let places = 0..self.jobs.len().max(other.jobs.len());
        if let Some(place) = places.clone().find(|place| self.jobs.get(*place) != other.jobs.get(*place)) {
            let what = format!("job {} that it enqueued", place + 1);
            return Some(texts(&what, job(&self.jobs, place), job(&other.jobs, place)));
        }
        let state = |state: &[(String, Changed)], place: usize| {
            state.get(place).map_or("none".to_owned(), |(key, change)| format!("{key} {}", change.shown()))
        };
        let mut places = 0..self.state.len().max(other.state.len());
        let place = places.find(|place| self.state.get(*place) != other.state.get(*place))?;
        Some(texts("state", state(&self.state, place), state(&other.state, place)))
    }
}

impl RecordedRequest {
    fn line(&self) -> String {
        format!("{} {}", self.method, self.url)
    }

    /// Whether only the first part of its body was sent.
    fn is_in_part(&self) -> bool {
        let length = self.headers.iter().find(|(name, _)| name == "content-length");
        let length = length.and_then(|(_, length)| length.parse::<usize>().ok());
        length.is_some_and(|length| self.body.bytes().len() < length)
    }

    fn difference(&self, other: &Self) -> Option<String> {
        if self.line() != other.line() {
            return Some(format!("{}, then {}", self.line(), other.line()));
        }
        // A server may respond or fail before it has read the whole body, so a truncated body matches as a prefix.
        let (was, now) = (self.body.bytes(), other.body.bytes());
        let in_part =
            self.is_in_part() && now.starts_with(&was) || other.is_in_part() && was.starts_with(&now);
        if was != now && !in_part {
            return Some(format!("{}: {}, then {}", self.line(), self.body.shown(), other.body.shown()));
        }
        // Content-Length is skipped, because the bodies were already compared.
        let differs = |(field, in_other): &(&(String, String), &Vec<(String, String)>)| {
            field.0 != "content-length" && !in_other.contains(field)
        };
        let here = self.headers.iter().map(|field| (field, &other.headers));
        let there = other.headers.iter().map(|field| (field, &self.headers));
        let ((name, _), _) = here.chain(there).find(differs)?;
        let of = |headers: &[(String, String)]| {
            headers
                .iter()
                .find(|(other, _)| other == name)
                .map_or("none".to_owned(), |(_, value)| value.clone())
        };
        let (was, now) = (of(&self.headers), of(&other.headers));
        Some(format!("{}: header {name}: {was}, then {now}", self.line()))
    }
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
        job.max_attempts.into_iter().for_each(|attempts| add("max_attempts", attempts.to_string()));
        job.timeout_ms.into_iter().for_each(|ms| add("timeout_ms", ms.to_string()));
        job.meta.iter().for_each(|(name, value)| add(&format!("meta {name}"), value.clone()));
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
        self.how.iter().fold(line, |line, (name, value)| format!("{line}, {name} {value}"))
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
