//! The fast path for most enqueues: the Rust side of lua/work/enqueue_lane.lua. Other calls go to lua/enqueue.lua.

use std::collections::HashSet;

use hourhand_core::job::facts::{META_BATCHES, PREFIX, is_hidden};
use hourhand_core::job::{NewJob, OnConflict, State};
use hourhand_core::names::JobId;
use hourhand_store::checks::generated_record;
use hourhand_store::{Disposition, Enqueued, Lane, StoreError};
use redis::Value;

use super::enqueue::{Once, due_text, meta_text};
use crate::RedisStore;
use crate::connection::OnceCall;
use crate::format::arguments::Arguments;
use crate::format::record::{Head, MARK, UNIT, priority_letter};
use crate::format::reply::{text, unexpected};

impl RedisStore {
    /// Enqueues validated jobs if they are new and need no special handling. Otherwise it writes nothing and returns
    /// `None`. `suffix` is the random part of generated ids.
    pub(crate) async fn enqueue_lane(
        &self,
        jobs: &[NewJob],
        once: &mut Once<'_>,
        suffix: &str,
    ) -> Result<Option<Vec<Enqueued>>, StoreError> {
        let Some(first) = jobs.first().filter(|first| are_usual(jobs, first)) else {
            return Ok(None);
        };
        let lane = Lane::from(first);
        let index = self.keys.due_part(&lane, priority_letter(first.priority));
        let mut keys = vec![""];
        keys.extend(["seq", "jobs", "totals", "meta", "lanes"].map(|name| self.keys.global(name)));
        keys.push(&index);
        if jobs.iter().any(|job| job.id.is_some()) {
            keys.push(self.keys.global("ids"));
        }
        let args = arguments(jobs, &lane, once.token, suffix);
        let call = OnceCall {
            script: &self.scripts.enqueue_lane,
            keys: &keys,
            once_at: 0,
            args: &args.slices(),
        };
        match self
            .run_enqueue(call, &mut once.key, jobs.len() == 1)
            .await?
        {
            Value::Nil => Ok(None),
            reply => created(jobs, suffix, &text(reply)?)
                .map(Some)
                .ok_or_else(|| unexpected("no time and sequence")),
        }
    }
}

/// Whether the jobs can take the fast path: they go into one due index, are probably new, and need no rule that only
/// lua/enqueue.lua has.
fn are_usual(jobs: &[NewJob], first: &NewJob) -> bool {
    let mut ids = HashSet::new();
    let names_no_record = |id: &JobId| !id.as_str().contains('~') && generated_record(id).is_none();
    jobs.iter().all(|job| {
        (&job.queue, &job.kind, job.priority) == (&first.queue, &first.kind, first.priority)
            && job.age_ms == 0
            && matches!(job.on_conflict, OnConflict::Keep | OnConflict::Reject)
            && !job
                .meta
                .iter()
                .any(|(key, _)| key.starts_with(PREFIX) && key != META_BATCHES && !is_hidden(key))
            && job
                .id
                .as_ref()
                .is_none_or(|id| names_no_record(id) && ids.insert(id))
    })
}

fn arguments(jobs: &[NewJob], lane: &Lane, token: &str, suffix: &str) -> Arguments {
    let Lane { queue, kind } = lane;
    let mut args = Arguments::with_capacity(4 + 8 * jobs.len());
    args.push(token);
    args.push_text(format_args!("{queue}:{kind}"));
    args.push_text(format_args!("{queue}:enqueued"));
    args.push_text(format_args!("{}", jobs.len()));
    let generated = format!("{MARK}{suffix}");
    let mut last = None;
    let (mut before, mut after) = (Vec::new(), Vec::new());
    for job in jobs {
        let head = Head {
            max_attempts: job.max_attempts,
            lane,
            priority: job.priority,
            timeout_ms: job.timeout_ms,
            traceparent: job.traceparent.as_deref().filter(|text| !text.is_empty()),
            meta: meta_text(&job.meta),
            source: &job.source,
        };
        if last.as_ref() != Some(&head) {
            (before, after) = last.insert(head).text();
        }
        args.go_on(&before);
        args.go_on(job.id.as_ref().map_or(&*generated, JobId::as_str));
        args.push([UNIT]);
        args.push(due_text(job.due));
        args.go_on(&after);
        args.push(&job.payload);
    }
    for (number, job) in (1..).zip(jobs) {
        if let Some(id) = &job.id {
            args.push_text(format_args!("{queue}/{id}"));
            args.push_text(format_args!("{number}"));
        }
    }
    args
}

/// Builds the results for the new jobs from the script's reply: the store's time and the last sequence number used.
fn created(jobs: &[NewJob], suffix: &str, reply: &str) -> Option<Vec<Enqueued>> {
    let (now_ms, last) = reply.split_once(' ')?;
    let (now_ms, last): (u64, u64) = (now_ms.parse().ok()?, last.parse().ok()?);
    let answer = |(record, job): (u64, &NewJob)| {
        let due_ms = job.times(now_ms).1;
        Some(Enqueued {
            id: job
                .id
                .clone()
                .or_else(|| JobId::new(&format!("{record}-{suffix}")).ok())?,
            disposition: Disposition::Created,
            state: if due_ms > now_ms {
                State::Scheduled
            } else {
                State::Ready
            },
            due_ms,
        })
    };
    (last.checked_sub(jobs.len() as u64)? + 1..=last)
        .zip(jobs)
        .map(answer)
        .collect()
}
