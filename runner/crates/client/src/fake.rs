//! A fake store with selectable failures.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::aliases::KindAliases;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::{Job, JobMarks, JobState, JobView, NewJob, OnConflict};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{EnqueueDisposition, EnqueueReply, StoreError};
use parking_lot::Mutex;

use super::deliver::EnqueueStore;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FakeStoreBehaviour {
    Up,
    /// Refuses every job at once.
    Full,
    /// Never replies.
    Silent,
    /// Takes the jobs of the next call, loses the reply, and is then full.
    LosesReplyThenFull,
    /// Takes the jobs of the next call, loses the reply, and is then available.
    LosesReplyThenUp,
    /// Takes the jobs of the next call, loses the reply, and then refuses all jobs.
    LosesReplyThenRefuses,
    /// Takes all jobs, but only replies to calls of a single job arrive.
    LosesBatchReplies,
    Refuses,
    /// Replies after two seconds, and shows signs of life until then.
    Distant,
    /// Refuses calls with a job of the kind `foreign`.
    RefusesSome,
    /// Available, but the call with this number, counted from 1, takes a second.
    SlowAt(usize),
}

/// The payload of a running job.
pub(super) const RUNNING: &str = "running";

/// Keeps waiting jobs in memory, in the order of their enqueue.
pub(super) struct FakeStore {
    behaviour: Mutex<FakeStoreBehaviour>,
    pub(super) jobs: Mutex<Vec<NewJob>>,
    pub(super) calls: AtomicUsize,
}

#[async_trait]
impl EnqueueStore for FakeStore {
    fn address(&self) -> String {
        "fake".to_owned()
    }

    fn alive_until(&self, silence: Duration) -> Option<Monotonic> {
        (*self.behaviour.lock() == FakeStoreBehaviour::Distant).then(|| monotonic() + silence)
    }

    async fn aliases(&self) -> Result<KindAliases, StoreError> {
        Ok(self.last_aliases())
    }

    fn last_aliases(&self) -> KindAliases {
        KindAliases::default()
    }

    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<EnqueueReply>, StoreError> {
        self.calls.fetch_add(1, Relaxed);

        let behaviour = *self.behaviour.lock();
        match behaviour {
            FakeStoreBehaviour::Up => self.insert(jobs),
            FakeStoreBehaviour::Distant => {
                tokio::time::sleep(Duration::from_secs(2)).await;
                self.insert(jobs)
            }
            FakeStoreBehaviour::RefusesSome
                if jobs.iter().any(|job| job.kind.as_str() == "foreign") =>
            {
                Err(StoreError::refused("a key is not ours".to_owned()))
            }
            FakeStoreBehaviour::RefusesSome => self.insert(jobs),
            FakeStoreBehaviour::SlowAt(1) => {
                self.set_behaviour(FakeStoreBehaviour::Up);
                tokio::time::sleep(Duration::from_secs(1)).await;
                self.insert(jobs)
            }
            FakeStoreBehaviour::SlowAt(calls) => {
                self.set_behaviour(FakeStoreBehaviour::SlowAt(calls - 1));
                self.insert(jobs)
            }
            FakeStoreBehaviour::Full => Err(StoreError::Full("no room".to_owned())),
            FakeStoreBehaviour::Silent => std::future::pending().await,
            FakeStoreBehaviour::Refuses => Err(StoreError::refused("not you".to_owned())),
            FakeStoreBehaviour::LosesBatchReplies if jobs.len() == 1 => self.insert(jobs),
            FakeStoreBehaviour::LosesReplyThenFull
            | FakeStoreBehaviour::LosesReplyThenUp
            | FakeStoreBehaviour::LosesReplyThenRefuses
            | FakeStoreBehaviour::LosesBatchReplies => {
                self.insert(jobs)?;
                *self.behaviour.lock() = match behaviour {
                    FakeStoreBehaviour::LosesReplyThenUp => FakeStoreBehaviour::Up,
                    FakeStoreBehaviour::LosesReplyThenRefuses => FakeStoreBehaviour::Refuses,
                    FakeStoreBehaviour::LosesBatchReplies => FakeStoreBehaviour::LosesBatchReplies,
                    _ => FakeStoreBehaviour::Full,
                };
                Err(StoreError::Unreachable("the reply is lost".to_owned()))
            }
        }
    }

