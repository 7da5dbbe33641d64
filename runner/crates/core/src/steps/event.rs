//! Events. An event is an ordinary job of its run's kind and queue, so it needs no route, right or script of its own. The
//! runner delivers it without a sandbox.

use sha2::{Digest, Sha256};

use super::{EVENT_BYTES_MAX, check_name};
use crate::hex;
use crate::job::IdUntil;
use crate::job::facts::{META_EVENT, META_ID_UNTIL, META_TO, set};
use crate::job::{Due, Job, NewJob, OnConflict, Priority};
use crate::names::{JobId, shortened};
use crate::spelled;

spelled! {
    /// The result of an event's job, as a JSON string.
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    pub enum Delivery {
        /// The run has the event, or gets it when it waits for it.
        Delivered = "delivered",
        /// The run has an earlier event of this name.
        Repeat = "repeat",
        /// The run has ended without it. After a timeout, the event waits for that end: the run may wait for it again.
        TooLate = "too_late",
        /// The run has ended and its record is gone, so it may have had an earlier event of this name.
        Unknown = "unknown",
    }
}

/// Checks the name of an event. Names with `@` are the runner's, for calls.
///
/// # Errors
/// A message that says what was expected and what was found.
pub fn check_event_name(name: &str) -> Result<(), String> {
    if name.contains('@') {
        return Err(format!(
            "invalid name {}: expected no @ in the name of an event",
            shortened(name)
        ));
    }
    check_name(name)
}

/// Checks the payload of an event.
///
/// # Errors
/// A message that says what was expected and what was found.
pub fn check_payload(payload: &[u8]) -> Result<(), String> {
    if payload.len() > EVENT_BYTES_MAX {
        return Err(format!(
            "event of {} bytes: expected at most {EVENT_BYTES_MAX}",
            payload.len()
        ));
    }
    let text =
        std::str::from_utf8(payload).map_err(|_| "event that is not UTF-8: expected JSON")?;
    // Other text arrives as a string. A run would keep a mistyped object, and ignore its correction.
    match serde_json::from_str::<super::Json>(text) {
        Err(error) if text.trim_start().starts_with(['{', '[']) => {
            Err(format!("event with invalid JSON: {error}"))
        }
        _ => Ok(()),
    }
}

/// The id of an event's job: `ID@NAME`, with a hash in place of an id that leaves no room.
pub fn event_id(to: &JobId, name: &str) -> JobId {
    let hashed = || {
        JobId::new(&format!(
            "{}@{name}",
            hex::encode(Sha256::digest(to.as_str()))
        ))
    };
    JobId::new(&format!("{to}@{name}"))
        .or_else(|_| hashed())
        .unwrap_or_else(|_| to.clone())
}

impl NewJob {
    /// The same job as an event for the run with the id `to`, which has the job's kind and queue.
    ///
    /// # Errors
    /// When the name or the payload is invalid, or the job has a setting that an event can't have.
    pub fn into_event(self, to: &JobId, name: &str) -> Result<Self, String> {
        check_event_name(name)?;
        check_payload(&self.payload)?;
        let settings = [
            (
                "id",
                self.id.as_ref().is_some_and(|id| *id != event_id(to, name)),
            ),
            ("due time", self.due != Due::NOW),
            ("key", self.key().is_some()),
            ("priority", self.priority == Priority::Low),
            ("timeout", self.timeout_ms.is_some()),
            (
                "id_until",
                self.facts()
                    .id_until()
                    .is_some_and(|until| until != IdUntil::Ended),
            ),
            ("on_conflict", self.on_conflict != OnConflict::Keep),
        ];
        match settings.iter().find(|(_, is_set)| *is_set) {
            Some((setting, _)) => Err(format!(
                "an event has no {setting} of its own: leave it out"
            )),
            None => Ok(addressed(self, to, name)),
        }
    }
}

/// Makes an event without checks. Its id is free at its end, because a later run may have the same id as this one.
pub fn addressed(mut job: NewJob, to: &JobId, name: &str) -> NewJob {
    for (key, value) in [
        (META_TO, to.as_str()),
        (META_EVENT, name),
        (META_ID_UNTIL, "ended"),
    ] {
        set(&mut job.meta, key, value.to_owned());
    }
    NewJob {
        id: Some(event_id(to, name)),
        priority: Priority::High,
        ..job
    }
}

/// Completes a job whose metadata makes it an event. Any other job stays as it is.
///
/// # Errors
/// As [`NewJob::into_event`].
pub fn from_meta(job: NewJob) -> Result<NewJob, String> {
    match (
        job.facts().event_to().map(JobId::new),
        job.facts().event().map(str::to_owned),
    ) {
        (None, None) => Ok(job),
        (Some(to), Some(name)) => job.into_event(&to.map_err(|error| error.to_string())?, &name),
        _ => Err(format!(
            "{META_TO} and {META_EVENT}: expected both, got one"
        )),
    }
}

impl Job {
    /// If it is an event: the id of its run, and its name.
    pub fn event(&self) -> Option<(&str, &str)> {
        let name = self.facts().event()?;
        Some((self.facts().event_to()?, name))
    }
}
