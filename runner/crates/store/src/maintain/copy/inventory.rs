//! Reads an inventory of a store: all items, each with the version that a copy compares. It keeps
//! no payloads or logs.

use std::collections::{BTreeMap, HashMap};

use hourhand_core::job::facts::ReservedMetadata;
use hourhand_core::job::{ConcurrencyKey, JobState, Mark};
use hourhand_core::names::{JobId, Name};
use hourhand_core::steps::stored::WorkflowRunKey;

use super::merge::{ABSENT, CopyItemVersion, digest};
use super::stage::CopyWriteStage;
use super::{
    ExportedHandlerStateEntry, ExportedItem, ExportedJob, ExportedJobIdReservation, ExportedQueue,
    JobEnd,
};
use crate::history::{EVENTS_KEPT, StoredHistoryEvent, letter_of, read_event};
use crate::records::own::InternalStateBucket;
use crate::{
    BATCH_MAX, BatchQuery, BatchSnapshot, BatchState, BatchStore, JobRef, MaintenanceStore,
    StoreError,
};

/// The items of one store.
#[derive(Debug, Default)]
pub struct StoreInventory {
    /// By item key: a digest that identifies an item across stores.
    pub(super) items: HashMap<u64, VersionedCopyItem>,
    pub(super) queues: BTreeMap<Name, ExportedQueue>,
    /// How many jobs were read.
    pub jobs: u64,
    /// The sorts of items, as in [`CopyItem::name`], of which some could not be read.
    pub unread: Vec<&'static str>,
    /// Whether the doctor has quarantined jobs.
    pub has_quarantine: bool,
}

/// An item with its version in one store.
#[derive(Debug, Clone)]
pub struct VersionedCopyItem {
    pub thing: CopyItem,
    pub version: CopyItemVersion,
}

/// The unit that a copy merges.
#[derive(Debug, Clone)]
pub enum CopyItem {
    Job(Box<CopyJobSummary>),
    Id(ExportedJobIdReservation),
    State(ExportedHandlerStateEntry),
    Batch(Box<BatchSnapshot>),
    Pause(Name),
    /// A [`TOKEN`], [`SCHEDULE`], [`CANARY`] or the list of each [`RELEASE`], with its stored text.
    /// The command reads and writes these.
    Record(&'static str, Name, String),
}

pub const TOKEN: &str = "token";
pub const SCHEDULE: &str = "schedule";
pub const CANARY: &str = "canary";
pub const RELEASE: &str = "release";

impl CopyItem {
    /// Its sort and its name, for people.
    pub fn name(&self) -> (&'static str, String) {
        match self {
            Self::Job(job) => ("job", format!("{}/{}", job.name.queue, job.name.id)),
            Self::Id(id) => ("id", format!("{}/{}", id.queue, id.id)),
            Self::State(state) => ("state", format!("{}/{}", state.bucket, state.entry.key)),
            Self::Batch(batch) => ("batch", batch.name.clone()),
            Self::Pause(queue) => ("pause", queue.to_string()),
            Self::Record(sort, name, _) => (sort, name.to_string()),
        }
    }
}

/// What a plan needs of a job. The other fields are as in [`ExportedJob`].
#[derive(Debug, Clone)]
pub struct CopyJobSummary {
    /// Its name in its store.
    pub name: JobRef,
    pub(super) has_id: bool,
    pub(super) run_key: WorkflowRunKey,
    /// The index of the job's shard in the source.
    pub(super) shard: usize,
    pub record: u64,
    pub(super) position: u64,
    /// A digest of the enqueue or requeue that has given the job its position.
    pub(super) position_digest: u64,
    pub(super) enqueued_ms: u64,
    pub(super) due_ms: u64,
    /// The job's highest attempt. A requeue counts from 1 again.
    pub(super) attempts: u32,
    pub(super) end: Option<JobEnd>,
    pub taken_back: bool,
    /// The schedule that has enqueued the job.
    pub(super) schedule: Option<Name>,
    pub(super) batch: Option<String>,
    pub(super) is_awaited_by_batch: bool,
    pub(super) stage: CopyWriteStage,
    pub(super) last_event: Vec<u8>,
}

impl CopyJobSummary {
    pub(super) fn is_waiting(&self) -> bool {
        self.end.is_none()
    }

