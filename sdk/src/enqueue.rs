//! Jobs that a handler enqueues.

use std::time::{Duration, SystemTime};

use serde::Serialize;

use crate::spans::whole_milliseconds;
use crate::{Context, Raw, Refused, host};

pub(crate) const META_DEADLINE: &str = "hourhand.deadline";

/// How urgent a job is among the jobs of its queue and kind.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum Priority {
    /// Before all others.
    High,
    /// What a job has unless somebody says otherwise.
    #[default]
    Normal,
    /// After all others.
    Low,
}

/// When an enqueued job may start.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Due {
    /// So long after the job that enqueues it has completed.
    In(Duration),
    /// At this instant; a job keeps one that has passed, and is ready at once.
    At(SystemTime),
}

/// A job on its way to the host.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct NewJob {
    pub(crate) kind: String,
    pub(crate) queue: Option<String>,
    pub(crate) id: Option<String>,
    pub(crate) priority: Priority,
    pub(crate) due: Due,
    pub(crate) max_attempts: Option<u32>,
    pub(crate) timeout: Option<Duration>,
    pub(crate) meta: Vec<(String, String)>,
    pub(crate) payload: Vec<u8>,
}

/// What can be a job's payload: whatever serde writes as JSON, or [`Raw`] for bytes as they are. `()` is an empty payload.
#[diagnostic::on_unimplemented(
    message = "a job cannot have `{Self}` as its payload",
    note = "derive `Serialize` for it, or pass `Raw(bytes)` to give the bytes as they are"
)]
pub trait IntoPayload {
    /// The payload's bytes.
    ///
    /// # Errors
    /// [`Refused::Invalid`] when the value cannot be written as JSON.
    fn into_payload(self) -> Result<Vec<u8>, Refused>;
}

impl<T: Serialize> IntoPayload for T {
    fn into_payload(self) -> Result<Vec<u8>, Refused> {
        let bytes = serde_json::to_vec(&self).map_err(|error| {
            Refused::Invalid(format!("the payload cannot be written as JSON: {error}"))
        })?;
        // `()` and unit structs say nothing.
        Ok(if size_of::<T>() == 0 && bytes == b"null" {
            Vec::new()
        } else {
            bytes
        })
    }
}

impl IntoPayload for Raw {
    fn into_payload(self) -> Result<Vec<u8>, Refused> {
        Ok(self.0)
    }
}

/// A job that is being described; [`send`](Self::send) enqueues it.
///
/// It comes into being together with this job's completion, or not at all: an attempt that fails enqueues nothing.
#[derive(Debug, Clone)]
#[must_use = "nothing is enqueued until `.send()`"]
pub struct Enqueue {
    job: NewJob,
    /// Why the payload is none.
    broken: Option<Refused>,
}

impl Context {
    /// A job of `kind` for later, which [`Enqueue::send`] enqueues. The manifest says which kinds may be enqueued, and how many jobs.
    ///
    /// ```
    /// use hourhand_sdk::prelude::*;
    ///
    /// #[derive(Serialize)]
    /// struct Notify {
    ///     order_id: u64,
    /// }
    ///
    /// #[handler]
    /// fn order_close(ctx: &Context, order_id: u64) -> Result<(), Failure> {
    ///     ctx.enqueue("order_notify", &Notify { order_id }).delay(minutes(5)).send()?;
    ///     ctx.enqueue("picture_scale", Raw(vec![0xff, 0xd8])).priority(Priority::Low).send()?;
    ///     Ok(())
    /// }
    ///
    /// let run = TestHost::new().run::<order_close>("7");
    /// assert_eq!(run.enqueued[0].payload, br#"{"order_id":7}"#);
    /// assert_eq!(run.enqueued[0].due, Due::In(minutes(5)));
    /// assert_eq!(run.enqueued[1].kind, "picture_scale");
    /// ```
    pub fn enqueue(&self, kind: impl Into<String>, payload: impl IntoPayload) -> Enqueue {
        let (payload, broken) = match payload.into_payload() {
            Ok(bytes) => (bytes, None),
            Err(refused) => (Vec::new(), Some(refused)),
        };
        let job = NewJob {
            kind: kind.into(),
            queue: None,
            id: None,
            priority: Priority::Normal,
            due: Due::In(Duration::ZERO),
            max_attempts: None,
            timeout: None,
            meta: Vec::new(),
            payload,
        };
        Enqueue { job, broken }
    }

    /// Sends an event to the run of this kind and id. Returns the id of the event's job.
    ///
    /// # Errors
    /// As [`Enqueue::send`].
    pub fn send(
        &self,
        kind: &str,
        id: &str,
        event: &str,
        data: impl IntoPayload,
    ) -> Result<String, Refused> {
        self.enqueue(kind, data).event(id, event).send()
    }
}

