//! The fast path for most enqueues: the Rust side of lua/work/enqueue_plain.lua. Other calls go to
//! lua/enqueue.lua.

use std::collections::HashSet;

use hourhand_core::job::facts::{META_BATCHES, PREFIX, is_hidden};
use hourhand_core::job::{JobState, NewJob, Priority};
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::generated_record;
use hourhand_store::{BATCH_MAX, EnqueueDisposition, EnqueueReply, Lane, StoreError};
use redis::Value;

use super::enqueue::{IdempotencyToken, due_text};
use crate::RedisStore;
use crate::connection::IdempotentScriptCall;
use crate::connection::replicas::SingleOrBulkEnqueue;
use crate::format::arguments::ScriptArguments;
use crate::format::record::{
    FIELD_SEPARATOR, JobRecordHeader, OPTION_SEPARATOR, meta_text, priority_letter,
};
use crate::format::reply::{into_text, unexpected_data};

// The script takes a job's number, and an index's count of jobs, as one byte each.
const _: () = assert!(BATCH_MAX <= u8::MAX as usize);

/// A job with its place in the order of the enqueue, from 1.
struct NumberedJob<'a> {
    number: u8,
    job: &'a NewJob,
}

impl<'a> NumberedJob<'a> {
    fn due_index(&self) -> (&'a Name, &'a Name, Priority) {
        (&self.job.queue, &self.job.kind, self.job.priority)
    }
}

/// The jobs of a call that go into one due index.
struct DueIndexJobs<'a> {
    lane: Lane,
    priority: Priority,
    jobs: &'a [NumberedJob<'a>],
}

impl RedisStore {
    /// Enqueues validated jobs if they are new and need no special handling. Otherwise it writes
    /// nothing and returns `None`. `id_suffix` is the random part of generated ids.
    pub(crate) async fn try_fast_enqueue(
        &self,
        jobs: &[NewJob],
        idempotency: &mut IdempotencyToken<'_>,
        id_suffix: &str,
    ) -> Result<Option<Vec<EnqueueReply>>, StoreError> {
        if !fit_fast_path(jobs) {
            return Ok(None);
        }

        let sorted = sort_by_due_index(jobs);
        let indexes = group_by_due_index(&sorted);
        let mut index_keys = Vec::with_capacity(indexes.len());
        for index in &indexes {
            let letter = priority_letter(index.priority);
            index_keys.push(self.keys.due_index(&index.lane, letter));
        }

        // The first key is reserved for the stored reply.
        let mut keys = vec![""];
        keys.extend(["seq", "jobs", "totals", "meta", "lanes"].map(|name| self.keys.global(name)));
        keys.extend(index_keys.iter().map(String::as_str));
        if jobs.iter().any(|job| job.id.is_some()) {
            keys.push(self.keys.global("ids"));
        }

        let args = fast_enqueue_arguments(&sorted, &indexes, idempotency.token, id_suffix);
        let call = IdempotentScriptCall {
            script: &self.scripts.enqueue_plain,
            keys: &keys,
            reply_key_index: 0,
            args: &args.slices(),
        };
        let size = SingleOrBulkEnqueue::for_job_count(jobs.len());
        let reply = self
            .run_enqueue(call, &mut idempotency.reply_key, size)
            .await?;
        if reply == Value::Nil {
            return Ok(None);
        }

        match parse_created(jobs, id_suffix, &into_text(reply)?) {
            Some(enqueued) => Ok(Some(enqueued)),
            None => Err(unexpected_data("no time and sequence")),
        }
    }
}

/// Whether the jobs can take the fast path: they are probably new, and need no rule that only
/// lua/enqueue.lua has.
fn fit_fast_path(jobs: &[NewJob]) -> bool {
    let mut ids = HashSet::new();
    let needs_general_script =
        |key: &str| key.starts_with(PREFIX) && key != META_BATCHES && !is_hidden(key);

    for job in jobs {
        let is_plain_insert = job.age_ms == 0 && !job.on_conflict.changes_holder();
        if !is_plain_insert {
            return false;
        }

        if job.meta.iter().any(|(key, _)| needs_general_script(key)) {
            return false;
        }

        if let Some(id) = &job.id {
            let may_name_record = id.as_str().contains('~') || generated_record(id).is_some();
            if may_name_record || !ids.insert(id) {
                return false;
            }
        }
    }
    true
}

