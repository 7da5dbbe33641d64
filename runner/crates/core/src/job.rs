//! What a job is: its parts, states and limits. Pure, no IO.

use std::str::FromStr;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::names::{JobId, Name, quote_truncated};
use crate::spelled;
use crate::words;

mod batch_scope;
mod deadline;
pub mod facts;
pub mod id_until;
mod key;
mod marks;
pub mod notes;
mod view;

pub use batch_scope::TokenBatchNameSuffix;
pub use facts::{META_EXPIRES, META_LIMIT_KEY, META_ORDERING_KEY, awaited};
pub use id_until::IdReservation;
pub use id_until::id_until;
pub use key::{BATCH_BYTES_MAX, ConcurrencyKey, KEY_BYTES_MAX};
pub use marks::{JobMarks, Mark, MarkChanges};
pub use view::{BLOCKED, BlockedByKey, JobView, StoredProgress};

/// Largest payload, in bytes.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// Longest source, in bytes.
const SOURCE_BYTES_MAX: usize = 256;
/// Longest W3C trace context, in bytes.
const TRACEPARENT_BYTES_MAX: usize = 128;
/// Largest sum of a job's meta keys and values, in bytes.
pub const META_BYTES_MAX: usize = 4 << 10;
/// Furthest due time, in milliseconds from now: 100 years of 365.25 days.
pub const DELAY_MS_MAX: u64 = 3_155_760_000_000;
/// Largest due time, in milliseconds since 1970, regardless of the clock: the largest integer that
/// a store's numbers hold exactly.
pub const DUE_MS_MAX: u64 = (1 << 53) - 1;
/// Largest age of a job that was accepted elsewhere (by a spool), in milliseconds: 30 days.
pub const AGE_MS_MAX: u64 = 2_592_000_000;
/// Attempts when neither the job nor its handler says otherwise.
pub const MAX_ATTEMPTS_DEFAULT: u32 = 5;
/// The upper limit of `max_attempts`.
pub const MAX_ATTEMPTS_MAX: u32 = 1_000;
/// Timeout of an attempt when neither the job nor its handler says otherwise, in milliseconds.
pub const TIMEOUT_MS_DEFAULT: u64 = 30_000;
/// Longest timeout of an attempt, in milliseconds: 24 hours.
pub const TIMEOUT_MS_MAX: u64 = 86_400_000;
/// A job with so many crashes in a row is a poison pill: dead-lettered as `lost`.
pub const CRASHES_MAX: u32 = 3;

spelled! {
    /// A job's priority. It applies strictly, within the job's lane and across all lanes that a
    /// runner serves.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
    pub enum Priority: Serialize, Deserialize {
        /// Before all others.
        High = "high",
        /// The default.
        #[default]
        Normal = "normal",
        /// After all others.
        Low = "low",
    }
}

impl FromStr for Priority {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        words::named(&Self::ALL, Self::as_str, text).ok_or_else(|| {
            format!(
                "invalid priority {}: expected high, normal or low",
                quote_truncated(text)
            )
        })
    }
}

spelled! {
    /// Where a job is in its life: `scheduled -> ready -> running -> completed | dead | cancelled`.
    ///
    /// A retry is `scheduled` with an attempt above 0. A job without a handler stays `ready`.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
    pub enum JobState: Serialize, Deserialize {
        /// The job's due time is in the future.
        Scheduled = "scheduled",
        /// The job is due, and a runner may claim it.
        Ready = "ready",
        /// A runner is executing the job.
        Running = "running",
        /// The job has succeeded.
        Completed = "completed",
        /// The job has failed permanently, and is a dead letter.
        Dead = "dead",
        /// The job was cancelled.
        Cancelled = "cancelled",
    }
}

impl JobState {
    /// True for `completed`, `dead` and `cancelled`.
    pub fn is_finished(self) -> bool {
        matches!(self, Self::Completed | Self::Dead | Self::Cancelled)
    }
}

impl FromStr for JobState {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        words::named(&Self::ALL, Self::as_str, text).ok_or_else(|| {
            format!(
                "invalid state {}: expected scheduled, ready, running, completed, dead or cancelled",
                quote_truncated(text)
            )
        })
    }
}

/// When a job may start. Resolved by the store, on its clock.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DueTime {
    /// This many milliseconds after the store has accepted the job.
    In(u64),
    /// At this timestamp, in milliseconds since 1970. A timestamp in the past is stored unchanged.
    At(u64),
}

impl DueTime {
    /// At once.
    pub const NOW: Self = Self::In(0);
}

