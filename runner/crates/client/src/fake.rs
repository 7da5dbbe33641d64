//! A fake store with selectable failures.

use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use async_trait::async_trait;
use hourhand_core::clock::{Monotonic, monotonic};
use hourhand_core::job::{Job, JobView, NewJob, OnConflict, State};
use hourhand_core::names::{JobId, Name};
use hourhand_store::{Disposition, Enqueued, StoreError};
use parking_lot::Mutex;

use super::deliver::EnqueueStore;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Behaviour {
    Up,
    /// Refuses every job at once.
    Full,
    /// Never replies.
    Silent,
    /// Takes the jobs of the next call, loses the reply, and is then full.
    LosesReply,
    /// Takes the jobs of the next call, loses the reply, and is then available.
    LosesOne,
    /// Takes the jobs of the next call, loses the reply, and then refuses all jobs.
    LosesThenRefuses,
    /// Takes all jobs, but only replies to calls of a single job arrive.
    Slow,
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
    behaviour: Mutex<Behaviour>,
    pub(super) jobs: Mutex<Vec<NewJob>>,
    pub(super) calls: AtomicUsize,
}

#[async_trait]
impl EnqueueStore for FakeStore {
    fn address(&self) -> String {
        "fake".to_owned()
    }

    fn alive_until(&self, silence: Duration) -> Option<Monotonic> {
        (*self.behaviour.lock() == Behaviour::Distant).then(|| monotonic() + silence)
    }

    async fn enqueue(&self, jobs: &[NewJob]) -> Result<Vec<Enqueued>, StoreError> {
        self.calls.fetch_add(1, Relaxed);

        let behaviour = *self.behaviour.lock();
        match behaviour {
            Behaviour::Up => self.take(jobs),
            Behaviour::Distant => {
                tokio::time::sleep(Duration::from_secs(2)).await;
                self.take(jobs)
            }
            Behaviour::RefusesSome if jobs.iter().any(|job| job.kind.as_str() == "foreign") => {
                Err(StoreError::Refused("a key is not ours".to_owned()))
            }
            Behaviour::RefusesSome => self.take(jobs),
            Behaviour::SlowAt(1) => {
                self.set(Behaviour::Up);
                tokio::time::sleep(Duration::from_secs(1)).await;
                self.take(jobs)
            }
            Behaviour::SlowAt(calls) => {
                self.set(Behaviour::SlowAt(calls - 1));
                self.take(jobs)
            }
            Behaviour::Full => Err(StoreError::Full("no room".to_owned())),
            Behaviour::Silent => std::future::pending().await,
            Behaviour::Refuses => Err(StoreError::Refused("not you".to_owned())),
            Behaviour::Slow if jobs.len() == 1 => self.take(jobs),
            Behaviour::LosesReply
            | Behaviour::LosesOne
            | Behaviour::LosesThenRefuses
            | Behaviour::Slow => {
                self.take(jobs)?;
                *self.behaviour.lock() = match behaviour {
                    Behaviour::LosesOne => Behaviour::Up,
                    Behaviour::LosesThenRefuses => Behaviour::Refuses,
                    Behaviour::Slow => Behaviour::Slow,
                    _ => Behaviour::Full,
                };
                Err(StoreError::Unreachable("the reply is lost".to_owned()))
            }
        }
    }

    async fn backdate(&self, _: &[&NewJob]) -> Result<(), StoreError> {
        unreachable!("no job of these tests has an ordering key")
    }

    async fn find(&self, queue: &Name, id: &JobId) -> Result<Option<JobView>, StoreError> {
        if *self.behaviour.lock() == Behaviour::Full {
            return Err(StoreError::Full("not now".to_owned()));
        }

        let jobs = self.jobs.lock();
        let found = jobs
            .iter()
            .find(|job| job.queue == *queue && job.id.as_ref() == Some(id));
        Ok(found.map(view))
    }
}

impl FakeStore {
    pub(super) fn new(behaviour: Behaviour) -> Self {
        Self {
            behaviour: Mutex::new(behaviour),
            jobs: Mutex::default(),
            calls: AtomicUsize::new(0),
        }
    }

    pub(super) fn take(&self, jobs: &[NewJob]) -> Result<Vec<Enqueued>, StoreError> {
        if let Some(index) = jobs.iter().position(|job| job.kind.as_str() == "invalid") {
            return Err(StoreError::Invalid(format!("job {index}: not that")));
        }

        let mut stored = self.jobs.lock();
        let mut answers = Vec::new();
        for job in jobs {
            answers.push(Enqueued {
                id: job.id.clone().expect("an id before it is sent"),
                disposition: insert_or_resolve_conflict(&mut stored, job),
                state: State::Ready,
                due_ms: 1,
            });
        }
        Ok(answers)
    }

    pub(super) fn set(&self, behaviour: Behaviour) {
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

fn insert_or_resolve_conflict(stored: &mut Vec<NewJob>, job: &NewJob) -> Disposition {
    let has_same_id = |old: &NewJob| old.queue == job.queue && old.id == job.id;
    let Some(index) = stored.iter().position(has_same_id) else {
        stored.push(job.clone());
        return Disposition::Created;
    };

    match job.on_conflict {
        OnConflict::Keep => Disposition::Kept,
        OnConflict::Replace => {
            stored.remove(index);
            stored.push(job.clone());
            Disposition::Replaced
        }
        OnConflict::Reschedule if stored[index].payload == RUNNING => Disposition::Conflict,
        OnConflict::Reschedule => Disposition::Rescheduled,
        OnConflict::Reject => Disposition::Conflict,
    }
}

fn view(job: &NewJob) -> JobView {
    JobView {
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
        state: State::Ready,
        blocked: None,
        attempt: 0,
        max_attempts: 5,
        crashes: 0,
        due_ms: 1,
        started_us: None,
        ended_us: None,
        lateness_us: None,
        runner: None,
        handler: None,
        error: None,
        result: None,
        progress: None,
        history: Vec::new(),
    }
}
