//! The bodies of the trait methods that connect released programs with the present contract. Each
//! function has the name of its method, whose signature must stay in the released trait.
//!
//! A program's own store has only the released methods, so the inner methods call those by default.
//! Hourhand's stores go the other way, with the public functions here. A store that uses one of
//! these must override the method that the function calls, or the two call each other forever.

use std::collections::BTreeSet;

use hourhand_core::names::Name;
use serde_json::value::RawValue;

use super::{KindMinuteCounts, Settlement};
use crate::{
    ChangeJobs, HeartbeatReply, JobAmendment, JobChangeOutcome, JobRef, Lane, ListedLease,
    ManageQueues, MinuteCountStore, PayloadEdit, ReclaimCounts, ReclaimJobs, Retention, RunnerInfo,
    RunnerSessionStore, SessionId, SettleJobs, SettleReply, StoreError,
};

/// Calls `heartbeat_with`, which a program's own store may override.
pub(crate) async fn heartbeat(
    store: &(impl RunnerSessionStore + ?Sized),
    session: &SessionId,
    info: &RunnerInfo,
    known_beat: u64,
    lanes: &[Lane],
) -> Result<HeartbeatReply, StoreError> {
    store
        .heartbeat_with(session, (info, None), known_beat, lanes)
        .await
}

/// Drops the reports of the other sessions.
pub(crate) async fn heartbeat_with(
    store: &(impl RunnerSessionStore + ?Sized),
    session: &SessionId,
    (info, report): (&RunnerInfo, Option<&RawValue>),
    known_beat: u64,
    lanes: &[Lane],
) -> Result<HeartbeatReply, StoreError> {
    let (reply, _) = store
        .exchange_reports(session, (info, report), known_beat, lanes)
        .await?;
    Ok(reply)
}

/// Reclaims regardless of the session's beat.
pub(crate) async fn reclaim(
    store: &(impl ReclaimJobs + ?Sized),
    leases: &[ListedLease],
    dead_retention: Retention,
) -> Result<ReclaimCounts, StoreError> {
    store.reclaim_silent(leases, None, dead_retention).await
}

/// Reclaims as if no kind had receipts.
pub async fn reclaim_silent(
    store: &impl ReclaimJobs,
    leases: &[ListedLease],
    beat: Option<u64>,
    dead_retention: Retention,
) -> Result<ReclaimCounts, StoreError> {
    store
        .reclaim_with_receipts(leases, beat, dead_retention, &BTreeSet::new())
        .await
}

/// Amends only the payload.
pub(crate) async fn edit(
    store: &(impl ChangeJobs + ?Sized),
    job: &JobRef,
    edit: &PayloadEdit,
    by: &str,
) -> Result<JobChangeOutcome, StoreError> {
    let amendment = JobAmendment {
        payload: Some(edit.payload.clone()),
        meta: Vec::from_iter(edit.meta_pair()),
        requeue: edit.requeue,
    };
    store.amend(job, &amendment, by).await
}

/// Takes a first step of a purge.
pub(crate) async fn purge(
    store: &(impl ManageQueues + ?Sized),
    queue: &Name,
) -> Result<(u64, bool), StoreError> {
    let step = store.purge_step(queue, None).await?;
    Ok((step.jobs, step.more))
}

/// Writes released settlements as inner ones.
pub async fn settle(
    store: &impl SettleJobs,
    settlements: &[Settlement],
) -> Result<Vec<SettleReply>, StoreError> {
    let inner: Vec<_> = settlements.iter().map(Settlement::to_inner).collect();
    store.write_settlements(&inner).await
}

pub(crate) async fn write_settlements(
    store: &(impl SettleJobs + ?Sized),
    settlements: &[crate::Settlement],
) -> Result<Vec<SettleReply>, StoreError> {
    let released: Vec<_> = settlements.iter().map(Settlement::from_inner).collect();
    store.settle(&released).await
}

/// Adds released counts as inner ones.
pub async fn count_runs(
    store: &impl MinuteCountStore,
    session: &SessionId,
    number: u64,
    minutes: &[KindMinuteCounts],
) -> Result<(), StoreError> {
    let inner: Vec<_> = minutes.iter().map(KindMinuteCounts::to_inner).collect();
    store.add_minute_counts(session, number, &inner).await
}

pub(crate) async fn add_minute_counts(
    store: &(impl MinuteCountStore + ?Sized),
    session: &SessionId,
    number: u64,
    minutes: &[crate::KindMinuteCounts],
) -> Result<(), StoreError> {
    let released: Vec<_> = minutes.iter().map(KindMinuteCounts::from_inner).collect();
    store.count_runs(session, number, &released).await
}

/// Reads inner counts as released ones.
pub async fn runs_since(
    store: &impl MinuteCountStore,
    minute: u64,
) -> Result<Vec<KindMinuteCounts>, StoreError> {
    let inner = store.minute_counts_since(minute).await?;
    Ok(inner.iter().map(KindMinuteCounts::from_inner).collect())
}

pub(crate) async fn minute_counts_since(
    store: &(impl MinuteCountStore + ?Sized),
    minute: u64,
) -> Result<Vec<crate::KindMinuteCounts>, StoreError> {
    let released = store.runs_since(minute).await?;
    Ok(released.iter().map(KindMinuteCounts::to_inner).collect())
}
