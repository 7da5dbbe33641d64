//! What a store holds, in the terms of the model.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use hourhand_core::job::facts::{META_SCHEDULE, value};
use hourhand_core::job::{ConcurrencyKey, JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_handlers::canary::CanariesRecord;
use hourhand_handlers::schedule::ScheduleRecord;
use hourhand_store::{BatchQuery, BatchSnapshot, JobListQuery, JobRef, ReservedJobId, Store};

/// The ids that jobs use again and again, in the first of [`QUEUES`].
pub const IDS: [&str; 5] = ["id-a", "id-b", "id-c", "id-d", "id-e"];
pub const QUEUES: [&str; 2] = ["orders", "mails"];
pub const BUCKET: &str = "bucket";
/// The metadata with the serial number of a last job, which can't have a payload.
pub const META_SERIAL: &str = "serial";

pub fn name(text: &str) -> Name {
    Name::new(text).expect("a name")
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum What {
    Job,
    State,
    Token,
    Schedule,
    Canary,
    Pause,
    Batch,
}

/// Anything but a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Thing {
    pub text: String,
    /// How far it has got without a change: the step of a canary.
    pub step: usize,
}

impl Thing {
    pub fn of_batch(batch: &BatchSnapshot) -> Self {
        let numbers = [batch.open, batch.completed, batch.dead, batch.cancelled];
        let text = format!(
            "{} {numbers:?}, last jobs: {}",
            batch.state.as_str(),
            batch.last_jobs.len()
        );
        Self { text, step: 0 }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Job {
    /// The number of the step that has changed it last. 0 if a copy has cancelled it.
    pub change: u64,
    /// Its position in the list of all jobs.
    pub position: usize,
    /// The number by which its store orders the jobs of one due time. A job that replaces it inherits the number.
    pub place: u64,
    pub is_awaited_by_batch: bool,
    pub view: JobView,
}

impl Job {
    pub fn waits(&self) -> bool {
        !self.view.state.is_finished()
    }

    /// The id without the `~NUMBER` that it has while another job holds it.
    pub fn id(&self) -> &str {
        self.view.job.id.as_str().split('~').next().expect("an id")
    }

    pub fn holds_id(&self) -> bool {
        self.id() == self.view.job.id.as_str()
    }

    pub fn reference(&self) -> JobRef {
        reference_to(&self.view)
    }

    pub fn payload(&self) -> &str {
        str::from_utf8(&self.view.job.payload).expect("text")
    }

    pub fn ordering_key(&self) -> Option<&str> {
        if let Some(ConcurrencyKey::Ordering(key)) = self.view.job.key() {
            Some(key)
        } else {
            None
        }
    }

    pub fn awaited_batch(&self) -> Option<&str> {
        if let Some(ConcurrencyKey::AfterBatch(batch)) = self.view.job.key() {
            Some(batch)
        } else {
            None
        }
    }

    /// The batch that it belongs to or waits for.
    pub fn batch(&self) -> Option<&str> {
        self.view.job.batch().or(self.awaited_batch())
    }

    /// The same job after a copy has ended it.
    pub fn ended_as(&self, state: JobState) -> Self {
        let mut job = Self {
            change: 0,
            view: JobView {
                state,
                ..self.view.clone()
            },
            ..self.clone()
        };
        if job.awaited_batch().is_some() && job.view.attempt == 0 {
            job.view.job.payload.clear();
        }
        job
    }

    /// A reschedule is a change, even if the job was due already and keeps its time.
    pub fn last_reschedule_us(&self) -> Option<u64> {
        let mut history = self.view.history.iter();
        let event = history.rfind(|event| event.event == "rescheduled")?;
        Some(event.at_us)
    }

    /// Whether the two are alike in all that a copy must keep.
    pub fn is_like(&self, other: &Self) -> bool {
        let (own, its) = (&self.view, &other.view);
        let is_as_far = match self.waits() {
            true => other.waits() && (own.due_ms, own.attempt) == (its.due_ms, its.attempt),
            false => own.state == its.state,
        };
        is_as_far
            && (self.id(), self.payload()) == (other.id(), other.payload())
            && own.job.shown_meta().eq(its.job.shown_meta())
            && (&own.job.queue, own.job.priority) == (&its.job.queue, its.job.priority)
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let JobView {
            job,
            due_ms,
            attempt,
            ..
        } = &self.view;
        write!(
            f,
            "{} {:?} id {} due {due_ms}",
            self.view.state_word(),
            self.payload(),
            job.id
        )?;
        write!(f, " attempt {attempt} change {}", self.change)?;
        job.meta
            .iter()
            .try_for_each(|(key, value)| write!(f, " {key}={value}"))
    }
}

#[derive(Debug, Clone, Default, PartialEq)]
pub struct Contents {
    /// By serial number. Without the jobs of schedules.
    pub jobs: BTreeMap<u64, Job>,
    /// Schedule, due time and payload of each waiting job of a schedule, in this order.
    pub slot_jobs: Vec<(String, u64, String)>,
    /// The same for the jobs that the schedules should have.
    pub slots: Vec<(String, u64, String)>,
    /// Those of [`IDS`] that an ended job holds.
    pub kept_ids: BTreeMap<String, ReservedJobId>,
    pub things: BTreeMap<(What, String), Thing>,
    pub batches: BTreeMap<String, BatchSnapshot>,
}

impl Contents {
    /// Reads a store. Each job has the `change` 0.
    pub async fn read(store: &dyn Store) -> Self {
        let mut contents = Self::default();
        contents.read_jobs(store).await;
        contents.read_things(store).await;
        contents.read_kept_ids(store, IDS).await;
        contents
    }

    pub async fn read_kept_ids(&mut self, store: &dyn Store, ids: impl IntoIterator<Item = &str>) {
        self.kept_ids.clear();
        for id in ids {
            let kept = store
                .kept_ids(None, &JobId::new(id).expect("an id"))
                .await
                .expect("ids");
            self.kept_ids
                .extend(kept.into_iter().map(|kept| (id.to_owned(), kept)));
        }
    }

    /// Reads the jobs and the batches again.
    pub async fn read_jobs(&mut self, store: &dyn Store) {
        let mut query = JobListQuery {
            limit: 1_000,
            ..JobListQuery::default()
        };
        let mut views = Vec::new();
        loop {
            let page = store.list(&query).await.expect("jobs");
            views.extend(page.items);
            query.cursor = page.cursor;
            if query.cursor.is_none() {
                break;
            }
        }
        (self.jobs, self.slot_jobs) = Default::default();
        let names = Vec::from_iter(views.iter().map(reference_to));
        let all_exported = store.export_jobs(&names).await.expect("an export");
        for (position, (view, exported)) in views.into_iter().zip(all_exported).enumerate() {
            let exported = exported.expect("a listed job");
            let job = Job {
                change: 0,
                position,
                place: exported.place,
                is_awaited_by_batch: exported.is_member,
                view,
            };
            let meta = &job.view.job.meta;
            if let Some(schedule) = value(meta, META_SCHEDULE) {
                let slot_job = (
                    schedule.to_owned(),
                    job.view.due_ms,
                    job.payload().to_owned(),
                );
                self.slot_jobs.extend(job.waits().then_some(slot_job));
                continue;
            }
            let serial = serial_of(&job.view.job);
            if let Some(twin) = self.jobs.insert(serial, job) {
                panic!(
                    "job j{serial} is there twice:\n  {twin}\n  {}",
                    self.jobs[&serial]
                );
            }
        }
        self.slot_jobs.sort();
        self.read_batches(store).await;
    }

    async fn read_batches(&mut self, store: &dyn Store) {
        let page = store
            .batches(&BatchQuery {
                limit: 1_000,
                ..BatchQuery::default()
            })
            .await
            .expect("batches");
        assert_eq!(page.cursor, None, "one page has all");
        self.batches = page
            .items
            .into_iter()
            .map(|batch| (batch.name.clone(), batch))
            .collect();
        self.things.retain(|(what, _), _| *what != What::Batch);
        for batch in self.batches.values() {
            self.things
                .insert((What::Batch, batch.name.clone()), Thing::of_batch(batch));
        }
        // A last job that waits for its batch, or has never run, may carry earlier numbers. Those are replaced when it starts.
        let unfreed: Vec<&JobRef> = self
            .batches
            .values()
            .flat_map(|batch| &batch.last_jobs)
            .collect();
        for job in self
            .jobs
            .values_mut()
            .filter(|job| job.awaited_batch().is_some())
        {
            if unfreed.contains(&&job.reference()) || !job.waits() && job.view.attempt == 0 {
                job.view.job.payload.clear();
            }
        }
    }

    /// Reads the other things again.
    pub async fn read_things(&mut self, store: &dyn Store) {
        self.things.retain(|(what, _), _| *what == What::Batch);
        self.slots.clear();
        let mut put = |what, name: &str, text: String, step| {
            self.things
                .insert((what, name.to_owned()), Thing { text, step });
        };
        let state = store.state_page(&name(BUCKET), None).await.expect("state");
        let schedules = store.schedules(None).await.expect("schedules");
        assert_eq!(
            [&state.cursor, &schedules.cursor],
            [&None; 2],
            "one page has all"
        );
        for entry in state.items {
            put(
                What::State,
                &entry.key,
                String::from_utf8_lossy(&entry.found.value).into_owned(),
                0,
            );
        }
        for token in store.tokens().await.expect("tokens") {
            put(What::Token, token.name.as_str(), token.record, 0);
        }
        for stored in schedules.items {
            let ScheduleRecord {
                schedule, paused, ..
            } = ScheduleRecord::from_stored(&stored).expect("a schedule");
            let text = format!("{} {}, paused: {paused}", schedule.cron, schedule.payload);
            put(What::Schedule, stored.name.as_str(), text, 0);
            let slot_ms = schedule
                .times()
                .expect("times")
                .slot_after(0)
                .expect("its only time");
            self.slots
                .extend((!paused).then(|| (stored.name.to_string(), slot_ms, schedule.payload)));
        }
        self.slots.sort();
        let canaries = CanariesRecord::parse(&store.canaries().await.expect("canaries").record)
            .expect("canaries");
        for (kind, canary) in canaries.kinds {
            let text = format!("{} {}", canary.versions.candidate, canary.state.as_str());
            put(What::Canary, kind.as_str(), text, canary.step);
        }
        for queue in store
            .counts()
            .await
            .expect("counts")
            .queues
            .iter()
            .filter(|queue| queue.paused)
        {
            put(What::Pause, queue.queue.as_str(), "paused".to_owned(), 0);
        }
    }

    /// Whether a job has this id, or the store remembers it.
    pub fn knows_id(&self, id: &str) -> bool {
        self.kept_ids.contains_key(id) || self.jobs.values().any(|job| job.id() == id)
    }

    /// The same contents as [`read`](Self::read) returns them.
    pub fn as_read(&self) -> Self {
        let mut contents = self.clone();
        contents.jobs.values_mut().for_each(|job| job.change = 0);
        contents
    }

    /// A line for each job and each thing that is different in `after`.
    pub fn differences(&self, after: &Self) -> Vec<String> {
        let mut lines = Vec::new();
        for serial in keys_of([&self.jobs, &after.jobs]) {
            match (self.jobs.get(&serial), after.jobs.get(&serial)) {
                (Some(old), Some(new)) if old.is_like(new) => {}
                (_, job) => lines.push(format!("j{serial}: {}", shown(job))),
            }
        }
        for key in keys_of([&self.things, &after.things]) {
            let thing = after.things.get(&key);
            lines.extend((self.things.get(&key) != thing).then(|| format!("{key:?}: {thing:?}")));
        }
        lines
    }
}

fn reference_to(view: &JobView) -> JobRef {
    JobRef {
        queue: view.job.queue.clone(),
        id: view.job.id.clone(),
    }
}

pub fn serial_of(job: &hourhand_core::job::Job) -> u64 {
    let word = value(&job.meta, META_SERIAL)
        .or_else(|| str::from_utf8(&job.payload).ok()?.split(' ').next());
    word.and_then(|word| word.strip_prefix('j')?.parse().ok())
        .expect("a serial number")
}

/// The keys that any of the maps has.
pub fn keys_of<K: Ord + Clone, V, const N: usize>(maps: [&BTreeMap<K, V>; N]) -> BTreeSet<K> {
    maps.into_iter().flat_map(BTreeMap::keys).cloned().collect()
}

pub fn shown(job: Option<&Job>) -> String {
    job.map_or_else(|| "none".to_owned(), Job::to_string)
}
