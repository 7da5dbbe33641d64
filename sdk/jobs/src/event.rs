//! The builder for an event.

use serde::Serialize;

use crate::NewJob;

/// An event for a workflow, which is a job whose handler has steps.
///
/// ```
/// use hourhand_jobs::NewEvent;
///
/// let event = NewEvent::new("order_life", "order-7", "paid", &990).event_id("evt-41");
/// # hourhand_jobs::outbox::Outbox::new(hourhand_jobs::Dialect::Sqlite).send(&event).unwrap();
/// ```
#[derive(Debug, Clone)]
#[must_use = "nothing is sent until you pass the event to a client or an outbox"]
pub struct NewEvent(pub(crate) NewJob);

impl NewEvent {
    /// The event `name` for the workflow with this kind and id. The payload is written as JSON, and `&()` is none.
    pub fn new(
        kind: impl Into<String>,
        id: impl Into<String>,
        name: impl Into<String>,
        payload: &(impl Serialize + ?Sized),
    ) -> Self {
        let job = NewJob::untyped(kind, payload);
        Self(job.meta("hourhand.to", id).meta("hourhand.event", name))
    }

    /// Gives the event an id of at most 100 bytes. A workflow reads each name and id once.
    /// Without an id, an event with the same name and payload is a repeat.
    pub fn event_id(self, id: impl Into<String>) -> Self {
        Self(self.0.meta("hourhand.event_id", id))
    }

    /// Names the workflow's queue. The default is the name of its kind.
    pub fn queue(self, queue: impl Into<String>) -> Self {
        Self(self.0.queue(queue))
    }
}
