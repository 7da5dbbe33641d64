//! A program that uses all that the library promises, in full: it builds and matches each type with all of its fields and variants,
//! and calls each function. It only has to compile.
//!
//! **If it doesn't compile, change the library and not this directory.** A new field or variant breaks programs. Add a method or a new
//! type instead.

#![allow(
    clippy::type_complexity,
    clippy::let_unit_value,
    reason = "types are written out to check them"
)]

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::convert::identity;
use std::error::Error;
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::ops::Deref;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use hourhand::client::{
    ANSWER_WITHIN, Accepted, Client, DrainError, Drained, EnqueueError, Spool, SpoolDeleted,
    SpoolEntry, SpoolError, SpoolOptions, SpoolRest, Spooled,
};
use hourhand::clock::{HostClock, Monotonic};
use hourhand::effects::{
    BucketSeen, Effects, Progress, StateChange, StateEffects, StateEntry, StateFound, StateValue,
};
use hourhand::job::{
    AGE_MS_MAX, BLOCKED, Blocked, CRASHES_MAX, DELAY_MS_MAX, DUE_MS_MAX, Due, IdUntil, Job,
    JobView, KEY_BYTES_MAX, Key, MAX_ATTEMPTS_DEFAULT, MAX_ATTEMPTS_MAX, META_BYTES_MAX,
    META_EXPIRES, META_LIMIT_KEY, META_ORDERING_KEY, NewJob, OnConflict, PAYLOAD_BYTES_MAX,
    Priority, ProgressSeen, State, TIMEOUT_MS_DEFAULT, TIMEOUT_MS_MAX,
};
use hourhand::names::{ID_BYTES_MAX, InvalidName, JobId, NAME_BYTES_MAX, Name};
use hourhand::outcome::{
    Failure, HISTORY_FIRST, HISTORY_LAST, HistoryEvent, MESSAGE_BYTES_MAX, Outcome,
    RESULT_KEPT_BYTES, Reason, RunEnd, capped,
};
use hourhand::queue::canaries::CANARIES_BYTES_MAX;
use hourhand::queue::copy::{
    ExportedJob, ExportedQueue, ExportedState, IMPORT_BYTES_MAX, JobEnd, Line, Origin,
    RememberedId, begin, tokens,
};
use hourhand::queue::examination::{Facts, Value};
use hourhand::queue::finding::{CHECKS, DAMAGED_FILE, REPAIR, SERVER_CHECKS};
use hourhand::queue::journals::JOURNAL_MS_MAX;
use hourhand::queue::minutes::{
    BUCKETS, FINE_BUCKETS, FineCounts, LIMITS_US, MINUTE_KINDS_MAX, OTHERS, OUTCOMES, REPORT_MAX,
};
use hourhand::queue::redis::{
    ClusterStore, RedisOptions, RedisStore, SHARDS_MAX, ScriptEdit, ShardSeen, Sharding, check_url,
};
use hourhand::queue::schedules::{AWAY_MS, BACK_MS, SCHEDULE_BYTES_MAX, SCHEDULES_MAX};
use hourhand::queue::sqlite::{Durability, SqlEdit, SqliteOptions, SqliteStore, path_of};
use hourhand::queue::{
    ApiTokens, AttemptLog, Away, BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, BrokenModule, CLAIM_LANES_MAX,
    Canaries, CandidateSeen, Change, ChangeJobs, ClaimJobs, ClaimRequest, Claimed, ClaimedJob,
    CountJobs, Counted, Counts, Disposition, EnqueueJobs, Enqueued, Examination, ExamineStore,
    ExportJobs, Exported, FindJobs, Finding, FleetLimits, GetsKey, HandlerState, IdMemory,
    ImportJobs, Imported, JobIds, JobLogs, JobRef, JournalWrite, Journals, KeptId, KindMinute,
    LISTED_MAX, Lane, LaneClaim, LaneHead, Lease, LeaseSeen, Limits, ListQuery, LogWrite,
    MINUTES_KEPT, ManageQueues, MinuteCounts, Offered, Page, PruneJobs, Pruned, Pulse, Purged,
    QueueCounts, Rate, Recall, RecallAction, ReclaimJobs, Reclaimed, RepairStore, RestoreJobs,
    Retention, RunFacts, RunnerInfo, RunnerSessions, ScheduleChange, ScheduleChanged, ScheduleText,
    Schedules, SessionId, SessionSeen, SetAside, SettleJobs, Settled, Settlement, Severity, Source,
    Store, StoreError, StoredCanaries, StoredJournal, StoredSchedule, StoredToken, TOKENS_MAX,
    Verdict, Wake, WakeSignals, quantile_us,
};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::mpsc::Receiver;

