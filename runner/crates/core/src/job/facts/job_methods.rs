//! Writes and interprets the hidden metadata of a job.

use super::{
    META_AWAITED, META_MADE_ID, META_ORDERING_KEY, META_REQUEST, META_STEPPED, META_SUPERSEDES,
    ReservedMetadata, is_hidden, set, value,
};
use crate::job::{
    ConcurrencyKey, IdReservation, Job, JobState, JobView, Mark, NewJob, SOURCE_BYTES_MAX,
};
use crate::names::{JobId, Name};
use crate::outcome::capped;

/// Marks in `source`, which are only shown.
const AWAITED_MARK: &str = " --wait";
const REQUEST_MARK: &str = " key:";

/// Explains [`JobView::may_have_worked`].
pub const MAY_HAVE_WORKED: &str =
    "its runner was lost during an attempt, which may have done its work";

/// Marks `source` as that of a job for which a command waits.
pub fn awaited(source: &str) -> String {
    capped(source.to_owned(), SOURCE_BYTES_MAX - AWAITED_MARK.len()) + AWAITED_MARK
}

/// Stores that a command waits for the end of a new job. Its record is kept briefly after its end, regardless of retention.
pub fn set_awaited(job: &mut NewJob) {
    set(&mut job.meta, META_AWAITED, "1".to_owned());
}

/// Stores the request that enqueues a new job, and marks the job's `source`. `hashes` has no space.
pub fn set_request(job: &mut NewJob, hashes: &str) {
    job.source.extend([REQUEST_MARK, hashes]);
    set(&mut job.meta, META_REQUEST, hashes.to_owned());
}

/// Marks the follow-up jobs whose ids the attempt has generated. Those ids begin with `prefix`.
pub fn set_made_ids(jobs: &mut [NewJob], prefix: &str) {
    for job in jobs {
        if let Some(id) = &job.id
            && id.as_str().starts_with(prefix)
        {
            set(&mut job.meta, META_MADE_ID, prefix.to_owned());
        }
    }
}

fn has_id_of_parent(facts: ReservedMetadata<'_>, queue: &Name, id: &JobId) -> bool {
    let parent = facts.parent().and_then(|parent| parent.split_once('/'));
    parent == Some((queue.as_str(), id.as_str()))
}

impl NewJob {
    /// This job as it takes the place of `old`. Without a key of its own, it stays in the order of `old`.
    pub fn replacing(&self, old: &Job) -> Self {
        let mut job = self.clone();
        if let (None, Some(ConcurrencyKey::Ordering(key))) = (self.key(), old.key()) {
            set(&mut job.meta, META_ORDERING_KEY, key.to_owned());
        }
        job
    }

    /// See [`Job::is_hand_over`].
    pub fn is_hand_over(&self) -> bool {
        let has_parents_id = |id| has_id_of_parent(self.facts(), &self.queue, id);
        self.id.as_ref().is_some_and(has_parents_id)
    }
}

impl Job {
    /// Whether it has the id of the job that enqueued it, and so continues that job.
    pub fn is_hand_over(&self) -> bool {
        has_id_of_parent(self.facts(), &self.queue, &self.id)
    }

    /// The job's metadata without the hidden keys.
    pub fn shown_meta(&self) -> impl Iterator<Item = &(String, String)> {
        self.meta.iter().filter(|(key, _)| !is_hidden(key))
    }

    /// The records of the earlier jobs of its id, for which it waits.
    pub fn follows(&self) -> impl Iterator<Item = u64> {
        self.facts().follows()
    }

    /// Whether its parent generated its id.
    pub fn has_made_id(&self) -> bool {
        self.facts().generated_id_prefix().is_some()
    }

    /// Whether it is a debounce that takes the place of the retries of an earlier job of its id. A workflow goes on, because it is
    /// half done. lua/includes/claim/postponing.lua has the same rule.
    pub fn supersedes(&self, earlier: &Self) -> bool {
        let is_debounce = value(&self.meta, META_SUPERSEDES).is_some();
        let frees_id_at_start = earlier.facts().id_until() == Some(IdReservation::Started);
        let has_steps = value(&earlier.meta, META_STEPPED).is_some();

        is_debounce && self.kind == earlier.kind && frees_id_at_start && !has_steps
    }

