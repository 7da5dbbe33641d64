//! Jobs that a handler enqueues.

use std::any::type_name_of_val;
use std::time::{Duration, SystemTime};

use hourhand_jobs::__private::{JobFields, to_json_or_empty, to_payload};
use hourhand_jobs::Job;
use serde::Serialize;

use crate::OnConflict;
use crate::steps::refuse_value;
use crate::{Context, Due, Priority, Raw, Refused, host};

const META_EVENT: &str = "hourhand.event";

/// A type that can be a job's payload: whatever serde writes as JSON, or [`Raw`] for plain bytes.
/// `()` is an empty payload.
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
        to_json_or_empty(&self).map_err(|error| invalid_payload(&error))
    }
}

fn invalid_payload(error: &serde_json::Error) -> Refused {
    Refused::Invalid(format!("the payload cannot be written as JSON: {error}"))
}

impl IntoPayload for Raw {
    fn into_payload(self) -> Result<Vec<u8>, Refused> {
        Ok(self.0)
    }
}

/// A builder for a follow-up job. [`send`](Self::send) enqueues the job.
///
/// The job is committed together with its parent's completion. A failed attempt enqueues nothing.
#[derive(Debug, Clone)]
#[must_use = "nothing is enqueued until `.send()`"]
pub struct Enqueue {
    job: JobFields,
    /// Set if the payload could not be serialized. `send` returns this error.
    payload_error: Option<Refused>,
    /// Whether the payload was bytes, and has become a JSON list of numbers.
    has_bytes_as_json: bool,
}

impl Context {
    /// Starts building a follow-up job of `kind`, which [`Enqueue::send`] enqueues.
    /// The manifest limits the kinds and the number of such jobs.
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
        let has_bytes_as_json = is_bytes_type(type_name_of_val(&payload));
        let (payload, payload_error) = match payload.into_payload() {
            Ok(bytes) => (bytes, None),
            Err(refused) => (Vec::new(), Some(refused)),
        };

