//! The bodies of the trait methods that connect released programs with the present contract. Each
//! function has the name of its method, whose signature must stay in the released trait.

use std::collections::BTreeSet;

use hourhand_core::names::Name;
use serde_json::value::RawValue;

use crate::{
    ChangeJobs, HeartbeatReply, JobAmendment, JobChangeOutcome, JobRef, Lane, ListedLease,
    ManageQueues, PayloadEdit, ReclaimCounts, ReclaimJobs, Retention, RunnerInfo,
    RunnerSessionStore, SessionId, StoreError,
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
