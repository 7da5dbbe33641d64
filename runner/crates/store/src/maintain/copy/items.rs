//! The items that `store copy` moves: jobs, remembered ids, queues and entries of state.

use bytes::Bytes;
use hourhand_core::effects::{StateEntry, StoredProgress};
use hourhand_core::job::{Job, JobMarks, JobState, Mark};
use hourhand_core::names::{JobId, Name};

use crate::checks::lasting_name;
use crate::history::{JobProgressWithLease, LeaseSessionAndToken, add_event, netstring};
use crate::work::recovery::LeaseOfLostRunner;
use crate::work::repeats::IdHolderSummary;
use crate::{AttemptLog, BatchState, IdRetention, JobRef, QueueCounts, Retention};

/// The estimated size of a job without its payload, history and logs.
const JOB_BASE_BYTES: usize = 1_000;
/// The estimated size of any other item without its variable parts.
const ITEM_BASE_BYTES: usize = 500;
/// The estimated size of each kind in a queue.
const KIND_BYTES: usize = 1_000;
/// The longest reservation of an id, so that its end is a number that every store holds exactly.
const ID_AGE_MS_MAX: u64 = 1 << 52;

/// One item of a copy.
#[derive(Debug, Clone, PartialEq)]
pub enum ExportedItem {
    /// A job.
    Job(Box<ExportedJob>),
    /// The id of a finished job whose record is gone.
    Id(ExportedJobIdReservation),
    /// A queue.
    Queue(ExportedQueue),
    /// An entry of a bucket of state.
    State(ExportedHandlerStateEntry),
}

/// An entry of a bucket of state. Its version is a number of the source's sequence.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportedHandlerStateEntry {
    /// The bucket.
    pub bucket: Name,
    /// Its key, value and version.
    pub entry: StateEntry,
}

/// A job with its history, logs and progress. A leased job is exported as if its runner were lost.
#[derive(Debug, Clone, PartialEq)]
pub struct ExportedJob {
    /// Its record in the source; unique there.
    pub record: u64,
    /// The sequence number that orders the job among those with its due time; unique in the source.
    pub place: u64,
    /// The job as it was enqueued.
    pub job: Job,
    /// Attempts used.
    pub attempt: u32,
    /// Most attempts, by the last claim; 0 before the first.
    pub max_attempts: u32,
    /// Recorded crashes.
    pub crashes: u32,
    /// Its due time, in milliseconds since 1970.
    pub due_ms: u64,
    /// Its end; `None` while it waits.
    pub end: Option<JobEnd>,
    /// Its result; empty if it has none.
    pub result: Bytes,
    /// Its marks.
    pub marks: JobMarks,
    /// The number of events in its history.
    pub events: u32,
    /// Its history, as every store keeps it (runner/crates/store/src/history.rs).
    pub history: Bytes,
    /// Its logs.
    pub logs: Vec<AttemptLog>,
    /// The progress of its last attempt, if that reported any.
    pub progress: Option<StoredProgress>,
    /// Whether the job was leased, and was reclaimed for the export.
    pub taken_back: bool,
    /// Whether the job still owns its id; false if a newer job has taken it over.
    pub has_id: bool,
    /// Whether it is a dead letter that keeps its ordering key.
    pub holds_key: bool,
    /// Its due time when it was enqueued.
    pub first_due_ms: u64,
    /// Whether it has started, and goes before all other jobs of its ordering key.
    pub is_first: bool,
    /// Whether its batch still waits for it.
    pub is_member: bool,
    /// Whether it is a last job whose batch has ended. It waits for no later batch of that name.
    pub is_freed: bool,
    /// The number of events at the end of `history` that the copy has added, and that the source
    /// does not have.
    pub noted: usize,
}

impl ExportedJob {
    /// Sets the payload of a batch's follow-up job to the batch's counts of completed, dead and
    /// cancelled jobs.
    pub fn tell_ended(&mut self, batch: &str, ended: [u64; 3]) {
        let [completed, dead, cancelled] = ended;
        let jobs = completed + dead + cancelled;
        if jobs == 0 {
            return;
        }

        let batch = serde_json::Value::from(batch);
        let text = format!(
            r#"{{"batch":{batch},"jobs":{jobs},"completed":{completed},"dead":{dead},"cancelled":{cancelled}}}"#
        );
        self.job.payload = text.into();
    }

    /// A job without a history.
    pub fn untouched(
        record: u64,
        job: Job,
        has_id: bool,
        due_ms: u64,
        logs: Vec<AttemptLog>,
    ) -> Self {
        Self {
            record,
            place: record,
            job,
            attempt: 0,
            max_attempts: 0,
            crashes: 0,
            due_ms,
            end: None,
            result: Bytes::new(),
            marks: JobMarks::default(),
            events: 0,
            history: Bytes::new(),
            logs,
            progress: None,
            taken_back: false,
            has_id,
            holds_key: false,
            first_due_ms: due_ms,
            is_first: false,
            is_member: false,
            is_freed: false,
            noted: 0,
        }
    }