        Enqueue {
            job: JobFields::new(kind.into(), payload),
            payload_error,
            has_bytes_as_json,
        }
    }

    /// Like [`enqueue`](Self::enqueue), for a type that has its kind, so a wrong payload doesn't compile.
    ///
    /// ```
    /// use hourhand_jobs::Job;
    /// use hourhand_sdk::prelude::*;
    ///
    /// #[derive(Serialize, Deserialize, Job)]
    /// #[job(kind = "remind")]
    /// struct Remind {
    ///     order: u64,
    /// }
    ///
    /// #[handler]
    /// fn order_ship(ctx: &Context, order: u64) -> Result<String, Failure> {
    ///     Ok(ctx.enqueue_typed(&Remind { order }).delay(days(7)).send()?)
    /// }
    ///
    /// let run = TestHost::new().run::<order_ship>("7");
    /// assert_eq!(run.enqueued[0].kind, "remind");
    /// assert_eq!(run.enqueued[0].payload, br#"{"order":7}"#);
    /// ```
    pub fn enqueue_typed<J: Job + Serialize>(&self, job: &J) -> Enqueue {
        match to_payload(job) {
            Ok(payload) => self.enqueue(J::KIND, Raw(payload)),
            Err(error) => Enqueue {
                payload_error: Some(invalid_payload(&error)),
                ..self.enqueue(J::KIND, ())
            },
        }
    }

    /// Like [`enqueue`](Self::enqueue), with these bytes as the payload. Use it for a handler that
    /// takes `Vec<u8>`, `&[u8]` or [`Raw`], because `enqueue` writes a `Vec<u8>` as a JSON list.
    ///
    /// ```
    /// use hourhand_sdk::prelude::*;
    ///
    /// #[handler]
    /// fn upload(ctx: &Context, picture: Vec<u8>) -> Result<String, Failure> {
    ///     Ok(ctx.enqueue_bytes("thumbnail", picture).send()?)
    /// }
    ///
    /// assert_eq!(TestHost::new().run::<upload>("GIF").enqueued[0].payload, b"GIF");
    /// ```
    pub fn enqueue_bytes(&self, kind: impl Into<String>, bytes: impl AsRef<[u8]>) -> Enqueue {
        self.enqueue(kind, Raw(bytes.as_ref().to_vec()))
    }

    /// Sends an event to the workflow of this kind and id. Returns the id of the event's job.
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
    /// Makes the job due this long after its parent has completed. The default is no delay.
    pub fn delay(mut self, delay: Duration) -> Self {
        self.job.due = Due::In(delay);
        self
    }

    /// Makes the job due at this time.
    pub fn at(mut self, time: SystemTime) -> Self {
        self.job.due = Due::At(time);
        self
    }

    /// Sets the time after which no attempt of the job starts. `Due::In(minutes(10))` counts from
    /// the parent's completion.
    pub fn deadline(mut self, deadline: Due) -> Self {
        self.job.set_deadline(deadline);
        self
    }

    /// Sets the job's id. If another job of the same queue has it, or has ended with it within the last 12 hours,
    /// [`on_conflict`](Self::on_conflict) decides. To free it sooner, use [`id_until`](Self::id_until).
    pub fn id(mut self, id: impl Into<String>) -> Self {
        self.job.id = Some(id.into());
        self
    }

    /// Sets the job's queue. The default is the name of its kind.
    pub fn queue(mut self, queue: impl Into<String>) -> Self {
        self.job.queue = Some(queue.into());
        self
    }

    /// Sets the job's priority.
    pub fn priority(mut self, priority: Priority) -> Self {
        self.job.priority = priority;
        self
    }

    /// Sets the job's number of attempts, 1 to 1,000. The default is its handler's number.
    pub fn max_attempts(mut self, attempts: u32) -> Self {
        self.job.max_attempts = Some(attempts);
        self
    }

    /// Sets the timeout of an attempt, 1 ms to 24 h. If the handler's timeout is shorter, that one
    /// applies. Waits for a core, memory or a database connection don't count.
    pub fn timeout(mut self, timeout: Duration) -> Self {
        self.job.timeout = Some(timeout);
        self
    }

    /// Attaches metadata to the job. Keys that begin with `hourhand.` are reserved.
    pub fn meta(mut self, key: impl Into<String>, value: impl Into<String>) -> Self {
        self.job.meta.push((key.into(), value.into()));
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

    /// Starts the job once all jobs of a batch have ended. Pass `()` as its payload, because it
    /// gets the batch's counts: `{"batch":"night","jobs":3,"completed":2,"dead":1,"cancelled":0}`.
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

    /// Sets how long the job reserves its id: `"started"`, `"ended"`, or milliseconds from now on.
    pub fn id_until(self, until: impl Into<String>) -> Self {
        self.meta("hourhand.id_until", until)
    }

    /// Chooses what happens if another job has the [id](Self::id).
    ///
    /// By default, a repeat of that job is dropped, and a job that was cancelled before its start gives way. In any other case,
    /// and after any other conflict, the new job becomes a dead letter. Your own job still completes.
    pub fn on_conflict(self, rule: OnConflict) -> Self {
        self.meta("hourhand.on_conflict", rule.as_str())
    }

    /// Makes the job an event for the workflow with this id, which has the same kind and queue.
    pub fn event(self, id: &str, name: &str) -> Self {
        self.meta("hourhand.to", id).meta(META_EVENT, name)
    }

    /// Gives an [`event`](Self::event) an id of at most 100 bytes. The workflow reads each event with an id once, in order, and drops
    /// a repeat of the same name and id. Without an id, an event with the same name and payload is a repeat.
    pub fn event_id(self, id: impl Into<String>) -> Self {
        self.meta("hourhand.event_id", id)
    }

    /// Enqueues the job, and returns its id.
    ///
    /// # Errors
    /// [`Refused`] if the manifest doesn't grant the job, a limit is reached, or the job is invalid.
    pub fn send(self) -> Result<String, Refused> {
        let job = self.into_host_job()?;
        host::jobs::enqueue(&job).map_err(host::refused)
    }

    pub(crate) fn into_host_job(self) -> Result<host::jobs::NewJob, Refused> {
        let job = self.job;

        // A workflow reads its events as JSON, so it gets the same bytes back.
        if self.has_bytes_as_json && !job.meta.iter().any(|(key, _)| key == META_EVENT) {
            refuse_value(format!(
                "the bytes for a job of {:?} would be enqueued as a JSON list of numbers, and a handler that takes Vec<u8> would get \
                 the text of that list: use enqueue_bytes or Raw(bytes). To keep the list, pass sql::Json(bytes)",
                job.kind
            ));
        }

        #[cfg(target_family = "wasm")]
        let job = to_wit_job(job);

        match self.payload_error {
            Some(error) => Err(error),
            None => Ok(job),
        }
    }
}

/// Whether the type of this name is a sequence of bytes, or a reference to one.
fn is_bytes_type(name: &str) -> bool {
    let name = name.trim_start_matches('&').trim_start_matches("mut ");
    let is_owned_slice =
        name.starts_with("alloc::") && name.ends_with("[u8]>") && !name.contains('&');

    is_owned_slice
        || name.starts_with("[u8")
        || matches!(name, "alloc::vec::Vec<u8>" | "bytes::bytes::Bytes")
}

/// The job in the types of `wit/job.wit`.
#[cfg(target_family = "wasm")]
fn to_wit_job(job: JobFields) -> host::jobs::NewJob {
    use hourhand_jobs::__private::{millis_rounded_up, unix_ms};

    use crate::host::jobs;

    let due = match job.due {
        Due::In(delay) => jobs::Due::In(millis_rounded_up(delay)),
        Due::At(time) => jobs::Due::At(unix_ms(time)),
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
        timeout_ms: job.timeout.map(millis_rounded_up),
        meta: job.meta,
        payload: job.payload,
    }
}
