//! Takes the place of a runner in tests.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{
    Backend, CancelAnswer, CancelResult, Client, ClientError, EnqueueResult, Enqueued,
    RequestError, RescheduleResult,
};
use crate::checked_job::CheckedJob;
use crate::checks::reserved::META_BATCH;
use crate::fields::{JobFields, META_DEADLINE};
use crate::json::{from_payload, to_json_or_empty};
use crate::{Due, Job, OnConflict, Priority, Target};

const META_ORDERING_KEY: &str = "hourhand.ordering_key";
/// A job has at most one of these.
const KEYS: [&str; 3] = [
    META_ORDERING_KEY,
    "hourhand.limit_key",
    "hourhand.after_batch",
];

type Answer = Arc<dyn Fn(&FakeJob) -> FakeState + Send + Sync>;

/// Keeps the jobs of a test in memory. It checks and deduplicates them, but runs nothing, and no time passes in it.
///
/// ```
/// use hourhand_jobs::client::{FakeRunner, FakeState};
/// use hourhand_jobs::{Due, Job, minutes};
///
/// #[derive(serde::Serialize, serde::Deserialize, Job)]
/// #[job(kind = "order_close")]
/// struct CloseOrder {
///     id: i64,
/// }
///
/// # #[tokio::main]
/// # async fn main() -> anyhow::Result<()> {
/// let runner = FakeRunner::new();
/// let client = runner.client();
/// client.enqueue(&CloseOrder { id: 7 }.job().id("order-7").delay(minutes(30))).await?;
/// client.cancel("order-7").await?;
///
/// let job = &runner.jobs()[0];
/// assert_eq!(job.payload::<CloseOrder>().id, 7);
/// assert_eq!(job.due(), Due::In(minutes(30)));
/// assert_eq!(job.state, FakeState::Cancelled);
/// # Ok(())
/// # }
/// ```
///
/// An event is a job with the id `ID@EVENT`, or `ID@EVENT@EVENT_ID`. It completes at once, as delivered.
#[derive(Clone, Default)]
pub struct FakeRunner {
    store: Arc<Mutex<FakeStore>>,
}

#[derive(Default)]
struct FakeStore {
    jobs: Vec<FakeJob>,
    answers_by_kind: BTreeMap<&'static str, Answer>,
}

/// A job in a [`FakeRunner`].
#[derive(Debug, Clone)]
pub struct FakeJob {
    /// Its id.
    pub id: String,
    /// Its state.
    pub state: FakeState,
    fields: JobFields,
}

/// The state of a [`FakeJob`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum FakeState {
    /// It hasn't ended.
    Waiting,
    /// It has completed with this result.
    Completed(Vec<u8>),
    /// It has failed permanently with this message.
    Dead(String),
    /// The client has cancelled it.
    Cancelled,
}

impl FakeRunner {
    /// A runner without jobs.
    pub fn new() -> Self {
        Self::default()
    }

    /// Sets the function that ends a job of type `J` when the client waits for its result. An error makes the job dead.
    pub fn answer<J, T>(
        self,
        function: impl Fn(J) -> Result<T, String> + Send + Sync + 'static,
    ) -> Self
    where
        J: Job + DeserializeOwned,
        T: Serialize,
    {
        let answer = move |job: &FakeJob| match function(job.payload()) {
            Ok(result) => FakeState::completed(&result),
            Err(message) => FakeState::Dead(message),
        };
        self.store()
            .answers_by_kind
            .insert(J::KIND, Arc::new(answer));
        self
    }

    /// A client of this runner.
    pub fn client(&self) -> Client {
        let backend = Backend::Fake(self.clone());
        Client { backend }
    }

    /// All jobs, the oldest first.
    pub fn jobs(&self) -> Vec<FakeJob> {
        self.store().jobs.clone()
    }

    /// Completes a job. Panics unless the job is waiting.
    #[track_caller]
    pub fn complete(&self, job: impl Into<Target>, result: &(impl Serialize + ?Sized)) {
        self.end(&job.into(), FakeState::completed(result));
    }

    /// Fails a job permanently. Panics unless the job is waiting.
    #[track_caller]
    pub fn fail(&self, job: impl Into<Target>, message: impl Into<String>) {
        self.end(&job.into(), FakeState::Dead(message.into()));
    }

    #[track_caller]
    fn end(&self, target: &Target, state: FakeState) {
        match self.store().find(target) {
            Ok(Some(job)) if job.state == FakeState::Waiting => job.state = state,
            found => panic!("job {}: expected a waiting job, got {found:?}", target.id),
        }
    }

    pub(super) fn enqueue(&self, job: &CheckedJob<'_>) -> Result<Enqueued, ClientError> {
        let enqueued = self.store().add(job);
        if enqueued.result == EnqueueResult::Conflict {
            return Err(conflict(&job.id, "its id is taken"));
        }
        Ok(enqueued)
    }

