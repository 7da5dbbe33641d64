//! JSON schemas for values whose Rust types have none, or only an imprecise one. A field selects
//! one with `#[schemars(with)]`.

use hourhand_core::job;
use hourhand_core::names::ID_BYTES_MAX;
use schemars::JsonSchema;

/// The words for the state of a job.
pub const STATES: [&str; 7] = [
    "scheduled",
    "ready",
    "blocked",
    "running",
    "completed",
    "cancelled",
    "dead",
];

/// The name of a kind, a queue, a schedule or a database.
#[derive(JsonSchema)]
#[schemars(rename = "Name")]
pub struct NameSchema(#[schemars(pattern("^[A-Za-z0-9_][A-Za-z0-9_.-]{0,127}$"))] pub String);

/// The id of a job, unique within its queue.
#[derive(JsonSchema)]
#[schemars(rename = "JobId")]
pub struct JobIdSchema(#[schemars(length(min = 1, max = ID_BYTES_MAX))] pub String);

/// The name of a batch. In a path, write `/` as `%2F`.
#[derive(JsonSchema)]
#[schemars(rename = "BatchName")]
pub struct BatchNameSchema(#[schemars(length(min = 1, max = job::BATCH_BYTES_MAX))] pub String);

/// A timestamp in RFC 3339. Answers have it in UTC, with milliseconds.
#[derive(JsonSchema)]
#[schemars(rename = "Time")]
pub struct TimestampSchema(#[schemars(extend("format" = "date-time"))] pub String);

/// Numbers with units, the largest first, such as `30m` or `1h30m`. The forms `PT30M` and `0:30:00` work too.
#[derive(JsonSchema)]
#[schemars(rename = "Duration")]
pub struct DurationSchema(#[schemars(pattern(DURATION_PATTERN))] pub String);

const DURATION_PATTERN: &str = r"^(0|([0-9]+(\.[0-9]+)?(y|w|d|h|m|s|ms|us|µs|μs|ns))+|P[0-9YMWDTHS.,]+|([0-9]+( days?, |\.))?[0-9]+:[0-5][0-9]:[0-5][0-9](\.[0-9]+)?)$";

/// The state of a job.
#[derive(JsonSchema)]
#[schemars(rename = "State")]
pub struct JobStateSchema(#[schemars(extend("enum" = STATES))] pub String);

/// The priority of a job.
#[derive(JsonSchema)]
#[schemars(rename = "Priority")]
pub struct PrioritySchema(#[schemars(extend("enum" = job::Priority::ALL))] pub String);

/// What a job waits for:
///
/// | reason | the job waits for |
/// |---|---|
/// | `due_time` | its due time, or that of its next attempt |
/// | `step` | the event, the child jobs or the end of the sleep that `message` names |
/// | `paused_queue` | its queue to be resumed |
/// | `no_runner` | a live runner |
/// | `no_handler` | a runner that has a handler for its kind and takes jobs from its queue |
/// | `broken_module` | a module that loads. `message` has the error |
/// | `unavailable_database` | a database that none of its runners can use. `message` has the name and the cause |
/// | `busy_database` | a free connection to the database that `message` names |
/// | `unavailable_origin` | a webhook's server that no request reaches. `message` names the server and the cause |
/// | `busy_origin` | a place among the parallel requests to the webhook's server that `message` names |
/// | `outbox` | the rows of the outbox table that `message` names, which may cancel it |
/// | `failing_claims` | a runner whose claims work. `message` has the error |
/// | `rate`, `fleet_limit` | the rate of its kind, or its other limits over all runners |
/// | `limit` | room under the `concurrency` of its manifest, or memory |
/// | `full_runners` | a free slot, or a core |
/// | `key` | another job with its key or id, or the end of a batch |
/// | `expired` | a runner to end it, because it is too late to start it |
/// | `turn` | its turn, although slots are free |
/// | `failing`, `too_slow` | its turn among late jobs: most attempts fail, or its runners lag behind |
#[derive(JsonSchema)]
#[schemars(rename = "WaitReason")]
pub struct WaitReasonSchema(pub String);

/// A module that a runner cannot load.
#[derive(JsonSchema)]
#[schemars(inline)]
pub struct BrokenModuleSchema {
    pub kind: String,
    pub error: String,
}
