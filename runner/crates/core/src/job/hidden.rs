//! The facts that Hourhand stores with a job for its own use, each under a key of the job's metadata.
//!
//! Metadata stays with a job in both stores, the spool, shards and copies, and earlier versions keep it too. Handlers, the
//! commands and the API don't show these keys, and drop them from a new job. Version 0.3 writes none of them, so each
//! reader also knows where that version has the fact.

use super::reserved::value;
use super::{Job, JobView, META_BYTES_MAX, NewJob, SOURCE_BYTES_MAX, State};
use crate::outcome::{HistoryEvent, capped};

/// Set if a command waits for the job's end.
const META_AWAITED: &str = "hourhand.awaited";
/// The hashes of the request with an `Idempotency-Key` that enqueued the job.
const META_REQUEST: &str = "hourhand.request";
/// The job's last completion before its last requeue, in microseconds since 1970; 0 if it had none. The stores write it at
/// each requeue, even beyond [`META_BYTES_MAX`]. Keep in sync with lua/includes/requeue.lua.
pub const META_COMPLETED: &str = "hourhand.completed_us";
/// The time of the first requeue that found neither key, and a history that may have dropped a completion. That requeue
/// writes this in place of [`META_COMPLETED`]: the job may never have completed, so a receipt must not go by it.
pub const META_UNSURE: &str = "hourhand.unsure_us";
/// The records of the earlier jobs of its id that had not ended when the job took that id, separated by spaces. Claims
/// postpone the job until they have. The stores write it, even beyond [`META_BYTES_MAX`].
pub const META_FOLLOWS: &str = "hourhand.follows";
/// Of the job of an outbox row that committed late: the later row that had the id before it, as `SEQ/CREATED`.
pub const META_OUTBOX_AFTER: &str = "hourhand.outbox_after";
/// The prefix of the ids that the job's parent generated, if the job has one of them.
const META_MADE_ID: &str = "hourhand.made_id";
/// The time of a completion whose result was not kept, once for each. Only a view has it: the stored event has the fact.
pub const META_UNKEPT: &str = "hourhand.unkept_us";
/// When a run stored its first step, in microseconds since 1970. The stores write it with a step, even beyond
/// [`META_BYTES_MAX`], unless it is later than [`META_COMPLETED`] already.
pub const META_STEPPED: &str = "hourhand.stepped_us";
/// The steps of a completed run. Only a view has it: the event of the completion has the fact.
pub const META_SUMMARY: &str = "hourhand.steps";
/// Of the child of a call, and of the events of that call: the run that waits, as JSON.
pub const META_CALLER: &str = "hourhand.caller";

/// The marks in `source` of `enqueue --wait` and of the doctor's smoke job.
const AWAITED_MARKS: [&str; 2] = [" --wait", " --smoke"];
/// The start of a request's mark in `source`.
const REQUEST_MARK: &str = " key:";

/// The start of the note of a completion whose log has warnings. Their number follows.
pub const WARNINGS_NOTE: &str = "warnings in its log: ";
/// The start of the note of a snooze, or of an error, after a webhook's request that may have started the function.
pub const MAY_HAVE_RUN_NOTE: &str = "may have run: ";
/// Explains [`JobView::may_have_worked`].
pub const MAY_HAVE_WORKED: &str = "its runner was lost during an attempt, which may have done its work. If it has written with the \
    grant \"write\", a retry completes it from its receipt; a retry with an edited payload writes again";

/// Whether a key of the metadata is one of these facts. Keep the stored ones in sync with lua/operate/edit.lua.
pub fn is_hidden(key: &str) -> bool {
    [
        META_AWAITED,
        META_REQUEST,
        META_COMPLETED,
        META_UNSURE,
        META_FOLLOWS,
        META_MADE_ID,
        META_OUTBOX_AFTER,
        META_UNKEPT,
        META_STEPPED,
        META_SUMMARY,
        META_CALLER,
    ]
    .contains(&key)
}

/// Whether a requeue has stored what it knew of the job's last completion.
pub fn has_life(meta: &[(String, String)]) -> bool {
    meta.iter()
        .any(|(key, _)| key == META_COMPLETED || key == META_UNSURE)
}