impl Enqueue {
    /// Lets it start so long after this job has completed; at once when nobody says otherwise.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.job.due = Due::In(delay);
        self
    }

    /// Lets it start at this instant.
    pub fn at(mut self, time: SystemTime) -> Self {
        self.job.due = Due::At(time);
        self
    }

    /// Starts no attempt of it after this time. `Due::In(minutes(10))` counts from this job's completion.
    pub fn deadline(mut self, deadline: Due) -> Self {
        self.job.meta.retain(|(key, _)| key != META_DEADLINE);
        match deadline {
            Due::In(span) => self.meta(META_DEADLINE, whole_milliseconds(span).to_string()),
            Due::At(time) => self.meta(META_DEADLINE, format!("@{}", since_1970_ms(time))),
        }
    }

    /// Chooses its id. If another job of the same queue has the id, or has ended with it within the last 12 hours, this one is not enqueued.
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.job.id = Some(id.into());
        self
    }

    /// Names the queue in which it waits; its kind's own name when nobody says otherwise.
    pub fn queue(mut self, queue: impl Into<String>) -> Self {
        self.job.queue = Some(queue.into());
        self
    }

    /// Sets how urgent it is.
    pub fn priority(mut self, priority: Priority) -> Self {
        self.job.priority = priority;
        self
    }

    /// Sets how many attempts it has, 1 to 1,000; its handler's number when nobody says otherwise.
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.job.max_attempts = Some(attempts);
        self
    }

    /// Sets the wall time of an attempt, 1 ms to 24 h, which its handler's may shorten.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.job.timeout = Some(timeout);
        self
    }

    /// Attaches a fact for its handler and for people. Keys that begin with `hourhand.` are the runner's own.
    pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.job.meta.push((key.into(), value.into()));
        self
    }

    /// Gives it an ordering key: jobs with the same one in a queue run one at a time, in order.
    pub fn ordering_key(self, key: impl Into<String>) -> Self {
        self.meta("hourhand.ordering_key", key)
    }

    /// Gives it a limit key: jobs with the same one share the limits that the manifest of their kind sets for each key.
    pub fn limit_key(self, key: impl Into<String>) -> Self {
        self.meta("hourhand.limit_key", key)
    }

    /// Adds it to a batch.
    pub fn batch(self, name: impl Into<String>) -> Self {
        self.meta("hourhand.batch", name)
    }

    /// Lets it start once all jobs of a batch have ended. Its payload must be empty, `()`: it gets their numbers, as `{"batch":"night","jobs":3,"completed":2,"dead":1,"cancelled":0}`.
    ///
    /// ```
    /// use hourhand_sdk::prelude::*;
    ///
    /// #[handler]
    /// fn night(ctx: &Context) -> Result<(), Failure> {
    ///     for shop in 1..=3 {
    ///         ctx.enqueue("count_stock", shop).batch("night").send()?;
    ///     }
    ///     ctx.enqueue("stock_report", ()).after_batch("night").send()?;
    ///     Ok(())
    /// }
    ///
    /// assert_eq!(TestHost::new().run::<night>("").enqueued.len(), 4);
    /// ```
    pub fn after_batch(self, name: impl Into<String>) -> Self {
        self.meta("hourhand.after_batch", name)
    }

    /// Says how long no other job may have its id: `"started"`, `"ended"`, or milliseconds from now on.
    pub fn id_until(self, until: impl Into<String>) -> Self {
        self.meta("hourhand.id_until", until)
    }

    /// Makes it an event for the run with this id, which has the same kind and queue.
    pub fn event(self, id: &str, name: &str) -> Self {
        self.meta("hourhand.to", id).meta("hourhand.event", name)
    }

    /// Gives an [`event`](Self::event) an id of at most 100 bytes. The run reads each event with an id once, in order, and drops
    /// a repeat of the same name and id. Without an id, the run keeps only the first event of a name.
    pub fn event_id(self, id: impl Into<String>) -> Self {
        self.meta("hourhand.event_id", id)
    }

    /// Enqueues it, and returns its id.
    ///
    /// # Errors
    /// [`Refused`]: the manifest does not grant it, there are too many, or something of it is not valid.
    pub fn send(self) -> Result<String, Refused> {
        host::jobs::enqueue(&self.for_host()?).map_err(host::refused)
    }

    pub(crate) fn for_host(self) -> Result<host::jobs::NewJob, Refused> {
        let job = self.job;
        #[cfg(target_family = "wasm")]
        let job = lowered(job);
        self.broken.map_or(Ok(job), Err)
    }
}

/// A time before 1970 is in the past.
fn since_1970_ms(time: SystemTime) -> u64 {
    whole_milliseconds(
        time.duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default(),
    )
}

/// The job in the types of `wit/job.wit`.
#[cfg(target_family = "wasm")]
fn lowered(job: NewJob) -> host::jobs::NewJob {
    use crate::host::jobs;

    let due = match job.due {
        Due::In(delay) => jobs::Due::In(whole_milliseconds(delay)),
        Due::At(time) => jobs::Due::At(since_1970_ms(time)),
    };
    let priority = match job.priority {
        Priority::High => jobs::Priority::High,
        Priority::Normal => jobs::Priority::Normal,
        Priority::Low => jobs::Priority::Low,
    };
    jobs::NewJob {
        kind: job.kind,
        queue: job.queue,
        id: job.id,
        priority,
        due,
        max_attempts: job.max_attempts,
        timeout_ms: job.timeout.map(whole_milliseconds),
        meta: job.meta,
        payload: job.payload,
    }
}