    pub(super) fn has_completed(&self) -> bool {
        self.end.is_some_and(|end| end.state == JobState::Completed)
    }

    /// Whether the job has no history event since its enqueue.
    pub(super) fn is_untouched(&self) -> bool {
        self.last_event.is_empty()
    }
}

impl StoreInventory {
    /// Adds all items that a store or a shard exports. Skips remembered ids that have expired by
    /// `now_ms`, and the reserved buckets that stay with their store.
    pub async fn read(
        &mut self,
        store: &dyn MaintenanceStore,
        shard: usize,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        let mut cursor = None;
        loop {
            let page = store.export(cursor).await?;
            for item in &page.items {
                let is_copied = match item {
                    ExportedItem::Id(id) => id.forget_ms > now_ms,
                    ExportedItem::State(state) => InternalStateBucket::named(&state.bucket)
                        .is_none_or(InternalStateBucket::is_copied),
                    ExportedItem::Job(_) | ExportedItem::Queue(_) => true,
                };
                if is_copied {
                    self.add_item(item, shard);
                }
            }

            let Some(next) = page.cursor else {
                return Ok(());
            };
            cursor = Some(next);
        }
    }

    /// Adds the batches.
    pub async fn read_batches(&mut self, store: &dyn BatchStore) -> Result<(), StoreError> {
        let mut query = BatchQuery {
            limit: BATCH_MAX,
            ..BatchQuery::default()
        };

        loop {
            let page = store.batches(&query).await?;
            for batch in page.items {
                self.add_batch(batch);
            }

            let Some(next) = page.cursor else {
                return Ok(());
            };
            query.cursor = Some(next);
        }
    }

    fn add_batch(&mut self, batch: BatchSnapshot) {
        let is_over = batch.state == BatchState::Ended;
        // A batch without an ended member needs no write: copying its jobs recreates it.
        let decided = match [batch.completed, batch.dead, batch.cancelled] {
            [0, 0, 0] => ABSENT,
            numbers => digest(&[format!("{numbers:?} {is_over}").as_bytes()]),
        };

        let version = CopyItemVersion {
            decided,
            progress: batch.changed_ms.unwrap_or(0),
            is_over,
            history: Vec::new(),
        };
        self.add(CopyItem::Batch(Box::new(batch)), version);
    }

    /// Adds an item that its name identifies.
    pub fn add(&mut self, thing: CopyItem, version: CopyItemVersion) {
        let key = item_key(&thing);
        self.items.insert(key, VersionedCopyItem { thing, version });
    }

    fn add_item(&mut self, item: &ExportedItem, shard: usize) {
        match item {
            ExportedItem::Job(job) => self.add_job(job, shard),
            ExportedItem::Id(id) => {
                let version = CopyItemVersion {
                    progress: id.forget_ms,
                    is_over: true,
                    ..content_version(&[&id.forget_ms.to_be_bytes()])
                };
                self.add(CopyItem::Id(id.clone()), version);
            }
            ExportedItem::State(state) => {
                let version = content_version(&[&state.entry.found.value]);
                self.add(CopyItem::State(state.clone()), version);
            }
            ExportedItem::Queue(queue) => self.add_queue(queue),
        }
    }

    /// Sums a queue's kinds and totals over the shards.
    fn add_queue(&mut self, queue: &ExportedQueue) {
        let empty = || ExportedQueue {
            kinds: Vec::new(),
            totals: [0; 4],
            ..queue.clone()
        };
        let sum = self.queues.entry(queue.queue.clone()).or_insert_with(empty);
        sum.kinds.extend_from_slice(&queue.kinds);
        sum.totals = std::array::from_fn(|i| sum.totals[i] + queue.totals[i]);

        if queue.paused {
            self.add(CopyItem::Pause(queue.queue.clone()), content_version(&[]));
        }
    }