    /// Adds the progress that a view of the job would show. `owner` is the job's lease in the
    /// source, or its last settled lease.
    pub fn add_progress(
        &mut self,
        reported: Option<JobProgressWithLease>,
        owner: Option<&LeaseSessionAndToken>,
    ) {
        self.progress = reported.and_then(|reported| reported.shown(self.attempt, owner, None));
    }
}

/// The end of a job.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobEnd {
    /// Completed, cancelled or dead.
    pub state: JobState,
    /// When it ended, in milliseconds since 1970.
    pub at_ms: u64,
    /// When its record expires, in milliseconds since 1970; `None` is never.
    pub expires_ms: Option<u64>,
    /// When its id becomes free, in milliseconds since 1970.
    pub forget_ms: u64,
}

/// The id of a finished job whose record is gone.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportedJobIdReservation {
    /// The queue of the job.
    pub queue: Name,
    /// The id.
    pub id: JobId,
    /// The state in which the job ended.
    pub state: JobState,
    /// When the job was due, in milliseconds since 1970.
    pub due_ms: u64,
    /// When the id becomes free, in milliseconds since 1970.
    pub forget_ms: u64,
    /// What tells a repeat of the job from another job.
    pub summary: Option<IdHolderSummary>,
}

/// A queue with its kinds and totals.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ExportedQueue {
    /// The queue.
    pub queue: Name,
    /// The kinds that have ever been in it.
    pub kinds: Vec<Name>,
    /// Whether claims skip it.
    pub paused: bool,
    /// Jobs ever enqueued, jobs ever completed, attempts ever failed, dead letters ever dropped by
    /// a limit.
    pub totals: [u64; 4],
}

impl From<QueueCounts> for ExportedItem {
    fn from(counts: QueueCounts) -> Self {
        let totals = counts.totals();
        Self::Queue(ExportedQueue {
            queue: counts.queue,
            kinds: counts.kinds,
            paused: counts.paused,
            totals,
        })
    }
}

/// A write to the target of a copy, with the target's own sequence numbers. It is conditional
/// (compare-and-set), because runners may be working on the target.
#[derive(Debug, Clone, PartialEq)]
pub enum ImportWrite {
    /// Writes a job under its record.
    Job {
        job: Box<ExportedJob>,
        /// The condition: the job in this record has no lease, and has this
        /// [last event](ExportedJob::last_event). With `None`, the record must be free.
        over: Option<Vec<u8>>,
        /// The record of the only unfinished job from which this one may take its id; 0 for none.
        id_from: u64,
    },
    /// Remembers an id, unless a job with a record reserves it.
    Id(ExportedJobIdReservation),
    /// Makes a queue and its kinds known, and adds to its totals. It does not pause.
    Queue(ExportedQueue),
    /// Sets or deletes an entry of state that has the version `over`; 0 if there is none.
    State {
        bucket: Name,
        key: String,
        value: Option<Bytes>,
        version: u64,
        over: u64,
    },
    /// Sets the stage of a batch, and its numbers of completed, dead and cancelled jobs. One that
    /// has jobs can't end.
    Batch(String, BatchState, [u64; 3]),
}

impl ImportWrite {
    /// The approximate size, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Job { job, .. } => job.estimated_bytes(),
            Self::State { key, value, .. } => {
                ITEM_BASE_BYTES + key.len() + value.as_ref().map_or(0, Bytes::len)
            }
            Self::Queue(queue) => ITEM_BASE_BYTES + KIND_BYTES * queue.kinds.len(),
            Self::Id(_) | Self::Batch(..) => ITEM_BASE_BYTES,
        }
    }
}

/// The target's answer for an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum ImportOutcome {
    /// The item is new in the target.
    Copied,
    /// The target has an item of that queue and id: nothing changed.
    There,
    /// An earlier complete copy imported the item, and the target has removed it since: nothing
    /// changed.
    Before,
    /// The target had the item from an earlier copy, and has its newer state now.
    Renewed,
    /// The source is a backup of the target, which no longer has the job. The job is due, and may
    /// have run since the backup was made, so it becomes a dead letter.
    Doubtful,
}

impl ExportedItem {
    /// The approximate size, in bytes.
    pub fn bytes(&self) -> usize {
        match self {
            Self::Job(job) => job.estimated_bytes(),
            Self::Id(_) => ITEM_BASE_BYTES,
            Self::Queue(queue) => ITEM_BASE_BYTES + KIND_BYTES * queue.kinds.len(),
            Self::State(state) => {
                ITEM_BASE_BYTES + state.entry.key.len() + state.entry.found.value.len()
            }
        }
    }
}

