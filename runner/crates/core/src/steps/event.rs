//! Events. An event is an ordinary job of its run's kind and queue, so it needs no route, right or
//! script of its own. The runner delivers it without a sandbox.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use super::{EVENT_BYTES_MAX, NAME_BYTES_MAX, check_name};
use crate::hex;
use crate::job::IdReservation;
use crate::job::facts::{META_EVENT, META_EVENT_ID, META_ID_UNTIL, META_TO, ReservedMetadata, set};
use crate::job::{ConcurrencyKey, DueTime, Job, NewJob, Priority};
use crate::names::{JobId, quote_truncated};
use crate::spelled;

spelled! {
    /// The result of an event's job, as a JSON string.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum EventDeliveryResult: Serialize, Deserialize {
        /// The run has the event, or gets it when it waits for it.
        Delivered = "delivered",
        /// The run's last wait for this name has ended without it. A later wait can still read it.
        Late = "late",
        /// The run has an earlier event of this name and id.
        Repeat = "repeat",
        /// The run has ended without it.
        TooLate = "too_late",
        /// The run has ended and its record is gone, so it may have had an earlier event of this
        /// name.
        Unknown = "unknown",
    }
}

/// Why an event for a run is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidEventError(String);

crate::error_into_string!(InvalidEventError);

/// Identifies an event within its run. A second event with the same name and id is a repeat.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct WorkflowEventRef {
    pub name: String,
    /// The sender's id for it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
}

impl WorkflowEventRef {
    pub fn without_id(name: &str) -> Self {
        Self {
            name: name.to_owned(),
            id: None,
        }
    }

    /// Identifies an event by its name, and by the event id in its job's metadata.
    pub fn new(name: &str, facts: ReservedMetadata<'_>) -> Self {
        Self {
            name: name.to_owned(),
            id: facts.event_id().map(str::to_owned),
        }
    }

    /// # Errors
    /// When the name or the id is invalid.
    pub fn check(&self) -> Result<(), InvalidEventError> {
        check_event_name(&self.name)?;
        self.id.as_deref().map_or(Ok(()), check_event_id)
    }

    /// The id of its job: `RUN@NAME` or `RUN@NAME@ID`. If that is too long, it is `HASH@NAME`.
    pub fn job_id(&self, run_id: &JobId) -> JobId {
        let name = &self.name;
        let full_id = match &self.id {
            Some(id) => format!("{run_id}@{name}@{id}"),
            None => format!("{run_id}@{name}"),
        };
        if let Ok(id) = JobId::new(&full_id) {
            return id;
        }

        let hash_input = if self.id.is_some() {
            &full_id
        } else {
            run_id.as_str()
        };
        let hash = hex::encode(Sha256::digest(hash_input));
        JobId::new(&format!("{hash}@{name}")).unwrap_or_else(|_| run_id.clone())
    }
}

/// The ordering key of the events with ids for this run. Runners would otherwise deliver them
/// concurrently.
pub fn ordering_key(run_id: &JobId) -> String {
    WorkflowEventRef::without_id("events")
        .job_id(run_id)
        .to_string()
}

/// Checks the sender's id for an event.
///
/// # Errors
/// A message that says what was expected and what was found.
pub fn check_event_id(id: &str) -> Result<(), InvalidEventError> {
    check_name(id).map_err(|_| {
        InvalidEventError(format!(
            "invalid id {} of an event: expected 1 to {NAME_BYTES_MAX} bytes, no control characters, no white space at \
             either end",
            quote_truncated(id)
        ))
    })
}

/// Checks the name of an event. Names with `@` are the runner's, for calls.
///
/// # Errors
/// A message that says what was expected and what was found.
pub fn check_event_name(name: &str) -> Result<(), InvalidEventError> {
    if name.contains('@') {
        return Err(InvalidEventError(format!(
            "invalid name {}: expected no @ in the name of an event",
            quote_truncated(name)
        )));
    }
    check_name(name).map_err(|error| InvalidEventError(error.to_string()))
}

/// Checks the payload of an event.
///
/// # Errors
/// A message that says what was expected and what was found.
pub fn check_payload(payload: &[u8]) -> Result<(), InvalidEventError> {
    if payload.len() > EVENT_BYTES_MAX {
        return Err(InvalidEventError(format!(
            "event of {} bytes: expected at most {EVENT_BYTES_MAX}",
            payload.len()
        )));
    }

    let text = std::str::from_utf8(payload)
        .map_err(|_| InvalidEventError("event that is not UTF-8: expected JSON".to_owned()))?;

    // Other text arrives as a string. A run would keep a mistyped object, and ignore its
    // correction.
    match serde_json::from_str::<super::RawJson>(text) {
        Err(error) if text.trim_start().starts_with(['{', '[']) => Err(InvalidEventError(format!(
            "event with invalid JSON: {error}"
        ))),
        _ => Ok(()),
    }
}

