//! The keys of a job and of an edit in requests: for the parser, and for the OpenAPI document.

use std::collections::BTreeMap;

use hourhand_core::job::{BATCH_BYTES_MAX, KEY_BYTES_MAX, MAX_ATTEMPTS_MAX, OnConflict, Priority};
use hourhand_util::schema::{DurationSchema, NameSchema, TimestampSchema};
use schemars::JsonSchema;
use serde_json::Value;

/// Declares a struct that exists only for its JSON schema, and a constant with its keys for the
/// parser. Messages list the keys in this order.
macro_rules! keys {
    (
        $(#[$doc:meta])*
        $object:ident, $keys:ident { $($(#[$attribute:meta])* $key:ident: $type:ty,)* }
    ) => {
        #[derive(JsonSchema)]
        $(#[$doc])*
        #[schemars(deny_unknown_fields)]
        pub struct $object { $($(#[$attribute])* pub $key: $type,)* }

        pub(super) const $keys: &[&str] = &[$(stringify!($key)),*];
    };
}

keys! {
    /// A job to enqueue. The API also accepts unambiguous values of other types, such as a number as `id`, or 0 as `delay`.
    #[schemars(rename = "NewJob")]
    NewJobSchema, JOB {
        /// Names the handler that runs the job.
        kind: NameSchema,
        /// The handler gets the text of this JSON, byte for byte.
        payload: Option<Value>,
        /// In place of `payload`: any bytes.
        #[schemars(extend("contentEncoding" = "base64"))]
        payload_base64: Option<String>,
        /// Time until the job is due.
        delay: Option<DurationSchema>,
        /// In place of `delay`: when the job is due.
        at: Option<TimestampSchema>,
        /// Unique within the queue, which makes the request safe to repeat with the default `on_conflict` and `id_until`,
        /// unless the store has lost the job. By default, an id is generated.
        id: Option<String>,
        /// What to do if another job has the id. By default, a repeat of that job is dropped, a job that was cancelled before
        /// its start gives way, and anything else is a conflict. With `id_until`, the default is `keep`.
        #[schemars(extend("enum" = OnConflict::NAMED))]
        on_conflict: Option<String>,
        /// By default the name of the kind.
        queue: Option<String>,
        /// The default is `normal`.
        #[schemars(extend("enum" = Priority::ALL))]
        priority: Option<String>,
        /// After this many failures, the job is a dead letter. By default, the handler decides.
        #[schemars(range(min = 1, max = MAX_ATTEMPTS_MAX))]
        max_attempts: Option<u32>,
        /// The longest duration of an attempt. It can only shorten the handler's timeout.
        timeout: Option<DurationSchema>,
        /// Metadata. Keys that begin with `hourhand.` are reserved.
        meta: Option<BTreeMap<String, String>>,
        /// W3C trace context. If it is missing or invalid, the job gets the request's header of this name.
        traceparent: Option<String>,
        /// No attempt starts after this time: a timestamp, or a duration from the request.
        deadline: Option<String>,
        /// Like `deadline`, but only for the first attempt.
        expires_in: Option<DurationSchema>,
        /// Jobs of a queue with the same key run one at a time, in order. No limit in `[fleet.key]` applies to them.
        #[schemars(length(min = 1, max = KEY_BYTES_MAX))]
        ordering_key: Option<String>,
        /// Jobs with the same key share the limits in `[fleet.key]` of their kind. They start in order, whatever their
        /// priorities.
        #[schemars(length(min = 1, max = KEY_BYTES_MAX))]
        limit_key: Option<String>,
        /// How long no other job may have the id: `started`, `ended`, or a duration from now.
        id_until: Option<String>,
        /// With `replace` or `reschedule`: the longest that the waiting job can be postponed in all.
        at_latest: Option<DurationSchema>,
        /// The batch of the job.
        #[schemars(length(min = 1, max = BATCH_BYTES_MAX))]
        batch: Option<String>,
        /// The job starts once all jobs of this batch have ended, and gets their counts as its payload.
        #[schemars(length(min = 1, max = BATCH_BYTES_MAX))]
        after_batch: Option<String>,
        /// With `event`: the id of a workflow of this kind and queue. The job is then an event for that workflow, and `payload` is its value.
        to: Option<String>,
        /// With `to`: the name of the event. The job's result is `delivered`, `late`, `repeat`, `too_late` or `unknown`.
        event: Option<String>,
        /// With `event`: your id for the event. A workflow reads events with ids once each, in order. Without one, an event with the same name and payload is a repeat.
        event_id: Option<String>,
    }
}

keys! {
    /// A new payload, deadline or priority for a job.
    #[schemars(rename = "Edit")]
    JobEditSchema, EDIT {
        /// The handler gets the text of this JSON, byte for byte.
        payload: Option<Value>,
        /// In place of `payload`: any bytes.
        #[schemars(extend("contentEncoding" = "base64"))]
        payload_base64: Option<String>,
        /// Also run a finished job again as new, or a scheduled one now.
        retry: Option<bool>,
        /// A new deadline: a time, or a duration from now.
        deadline: Option<String>,
        /// A new priority.
        #[schemars(extend("enum" = Priority::ALL))]
        priority: Option<String>,
    }
}