impl ExportedJob {
    fn estimated_bytes(&self) -> usize {
        JOB_BASE_BYTES + self.job.payload.len() + self.past_bytes()
    }

    /// The size of its history, result and logs, which retention counts.
    pub fn past_bytes(&self) -> usize {
        let log_bytes: usize = self.logs.iter().map(|log| log.text.len()).sum();
        self.history.len() + self.result.len() + log_bytes
    }

    /// Whether nothing has happened to it since it was enqueued.
    pub fn is_fresh(&self) -> bool {
        let has_history = self.end.is_some() || self.events > 0 || !self.marks.is_empty();
        let was_claimed = self.attempt > 0 || self.max_attempts > 0 || self.crashes > 0;
        let has_moved = self.place != self.record || self.due_ms != self.first_due_ms;
        let is_backdated = self.due_ms < self.job.enqueued_ms;

        !(has_history || was_claimed || has_moved || is_backdated)
    }

    /// Reclaims the job as if its runner were lost. `id_retention` applies if this ends the job.
    pub fn take_back(
        &mut self,
        lease: &LeaseOfLostRunner<'_>,
        id_retention: IdRetention,
        now_us: u64,
    ) {
        self.taken_back = true;
        self.max_attempts = lease.max_attempts;
        self.due_ms = lease.due_ms;
        self.place = lease.place;

        let decision = lease.fate(self.marks.clone(), now_us / 1_000);
        self.marks = decision.marks;
        self.attempt = decision.attempt.unwrap_or(self.attempt);
        self.crashes = decision.crashes;
        for (word, runner, reason, message) in decision.events {
            self.append_event(now_us, word, runner, reason, &message);
        }
        self.attempt -= u32::from(decision.returns_attempt);

        if let Some(state) = decision.end {
            let retention = if state == JobState::Dead {
                Retention::DEAD
            } else {
                Retention::FINISHED
            };
            self.finish(state, retention, id_retention, now_us);
        }
    }

    /// The job's name in the source.
    pub fn reference(&self) -> JobRef {
        let id = &self.job.id;
        let id = if self.has_id {
            id.clone()
        } else {
            lasting_name(id, self.record)
        };
        JobRef {
            queue: self.job.queue.clone(),
            id,
        }
    }

    /// Makes the job a dead letter, because it may have run since the backup was made.
    pub fn doubt(&mut self, now_us: u64) {
        let message = "it may have run since the backup was made: `hourhand dead retry` runs it";
        self.append_event(now_us, "dead", "", "lost", message);
        self.finish(
            JobState::Dead,
            Retention::DEAD,
            IdRetention::default(),
            now_us,
        );
    }

    /// Cancels a job that the other store no longer has. Its id is free.
    pub(super) fn cancel(&mut self, now_us: u64) {
        self.append_event(now_us, "cancelled", "", "", "by store copy");
        self.marks.set(Mark::CancelledByCopy, true);

        let free_at_once = IdRetention {
            age_ms: 0,
            ..IdRetention::default()
        };
        self.finish(
            JobState::Cancelled,
            Retention::FINISHED,
            free_at_once,
            now_us,
        );
    }

    /// The last event of its history, as a netstring; empty without any.
    pub fn last_event(&self) -> Vec<u8> {
        match self.stored_events().last() {
            Some(event) => to_netstring(event),
            None => Vec::new(),
        }
    }

    /// The events that are stored in the source, without those that the copy has added.
    pub(super) fn stored_events(&self) -> Vec<&[u8]> {
        let mut events = split_events(&self.history);
        events.truncate(events.len().saturating_sub(self.noted));
        events
    }

    fn append_event(&mut self, now_us: u64, word: &str, runner: &str, reason: &str, message: &str) {
        let attempt = self.attempt;
        let event = format!(
            "E{attempt}\u{1f}{now_us}\u{1f}{word}\u{1f}{runner}\u{1f}{reason}\u{1f}{message}"
        );

        self.noted += 1;
        let mut history = self.history.to_vec();
        add_event(&mut history, &mut self.events, &event);
        self.history = history.into();
    }

    fn finish(
        &mut self,
        state: JobState,
        retention: Retention,
        id_retention: IdRetention,
        now_us: u64,
    ) {
        self.marks.record_end(state, now_us);
        self.is_first = false;
        self.is_member = false;

        let at_ms = now_us / 1_000;
        self.end = Some(JobEnd {
            state,
            at_ms,
            expires_ms: retention.age_ms.map(|age_ms| at_ms + age_ms),
            forget_ms: at_ms + id_retention.age_ms.min(ID_AGE_MS_MAX),
        });
    }
}

fn to_netstring(event: &[u8]) -> Vec<u8> {
    [event.len().to_string().as_bytes(), b":", event, b","].concat()
}

fn split_events(mut history: &[u8]) -> Vec<&[u8]> {
    std::iter::from_fn(|| netstring(&mut history)).collect()
}
