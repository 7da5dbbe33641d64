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

use std::convert::identity;
use std::fmt::{Debug, Display};

use bytes::Bytes;
use hourhand::client::{Accepted, Client, DrainError, Drained, EnqueueError, Spool};
use hourhand::clock::Monotonic;
use hourhand::job::{
    BATCH_BYTES_MAX, Due, Job, JobView, NewJob, OnConflict, Priority, State, hidden, reserved,
};
use hourhand::names::JobId;
use hourhand::outcome::{HistoryEvent, Reason};
use hourhand::queue::minutes::STEP_OUTCOMES;
use hourhand::queue::sqlite::Durability;
use hourhand::queue::{
    Amendment, BatchState, ChangeJobs, ClaimedJob, ExamineStore, Finding, JobRef, KindMinute, Lane,
    Page, Pulse, Reports, RunFacts, RunnerInfo, RunnerSessions, SessionId, Settlement, Store,
    StoreError, Verdict,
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

// The module `client`.

functions! {
    Client::spool(&Client) -> Option<Spool>;
    Client::enqueue_checked(&Client, &[NewJob]).await -> Result<Vec<Accepted>, EnqueueError>;
    Client::drain_with_refusal(&Client, Option<Monotonic>, bool).await -> Result<(Drained, Option<StoreError>), DrainError>;
}

// The module `job`. `names` and `outcome` have nothing new.

functions! {
    NewJob::with_deadline(NewJob, Due, u64) -> Result<NewJob, String>;
    NewJob::deadline_ms(&NewJob, u64) -> Option<u64>;
    NewJob::into_event(NewJob, &JobId, &str) -> Result<NewJob, String>;
    Job::deadline_ms(&Job) -> Option<u64>;
    Job::start_by_ms(&Job, u64, bool) -> Option<u64>;
    Job::event(&Job) -> Option<(&str, &str)>;
    Job::is_run(&Job) -> bool;
    Job::has_stepped(&Job) -> bool;
    Job::has_made_id(&Job) -> bool;
    Job::request(&Job) -> Option<&str>;
    Job::completed_us(&Job, &[HistoryEvent], u64) -> u64;
    Job::life_us(&Job, &[HistoryEvent], u64) -> u64;
    Job::unkept_result(&Job, &HistoryEvent) -> Option<&str>;
    JobView::warnings(&JobView) -> u64;
    JobView::may_have_worked(&JobView) -> bool;
    hidden::is_hidden(&str) -> bool;
    hidden::has_life(&[(String, String)]) -> bool;
    hidden::awaited(&str) -> String;
    hidden::set_awaited(&mut NewJob) -> ();
    hidden::set_request(&mut NewJob, &str) -> ();
    hidden::set_made_ids(&mut [NewJob], &str) -> ();
    hidden::warnings_note(&HistoryEvent) -> Option<&str>;
    reserved::accept_given(&mut Vec<(String, String)>, &[(String, String)]) -> Result<(), String>;
    reserved::set(&mut Vec<(String, String)>, &str, String) -> ();
}

const _: fn(&Job) -> Vec<&(String, String)> = |job| job.shown_meta().collect();
const _: fn(&Job) -> Vec<u64> = |job| job.follows().collect();

// The library doesn't export the type of a step, so a program can only read the fields.
const _: fn(&JobView) = |view| {
    for step in view.completed_steps() {
        let _: &str = step.kind.as_str();
        let _: Option<&str> = step.value.as_ref().map(|value| value.as_str());
        let _: [String; 2] = [step.name, step.handler];
        let _: Option<String> = step.error;
        let _: Vec<(hourhand::names::Name, JobId)> = step.children;
        let _: [Option<u64>; 3] = [step.wait_ms, step.sent_ms, step.ended_ms];
        let _: (u64, u32) = (step.started_ms, step.attempts);
    }
};

const _: usize = BATCH_BYTES_MAX;
const _: &[&str] = &[
    reserved::META_DEADLINE,
    reserved::META_TO,
    reserved::META_EVENT,
    hidden::META_COMPLETED,
    hidden::META_UNSURE,
    hidden::META_FOLLOWS,
    hidden::META_OUTBOX_AFTER,
    hidden::META_UNKEPT,
    hidden::META_STEPPED,
    hidden::META_SUMMARY,
    hidden::META_CALLER,
    hidden::WARNINGS_NOTE,
    hidden::MAY_HAVE_WORKED,
];
const _: [OnConflict; 4] = OnConflict::ALL;

implement!(Display, Serialize, DeserializeOwned: Priority, State, OnConflict, Reason);

// The calls of `queue`, without the steps that other calls are made of.

structs! {
    #[derive(Debug, Clone, Default)]
    struct Amendment { payload: Option<Bytes>, meta: Vec<(String, String)>, requeue: bool }
}

functions! {
    Amendment::check(&Amendment) -> Result<(), StoreError>;
    ChangeJobs::amend(&dyn Store, &JobRef, &Amendment, &str).await -> Result<Verdict, StoreError>;
    ExamineStore::quick_findings(&dyn Store).await -> Result<Vec<Finding>, StoreError>;
    RunnerSessions::exchange_reports(&dyn Store, &SessionId, (&RunnerInfo, Option<&RawValue>), u64, &[Lane]).await
        -> Result<(Pulse, Reports), StoreError>;
    Page::all(fn(Option<String>) -> std::future::Ready<Result<Page<JobView>, StoreError>>).await
        -> Result<Vec<JobView>, StoreError>;
    ClaimedJob::ready_ms(&ClaimedJob) -> u64;
    Settlement::is_step(&Settlement) -> bool;
    Settlement::is_start(&Settlement) -> bool;
    Settlement::word(&Settlement) -> &'static str;
    Settlement::fixed_due_ms(&Settlement) -> Option<u64>;
    RunFacts::ended_ms(&RunFacts) -> u64;
    KindMinute::steps_and_events(&KindMinute) -> [u64; 2];
    KindMinute::succeeded(&KindMinute) -> u64;
}

const _: fn(&Settlement) -> Option<String> = |settlement| Some(settlement.step()?.name);

const _: [&str; 2] = STEP_OUTCOMES;
const _: [BatchState; 3] = BatchState::ALL;
const _: [Durability; 2] = Durability::ALL;

implement!(Display: BatchState, Durability);
