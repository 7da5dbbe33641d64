//! Reads all things of a store, without the payloads and logs of its jobs, and says what a copy compares of each.

use std::collections::{BTreeMap, HashMap};

use hourhand_core::job::facts::Facts;
use hourhand_core::job::{Key, State};
use hourhand_core::names::{JobId, Name};
use hourhand_core::steps::stored::RunKey;

use super::items::BY_COPY;
use super::merge::{ABSENT, Version, digest};
use super::transfer::Stage;
use super::{Exported, ExportedJob, ExportedQueue, ExportedState, JobEnd, RememberedId};
use crate::history::{Event, letter_of, read_event};
use crate::records::own::Bucket;
use crate::{BATCH_MAX, BatchQuery, BatchSeen, BatchState, Batches, JobRef, Maintain, StoreError};

/// The things of one store.
#[derive(Debug, Default)]
pub struct Survey {
    /// By a digest of what makes two things the same in all stores.
    pub(super) things: HashMap<u64, Seen>,
    pub(super) queues: BTreeMap<Name, ExportedQueue>,
    /// How many jobs were read.
    pub jobs: u64,
    /// The highest sequence number that was read.
    pub last_number: u64,
    /// The sorts of things, as in [`Thing::name`], of which some could not be read.
    pub unread: Vec<&'static str>,
    /// Whether the doctor has set jobs aside.
    pub has_quarantine: bool,
}

/// A thing in one store.
#[derive(Debug, Clone)]
pub struct Seen {
    pub thing: Thing,
    pub version: Version,
}

/// Something that a copy decides about.
#[derive(Debug, Clone)]
pub enum Thing {
    Job(Box<JobSeen>),
    Id(RememberedId),
    State(ExportedState),
    Batch(Box<BatchSeen>),
    Pause(Name),
    /// A [`TOKEN`], [`SCHEDULE`], [`CANARY`] or the list of each [`RELEASE`], with its stored text. The command reads and writes these.
    Record(&'static str, Name, String),
}

pub const TOKEN: &str = "token";
pub const SCHEDULE: &str = "schedule";
pub const CANARY: &str = "canary";
pub const RELEASE: &str = "release";

impl Thing {
    /// Its sort and its name, for people.
    pub fn name(&self) -> (&'static str, String) {
        match self {
            Self::Job(job) => ("job", format!("{}/{}", job.name.queue, job.name.id)),
            Self::Id(id) => ("id", format!("{}/{}", id.queue, id.id)),
            Self::State(state) => ("state", format!("{}/{}", state.bucket, state.entry.key)),
            Self::Batch(batch) => ("batch", batch.name.clone()),
            Self::Pause(queue) => ("pause", queue.to_string()),
            Self::Record(what, name, _) => (what, name.to_string()),
        }
    }
}

/// What a plan needs of a job. The other fields are as in [`ExportedJob`].
#[derive(Debug, Clone)]
pub struct JobSeen {
    /// Its name in its store.
    pub name: JobRef,
    pub(super) has_id: bool,
    pub(super) run: RunKey,
    /// The shard that has it, by its place among the parts of the source.
    pub(super) part: usize,
    pub record: u64,
    pub(super) place: u64,
    /// A digest of what has given it that place.
    pub(super) placed_by: u64,
    pub(super) enqueued_ms: u64,
    pub(super) due_ms: u64,
    /// Its highest attempt. A retry by hand counts from 1 again.
    pub(super) attempts: u32,
    pub(super) end: Option<JobEnd>,
    pub taken_back: bool,
    /// The schedule of which it is a slot.
    pub(super) schedule: Option<Name>,
    pub(super) stage: Stage,
    pub(super) last_event: Vec<u8>,
    /// All of it, if it can't be read again.
    pub(super) whole: Option<Box<ExportedJob>>,
}

impl Survey {
    /// Adds all that a store, or one shard, exports. `now_ms` is the time by which remembered ids have lapsed.
    pub async fn read(
        &mut self,
        store: &dyn Maintain,
        part: usize,
        now_ms: u64,
    ) -> Result<(), StoreError> {
        let mut cursor = None;
        loop {
            let page = store.export(cursor).await?;
            for item in &page.items {
                match item {
                    Exported::Id(id) if id.forget_ms <= now_ms => {}
                    Exported::State(state)
                        if Bucket::named(&state.bucket).is_some_and(|it| !it.is_copied()) => {}
                    _ => _ = self.add_item(item, part),
                }
            }
            let Some(next) = page.cursor else {
                return Ok(());
            };
            cursor = Some(next);
        }
    }

