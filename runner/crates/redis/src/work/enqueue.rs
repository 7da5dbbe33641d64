//! Enqueueing: the Rust side of lua/enqueue.lua.

use async_trait::async_trait;
use hourhand_core::job::{DueTime, NewJob, Priority};
use hourhand_store::checks::{check_batch, random_text};
use hourhand_store::{EnqueueDisposition, EnqueueJobs, EnqueueReply, Lane, StoreError};
use redis::Value;

use crate::RedisStore;
use crate::connection::IdempotentScriptCall;
use crate::connection::replicas::SingleOrBulkEnqueue;
use crate::format::arguments::ScriptArguments;
use crate::format::keys::{RANDOM_TOKEN_LEN, REPLY_KEY_INDEX};
use crate::format::lanes::{NumberedLanes, needs_gates, plain_and_keyed_lanes};
use crate::format::record::meta_text;
use crate::format::reply::{ArrayReplyReader, unexpected_data};

/// The protocol versions of lua/enqueue.lua: for plain jobs, and for jobs with keys or batches.
const PLAIN_PROTOCOL: &str = "1";
const GATES_PROTOCOL: &str = "2";
/// The length of the random part of a generated id.
const ID_SUFFIX_LEN: usize = 5;
const ARGUMENTS_PER_JOB: usize = 11;
/// How long lua/enqueue.lua stores its reply for a retry, in seconds.
pub(crate) const REPLY_TTL_SECONDS: u64 = 20;

/// The idempotency token by which the store recognises a retried enqueue, whichever script ran the
/// first call.
pub(crate) struct IdempotencyToken<'a> {
    pub(crate) token: &'a str,
    /// The key of the stored reply.
    pub(crate) reply_key: String,
}

#[async_trait]
impl EnqueueJobs for RedisStore {
    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<EnqueueReply>, StoreError> {
        if jobs.is_empty() {
            return Ok(Vec::new());
        }
        check_batch(jobs)?;

        let mut random = random_text(RANDOM_TOKEN_LEN + ID_SUFFIX_LEN)?;
        if let Some(shard) = self.keys.shard() {
            // Each shard has its own sequence with the same numbers. The shard's digit keeps
            // generated ids unique.
            let last_char = RANDOM_TOKEN_LEN + ID_SUFFIX_LEN - 1;
            random.replace_range(last_char.., &format!("{shard:x}"));
        }
        let (token, id_suffix) = random.split_at(RANDOM_TOKEN_LEN);
        let mut idempotency = IdempotencyToken {
            token,
            reply_key: self.keys.reply_key(token),
        };

        if let Some(created) = self
            .try_fast_enqueue(jobs, &mut idempotency, id_suffix)
            .await?
        {
            return Ok(created);
        }

        let mut lanes = NumberedLanes::new(jobs.iter().map(Lane::from));
        self.remember_keyed_lanes(&lanes.list);
        let mut uses_gates = jobs.iter().any(needs_gates);
        // The job that has the id may be in a batch, and in either lane of its kind.
        if jobs.iter().any(changes_existing_job) {
            self.connection
                .ensure_connected(self.connection.deadline())
                .await?;
            uses_gates |= self.keys.may_use_gates();
        }
        if uses_gates {
            for job in jobs.iter().filter(|job| changes_existing_job(job)) {
                for lane in plain_and_keyed_lanes(&job.queue, &job.kind) {
                    lanes.insert(&lane);
                }
            }
        }

        let mut keys = self.keys.for_enqueue(uses_gates);
        for lane in &lanes.list {
            keys.extend(self.keys.due_indexes(lane));
        }
        let protocol = if uses_gates {
            GATES_PROTOCOL
        } else {
            PLAIN_PROTOCOL
        };
        let args = enqueue_arguments(jobs, &lanes, protocol, token, id_suffix);

        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let call = IdempotentScriptCall {
            script: &self.scripts.enqueue,
            keys: &keys,
            reply_key_index: REPLY_KEY_INDEX,
            args: &args.slices(),
        };
        let size = SingleOrBulkEnqueue::for_job_count(jobs.len());
        let reply = self
            .run_enqueue(call, &mut idempotency.reply_key, size)
            .await?;
        read_enqueue_replies(reply, jobs.len())
    }
}