fn sort_by_due_index(jobs: &[NewJob]) -> Vec<NumberedJob<'_>> {
    let mut numbered = Vec::with_capacity(jobs.len());
    for (number, job) in (1..=u8::MAX).zip(jobs) {
        numbered.push(NumberedJob { number, job });
    }

    numbered.sort_by_key(NumberedJob::due_index);
    numbered
}

fn group_by_due_index<'a>(sorted: &'a [NumberedJob<'a>]) -> Vec<DueIndexJobs<'a>> {
    let mut indexes = Vec::new();
    for jobs in sorted.chunk_by(|one, next| one.due_index() == next.due_index()) {
        let first = jobs[0].job;
        indexes.push(DueIndexJobs {
            lane: Lane::from(first),
            priority: first.priority,
            jobs,
        });
    }
    indexes
}

fn fast_enqueue_arguments(
    sorted: &[NumberedJob<'_>],
    indexes: &[DueIndexJobs<'_>],
    token: &str,
    id_suffix: &str,
) -> ScriptArguments {
    let numbers: Vec<u8> = sorted.iter().map(|job| job.number).collect();
    let jobs_per_index: Vec<u8> = indexes.iter().map(|index| index.jobs.len() as u8).collect();
    let queues: Vec<_> = sorted
        .chunk_by(|one, next| one.job.queue == next.job.queue)
        .collect();

    let mut args = ScriptArguments::with_capacity(4 + 8 * sorted.len());
    args.push(token);
    args.push(numbers);
    args.push(jobs_per_index);
    args.push_number(queues.len());

    let generated_id = format!("{OPTION_SEPARATOR}{id_suffix}");
    for index in indexes {
        push_jobs(&mut args, index, &generated_id);
    }

    for index in indexes {
        let Lane { queue, kind } = &index.lane;
        args.push_fmt(format_args!("{queue}:{kind}"));
    }

    for jobs in queues {
        args.push_fmt(format_args!("{}:enqueued", jobs[0].job.queue));
        args.push_number(jobs.len());
    }

    for (position, NumberedJob { job, .. }) in sorted.iter().enumerate() {
        if let Some(id) = &job.id {
            args.push_fmt(format_args!("{}/{id}", job.queue));
            args.push_number(position + 1);
        }
    }
    args
}

/// Appends the three arguments of each job of an index.
fn push_jobs(args: &mut ScriptArguments, index: &DueIndexJobs<'_>, generated_id: &str) {
    let mut last_header = None;
    let mut before_id = Vec::new();
    let mut before_payload = Vec::new();
    for NumberedJob { job, .. } in index.jobs {
        let header = JobRecordHeader {
            max_attempts: job.max_attempts,
            lane: &index.lane,
            priority: job.priority,
            timeout_ms: job.timeout_ms,
            traceparent: job.traceparent.as_deref().filter(|text| !text.is_empty()),
            meta: meta_text(&job.meta),
            source: &job.source,
        };
        // Consecutive jobs usually have the same header, which is then encoded once.
        if last_header.as_ref() != Some(&header) {
            (before_id, before_payload) = header.encode();
            last_header = Some(header);
        }

        args.append(&before_id);
        args.append(job.id.as_ref().map_or(generated_id, JobId::as_str));
        args.push([FIELD_SEPARATOR]);
        args.push(due_text(job.due));
        args.append(&before_payload);
        args.push(&job.payload);
    }
}

/// Builds the results for the new jobs from the script's reply: the store's time and the last
/// sequence number used.
fn parse_created(jobs: &[NewJob], id_suffix: &str, reply: &str) -> Option<Vec<EnqueueReply>> {
    let (now_ms, last_record) = reply.split_once(' ')?;
    let now_ms: u64 = now_ms.parse().ok()?;
    let last_record: u64 = last_record.parse().ok()?;
    let first_record = last_record.checked_sub(jobs.len() as u64)? + 1;

    let mut enqueued = Vec::with_capacity(jobs.len());
    for (record, job) in (first_record..=last_record).zip(jobs) {
        let (_accepted_ms, due_ms) = job.times(now_ms);
        let id = match &job.id {
            Some(id) => id.clone(),
            None => JobId::new(&format!("{record}-{id_suffix}")).ok()?,
        };
        let state = if due_ms > now_ms {
            JobState::Scheduled
        } else {
            JobState::Ready
        };

        enqueued.push(EnqueueReply {
            id,
            disposition: EnqueueDisposition::Created,
            state,
            due_ms,
        });
    }
    Some(enqueued)
}