    /// Adds a job, unless an earlier page of the export had it.
    fn add_job(&mut self, exported: &ExportedJob, shard: usize) {
        let (mut key, mut item) = summarize_job(exported, shard);
        let is_same_job =
            |job: &CopyJobSummary| job.shard == shard && job.record == exported.record;
        let recency =
            |item: &VersionedCopyItem| item.job().map(|job| (job.has_id, job.shard, job.record));

        // Two jobs of one millisecond or one slot may have had the same id. The newer one keeps the
        // key, and the older one moves to the next.
        while let Some(occupant) = self.items.get_mut(&key) {
            if occupant.job().is_some_and(is_same_job) {
                return;
            }
            if recency(occupant) < recency(&item) {
                std::mem::swap(occupant, &mut item);
            }
            key = key.wrapping_add(1);
        }

        self.jobs += 1;
        self.items.insert(key, item);
    }
}

impl VersionedCopyItem {
    pub fn job(&self) -> Option<&CopyJobSummary> {
        match &self.thing {
            CopyItem::Job(job) => Some(job),
            _ => None,
        }
    }
}

pub(super) fn item_key(item: &CopyItem) -> u64 {
    let (sort, name) = item.name();
    digest(&[sort.as_bytes(), name.as_bytes()])
}

/// A version that consists of a content digest alone.
fn content_version(content: &[&[u8]]) -> CopyItemVersion {
    CopyItemVersion {
        decided: digest(content),
        ..CopyItemVersion::default()
    }
}

/// The schedule that has enqueued a job. Such a job has the id `name@time`.
fn schedule_of(id: &JobId, meta: &[(String, String)]) -> Option<Name> {
    let name = ReservedMetadata::new(meta).schedule()?;
    let is_slot = id.as_str().strip_prefix(name.as_str())?.starts_with('@');
    is_slot.then_some(name)
}

/// Reduces an exported job to the parts that a plan needs, and returns them with its item key.
pub(super) fn summarize_job(exported: &ExportedJob, shard: usize) -> (u64, VersionedCopyItem) {
    let job = &exported.job;
    let schedule = schedule_of(&job.id, &job.meta);

    // Two stores may each have enqueued the same job of a schedule, so its timestamps don't count.
    let timestamp_bytes = |ms: u64| match schedule {
        Some(_) => 0u64.to_be_bytes(),
        None => ms.to_be_bytes(),
    };
    let first_due = timestamp_bytes(exported.first_due_ms.max(job.enqueued_ms));

    // The id is not enough for a key, because a later job may have it too.
    let key = digest(&[
        job.queue.as_str().as_bytes(),
        job.kind.as_str().as_bytes(),
        job.id.as_str().as_bytes(),
        job.batch().unwrap_or_default().as_bytes(),
        &timestamp_bytes(job.enqueued_ms),
    ]);

    let history = JobHistorySummary::new(exported);
    let version = job_version(exported, &first_due, &history);
    let summary = CopyJobSummary {
        name: exported.reference(),
        has_id: exported.has_id,
        run_key: WorkflowRunKey::of(job),
        shard,
        record: exported.record,
        position: exported.place,
        position_digest: digest(&[&first_due, history.last_requeue]),
        enqueued_ms: job.enqueued_ms,
        due_ms: exported.due_ms,
        attempts: history.highest_attempt,
        end: exported.end,
        taken_back: exported.taken_back,
        schedule,
        batch: job.batch().map(str::to_owned),
        is_awaited_by_batch: exported.is_member,
        stage: CopyWriteStage::for_job(exported),
        last_event: exported.last_event(),
    };

    let thing = CopyItem::Job(Box::new(summary));
    (key, VersionedCopyItem { thing, version })
}

/// Computes the version of a job that the merge compares.
fn job_version(
    exported: &ExportedJob,
    first_due: &[u8],
    history: &JobHistorySummary<'_>,
) -> CopyItemVersion {
    // Such a cancel only mirrors a removal in the other store, so the job counts as absent here
    // too.
    if exported.marks.has(Mark::CancelledByCopy) {
        return CopyItemVersion {
            is_over: true,
            ..CopyItemVersion::default()
        };
    }

    // A debounce replaces a job without an event or a new time of enqueue, so the payload counts.
    // The exception is a batch's last job, whose payload the stores write.
    let job = &exported.job;
    let is_last_job = matches!(job.key(), Some(ConcurrencyKey::AfterBatch(_)));
    let payload: &[u8] = if is_last_job { &[] } else { &job.payload };
    let enqueue_digest = digest(&[payload, first_due, job.priority.as_str().as_bytes()]);

    // A deferred cancel leaves the job waiting, but must not get lost any more than an end.
    let state = match exported.end {
        Some(end) => letter_of(end.state),
        None if exported.marks.has(Mark::Cancelling) => "w, cancelling",
        None => "w",
    };

    CopyItemVersion {
        decided: digest(&[
            &enqueue_digest.to_be_bytes(),
            history.last_change,
            state.as_bytes(),
        ]),
        progress: job_progress(exported, history),
        is_over: exported.end.is_some(),
        history: [&[enqueue_digest], history.event_digests.as_slice()].concat(),
    }
}

/// How far a job has got. A completion outranks any other end, and a waiting job is further with
/// more attempts. Then the later event wins. The lowest bit shows that a last job's batch has ended,
/// which leaves no event.
fn job_progress(exported: &ExportedJob, history: &JobHistorySummary<'_>) -> u64 {
    const RANK_BITS: u32 = 11;
    const RANK_MAX: u64 = (1 << RANK_BITS) - 1;

    let rank = match exported.end {
        Some(end) => u64::from(end.state == JobState::Completed),
        // A full history may have lost a requeue, after which the attempts count from 1 again.
        None if exported.events as usize >= EVENTS_KEPT => RANK_MAX,
        None => u64::from(exported.attempt).min(RANK_MAX),
    };
    (rank << (u64::BITS - RANK_BITS)) | (history.latest_us << 1) | u64::from(exported.is_freed)
}

/// The parts of a job's history that a copy compares. Marks can't replace them: only the events show which store has continued
/// the other's job, and stored ledgers have their digests.
#[derive(Default)]
struct JobHistorySummary<'a> {
    event_digests: Vec<u64>,
    /// The text of the last step, reschedule, edit or requeue; empty without any.
    last_change: &'a [u8],
    /// The text of the last requeue; empty without any.
    last_requeue: &'a [u8],
    /// The timestamp of the last event.
    latest_us: u64,
    highest_attempt: u32,
}

