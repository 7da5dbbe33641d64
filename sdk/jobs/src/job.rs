//! Job types, and the builder for a job's settings.

use std::time::{Duration, SystemTime};

use serde::Serialize;

use crate::durations::millis_rounded_up;
use crate::fields::{Due, JobFields, Priority};
use crate::json::to_payload;

/// A type that is the payload of one kind of job. [Derive](macro@crate::Job) it.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not a job",
    note = "add `#[derive(hourhand_jobs::Job)]` and `#[job(kind = \"...\")]` to the type"
)]
pub trait Job: Sized {
    /// The kind under which its jobs are enqueued and stored. For a renamed kind, that is the alias.
    const KIND: &'static str;
    /// The kind of its handler, which differs from [`KIND`](Self::KIND) only after a rename.
    const HANDLER_KIND: &'static str = Self::KIND;

    /// A new job with this value as its payload.
    fn job(&self) -> NewJob
    where
        Self: Serialize,
    {
        NewJob::untyped(Self::KIND, self)
    }
}

/// What an enqueue does if another job has its id.
///
/// By default, a repeat of that job is dropped, a job that was cancelled before its start gives way, and anything else is a conflict.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum OnConflict {
    /// Succeeds, and changes nothing. This is the default with [`id_until`](NewJob::id_until).
    Keep,
    /// Is a conflict, and changes nothing.
    Reject,
    /// Overwrites a waiting job, or creates a new job if that one has ended. A running job is a conflict.
    Replace,
    /// Changes the due time of a waiting job, or creates a new job if that one has ended.
    Reschedule,
}

impl OnConflict {
    /// The word for this rule in JSON and on the command line.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Keep => "keep",
            Self::Reject => "reject",
            Self::Replace => "replace",
            Self::Reschedule => "reschedule",
        }
    }
}

/// When a job frees its id. By default, that is 12 hours after its end.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[non_exhaustive]
pub enum IdUntil {
    /// When the job starts.
    Started,
    /// When the job ends.
    Ended,
    /// This long after the enqueue, once the job has ended.
    After(Duration),
}

/// A job with its settings. The client or the outbox checks the settings when you enqueue it.
///
/// ```
/// use hourhand_jobs::{IdUntil, Job, OnConflict, minutes, seconds};
///
/// #[derive(serde::Serialize, Job)]
/// #[job(kind = "reindex")]
/// struct Reindex(u64);
///
/// // A debounce: it starts 30 seconds after the last edit, but at most 10 minutes after the first.
/// let job = Reindex(7)
///     .job()
///     .id("product-7")
///     .id_until(IdUntil::Started)
///     .on_conflict(OnConflict::Reschedule)
///     .delay(seconds(30))
///     .at_latest(minutes(10));
/// # hourhand_jobs::outbox::Outbox::new(hourhand_jobs::Dialect::Sqlite).enqueue(&job).unwrap();
/// ```
#[derive(Debug, Clone)]
#[must_use = "nothing is enqueued until you pass the job to a client or an outbox"]
pub struct NewJob {
    pub(crate) fields: JobFields,
    pub(crate) is_payload_json: bool,
    pub(crate) on_conflict: Option<OnConflict>,
    pub(crate) traceparent: Option<String>,
    /// A mistake in a call of the builder, which the enqueue returns.
    pub(crate) error: Option<String>,
}

impl NewJob {
    /// A job of a kind that has no type, such as a handler in SQL. The payload is written as JSON, and `&()` is none.
    pub fn untyped(kind: impl Into<String>, payload: &(impl Serialize + ?Sized)) -> Self {
        let mut job = Self::from_bytes(kind, []);
        job.is_payload_json = true;

        match to_payload(payload) {
            Ok(json) => job.fields.payload = json,
            Err(error) => {
                job.error = Some(format!("the payload cannot be written as JSON: {error}"))
            }
        }
        job
    }

    /// A job whose handler takes these bytes as they are.
    pub fn from_bytes(kind: impl Into<String>, payload: impl Into<Vec<u8>>) -> Self {
        Self {
            fields: JobFields::new(kind.into(), payload.into()),
            is_payload_json: false,
            on_conflict: None,
            traceparent: None,
            error: None,
        }
    }