    /// Adds the batches. A Redis user who may not use gates has none.
    pub async fn read_batches(&mut self, store: &dyn Batches) -> Result<(), StoreError> {
        let mut query = BatchQuery {
            limit: BATCH_MAX,
            ..BatchQuery::default()
        };
        loop {
            let page = match store.batches(&query).await {
                Err(StoreError::Refused(_)) => {
                    self.unread.push("batch");
                    return Ok(());
                }
                page => page?,
            };
            page.items
                .into_iter()
                .for_each(|batch| self.add_batch(batch));
            let Some(next) = page.cursor else {
                return Ok(());
            };
            query.cursor = Some(next);
        }
    }

    pub(super) fn add_batch(&mut self, batch: BatchSeen) {
        let is_over = batch.state == BatchState::Ended;
        // A batch of which nothing has ended follows from its jobs.
        let decided = match [batch.completed, batch.dead, batch.cancelled] {
            [0, 0, 0] => ABSENT,
            numbers => digest(&[format!("{numbers:?} {is_over}").as_bytes()]),
        };
        let version = Version {
            decided,
            progress: batch.changed_ms.unwrap_or(0),
            is_over,
            history: Vec::new(),
        };
        self.add(Thing::Batch(Box::new(batch)), version);
    }

    /// Adds a thing that is known by its name. Returns its key.
    pub fn add(&mut self, thing: Thing, version: Version) -> u64 {
        let key = key_of(&thing);
        self.things.insert(key, Seen { thing, version });
        key
    }

    /// Adds an item, and returns its key.
    pub(super) fn add_item(&mut self, item: &Exported, part: usize) -> u64 {
        let version = |parts: &[&[u8]]| Version {
            decided: digest(parts),
            ..Version::default()
        };
        self.last_number = self.last_number.max(match item {
            Exported::Job(job) => job.record.max(job.place),
            Exported::State(state) => state.entry.found.version,
            _ => 0,
        });
        match item {
            Exported::Job(job) => self.add_job(job, part),
            Exported::Id(id) => {
                let version = version(&[&id.forget_ms.to_be_bytes()]);
                self.add(
                    Thing::Id(id.clone()),
                    Version {
                        progress: id.forget_ms,
                        is_over: true,
                        ..version
                    },
                )
            }
            Exported::State(state) => self.add(
                Thing::State(state.clone()),
                version(&[&state.entry.found.value]),
            ),
            Exported::Queue(queue) => {
                let none = || ExportedQueue {
                    kinds: Vec::new(),
                    totals: [0; 4],
                    ..queue.clone()
                };
                let sum = self.queues.entry(queue.queue.clone()).or_insert_with(none);
                sum.kinds.extend_from_slice(&queue.kinds);
                sum.totals = std::array::from_fn(|i| sum.totals[i] + queue.totals[i]);
                let pause = Thing::Pause(queue.queue.clone());
                if queue.paused {
                    self.add(pause, version(&[]))
                } else {
                    key_of(&pause)
                }
            }
        }
    }