impl<'a> JobHistorySummary<'a> {
    fn new(job: &'a ExportedJob) -> Self {
        let mut summary = Self {
            highest_attempt: job.attempt,
            ..Self::default()
        };
        for text in job.stored_events() {
            summary.add_event(text);
        }
        summary
    }

    fn add_event(&mut self, text: &'a [u8]) {
        self.event_digests.push(digest(&[text]));

        match read_event(text) {
            Some(StoredHistoryEvent::Run {
                started_us,
                attempt,
                outcome,
                ..
            }) => {
                self.latest_us = started_us;
                self.highest_attempt = self.highest_attempt.max(attempt);
                if outcome == "step" {
                    self.last_change = text;
                }
            }
            Some(StoredHistoryEvent::Other { at_us, event, .. }) => {
                self.latest_us = at_us;
                if event == "requeued" {
                    self.last_requeue = text;
                }
                if matches!(event.as_str(), "rescheduled" | "edited" | "requeued") {
                    self.last_change = text;
                }
            }
            None => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use hourhand_core::job::{Job, Priority};

    use super::*;

    fn progress_of_waiting_job(attempt: u32, events: usize, latest_us: u64) -> u64 {
        let name = Name::new("mail").expect("a name");
        let job = Job {
            id: JobId::new("x").expect("an id"),
            kind: name.clone(),
            queue: name,
            priority: Priority::Normal,
            enqueued_ms: 0,
            max_attempts: None,
            timeout_ms: None,
            meta: Vec::new(),
            traceparent: None,
            source: String::new(),
            payload: Default::default(),
        };
        let exported = ExportedJob {
            attempt,
            events: events as u32,
            ..ExportedJob::untouched(1, job, true, 0, Vec::new())
        };
        let history = JobHistorySummary {
            latest_us,
            ..JobHistorySummary::default()
        };

        job_progress(&exported, &history)
    }

    #[test]
    fn more_attempts_are_further_than_a_later_one() {
        assert!(progress_of_waiting_job(2, 2, 100) > progress_of_waiting_job(1, 3, 200));
    }

    #[test]
    fn a_full_history_is_further_than_one_that_is_not_full() {
        let full = progress_of_waiting_job(1, EVENTS_KEPT, 100);
        let not_full = progress_of_waiting_job(40, 40, 200);

        assert!(full > not_full);
    }

    #[test]
    fn of_two_full_histories_the_later_one_is_further() {
        let earlier = progress_of_waiting_job(300, EVENTS_KEPT, 100);
        let later = progress_of_waiting_job(60, EVENTS_KEPT, 200);

        assert!(later > earlier);
    }
}