/// Marks `source` as that of a job for which a command waits. The job's record is kept briefly after its end, regardless of retention.
pub fn awaited(source: &str) -> String {
    capped(source.to_owned(), SOURCE_BYTES_MAX - AWAITED_MARKS[0].len()) + AWAITED_MARKS[0]
}

/// Stores that a command waits for the end of a new job.
pub fn set_awaited(job: &mut NewJob) {
    add(job, META_AWAITED, "1");
}

/// Stores the request that enqueues a new job, and marks the job's `source`. `hashes` has no space.
pub fn set_request(job: &mut NewJob, hashes: &str) {
    job.source.extend([REQUEST_MARK, hashes]);
    add(job, META_REQUEST, hashes);
}

/// Stores which jobs of an attempt have one of the ids that it generated with this prefix.
pub fn set_made_ids(jobs: &mut [NewJob], prefix: &str) {
    let is_made = |job: &&mut NewJob| {
        job.id
            .as_ref()
            .is_some_and(|id| id.as_str().starts_with(prefix))
    };
    jobs.iter_mut()
        .filter(is_made)
        .for_each(|job| add(job, META_MADE_ID, prefix));
}

/// Adds a pair if the producer's metadata leaves room. Otherwise the job has only the mark in its `source`.
fn add(job: &mut NewJob, key: &str, value: &str) {
    let used: usize = job
        .meta
        .iter()
        .map(|(key, value)| key.len() + value.len())
        .sum();
    if used + key.len() + value.len() <= META_BYTES_MAX {
        job.meta.push((key.to_owned(), value.to_owned()));
    }
}

impl Job {
    /// Its metadata for handlers and people.
    pub fn shown_meta(&self) -> impl Iterator<Item = &(String, String)> {
        self.meta.iter().filter(|(key, _)| !is_hidden(key))
    }

    /// The records in [`META_FOLLOWS`].
    pub fn follows(&self) -> impl Iterator<Item = u64> {
        value(&self.meta, META_FOLLOWS)
            .unwrap_or_default()
            .split(' ')
            .filter_map(|record| record.parse().ok())
    }

    /// Whether its parent generated its id. Under version 0.3, a handler may have passed the key on to another job.
    pub fn has_made_id(&self) -> bool {
        value(&self.meta, META_MADE_ID).is_some_and(|prefix| self.id.as_str().starts_with(prefix))
    }

    /// Whether a command waits for its end.
    pub fn is_awaited(&self) -> bool {
        value(&self.meta, META_AWAITED).is_some()
            || AWAITED_MARKS.iter().any(|end| self.source.ends_with(end))
    }

    /// The hashes that [`set_request`] got, if a request with an `Idempotency-Key` enqueued the job.
    pub fn request(&self) -> Option<&str> {
        value(&self.meta, META_REQUEST)
            .or_else(|| self.source.rsplit_once(REQUEST_MARK)?.1.split(' ').next())
    }

    /// When a claimed job last completed before its claim at `taken_ms`, in microseconds since 1970; 0 if it never has.
    ///
    /// `history` counts only after a requeue by version 0.3. A completion after the claim is that of an attempt that has
    /// overtaken this one.
    pub fn completed_us(&self, history: &[HistoryEvent], taken_ms: u64) -> u64 {
        let stored = value(&self.meta, META_COMPLETED).and_then(|us| us.parse().ok());
        let completions = history
            .iter()
            .filter(|event| event.event == State::Completed.as_str());
        let earlier = completions
            .map(|event| event.at_us)
            .filter(|at_us| at_us / 1_000 < taken_ms);
        earlier.chain(stored).max().unwrap_or(0)
    }

    /// Like [`completed_us`](Self::completed_us), but no earlier than a completion that the history may have dropped.
    pub fn life_us(&self, history: &[HistoryEvent], taken_ms: u64) -> u64 {
        let unsure = value(&self.meta, META_UNSURE).and_then(|us| us.parse().ok());
        self.completed_us(history, taken_ms)
            .max(unsure.unwrap_or(0))
    }

    /// The runner's explanation, if an event in the job's view is a completion whose result was not kept.
    pub fn unkept_result<'a>(&self, event: &'a HistoryEvent) -> Option<&'a str> {
        let is_unkept = event.event == State::Completed.as_str()
            && self
                .meta
                .iter()
                .any(|(key, us)| key == META_UNKEPT && us.parse() == Ok(event.at_us));
        // The store may have appended a note of its own.
        event
            .message
            .as_deref()
            .filter(|_| is_unkept)?
            .split("; ")
            .next()
    }
}