    /// Whether a command waits for its end.
    pub fn is_awaited(&self) -> bool {
        self.facts().is_awaited()
    }

    /// The hashes that [`set_request`] got, if a request with an `Idempotency-Key` enqueued the
    /// job.
    pub fn request(&self) -> Option<&str> {
        self.facts().request_hashes()
    }

    /// When the job last completed before an operator requeued it, in microseconds since 1970; 0 if it never has.
    pub fn completed_us(&self) -> u64 {
        self.facts().completed_us().unwrap_or(0)
    }

    /// Like [`completed_us`](Self::completed_us), but no earlier than a completion that may have happened.
    pub fn life_us(&self) -> u64 {
        let maybe_completed_us = self.facts().maybe_completed_us();
        self.completed_us().max(maybe_completed_us.unwrap_or(0))
    }
}

impl JobView {
    /// Its attempts, and their limit behind `separator`. The handler's limit is unknown before the first attempt.
    pub fn attempts_text(&self, separator: &str) -> String {
        if self.job.max_attempts.is_none() && self.started_us.is_none() && self.attempt == 0 {
            return "0".to_owned();
        }
        format!("{}{separator}{}", self.attempt, self.max_attempts)
    }

    /// How many warnings the log of its completed attempt has.
    pub fn warnings(&self) -> u64 {
        let last_event = self.history.last();
        last_event.map_or(0, |event| event.completion.warnings)
    }

    /// Why the result of its completed attempt was not kept.
    pub fn dropped_result_reason(&self) -> Option<&str> {
        let last_event = self.history.last()?;
        last_event.completion.dropped_result_reason.as_deref()
    }

    /// Whether it is dead or cancelled after an attempt whose end is unknown.
    pub fn may_have_worked(&self) -> bool {
        matches!(self.state, JobState::Dead | JobState::Cancelled) && self.marks.has(Mark::Lost)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::job::META_BYTES_MAX;

    fn new_job() -> NewJob {
        NewJob::new(Name::new("k").unwrap())
    }

    fn to_stored_job(job: NewJob) -> Job {
        Job {
            id: JobId::new("1").unwrap(),
            kind: job.kind,
            queue: job.queue,
            priority: job.priority,
            enqueued_ms: 1,
            max_attempts: None,
            timeout_ms: None,
            meta: job.meta,
            traceparent: None,
            source: job.source,
            payload: job.payload,
        }
    }

    fn awaited_and_request(job: &Job) -> (bool, Option<&str>) {
        (job.is_awaited(), job.request())
    }

    #[test]
    fn the_facts_need_no_source_and_are_not_shown() {
        let own = ("a".to_owned(), "b".to_owned());
        let mut job = NewJob {
            meta: vec![own.clone()],
            ..new_job()
        };
        assert_eq!(
            awaited_and_request(&to_stored_job(job.clone())),
            (false, None)
        );

        set_request(&mut job, "1f.2e");
        set_awaited(&mut job);
        let job = to_stored_job(NewJob {
            source: String::new(),
            ..job
        });

        assert_eq!(awaited_and_request(&job), (true, Some("1f.2e")));
        assert_eq!(Vec::from_iter(job.shown_meta()), [&own]);
    }

    #[test]
    fn a_job_with_full_metadata_gets_its_facts_too() {
        let mut job = NewJob {
            meta: vec![("a".to_owned(), "b".repeat(META_BYTES_MAX - 1))],
            ..new_job()
        };
        set_request(&mut job, "1f.2e");
        job.source.clear();
        set_awaited(&mut job);
        assert_eq!(job.validate(), Ok(()));
        assert_eq!(
            awaited_and_request(&to_stored_job(job)),
            (true, Some("1f.2e"))
        );
    }
}