    /// Sets the id, which is unique within the queue: see [`OnConflict`]. By default, each enqueue makes a random id.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.fields.id = Some(id.into());
        self
    }

    /// Makes the job due this long after the enqueue, or after the insert of its outbox row.
    pub fn delay(self, delay: Duration) -> Self {
        self.due(Due::In(delay))
    }

    /// Makes the job due at this time. The timestamps of chrono, jiff and time work too.
    pub fn at(self, time: impl Into<SystemTime>) -> Self {
        self.due(Due::At(time.into()))
    }

    fn due(mut self, due: Due) -> Self {
        if let (Due::In(delay), Due::At(_)) | (Due::At(_), Due::In(delay)) = (self.fields.due, due)
            && !delay.is_zero()
        {
            self.error = Some("due time: expected delay or at, got both".to_owned());
        }

        self.fields.due = due;
        self
    }

    /// Sets the time after which no attempt starts. `Due::In(minutes(10))` counts from the enqueue.
    pub fn deadline(mut self, deadline: Due) -> Self {
        self.fields.set_deadline(deadline);
        self
    }

    /// Like a [`deadline`](Self::deadline), but only for the first attempt.
    pub fn expires_in(self, duration: Duration) -> Self {
        self.meta(
            "hourhand.expires_in",
            millis_rounded_up(duration).to_string(),
        )
    }

    /// Sets what happens if another job has the [`id`](Self::id).
    pub fn on_conflict(mut self, rule: OnConflict) -> Self {
        self.on_conflict = Some(rule);
        self
    }

    /// Sets when the job frees its [`id`](Self::id).
    pub fn id_until(self, until: IdUntil) -> Self {
        let value = match until {
            IdUntil::Started => "started".to_owned(),
            IdUntil::Ended => "ended".to_owned(),
            IdUntil::After(duration) => millis_rounded_up(duration).to_string(),
        };
        self.meta("hourhand.id_until", value)
    }

    /// Limits how long [`OnConflict::Replace`] and [`OnConflict::Reschedule`] can postpone the waiting job in total.
    pub fn at_latest(self, duration: Duration) -> Self {
        self.meta(
            "hourhand.at_latest",
            millis_rounded_up(duration).to_string(),
        )
    }

    /// Sets the queue. The default is the name of the kind.
    pub fn queue(mut self, queue: impl Into<String>) -> Self {
        self.fields.queue = Some(queue.into());
        self
    }

    /// Sets the priority.
    pub fn priority(mut self, priority: Priority) -> Self {
        self.fields.priority = priority;
        self
    }

    /// Sets the number of attempts, 1 to 1,000. The default is the handler's number.
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.fields.max_attempts = Some(attempts);
        self
    }

    /// Limits the time of an attempt, 1 ms to 24 h. If the handler's timeout is shorter, that one applies.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.fields.timeout = Some(timeout);
        self
    }

    /// Sets the ordering key. Jobs of a queue with the same key run one at a time, in order.
    pub fn ordering_key(self, key: impl Into<String>) -> Self {
        self.meta("hourhand.ordering_key", key)
    }

    /// Sets the limit key. Jobs with the same key share the per-key limits of their manifest.
    pub fn limit_key(self, key: impl Into<String>) -> Self {
        self.meta("hourhand.limit_key", key)
    }

    /// Adds the job to a batch.
    pub fn batch(self, name: impl Into<String>) -> Self {
        self.meta("hourhand.batch", name)
    }

    /// Starts the job once all jobs of a batch have ended. It gets the batch's counts as its payload,
    /// so create it without one: `NewJob::untyped(Report::KIND, &())`.
    pub fn after_batch(self, name: impl Into<String>) -> Self {
        self.meta("hourhand.after_batch", name)
    }

    /// Attaches metadata. Keys that begin with `hourhand.` are reserved.
    pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.fields.replace_meta(key.into(), value.into());
        self
    }

    /// Sets the W3C trace context that the job continues.
    pub fn traceparent(mut self, traceparent: impl Into<String>) -> Self {
        self.traceparent = Some(traceparent.into());
        self
    }
}