/// The part of a completion's message that counts the warnings in the log.
pub fn warnings_note(event: &HistoryEvent) -> Option<&str> {
    let message = event
        .message
        .as_deref()
        .filter(|_| event.event == State::Completed.as_str())?;
    message
        .split("; ")
        .take(2)
        .find(|part| part.starts_with(WARNINGS_NOTE))
}

impl JobView {
    /// How many warnings of a database the log of its completed attempt has.
    pub fn warnings(&self) -> u64 {
        let note = self.history.last().and_then(warnings_note);
        note.and_then(|note| note[WARNINGS_NOTE.len()..].parse().ok())
            .unwrap_or(0)
    }

    /// Whether it is dead or cancelled after an attempt whose end is unknown.
    pub fn may_have_worked(&self) -> bool {
        let mut life = self
            .history
            .iter()
            .rev()
            .take_while(|event| event.event != State::Completed.as_str());
        matches!(self.state, State::Dead | State::Cancelled)
            && life.any(|event| event.event == "reclaimed")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::names::{JobId, Name};

    fn new_job() -> NewJob {
        NewJob::new(Name::new("k").unwrap())
    }

    fn stored(
        NewJob {
            kind,
            queue,
            priority,
            meta,
            source,
            payload,
            ..
        }: NewJob,
    ) -> Job {
        let (id, max_attempts, timeout_ms, traceparent) =
            (JobId::new("1").unwrap(), None, None, None);
        Job {
            id,
            kind,
            queue,
            priority,
            enqueued_ms: 1,
            max_attempts,
            timeout_ms,
            meta,
            traceparent,
            source,
            payload,
        }
    }

    fn facts(job: &Job) -> (bool, Option<&str>) {
        (job.is_awaited(), job.request())
    }

    #[test]
    fn the_facts_need_no_source_and_are_not_shown() {
        let own = ("a".to_owned(), "b".to_owned());
        let mut job = NewJob {
            meta: vec![own.clone()],
            ..new_job()
        };
        assert_eq!(facts(&stored(job.clone())), (false, None));
        set_request(&mut job, "1f.2e");
        set_awaited(&mut job);
        let job = stored(NewJob {
            source: String::new(),
            ..job
        });
        assert_eq!(facts(&job), (true, Some("1f.2e")));
        assert_eq!(Vec::from_iter(job.shown_meta()), [&own]);
    }

    #[test]
    fn a_job_of_version_0_3_has_its_facts_in_its_source() {
        for (source, expected) in [
            ("http:shop key:1f.2e --wait", (true, Some("1f.2e"))),
            ("http:shop key:1f.2e spool:abc", (false, Some("1f.2e"))),
            ("cli:ada@web-1 doctor --smoke", (true, None)),
        ] {
            assert_eq!(
                facts(&stored(NewJob {
                    source: source.to_owned(),
                    ..new_job()
                })),
                expected
            );
        }
    }

    #[test]
    fn a_job_with_full_metadata_stays_valid() {
        let mut job = NewJob {
            meta: vec![("a".to_owned(), "b".repeat(META_BYTES_MAX - 1))],
            ..new_job()
        };
        set_request(&mut job, "1f.2e");
        job.source = awaited(&job.source);
        set_awaited(&mut job);
        assert_eq!(job.validate(), Ok(()));
        assert_eq!(facts(&stored(job)), (true, Some("1f.2e")));
    }

    #[test]
    fn a_completion_in_the_history_counts_if_it_is_later_than_the_stored_one_and_before_the_claim()
    {
        let job = stored(NewJob {
            meta: vec![(META_COMPLETED.to_owned(), "5000".to_owned())],
            ..new_job()
        });
        let history = [2_000, 7_000, 9_000].map(|at_us| HistoryEvent {
            at_us,
            event: "completed".to_owned(),
            attempt: 1,
            runner: None,
            handler: None,
            reason: None,
            message: None,
        });
        assert_eq!(
            [6, 9].map(|taken_ms| job.completed_us(&history, taken_ms)),
            [5_000, 7_000]
        );
        assert_eq!(
            [2, 6].map(|taken_ms| stored(new_job()).completed_us(&history, taken_ms)),
            [0, 2_000]
        );
    }
}