    pub(super) fn enqueue_many(&self, jobs: &[CheckedJob<'_>]) -> Vec<Enqueued> {
        jobs.iter().map(|job| self.store().add(job)).collect()
    }

    pub(super) fn cancel(&self, target: &Target) -> Result<CancelAnswer, ClientError> {
        let result = match self.store().find_to_change(target)? {
            Some(job) if matches!(job.state, FakeState::Waiting | FakeState::Cancelled) => {
                job.state = FakeState::Cancelled;
                CancelResult::Cancelled
            }
            Some(_) => CancelResult::TooLate,
            None => CancelResult::NotFound,
        };

        let started = (result == CancelResult::Cancelled).then_some(false);
        Ok(CancelAnswer { result, started })
    }

    pub(super) fn reschedule(
        &self,
        target: &Target,
        due: Due,
    ) -> Result<RescheduleResult, ClientError> {
        let mut store = self.store();
        let Some(job) = store.find_to_change(target)? else {
            return Ok(RescheduleResult::NotFound);
        };
        if job.state != FakeState::Waiting {
            return Ok(RescheduleResult::TooLate);
        }

        job.fields = rescheduled(&job.fields, due, &[])
            .ok_or_else(|| conflict(&target.id, "it would be due after its deadline"))?;
        Ok(RescheduleResult::Rescheduled)
    }

    pub(super) fn result(&self, target: &Target) -> Result<Vec<u8>, ClientError> {
        let id = target.id.clone();
        let Some(mut job) = self.store().find(target)?.cloned() else {
            return Err(ClientError::ResultTimeout { id, state: None });
        };

        // The function runs without the lock, so that it can use this runner.
        let answer = self.store().answers_by_kind.get(job.kind()).cloned();
        if let Some(answer) = answer
            && job.state == FakeState::Waiting
        {
            job.state = answer(&job);
            if let Some(stored) = self.store().find(target)? {
                stored.state = job.state.clone();
            }
        }

        let state = job.state_name();
        match job.state {
            FakeState::Completed(result) => Ok(result),
            FakeState::Waiting => Err(ClientError::ResultTimeout {
                id,
                state: Some(state),
            }),
            FakeState::Cancelled => Err(ClientError::JobFailed {
                id,
                state,
                reason: None,
                message: None,
            }),
            FakeState::Dead(message) => Err(ClientError::JobFailed {
                id,
                state,
                reason: Some("permanent".to_owned()),
                message: Some(message),
            }),
        }
    }

    fn store(&self) -> MutexGuard<'_, FakeStore> {
        self.store.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for FakeRunner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("FakeRunner").field(&self.jobs()).finish()
    }
}

impl FakeStore {
    /// The newest job with the id.
    fn find(&mut self, target: &Target) -> Result<Option<&mut FakeJob>, ClientError> {
        self.find_newest(target, false)
    }

    /// For a cancel or a reschedule, finished jobs in other queues don't count.
    fn find_to_change(&mut self, target: &Target) -> Result<Option<&mut FakeJob>, ClientError> {
        self.find_newest(target, true)
    }

    fn find_newest(
        &mut self,
        target: &Target,
        prefers_waiting: bool,
    ) -> Result<Option<&mut FakeJob>, ClientError> {
        let is_in_queue = |job: &FakeJob| {
            target
                .queue
                .as_ref()
                .is_none_or(|queue| queue == job.queue())
        };
        let has_id = |job: &FakeJob| job.id == target.id && is_in_queue(job);
        let any_waits = prefers_waiting
            && self
                .jobs
                .iter()
                .any(|job| has_id(job) && job.state == FakeState::Waiting);
        let mut matching = self
            .jobs
            .iter_mut()
            .filter(|job| has_id(job) && (!any_waits || job.state == FakeState::Waiting));

        let Some(newest) = matching.next_back() else {
            return Ok(None);
        };
        if matching.any(|older| older.queue() != newest.queue()) {
            return Err(conflict(&target.id, "it is in several queues: name one"));
        }
        Ok(Some(newest))
    }

    fn add(&mut self, checked: &CheckedJob<'_>) -> Enqueued {
        let fields = &checked.job.fields;
        let keeps_by_default = checked.is_event
            || ["hourhand.id_until", "hourhand.after_batch"]
                .iter()
                .any(|key| fields.meta_value(key).is_some());
        let rule = checked
            .job
            .on_conflict
            .or(keeps_by_default.then_some(OnConflict::Keep));

        let target = Target::new(&checked.id).queue(fields.queue_or_default());
        if let Ok(Some(existing)) = self.find(&target)
            && existing.holds_id_against(rule)
        {
            let result = existing.resolve_conflict(fields, rule);
            return existing.enqueued(result);
        }

        let mut job = FakeJob {
            id: checked.id.clone(),
            state: FakeState::Waiting,
            fields: fields.clone(),
        };
        let enqueued = job.enqueued(EnqueueResult::Created);
        if checked.is_event {
            job.state = FakeState::completed("delivered");
        }
        self.jobs.push(job);
        enqueued
    }
}