impl NewJob {
    /// The same job with the sender's id for its event. Call it before
    /// [`into_event`](Self::into_event).
    pub fn with_event_id(mut self, id: &str) -> Self {
        set(&mut self.meta, META_EVENT_ID, id.to_owned());
        self
    }

    /// The same job as an event for the run with the id `to`, which has the job's kind and queue.
    ///
    /// # Errors
    /// When the name or the payload is invalid, or the job has a setting that an event can't have.
    pub fn into_event(self, to: &JobId, name: &str) -> Result<Self, String> {
        let event = WorkflowEventRef::new(name, self.facts());
        event.check()?;
        check_payload(&self.payload)?;

        let own_key = ordering_key(to);
        let has_other_key = self
            .key()
            .is_some_and(|key| key != ConcurrencyKey::Ordering(&own_key));
        if self.id.as_ref().is_some_and(|id| *id != event.job_id(to)) {
            return Err("an event's job has no id of its own: use event_id".to_owned());
        }

        let id_until = self.facts().id_until();
        let has_other_id_until = id_until.is_some_and(|until| until != IdReservation::Ended);
        let forbidden_settings = [
            ("due time", self.due != DueTime::NOW),
            ("key", has_other_key),
            ("priority", self.priority == Priority::Low),
            ("timeout", self.timeout_ms.is_some()),
            ("id_until", has_other_id_until),
            ("on_conflict", !self.on_conflict.drops_repeats()),
        ];

        match forbidden_settings.iter().find(|(_, is_set)| *is_set) {
            Some((setting, _)) => Err(format!(
                "an event has no {setting} of its own: leave it out"
            )),
            None => Ok(addressed(self, to, name)),
        }
    }
}

/// Turns a job into an event for the run `to`, without checks. The event's job id becomes free when
/// that job ends, because a later run may have the same id as this one.
pub fn addressed(mut job: NewJob, to: &JobId, name: &str) -> NewJob {
    for (key, value) in [
        (META_TO, to.as_str()),
        (META_EVENT, name),
        (META_ID_UNTIL, "ended"),
    ] {
        set(&mut job.meta, key, value.to_owned());
    }

    let event = WorkflowEventRef::new(name, job.facts());
    if event.id.is_some() {
        job = job.with_key(ConcurrencyKey::Ordering(&ordering_key(to)));
    }
    NewJob {
        id: Some(event.job_id(to)),
        priority: Priority::High,
        ..job
    }
}

/// Applies [`NewJob::into_event`] if the job's metadata names an event. Returns other jobs
/// unchanged.
///
/// # Errors
/// As [`NewJob::into_event`].
pub fn from_meta(job: NewJob) -> Result<NewJob, InvalidEventError> {
    let run_id = job.facts().event_run_id().map(JobId::new);
    let name = job.facts().event_name().map(str::to_owned);

    match (run_id, name) {
        (None, None) if job.facts().event_id().is_some() => Err(InvalidEventError(
            "the id of an event: expected its workflow and its name too, got neither".to_owned(),
        )),
        (None, None) => Ok(job),
        (Some(run_id), Some(name)) => {
            let run_id = run_id.map_err(|error| InvalidEventError(error.to_string()))?;
            job.into_event(&run_id, &name).map_err(InvalidEventError)
        }
        _ => Err(InvalidEventError(format!(
            "{META_TO} and {META_EVENT}: expected both, got one"
        ))),
    }
}

/// How many different events without ids may wait under one job id. Each of them lists all earlier ones.
pub const WAITING_EVENTS_MAX: usize = 100;

/// What a new event does about the job that has its id.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventIdCollision {
    /// It takes the id, because that job would otherwise swallow it as a duplicate.
    TakesId,
    /// It is no repeat, but [`WAITING_EVENTS_MAX`] events wait already.
    TooMany,
    /// The rules for any job decide.
    Usual,
}

/// Compares a new event with the unfinished or kept job that has its id. lua/includes/holders.lua has the same rule.
///
/// An event without an id follows an earlier one with another payload, because it is no repeat.
pub fn collision_with(event: &NewJob, holder: &Job) -> EventIdCollision {
    let address = event.facts().event_run_id().zip(event.facts().event_name());
    if address.is_none() || event.kind != holder.kind {
        return EventIdCollision::Usual;
    }
    if address != holder.event() {
        return EventIdCollision::TakesId;
    }

    let is_repeat = event.facts().event_id().is_some() || event.payload == holder.payload;
    if is_repeat {
        EventIdCollision::Usual
    } else if holder.follows().count() + 1 >= WAITING_EVENTS_MAX {
        EventIdCollision::TooMany
    } else {
        EventIdCollision::TakesId
    }
}

impl Job {
    /// If it is an event: the id of its run, and its name.
    pub fn event(&self) -> Option<(&str, &str)> {
        let name = self.facts().event_name()?;
        Some((self.facts().event_run_id()?, name))
    }
}
