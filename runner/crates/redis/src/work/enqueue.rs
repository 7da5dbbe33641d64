//! Enqueueing: the Rust side of lua/enqueue.lua.

use async_trait::async_trait;
use hourhand_core::job::{Due, NewJob, OnConflict, Priority};
use hourhand_store::checks::{check_batch, random_text};
use hourhand_store::{Disposition, EnqueueJobs, Enqueued, Lane, StoreError};
use redis::Value;

use crate::RedisStore;
use crate::connection::OnceCall;
use crate::connection::replicas::EnqueueSize;
use crate::format::arguments::Arguments;
use crate::format::keys::{ONCE_KEY, RANDOM_TOKEN_LEN};
use crate::format::lanes::{Lanes, both_lanes, needs_gates};
use crate::format::record::meta_text;
use crate::format::reply::{Items, unexpected};

/// The protocol versions of lua/enqueue.lua: for plain jobs, and for jobs with keys or batches.
const PLAIN_PROTOCOL: &str = "1";
const GATES_PROTOCOL: &str = "2";
/// The length of the random part of a generated id.
const ID_SUFFIX_LEN: usize = 5;
const ARGUMENTS_PER_JOB: usize = 11;
/// How long lua/enqueue.lua stores its reply for a retry, in seconds.
pub(crate) const ONCE_SECONDS: u64 = 20;

/// The idempotency token by which the store recognises a retried enqueue, whichever script ran the
/// first call.
pub(crate) struct Once<'a> {
    pub(crate) token: &'a str,
    /// The key of the stored reply.
    pub(crate) key: String,
}

#[async_trait]
impl EnqueueJobs for RedisStore {
    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<Enqueued>, StoreError> {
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
        let mut idempotency = Once {
            token,
            key: self.keys.once(token),
        };

        if let Some(created) = self.enqueue_lane(jobs, &mut idempotency, id_suffix).await? {
            return Ok(created);
        }

        let mut lanes = Lanes::of(jobs.iter().map(Lane::from));
        self.learn_lanes(&lanes.list);
        let mut uses_gates = jobs.iter().any(needs_gates);
        // The job that has the id may be in a batch, and in either lane of its kind.
        if jobs.iter().any(moves_another) {
            self.connection.reach(self.connection.deadline()).await?;
            uses_gates |= self.keys.may_use_gates();
        }
        if uses_gates {
            for job in jobs.iter().filter(|job| moves_another(job)) {
                for lane in both_lanes(&job.queue, &job.kind) {
                    lanes.place(&lane);
                }
            }
        }

        let mut keys = self.keys.for_enqueue(uses_gates);
        for lane in &lanes.list {
            keys.extend(self.keys.due(lane));
        }
        let protocol = if uses_gates {
            GATES_PROTOCOL
        } else {
            PLAIN_PROTOCOL
        };
        let args = arguments(jobs, &lanes, protocol, token, id_suffix);

        let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
        let call = OnceCall {
            script: &self.scripts.enqueue,
            keys: &keys,
            once_at: ONCE_KEY,
            args: &args.slices(),
        };
        let size = EnqueueSize::for_job_count(jobs.len());
        let reply = self.run_enqueue(call, &mut idempotency.key, size).await?;
        read_reply(reply, jobs.len())
    }
}

/// Whether the job replaces or reschedules a waiting job with its id.
fn moves_another(job: &NewJob) -> bool {
    job.id.is_some()
        && matches!(
            job.on_conflict,
            OnConflict::Replace | OnConflict::Reschedule
        )
}

fn arguments(
    jobs: &[NewJob],
    lanes: &Lanes,
    protocol: &str,
    token: &str,
    id_suffix: &str,
) -> Arguments {
    let mut args =
        Arguments::with_capacity(4 + 2 * lanes.list.len() + ARGUMENTS_PER_JOB * jobs.len());
    args.push(protocol);
    args.push(id_suffix);
    args.push(token);

    args.push_text(format_args!("{}", lanes.list.len()));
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
pub(crate) fn push_job(args: &mut Arguments, job: &NewJob, lanes: &Lanes) {
    let push_optional = |args: &mut Arguments, number: Option<u64>| match number {
        Some(number) => args.push_text(format_args!("{number}")),
        None => args.push(""),
    };
    let priority = match job.priority {
        Priority::Normal => "",
        other => other.as_str(),
    };

    args.push_text(format_args!("{}", lanes.number(&Lane::from(job))));
    args.push(job.id.as_ref().map_or("", |id| id.as_str()));
    args.push(priority);
    args.push(accepted_due_text(job));
    push_optional(args, job.max_attempts.map(u64::from));
    push_optional(args, job.timeout_ms);
    args.push(job.traceparent.as_deref().unwrap_or_default());
    args.push(meta_text(&job.meta));
    args.push(&job.source);
    args.push(job.on_conflict.as_str());
    args.push(&job.payload);
}

/// A due time for a script: `+ms` from now, or `@ms` since 1970.
pub(crate) fn due_text(due: Due) -> Vec<u8> {
    match due {
        Due::In(ms) => format!("+{ms}").into(),
        Due::At(ms) => format!("@{ms}").into(),
    }
}

/// The due time of a job, with its age if it was accepted earlier.
fn accepted_due_text(job: &NewJob) -> Vec<u8> {
    let mut text = due_text(job.due);
    if job.age_ms > 0 {
        text.extend(format!("~{}", job.age_ms).bytes());
    }
    text
}

fn read_reply(reply: Value, job_count: usize) -> Result<Vec<Enqueued>, StoreError> {
    let mut items = Items::of(reply)?;
    let mut enqueued = Vec::with_capacity(job_count);

    while !items.is_empty() {
        let disposition = match &items.bytes()?[..] {
            b"created" => Disposition::Created,
            b"kept" => Disposition::Kept,
            b"replaced" => Disposition::Replaced,
            b"rescheduled" => Disposition::Rescheduled,
            b"conflict" => Disposition::Conflict,
            _ => return Err(unexpected("an unknown disposition")),
        };
        let id = items
            .text()?
            .parse()
            .map_err(|_| unexpected("an invalid id"))?;
        let state = items
            .text()?
            .parse()
            .map_err(|_| unexpected("an unknown state"))?;

        enqueued.push(Enqueued {
            id,
            disposition,
            state,
            due_ms: items.number()?,
        });
    }

    if enqueued.len() == job_count {
        Ok(enqueued)
    } else {
        Err(unexpected("answers for other jobs"))
    }
}
