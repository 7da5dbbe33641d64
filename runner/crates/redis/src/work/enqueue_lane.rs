//! The fast path for most enqueues: the Rust side of lua/work/enqueue_lane.lua. Other calls go to
//! lua/enqueue.lua.

use std::collections::HashSet;

use hourhand_core::job::facts::{META_BATCHES, PREFIX, is_hidden};
use hourhand_core::job::{JobState, NewJob, OnConflict};
use hourhand_core::names::JobId;
use hourhand_store::checks::generated_record;
use hourhand_store::{EnqueueDisposition, EnqueueReply, Lane, StoreError};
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

impl RedisStore {
    /// Enqueues validated jobs if they are new and need no special handling. Otherwise it writes
    /// nothing and returns `None`. `id_suffix` is the random part of generated ids.
    pub(crate) async fn try_fast_enqueue(
        &self,
        jobs: &[NewJob],
        idempotency: &mut IdempotencyToken<'_>,
        id_suffix: &str,
    ) -> Result<Option<Vec<EnqueueReply>>, StoreError> {
        let Some(first) = jobs.first().filter(|first| fit_fast_path(jobs, first)) else {
            return Ok(None);
        };

        let lane = Lane::from(first);
        let index = self.keys.due_index(&lane, priority_letter(first.priority));
        // The first key is reserved for the stored reply.
        let mut keys = vec![""];
        keys.extend(["seq", "jobs", "totals", "meta", "lanes"].map(|name| self.keys.global(name)));
        keys.push(&index);
        if jobs.iter().any(|job| job.id.is_some()) {
            keys.push(self.keys.global("ids"));
        }

        let args = fast_enqueue_arguments(jobs, &lane, idempotency.token, id_suffix);
        let call = IdempotentScriptCall {
            script: &self.scripts.enqueue_lane,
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

/// Whether the jobs can take the fast path: they go into one due index, are probably new, and need
/// no rule that only lua/enqueue.lua has.
fn fit_fast_path(jobs: &[NewJob], first: &NewJob) -> bool {
    let mut ids = HashSet::new();
    let needs_general_script =
        |key: &str| key.starts_with(PREFIX) && key != META_BATCHES && !is_hidden(key);

    for job in jobs {
        let has_same_index =
            job.queue == first.queue && job.kind == first.kind && job.priority == first.priority;
        let is_plain_insert =
            job.age_ms == 0 && matches!(job.on_conflict, OnConflict::Keep | OnConflict::Reject);
        if !has_same_index || !is_plain_insert {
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

fn fast_enqueue_arguments(
    jobs: &[NewJob],
    lane: &Lane,
    token: &str,
    id_suffix: &str,
) -> ScriptArguments {
    let Lane { queue, kind } = lane;
    let mut args = ScriptArguments::with_capacity(4 + 8 * jobs.len());
    args.push(token);
    args.push_fmt(format_args!("{queue}:{kind}"));
    args.push_fmt(format_args!("{queue}:enqueued"));
    args.push_fmt(format_args!("{}", jobs.len()));

    let generated_id = format!("{OPTION_SEPARATOR}{id_suffix}");
    let mut last_header = None;
    let mut before_id = Vec::new();
    let mut before_payload = Vec::new();
    for job in jobs {
        let header = JobRecordHeader {
            max_attempts: job.max_attempts,
            lane,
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
        args.append(job.id.as_ref().map_or(&*generated_id, JobId::as_str));
        args.push([FIELD_SEPARATOR]);
        args.push(due_text(job.due));
        args.append(&before_payload);
        args.push(&job.payload);
    }

    for (number, job) in (1..).zip(jobs) {
        if let Some(id) = &job.id {
            args.push_fmt(format_args!("{queue}/{id}"));
            args.push_fmt(format_args!("{number}"));
        }
    }
    args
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
