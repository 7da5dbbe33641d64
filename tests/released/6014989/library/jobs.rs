//! The modules `job`, `names` and `outcome`.

use super::*;

structs! {
    #[derive(Debug, Clone, PartialEq)]
    struct NewJob {
        id: Option<JobId>, kind: Name, queue: Name, priority: Priority, due: Due, age_ms: u64, payload: Bytes,
        max_attempts: Option<u32>, timeout_ms: Option<u64>, meta: Vec<(String, String)>,
        traceparent: Option<String>, source: String, on_conflict: OnConflict,
    }
    #[derive(Debug, Clone, PartialEq)]
    struct Job {
        id: JobId, kind: Name, queue: Name, priority: Priority, enqueued_ms: u64, max_attempts: Option<u32>,
        timeout_ms: Option<u64>, meta: Vec<(String, String)>, traceparent: Option<String>, source: String,
        payload: Bytes,
    }
    #[derive(Debug, Clone, PartialEq)]
    struct JobView {
        job: Job, state: State, attempt: u32, max_attempts: u32, crashes: u32, due_ms: u64,
        started_us: Option<u64>, ended_us: Option<u64>, lateness_us: Option<u64>, runner: Option<String>,
        handler: Option<String>, error: Option<Failure>, result: Option<Bytes>,
        progress: Option<ProgressSeen>, history: Vec<HistoryEvent>, blocked: Option<Blocked>,
    }
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    struct Blocked { by: Option<JobId> }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct ProgressSeen { percent: u8, message: String, attempt: u32, at_us: u64 }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct Failure { reason: Reason, message: String, attempt: u32, at_us: u64 }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct HistoryEvent {
        at_us: u64, event: String, attempt: u32, runner: Option<String>, handler: Option<String>,
        reason: Option<Reason>, message: Option<String>,
    }
}

enums! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, DeserializeOwned)]
    enum Priority { High, Normal, Low }
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, DeserializeOwned)]
    enum State { Scheduled, Ready, Running, Completed, Dead, Cancelled }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Due { In(u64), At(u64) }
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, DeserializeOwned)]
    enum OnConflict { Keep, Replace, Reschedule, Reject }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum IdUntil { Started, Ended, For(u64) }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum Key<'static> { Ordering(&'static str), Limit(&'static str), AfterBatch(&'static str) }
    #[derive(Debug, Clone, PartialEq, Eq, Error)]
    enum InvalidName { Name { got: String }, Id { got: String } }
    #[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, DeserializeOwned)]
    enum Reason {
        Error, Permanent, Panic, Trap, Timeout, Memory, Stack, Output, Exit, Decode, Denied, Lost, Cancelled,
        Expired,
    }
    #[derive(Debug, Clone, PartialEq)]
    enum RunEnd {
        Completed(Bytes), Failed { reason: Reason, message: String, after_ms: Option<u64> },
        Permanent { reason: Reason, message: String }, Snoozed(u64), Released(String), NoRoom(String),
        Cancelled,
    }
    #[derive(Debug, Clone, PartialEq)]
    enum Outcome {
        Completed { result: Option<Bytes> }, Retry { reason: Reason, message: String, delay_ms: u64 },
        Dead { reason: Reason, message: String }, Snoozed { delay_ms: u64 },
        Released { message: Option<String> }, Cancelled, NotStarted { reason: Reason, message: String },
    }
}

functions! {
    Priority::as_str(Priority) -> &'static str;
    State::as_str(State) -> &'static str;
    State::is_finished(State) -> bool;
    OnConflict::as_str(OnConflict) -> &'static str;
    NewJob::new(Name) -> NewJob;
    NewJob::times(&NewJob, u64) -> (u64, u64);
    NewJob::expiring_in(NewJob, u64, u64) -> Result<NewJob, String>;
    NewJob::validate(&NewJob) -> Result<(), String>;
    Job::expires_ms(&Job) -> Option<u64>;
    JobView::state_word(&JobView) -> &'static str;
    NewJob::id_until(NewJob, IdUntil) -> NewJob;
    NewJob::at_latest(NewJob, u64) -> NewJob;
    Key::as_str(Key) -> &str;
    NewJob::with_key(NewJob, Key) -> NewJob;
    NewJob::key(&NewJob) -> Option<Key>;
    NewJob::in_batch(NewJob, &str) -> NewJob;
    NewJob::batch(&NewJob) -> Option<&str>;
    Job::batch(&Job) -> Option<&str>;
    Job::key(&Job) -> Option<Key>;
    Name::new(&str) -> Result<Name, InvalidName>;
    Name::as_str(&Name) -> &str;
    JobId::new(&str) -> Result<JobId, InvalidName>;
    JobId::as_str(&JobId) -> &str;
    Reason::as_str(Reason) -> &'static str;
    Outcome::as_str(&Outcome) -> &'static str;
    capped(String, usize) -> String;
}

const _: &[[Priority; 3]] = &[Priority::ALL];
const _: &[[State; 6]] = &[State::ALL];
const _: &[Due] = &[Due::NOW];
const _: &[usize] = &[
    PAYLOAD_BYTES_MAX,
    META_BYTES_MAX,
    KEY_BYTES_MAX,
    NAME_BYTES_MAX,
    ID_BYTES_MAX,
    MESSAGE_BYTES_MAX,
    RESULT_KEPT_BYTES,
    HISTORY_FIRST,
    HISTORY_LAST,
];
const _: &[u64] = &[
    DELAY_MS_MAX,
    DUE_MS_MAX,
    AGE_MS_MAX,
    TIMEOUT_MS_DEFAULT,
    TIMEOUT_MS_MAX,
];
const _: &[u32] = &[MAX_ATTEMPTS_DEFAULT, MAX_ATTEMPTS_MAX, CRASHES_MAX];
const _: &[&str] = &[META_EXPIRES, BLOCKED, META_ORDERING_KEY, META_LIMIT_KEY];
const _: &[[Reason; 14]] = &[Reason::ALL];

implement!(Display, FromStr: Priority, State, Reason, Name, JobId);
implement!(FromStr: OnConflict);
implement!(Debug, Clone, Ord, Hash, Serialize, DeserializeOwned: Name, JobId);
implement!(AsRef<str>, TryFrom<String>, Into<String>: Name, JobId);