/// Whether the job replaces or reschedules a waiting job with its id.
fn changes_existing_job(job: &NewJob) -> bool {
    job.id.is_some() && job.on_conflict.changes_holder()
}

fn enqueue_arguments(
    jobs: &[NewJob],
    lanes: &NumberedLanes,
    protocol: &str,
    token: &str,
    id_suffix: &str,
) -> ScriptArguments {
    let mut args =
        ScriptArguments::with_capacity(4 + 2 * lanes.list.len() + ARGUMENTS_PER_JOB * jobs.len());
    args.push(protocol);
    args.push(id_suffix);
    args.push(token);

    args.push_fmt(format_args!("{}", lanes.list.len()));
    for lane in &lanes.list {
        args.push(lane.queue.as_str());
        args.push(lane.kind.as_str());
    }

    for job in jobs {
        push_job(&mut args, job, lanes);
    }
    args
}

/// Appends the eleven arguments of a job.
pub(crate) fn push_job(args: &mut ScriptArguments, job: &NewJob, lanes: &NumberedLanes) {
    let push_optional = |args: &mut ScriptArguments, number: Option<u64>| match number {
        Some(number) => args.push_fmt(format_args!("{number}")),
        None => args.push(""),
    };
    let priority = match job.priority {
        Priority::Normal => "",
        other => other.as_str(),
    };

    args.push_fmt(format_args!("{}", lanes.number(&Lane::from(job))));
    args.push(job.id.as_ref().map_or("", |id| id.as_str()));
    args.push(priority);
    args.push(due_text_with_age(job));
    push_optional(args, job.max_attempts.map(u64::from));
    push_optional(args, job.timeout_ms);
    args.push(job.traceparent.as_deref().unwrap_or_default());
    args.push(meta_text(&job.meta));
    args.push(&job.source);
    args.push(job.on_conflict.as_str());
    args.push(&job.payload);
}

/// A due time for a script: `+ms` from now, or `@ms` since 1970.
pub(crate) fn due_text(due: DueTime) -> Vec<u8> {
    match due {
        DueTime::In(ms) => format!("+{ms}").into(),
        DueTime::At(ms) => format!("@{ms}").into(),
    }
}

/// The due time of a job, with its age if it was accepted earlier.
fn due_text_with_age(job: &NewJob) -> Vec<u8> {
    let mut text = due_text(job.due);
    if job.age_ms > 0 {
        text.extend(format!("~{}", job.age_ms).bytes());
    }
    text
}

fn read_enqueue_replies(reply: Value, job_count: usize) -> Result<Vec<EnqueueReply>, StoreError> {
    let mut items = ArrayReplyReader::new(reply)?;
    let mut enqueued = Vec::with_capacity(job_count);

    while !items.is_empty() {
        let disposition = match &items.next_bytes()?[..] {
            b"created" => EnqueueDisposition::Created,
            b"kept" => EnqueueDisposition::Kept,
            b"replaced" => EnqueueDisposition::Replaced,
            b"rescheduled" => EnqueueDisposition::Rescheduled,
            b"conflict" => EnqueueDisposition::Conflict,
            _ => return Err(unexpected_data("an unknown disposition")),
        };
        let id = items
            .next_text()?
            .parse()
            .map_err(|_| unexpected_data("an invalid id"))?;
        let state = items
            .next_text()?
            .parse()
            .map_err(|_| unexpected_data("an unknown state"))?;

        enqueued.push(EnqueueReply {
            id,
            disposition,
            state,
            due_ms: items.next_number()?,
        });
    }

    if enqueued.len() == job_count {
        Ok(enqueued)
    } else {
        Err(unexpected_data("answers for other jobs"))
    }
}