spelled! {
    /// What to do when the id exists in the queue.
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
    pub enum OnConflict: Serialize, Deserialize {
        /// The job names no rule. A true repeat is dropped, and the id of a job that was cancelled before its start is free.
        /// Anything else is a conflict.
        #[default]
        Unset = "",
        /// Keep the existing job, and report that it exists.
        Keep = "keep",
        /// The new job takes the old one's place; only while that is scheduled or ready.
        Replace = "replace",
        /// Only the due time changes; only while the old job is scheduled or ready.
        Reschedule = "reschedule",
        /// Refuse.
        Reject = "reject",
    }
}

impl OnConflict {
    /// The rules that a job can name.
    pub const NAMED: [Self; 4] = [Self::Keep, Self::Replace, Self::Reschedule, Self::Reject];

    /// Whether it changes a waiting job with the id, and takes the id of a finished one.
    pub fn changes_holder(self) -> bool {
        matches!(self, Self::Replace | Self::Reschedule)
    }

    /// Whether the store answers `kept` when it gets the same job twice.
    pub fn drops_repeats(self) -> bool {
        matches!(self, Self::Unset | Self::Keep)
    }
}

impl FromStr for OnConflict {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        words::named(&Self::NAMED, Self::as_str, text).ok_or_else(|| {
            format!(
                "invalid value {}: expected keep, replace, reschedule or reject",
                quote_truncated(text)
            )
        })
    }
}

/// A job as it is handed to a store. Limits are checked by [`NewJob::validate`], which every
/// store calls before it takes anything.
#[derive(Debug, Clone, PartialEq)]
pub struct NewJob {
    /// Chosen by the caller, or by the store when `None`.
    pub id: Option<JobId>,
    /// Which handler runs it.
    pub kind: Name,
    /// Where it waits: the kind's own name unless the caller says otherwise.
    pub queue: Name,
    /// Its urgency.
    pub priority: Priority,
    /// When it may start.
    pub due: DueTime,
    /// How long ago it was accepted, in milliseconds: 0, except for a job from a spool. The store
    /// backdates the job by this much, and its delay counts from then.
    pub age_ms: u64,
    /// Opaque bytes for the handler.
    pub payload: Bytes,
    /// Attempts it may use; the handler's when `None`.
    pub max_attempts: Option<u32>,
    /// Timeout of an attempt in milliseconds; the handler's when `None`, never more than the
    /// handler's.
    pub timeout_ms: Option<u64>,
    /// Metadata for the handler and for people, in this order.
    pub meta: Vec<(String, String)>,
    /// W3C trace context of the producer.
    pub traceparent: Option<String>,
    /// Who enqueued it and from where, for people.
    pub source: String,
    /// What to do when the id exists.
    pub on_conflict: OnConflict,
}

impl NewJob {
    /// A job of `kind` on the kind's own queue, due at once, with an empty payload and all
    /// defaults.
    pub fn new(kind: Name) -> Self {
        Self {
            id: None,
            queue: kind.clone(),
            kind,
            priority: Priority::Normal,
            due: DueTime::NOW,
            age_ms: 0,
            payload: Bytes::new(),
            max_attempts: None,
            timeout_ms: None,
            meta: Vec::new(),
            traceparent: None,
            source: String::new(),
            on_conflict: OnConflict::Unset,
        }
    }

    /// The rule that applies. `keep` is the default with `id_until`, which merges different jobs on purpose, for the last job
    /// of a batch, whose payload the store overwrites, and for the jobs of a workflow's call. lua/includes/job_reader.lua has the same rule.
    pub fn conflict_rule(&self) -> OnConflict {
        let facts = self.facts();
        let is_part_of_call = facts.has_caller();
        let keeps_by_default =
            facts.id_until().is_some() || facts.after_batch().is_some() || is_part_of_call;

        match self.on_conflict {
            OnConflict::Unset if keeps_by_default => OnConflict::Keep,
            rule => rule,
        }
    }

    /// The job's acceptance time and due time, given the current time `now_ms`, all in milliseconds
    /// since 1970.
    pub fn times(&self, now_ms: u64) -> (u64, u64) {
        let accepted_ms = now_ms.saturating_sub(self.age_ms);
        let due_ms = match self.due {
            DueTime::In(ms) => accepted_ms.saturating_add(ms),
            // The Redis store treats the due time 0 as damage.
            DueTime::At(ms) => ms.max(1),
        };

        let debounces = self.on_conflict.changes_holder();
        if debounces && let Some(max_delay_ms) = self.put_off_ms() {
            let latest_due_ms = accepted_ms.saturating_add(max_delay_ms);
            return (accepted_ms, due_ms.min(latest_due_ms));
        }
        (accepted_ms, due_ms)
    }