/// The items that have a second path.
#[allow(unused_imports, reason = "only the paths are checked")]
mod second_paths {
    use hourhand::queue::canaries::StoredCanaries;
    use hourhand::queue::copy::{Exported, Imported, Source};
    use hourhand::queue::examination::Examination;
    use hourhand::queue::finding::{Finding, SetAside, Severity};
    use hourhand::queue::journals::{JournalWrite, StoredJournal};
    use hourhand::queue::minutes::{KindMinute, MINUTES_KEPT, quantile_us};
    use hourhand::queue::schedules::{
        Away, ScheduleChange, ScheduleChanged, ScheduleText, StoredSchedule,
    };
    use hourhand::queue::sqlite::spool::{
        Spool, SpoolDeleted, SpoolEntry, SpoolError, SpoolOptions, SpoolRest,
    };
}

/// Stands for a value of exactly this type.
fn any<T>() -> T {
    unreachable!("this program is compiled, and never run")
}

/// Lets a future compile only if it can move to another thread.
fn spawnable(_: impl Future + Send) {}

/// Checks that types implement traits.
macro_rules! implement {
    ($($bound:path),+ : $($type:ty),+) => {
        const _: fn() = || {
            fn implements<T: $($bound +)+>() {}
            $(implements::<$type>();)+
        };
    };
}

/// Takes structs apart and builds them again, without `..`.
macro_rules! structs {
    ($(
        #[derive($($bound:path),+)]
        struct $name:ident $(<$item:ty>)? { $($field:ident: $type:ty),+ $(,)? }
    )+) => {$(
        implement!($($bound,)+ Send, Sync: $name $(<$item>)?);
        const _: fn($name $(<$item>)?) -> $name $(<$item>)? =
            |$name { $($field),+ }| $name { $($field: identity::<$type>($field)),+ };
    )+};
}

/// A pattern for one value of a variant.
macro_rules! one {
    ($type:ty) => {
        _
    };
}

/// Matches enums without a catch-all arm, and builds each variant.
macro_rules! enums {
    ($(
        #[derive($($bound:path),+)]
        enum $name:ident $(<$life:lifetime>)? {
            $($variant:ident $(($($item:ty),+))? $({ $($field:ident: $type:ty),+ })?),+ $(,)?
        }
    )+) => {$(
        implement!($($bound,)+ Send, Sync: $name $(<$life>)?);
        const _: fn($name $(<$life>)?) -> $name $(<$life>)? = |value| match value {$(
            $name::$variant $(($(one!($item)),+))? $({ $($field),+ })? =>
                $name::$variant $(($(any::<$item>()),+))? $({ $($field: identity::<$type>($field)),+ })?,
        )+};
    )+};
}

/// Calls functions with arguments of these types, and checks the types of their results.
macro_rules! functions {
    ($($($path:ident)::+ ($($argument:ty),*) $(.$wait:ident)? -> $result:ty;)+) => {$(
        const _: fn() = || {
            spawnable(async {
                let _: $result = $($path)::+($(any::<$argument>()),*) $(.$wait)?;
            })
        };
    )+};
}

mod client;
mod jobs;
mod maintain;
mod open;
mod operate;
mod records;
mod work;
