//! What this release added to the promised types and functions of the library. Like `6014989/library`, whose macros it uses, it only
//! has to compile.
//!
//! **If it doesn't compile, change the library and not this file.** A new field or variant breaks programs. Add a method or a new
//! type instead.

#![allow(
    clippy::type_complexity,
    clippy::let_unit_value,
    reason = "types are written out to check them"
)]

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::convert::identity;
use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;
use hourhand::job::{self, BatchScope, IdUntil, Job, JobView, Key, NewJob, State, reserved};
use hourhand::names::{self, JobId, KEYED, Name};
use hourhand::outcome::CUT_MARK;
use hourhand::queue::copy::ExportedJob;
use hourhand::queue::operate::keys::{FirstJob, HeldKeys, LongestKeys};
use hourhand::queue::redis::is_cluster;
use hourhand::queue::{
    Backlog, Backlogs, BatchDeleted, BatchQuery, BatchSeen, BatchState, Batches, ChangeJobs,
    CountJobs, Counted, Counts, Edit, ExportJobs, FindJobs, HELD_KEYS_MAX, JobKeys, JobRef, KeyRef,
    KeySeen, KeyWait, LAST_JOBS_SHOWN, LEASE_DEFAULT, LEASE_MIN, Lane, Life, Maintain,
    ManageQueues, Operate, Page, Pile, Pulse, Records, Registered, Reports, RunnerInfo,
    RunnerSessions, SessionId, SessionSeen, Store, StoreError, Verdict, Work, served_kind,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::value::RawValue;

/// Stands for a value of exactly this type.
fn any<T>() -> T {
    unreachable!("this program is compiled, and never run")
}

/// Lets a future compile only if it can move to another thread.
fn spawnable(_: impl Future + Send) {}

// The modules `job`, `names` and `outcome`. `client` has nothing new.

functions! {
    job::awaited(&str) -> String;
    Job::is_awaited(&Job) -> bool;
    job::id_until(&[(String, String)]) -> Option<IdUntil>;
    job::id_until::id_until(&[(String, String)]) -> Option<job::id_until::IdUntil>;
    IdUntil::stays_ms(IdUntil, u64, u64) -> u64;
    Job::id_stays_ms(&Job, u64) -> Option<u64>;
    NewJob::put_off_ms(&NewJob) -> Option<u64>;
    Key::put(Key, &mut Vec<(String, String)>) -> ();
    BatchScope::new(&[u8; 32]) -> BatchScope;
    BatchScope::of(&[(String, String)]) -> Option<BatchScope>;
    BatchScope::suffix(&BatchScope) -> &str;
    BatchScope::add_to(&BatchScope, &mut NewJob) -> Result<(), String>;
    BatchScope::put(&BatchScope, &mut Vec<(String, String)>) -> ();
    BatchScope::remove_from(&BatchScope, &mut Vec<(String, String)>, &mut Bytes) -> ();
    reserved::check_given(&[(String, String)], &[(String, String)]) -> Result<(), String>;
    reserved::value(&[(String, String)], &str) -> Option<&str>;
    names::is_for_keys(&Name) -> bool;
}

const _: fn() -> Vec<&'static str> = || reserved::keys().collect();
const _: &[&str] = &[
    KEYED,
    CUT_MARK,
    reserved::PREFIX,
    reserved::META_ORDERING_KEY,
    reserved::META_LIMIT_KEY,
    reserved::META_BATCH,
    reserved::META_AFTER_BATCH,
    reserved::META_EXPIRES,
    reserved::META_ID_UNTIL,
    reserved::META_AT_LATEST,
    reserved::META_DEPTH,
    reserved::META_SCHEDULED_FOR,
    reserved::META_SCHEDULE,
    reserved::META_OVERLAP,
    reserved::META_PARENT,
    reserved::META_RECEIPT,
    reserved::META_OUTBOX_ROW,
    reserved::META_EDITED_FROM,
    reserved::META_BATCHES,
];

implement!(Debug, Clone, Eq, Serialize, DeserializeOwned, Send, Sync: BatchScope);

// The calls of `queue`, without the steps that other calls are made of.

structs! {
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct BatchSeen {
        name: String, state: BatchState, open: u64, completed: u64, dead: u64, cancelled: u64,
        last_jobs: Vec<JobRef>, changed_ms: Option<u64>,
    }
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    struct BatchQuery { prefix: String, suffix: String, limit: usize, cursor: Option<String> }
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    struct Pile { jobs: u64, since_ms: Option<u64> }
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    struct Backlog { overdue: Pile, blocked: Pile, new_dead: Pile }
    #[derive(Debug, Clone, Default, PartialEq, Eq)]
    struct Edit { payload: Bytes, requeue: bool, scope: Option<BatchScope> }
    #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
    struct KeyRef { queue: Name, kind: Option<Name>, key: String }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct KeySeen { name: KeyRef, waiting: u64, due: u64, oldest_due_ms: Option<u64>, first: FirstJob }
    #[derive(Debug, Clone, PartialEq, Eq)]
    struct FirstJob { id: JobId, kind: Name, state: State, has_run: bool, is_over_rate: bool }
    #[derive(Debug, Default)]
    struct HeldKeys { keys: Vec<KeySeen>, is_part: bool }
    #[derive(Debug, Default)]
    struct LongestKeys { keys: Vec<KeySeen>, skipped_below: u64 }
    #[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
    struct Life { has_run: bool, was_requeued: bool }
    #[derive(Debug, Clone, Default)]
    struct Registered { sessions: Vec<SessionSeen>, reports: Reports }
}

enums! {
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum BatchState { Open, GivenUp, Ended }
    #[derive(Debug, Clone, PartialEq, Eq)]
    enum BatchDeleted { Done, NotFound, InUse(BatchSeen) }
    #[derive(Debug, Clone, Copy, PartialEq, Eq)]
    enum KeyWait { DeadLetter, Running, Limit, Rate, NextAttempt, DueTime, Runner }
}

functions! {
    is_cluster(&str) -> bool;
    served_kind(&Name) -> Cow<Name>;
    Lane::for_keys(&Lane) -> Lane;
    BatchState::as_str(BatchState) -> &'static str;
    KeySeen::wait(&KeySeen) -> KeyWait;
    FindJobs::life(&dyn Store, &JobRef).await -> Result<Option<Life>, StoreError>;
    ChangeJobs::edit(&dyn Store, &JobRef, &Edit, &str).await -> Result<Verdict, StoreError>;
    ChangeJobs::release(&dyn Store, &JobRef).await -> Result<Verdict, StoreError>;
    ManageQueues::purge_mark(&dyn Store, &Name).await -> Result<u64, StoreError>;
    Batches::batches(&dyn Store, &BatchQuery).await -> Result<Page<BatchSeen>, StoreError>;
    Batches::batch(&dyn Store, &str).await -> Result<Option<BatchSeen>, StoreError>;
    Batches::delete_batch(&dyn Store, &str).await -> Result<BatchDeleted, StoreError>;
    CountJobs::counts_by_lane(&dyn Store, Counted).await -> Result<(Counts, Backlogs), StoreError>;
    CountJobs::takes_jobs(&dyn Store).await -> Result<(), StoreError>;
    JobKeys::keys(&dyn Store, &[KeyRef]).await -> Result<Vec<KeySeen>, StoreError>;
    JobKeys::key_jobs(&dyn Store, &KeyRef, usize).await -> Result<Vec<JobView>, StoreError>;
    JobKeys::held_keys(&dyn Store).await -> Result<Vec<KeySeen>, StoreError>;
    JobKeys::held_keys_of(&dyn Store, Option<&Name>).await -> Result<HeldKeys, StoreError>;
    JobKeys::longest_keys(&dyn Store, Option<&Name>, usize).await -> Result<LongestKeys, StoreError>;
    RunnerSessions::heartbeat_with(&dyn Store, &SessionId, (&RunnerInfo, Option<&RawValue>), u64, &[Lane]).await
        -> Result<Pulse, StoreError>;
    RunnerSessions::registered(&dyn Store).await -> Result<Registered, StoreError>;
    ExportJobs::export_jobs(&dyn Store, &[JobRef]).await -> Result<Vec<Option<ExportedJob>>, StoreError>;
}

const _: &[usize] = &[LAST_JOBS_SHOWN, HELD_KEYS_MAX];
const _: &[Duration] = &[LEASE_DEFAULT, LEASE_MIN];

const _: fn(Backlogs) -> Backlogs =
    |Backlogs(lanes)| Backlogs(identity::<BTreeMap<Lane, Backlog>>(lanes));
const _: fn(Reports) -> BTreeMap<SessionId, Box<RawValue>> = identity;
const _: fn(&dyn Store) -> (&dyn Work, &dyn Operate, &dyn Records, &dyn Maintain) =
    |store| (store, store, store, store);

implement!(Debug, Clone, Default, Eq, Send, Sync: Backlogs);