impl FakeJob {
    /// Its payload. Panics unless the job is a `J`.
    #[track_caller]
    pub fn payload<J: Job + DeserializeOwned>(&self) -> J {
        assert_eq!(self.kind(), J::KIND, "the kind of job {}", self.id);
        from_payload(&self.fields.payload).expect("a payload of this type")
    }

    /// Its payload, as a handler would get it.
    pub fn payload_bytes(&self) -> &[u8] {
        &self.fields.payload
    }

    /// Its kind.
    pub fn kind(&self) -> &str {
        &self.fields.kind
    }

    /// Its queue.
    pub fn queue(&self) -> &str {
        self.fields.queue_or_default()
    }

    /// Its due time, as it was last given.
    pub fn due(&self) -> Due {
        self.fields.due
    }

    /// Its priority.
    pub fn priority(&self) -> Priority {
        self.fields.priority
    }

    /// Its own number of attempts.
    pub fn max_attempts(&self) -> Option<u32> {
        self.fields.max_attempts
    }

    /// Its own timeout.
    pub fn timeout(&self) -> Option<Duration> {
        self.fields.timeout
    }

    /// Its metadata under `key`. Further settings are there too, such as `hourhand.ordering_key`.
    pub fn meta(&self, key: &str) -> Option<&str> {
        self.fields.meta_value(key)
    }

    fn holds_id_against(&self, rule: Option<OnConflict>) -> bool {
        let frees_id = matches!(
            self.meta("hourhand.id_until"),
            Some("started" | "ended" | "0")
        );
        let ignores_ended_job = match rule {
            None => self.state == FakeState::Cancelled,
            Some(rule) => matches!(rule, OnConflict::Replace | OnConflict::Reschedule),
        };

        self.state == FakeState::Waiting || !(frees_id || ignores_ended_job)
    }

    fn resolve_conflict(&mut self, new: &JobFields, rule: Option<OnConflict>) -> EnqueueResult {
        if self.kind() != new.kind {
            return EnqueueResult::Conflict;
        }

        let Some(rule) = rule else {
            let is_repeat =
                self.fields.payload == new.payload && !matches!(self.state, FakeState::Dead(_));
            return if is_repeat {
                EnqueueResult::Kept
            } else {
                EnqueueResult::Conflict
            };
        };
        match rule {
            OnConflict::Keep => EnqueueResult::Kept,
            OnConflict::Reject => EnqueueResult::Conflict,
            OnConflict::Replace => {
                let ordering_key = self.meta(META_ORDERING_KEY).map(str::to_owned);
                self.fields = new.clone();
                if let Some(key) = ordering_key
                    && !KEYS.iter().any(|name| new.meta_value(name).is_some())
                {
                    self.fields.replace_meta(META_ORDERING_KEY.to_owned(), key);
                }
                EnqueueResult::Replaced
            }
            OnConflict::Reschedule => match rescheduled(&self.fields, new.due, &new.meta) {
                Some(fields) => {
                    self.fields = fields;
                    EnqueueResult::Rescheduled
                }
                None => EnqueueResult::Conflict,
            },
        }
    }

    fn enqueued(&self, result: EnqueueResult) -> Enqueued {
        let due_at = match self.due() {
            Due::In(delay) => SystemTime::now() + delay,
            Due::At(time) => time,
        };
        Enqueued {
            id: self.id.clone(),
            queue: self.queue().to_owned(),
            result,
            state: self.state_name(),
            due_at,
        }
    }

    fn state_name(&self) -> String {
        let name = match self.state {
            FakeState::Waiting if self.due().time_left(SystemTime::now()).is_zero() => "ready",
            FakeState::Waiting => "scheduled",
            FakeState::Completed(_) => "completed",
            FakeState::Dead(_) => "dead",
            FakeState::Cancelled => "cancelled",
        };
        name.to_owned()
    }
}

impl FakeState {
    fn completed(result: &(impl Serialize + ?Sized)) -> Self {
        Self::Completed(to_json_or_empty(result).expect("a result that can be written as JSON"))
    }
}

/// The job with a new due time, and with the deadline and batch of `new_meta`. `None` if it would miss its deadline.
fn rescheduled(old: &JobFields, due: Due, new_meta: &[(String, String)]) -> Option<JobFields> {
    let mut fields = JobFields { due, ..old.clone() };
    for (key, value) in new_meta {
        if key == META_DEADLINE || key == META_BATCH {
            fields.replace_meta(key.clone(), value.clone());
        }
    }

    (!fields.misses_deadline(SystemTime::now())).then_some(fields)
}

fn conflict(id: &str, why: &str) -> ClientError {
    ClientError::Request(RequestError {
        ids: vec![id.to_owned()],
        status: Some(409),
        maybe_done: false,
        reason: format!("status 409: {why}"),
    })
}