    /// Sets an expiry: the job is cancelled unless it starts within `expires_in_ms` of its
    /// acceptance. `now_ms` is the current time since 1970.
    ///
    /// # Errors
    /// When the job would not be due by then.
    pub fn expiring_in(mut self, expires_in_ms: u64, now_ms: u64) -> Result<Self, String> {
        let (accepted_ms, due_ms) = self.times(now_ms);
        let delay_ms = due_ms.saturating_sub(accepted_ms);
        if expires_in_ms > DELAY_MS_MAX || expires_in_ms <= delay_ms {
            return Err(
                "expected longer than until the job is due, and at most 100 years".to_owned(),
            );
        }

        facts::set(&mut self.meta, META_EXPIRES, expires_in_ms.to_string());
        Ok(self)
    }

    /// Checks every limit that needs no clock.
    ///
    /// # Errors
    /// A message that says what was expected and what was found.
    pub fn validate(&self) -> Result<(), String> {
        if self.age_ms > AGE_MS_MAX {
            return Err(format!(
                "accepted {} ms ago: expected at most 30 days ({AGE_MS_MAX} ms)",
                self.age_ms
            ));
        }

        let payload_bytes = self.payload.len();
        if payload_bytes > PAYLOAD_BYTES_MAX {
            return Err(format!(
                "payload of {payload_bytes} bytes: expected at most {PAYLOAD_BYTES_MAX} (1 MiB)"
            ));
        }

        self.check_due_time()?;
        self.check_attempt_limits()?;
        self.check_metadata()?;
        if crate::names::is_for_keys(&self.kind) {
            return Err(format!("invalid kind {}: no kind ends with .-", self.kind));
        }

        check_text_field("source", &self.source, SOURCE_BYTES_MAX)?;
        if let Some(traceparent) = &self.traceparent {
            check_text_field("traceparent", traceparent, TRACEPARENT_BYTES_MAX)?;
        }
        Ok(())
    }

    fn check_due_time(&self) -> Result<(), String> {
        match self.due {
            DueTime::In(ms) if ms > DELAY_MS_MAX => Err(format!(
                "delay of {ms} ms: expected at most 100 years ({DELAY_MS_MAX} ms)"
            )),
            DueTime::At(ms) if ms > DUE_MS_MAX => Err(format!(
                "due time of {ms} ms: expected at most {DUE_MS_MAX}, and 100 years ahead"
            )),
            _ => Ok(()),
        }
    }

    fn check_attempt_limits(&self) -> Result<(), String> {
        if let Some(attempts) = self.max_attempts
            && !(1..=MAX_ATTEMPTS_MAX).contains(&attempts)
        {
            return Err(format!(
                "max_attempts of {attempts}: expected 1 to {MAX_ATTEMPTS_MAX}"
            ));
        }

        if let Some(ms) = self.timeout_ms
            && !(1..=TIMEOUT_MS_MAX).contains(&ms)
        {
            return Err(format!(
                "timeout of {ms} ms: expected 1 ms to 24 h ({TIMEOUT_MS_MAX} ms)"
            ));
        }
        Ok(())
    }

    fn check_metadata(&self) -> Result<(), String> {
        facts::check_size(&self.meta)?;
        if self.meta.iter().any(|(key, _)| key.is_empty()) {
            return Err("empty meta key: expected a name before the value".to_owned());
        }

        self.check_key_and_batch()?;
        facts::check_time_keys(&self.meta)
    }
}

fn check_text_field(field: &str, text: &str, max_bytes: usize) -> Result<(), String> {
    if text.len() > max_bytes || text.chars().any(char::is_control) {
        return Err(format!(
            "invalid {field}: expected at most {max_bytes} bytes without control characters"
        ));
    }
    Ok(())
}

/// A stored job, with its id and its time of acceptance. Attempts don't change it.
#[derive(Debug, Clone, PartialEq)]
pub struct Job {
    /// Its id within the queue.
    pub id: JobId,
    /// Which handler runs it.
    pub kind: Name,
    /// Where it waits.
    pub queue: Name,
    /// Its urgency.
    pub priority: Priority,
    /// When the store accepted it, in milliseconds since 1970 on the store's clock.
    pub enqueued_ms: u64,
    /// Attempts that the job itself asks for.
    pub max_attempts: Option<u32>,
    /// Timeout that the job itself asks for, in milliseconds.
    pub timeout_ms: Option<u64>,
    /// Metadata for the handler and for people.
    pub meta: Vec<(String, String)>,
    /// W3C trace context of the producer.
    pub traceparent: Option<String>,
    /// Who enqueued it and from where.
    pub source: String,
    /// Opaque bytes for the handler.
    pub payload: Bytes,
}
