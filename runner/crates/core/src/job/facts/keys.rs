//! The key of each fact in the metadata of a job, and what it means.

/// The prefix of all reserved keys.
pub const PREFIX: &str = "hourhand.";

/// Metadata of a job with an ordering key. Jobs with the same one in a queue run one at a time, in
/// order.
pub const META_ORDERING_KEY: &str = "hourhand.ordering_key";
/// Metadata of a job with a limit key. The manifest of its kind says how many jobs with the same
/// one run at once, and how fast they start.
pub const META_LIMIT_KEY: &str = "hourhand.limit_key";
/// Metadata of the jobs of a batch.
pub const META_BATCH: &str = "hourhand.batch";
/// Metadata of a job that starts once all jobs of a batch have ended.
pub const META_AFTER_BATCH: &str = "hourhand.after_batch";
/// Metadata key for a job's expiry, in milliseconds after it was accepted. A job that has not
/// started by then ends as cancelled.
pub const META_EXPIRES: &str = "hourhand.expires_in";
/// Metadata key for the time after which no attempt starts: milliseconds after the job was
/// accepted, or `@` and milliseconds since 1970.
pub const META_DEADLINE: &str = "hourhand.deadline";
/// Metadata key for how long the job's id is taken: `started`, `ended`, or a number of
/// milliseconds.
pub const META_ID_UNTIL: &str = "hourhand.id_until";
/// Metadata key for the longest debounce, in milliseconds: how long enqueues with the same id may
/// postpone the job.
pub const META_AT_LATEST: &str = "hourhand.at_latest";
/// The metadata key for a child's depth. A producer may set it, which can only shorten its own
/// chain.
pub const META_DEPTH: &str = "hourhand.depth";
/// Metadata of a slot's job: the slot's time, with the offset of the schedule's zone. A producer
/// may set it to run a handler for another day. Without [`META_SCHEDULE`], only the handler reads
/// it.
pub const META_SCHEDULED_FOR: &str = "hourhand.scheduled_for";
/// Metadata of a slot's job: the name of its schedule.
pub const META_SCHEDULE: &str = "hourhand.schedule";
/// Metadata that marks a slot's job to be skipped if an earlier one has not ended.
pub const META_OVERLAP: &str = "hourhand.overlap";
/// The meta key under which a child carries its parent: `queue/id`.
pub const META_PARENT: &str = "hourhand.parent";
/// Metadata of a child of a job with a receipt. It takes the place of the time of enqueue in the
/// key of the child's own receipt.
pub const META_RECEIPT: &str = "hourhand.receipt";
/// Metadata of a job from an outbox table: `SEQ/CREATED`. It takes the place of the time
/// of enqueue in the key of the job's receipt.
pub const META_OUTBOX_ROW: &str = "hourhand.outbox_row";
/// Metadata of a job that the dashboard of an earlier version made from another one: `queue/id`.
pub const META_EDITED_FROM: &str = "hourhand.edited_from";
/// Metadata of an event: the id of its run.
pub const META_TO: &str = "hourhand.to";
/// Metadata of an event: its name.
pub const META_EVENT: &str = "hourhand.event";
/// Metadata of an event: the sender's id for it.
pub const META_EVENT_ID: &str = "hourhand.event_id";
/// Metadata of the jobs of a bound token, and of all that they lead to: see
/// [`TokenBatchNameSuffix`](crate::job::TokenBatchNameSuffix).
pub const META_BATCHES: &str = "hourhand.batches";

/// Set if a command waits for the job's end.
pub const META_AWAITED: &str = "hourhand.awaited";
/// The hashes of the request with an `Idempotency-Key` that enqueued the job.
pub const META_REQUEST: &str = "hourhand.request";
/// The job's last completion before its last requeue, in microseconds since 1970; 0 if it had none.
/// The stores write it at each requeue.
pub const META_COMPLETED: &str = "hourhand.completed_us";
/// A time by which a requeued job may have completed, although its history no longer shows that. Only the migration of a
/// store writes it. The job may never have completed, so receipts must not rely on this time.
pub const META_UNSURE: &str = "hourhand.unsure_us";
/// The records of the earlier jobs of its id that had not ended when the job took that id,
/// separated by spaces. Claims postpone the job until they have. The stores write it.
pub const META_FOLLOWS: &str = "hourhand.follows";
/// Set if the job has got [`META_FOLLOWS`] as a debounce, with `replace` or `reschedule`. The stores write it.
pub const META_SUPERSEDES: &str = "hourhand.supersedes";
/// The prefix of the ids that the job's parent generated, if the job has one of them.
pub const META_MADE_ID: &str = "hourhand.made_id";
/// When a run stored its first step, in microseconds since 1970. The stores write it with a step,
/// unless it is later than [`META_COMPLETED`] already.
pub const META_STEPPED: &str = "hourhand.stepped_us";
/// The key of the inbox with a run's events from before its start. It preserves those events across
/// a `replace` and a hand-over.
pub const META_INBOX: &str = "hourhand.inbox";
/// For the child of a call, and for that call's events: the calling run, as JSON.
pub const META_CALLER: &str = "hourhand.caller";
/// Of the stand-in for a follow-up job whose id was taken: the due time of that job, a space, and its id.
pub const META_CONFLICT: &str = "hourhand.conflict";
/// How a handler passes the `on_conflict` of a follow-up job to the runner. No job is stored with it.
pub const META_ON_CONFLICT: &str = "hourhand.on_conflict";