    async fn backdate(&self, _: &[&NewJob]) -> Result<(), StoreError> {
        unreachable!("no job of these tests has an ordering key")
    }

    async fn find(&self, queue: &Name, id: &JobId) -> Result<Option<JobView>, StoreError> {
        if *self.behaviour.lock() == FakeStoreBehaviour::Full {
            return Err(StoreError::Full("not now".to_owned()));
        }

        let jobs = self.jobs.lock();
        let found = jobs
            .iter()
            .find(|job| job.queue == *queue && job.id.as_ref() == Some(id));
        Ok(found.map(ready_job_view))
    }
}

impl FakeStore {
    pub(super) fn new(behaviour: FakeStoreBehaviour) -> Self {
        Self {
            behaviour: Mutex::new(behaviour),
            jobs: Mutex::default(),
            calls: AtomicUsize::new(0),
        }
    }

    pub(super) fn insert(&self, jobs: &[NewJob]) -> Result<Vec<EnqueueReply>, StoreError> {
        if let Some(index) = jobs.iter().position(|job| job.kind.as_str() == "invalid") {
            return Err(StoreError::Invalid(format!("job {index}: not that")));
        }

        let mut stored = self.jobs.lock();
        let mut answers = Vec::new();
        for job in jobs {
            answers.push(EnqueueReply {
                id: job.id.clone().expect("an id before it is sent"),
                disposition: insert_or_resolve_conflict(&mut stored, job),
                state: JobState::Ready,
                due_ms: 1,
            });
        }
        Ok(answers)
    }

    pub(super) fn set_behaviour(&self, behaviour: FakeStoreBehaviour) {
        *self.behaviour.lock() = behaviour;
    }

    pub(super) fn payloads(&self) -> Vec<String> {
        self.jobs
            .lock()
            .iter()
            .map(|job| String::from_utf8_lossy(&job.payload).into_owned())
            .collect()
    }
}

fn insert_or_resolve_conflict(stored: &mut Vec<NewJob>, job: &NewJob) -> EnqueueDisposition {
    let has_same_id = |old: &NewJob| old.queue == job.queue && old.id == job.id;
    let Some(index) = stored.iter().position(has_same_id) else {
        stored.push(job.clone());
        return EnqueueDisposition::Created;
    };

    match job.on_conflict {
        OnConflict::Unset if stored[index].payload != job.payload => EnqueueDisposition::Conflict,
        OnConflict::Unset | OnConflict::Keep => EnqueueDisposition::Kept,
        OnConflict::Replace => {
            stored.remove(index);
            stored.push(job.clone());
            EnqueueDisposition::Replaced
        }
        OnConflict::Reschedule if stored[index].payload == RUNNING => EnqueueDisposition::Conflict,
        OnConflict::Reschedule => EnqueueDisposition::Rescheduled,
        OnConflict::Reject => EnqueueDisposition::Conflict,
    }
}

fn ready_job_view(job: &NewJob) -> JobView {
    JobView {
        marks: JobMarks::default(),
        job: Job {
            id: job.id.clone().expect("an id"),
            kind: job.kind.clone(),
            queue: job.queue.clone(),
            priority: job.priority,
            enqueued_ms: 1,
            max_attempts: None,
            timeout_ms: None,
            meta: Vec::new(),
            traceparent: None,
            source: job.source.clone(),
            payload: job.payload.clone(),
        },
        state: JobState::Ready,
        blocked: None,
        attempt: 0,
        max_attempts: 5,
        crashes: 0,
        due_ms: 1,
        started_us: None,
        ended_us: None,
        kept_until_ms: None,
        lateness_us: None,
        runner: None,
        handler: None,
        error: None,
        result: None,
        progress: None,
        history: Vec::new(),
        cpu: None,
        steps_summary: None,
    }
}