    fn add_job(&mut self, exported: &ExportedJob, part: usize) -> u64 {
        let (mut key, mut seen) = job_seen(exported, part);
        let number = |seen: &Seen| seen.job().map(|job| (job.has_id, job.part, job.record));
        // Two jobs of one millisecond or one slot may have had the same id. The newer one keeps the key.
        while let Some(other) = self.things.get_mut(&key) {
            if number(other).map(|(_, part, record)| (part, record))
                == Some((part, exported.record))
            {
                return key;
            } else if number(other) < number(&seen) {
                std::mem::swap(other, &mut seen);
            }
            key = key.wrapping_add(1);
        }
        self.jobs += 1;
        self.things.insert(key, seen);
        key
    }
}

impl Seen {
    pub fn job(&self) -> Option<&JobSeen> {
        match &self.thing {
            Thing::Job(job) => Some(job),
            _ => None,
        }
    }
}

pub(super) fn key_of(thing: &Thing) -> u64 {
    let (what, name) = thing.name();
    digest(&[what.as_bytes(), name.as_bytes()])
}

/// The schedule of which a job is a slot. Its id is `name@time`.
fn schedule_of(id: &JobId, meta: &[(String, String)]) -> Option<Name> {
    let name = Facts::of(meta).schedule()?;
    let is_slot = id.as_str().strip_prefix(name.as_str())?.starts_with('@');
    is_slot.then_some(name)
}

/// A job with its key. An id is not enough for a key: a later job may have it too.
pub(super) fn job_seen(exported: &ExportedJob, part: usize) -> (u64, Seen) {
    let ExportedJob {
        job,
        has_id,
        record,
        place,
        due_ms,
        end,
        taken_back,
        ..
    } = exported;
    let schedule = schedule_of(&job.id, &job.meta);
    // Two stores may each have enqueued the job of one slot.
    let times = [job.enqueued_ms, exported.first_due_ms.max(job.enqueued_ms)];
    let [enqueued, first_due] =
        if schedule.is_some() { [0; 2] } else { times }.map(u64::to_be_bytes);
    let names = [
        job.queue.as_str(),
        job.kind.as_str(),
        job.id.as_str(),
        job.batch().unwrap_or_default(),
    ];
    let key = digest(&[&names.map(str::as_bytes)[..], &[&enqueued]].concat());

    // A debounce replaces a job without an event or a new time of enqueue. Stores write the payload of a batch's last job.
    let is_last = matches!(job.key(), Some(Key::AfterBatch(_)));
    let start = digest(&[
        if is_last { &[] } else { &job.payload },
        &first_due,
        job.priority.as_str().as_bytes(),
    ]);
    let events = exported.own_events();
    let (mut by_hand, mut requeued, mut latest_us): (&[u8], &[u8], u64) = (&[], &[], 0);
    let (mut is_removed, mut attempts) = (false, exported.attempt);
    for text in &events {
        match read_event(text) {
            Some(Event::Run {
                started_us,
                attempt,
                is_step,
                ..
            }) => {
                by_hand = if is_step { text } else { by_hand };
                (latest_us, attempts) = (started_us, attempts.max(attempt))
            }
            Some(Event::Other {
                at_us,
                event,
                message,
                ..
            }) => {
                is_removed = message.as_deref() == Some(BY_COPY);
                latest_us = at_us;
                requeued = if event == "requeued" { text } else { requeued };
                by_hand = if ["rescheduled", "edited", "requeued"].contains(&&*event) {
                    text
                } else {
                    by_hand
                };
            }
            None => {}
        }
    }
    let state = end.map_or("w", |end| letter_of(end.state));
    let version = Version {
        decided: digest(&[&start.to_be_bytes(), by_hand, state.as_bytes()]),
        // Of two ends, a completion counts. The end of its batch leaves no event in a last job.
        progress: latest_us << 1
            | u64::from(exported.is_freed)
            | u64::from(state == letter_of(State::Completed)) << 63,
        is_over: end.is_some(),
        history: [start]
            .into_iter()
            .chain(events.iter().map(|event| digest(&[event])))
            .collect(),
    };
    // A job that a copy has cancelled is as gone as it is in the other store. That was no decision of this one.
    let version = if is_removed {
        Version {
            is_over: true,
            ..Version::default()
        }
    } else {
        version
    };
    let seen = JobSeen {
        name: exported.reference(),
        has_id: *has_id,
        run: RunKey::of(job),
        part,
        record: *record,
        place: *place,
        placed_by: digest(&[&first_due, requeued]),
        enqueued_ms: job.enqueued_ms,
        due_ms: *due_ms,
        attempts,
        end: *end,
        taken_back: *taken_back,
        schedule,
        stage: Stage::of(exported),
        last_event: exported.last_event(),
        whole: None,
    };
    (
        key,
        Seen {
            thing: Thing::Job(Box::new(seen)),
            version,
        },
    )
}
