//! Restores jobs to a store that has lost data. A waiting job is leased again; a missing job is recreated.

use async_trait::async_trait;
use hourhand_core::job::{Job, JobState};
use hourhand_store::checks::{check_offer, generated_record, is_same_row};
use hourhand_store::{ClaimedJob, JobRestoreOutcome, RestoreJobs, StoreError};

use crate::SqliteStore;
use crate::file::database::NeedsFsync;
use crate::file::tx::{LaneAndQueueIds, Tx, is_keyed_lane};
use crate::operate::ids::{JobIdOwner, bind_id, find_id_owner};
use crate::tables::rows::{JobHistoryRow, JobRow, LeaseRow, insert_job};

#[async_trait]
impl RestoreJobs for SqliteStore {
    async fn offer(&self, jobs: &[ClaimedJob]) -> Result<Vec<JobRestoreOutcome>, StoreError> {
        check_offer(jobs)?;
        if jobs.is_empty() {
            return Ok(Vec::new());
        }

        let jobs = jobs.to_vec();
        self.database
            .write(NeedsFsync::Yes, move |tx| {
                jobs.iter().map(|job| restore_job(tx, job)).collect()
            })
            .await
    }
}

/// What the store has of a job that a runner wants to restore.
enum JobToRestoreLookup {
    Stored(Box<JobRow>),
    /// Another job has its id, or it has ended and its id is remembered.
    IdTaken,
    Missing,
}

/// Makes sure that the store has a runner's job and its lease, unless the job has moved on.
fn restore_job(tx: &Tx<'_>, claimed: &ClaimedJob) -> Result<JobRestoreOutcome, StoreError> {
    if LeaseRow::load_matching(tx, &claimed.lease)?.is_some() {
        return Ok(JobRestoreOutcome::Kept {
            record: claimed.lease.record,
        });
    }

    let lane = tx.find_lane(&claimed.lane)?;
    let job = match find_job_to_restore(tx, lane, claimed)? {
        JobToRestoreLookup::Stored(job) => job,
        JobToRestoreLookup::IdTaken => return Ok(JobRestoreOutcome::Taken),
        JobToRestoreLookup::Missing => {
            return recreate_job(tx, tx.find_or_create_lane(&claimed.lane)?, claimed);
        }
    };

    let record = job.record;
    match &job.lease {
        Some(lease) if lease.matches(&claimed.lease) => {
            return Ok(JobRestoreOutcome::Kept { record });
        }
        Some(_) => return Ok(JobRestoreOutcome::Taken),
        None => {}
    }
    let attempts_made = job.past.as_ref().map_or(0, |past| past.attempt);
    if !job.is_waiting() || attempts_made >= claimed.attempt {
        return Ok(JobRestoreOutcome::Taken);
    }

    let entry = job.waiting_row();
    entry.delete(tx)?;
    // Use the stored due time and place: an operator may have changed them since the claim.
    restore_lease(tx, record, job.lane, entry.due_ms, entry.place, claimed)
}

/// Recreates a missing job, with its old record number if that is free. The sequence is advanced to that number if needed.
fn recreate_job(
    tx: &Tx<'_>,
    lane: LaneAndQueueIds,
    claimed: &ClaimedJob,
) -> Result<JobRestoreOutcome, StoreError> {
    let job = &claimed.job;
    let old_record = claimed.lease.record;
    let (record, place) = if !is_record_free(tx, old_record)? {
        let number = tx.next_sequence_number()?;
        (number, number)
    } else if old_record > tx.last_sequence_number()? {
        tx.exec("UPDATE sequence SET last = max(last, ?1)", [old_record])?;
        (old_record, old_record)
    } else {
        // Places come from the same sequence, so another job may have this one.
        (old_record, tx.next_sequence_number()?)
    };

    let has_given_id = generated_record(&job.id) != Some(record);
    insert_job(tx, record, lane.lane, job, claimed.due_ms, has_given_id)?;
    if has_given_id {
        bind_id(tx, lane, &job.id, record)?;
    }

    let mut past = JobHistoryRow::new(claimed.max_attempts, claimed.crashes, claimed.due_ms, place);
    past.attempt = claimed.attempt.saturating_sub(1);
    past.append_event(tx, "restored", "the store had lost it");
    past.save(tx, record)?;

    tx.exec(
        "UPDATE queues SET enqueued = enqueued + 1 WHERE queue = ?1",
        [lane.queue],
    )?;
    restore_lease(tx, record, lane.lane, claimed.due_ms, place, claimed)
}

/// Finds the job by its queue, kind, id and enqueue time. Its record number is not enough: after a
/// rollback, the store issues numbers again.
fn find_job_to_restore(
    tx: &Tx<'_>,
    lane: Option<LaneAndQueueIds>,
    claimed: &ClaimedJob,
) -> Result<JobToRestoreLookup, StoreError> {
    let job = &claimed.job;
    let is_same_job = |record| match lane {
        Some(lane) => is_record_of(tx, record, lane, job),
        None => Ok(false),
    };
    if is_same_job(claimed.lease.record)? {
        return Ok(match JobRow::load(tx, claimed.lease.record)? {
            Some(row) => JobToRestoreLookup::Stored(Box::new(row)),
            None => JobToRestoreLookup::Missing,
        });
    }

    let Some(queue) = tx.find_queue(&job.queue)? else {
        return Ok(JobToRestoreLookup::Missing);
    };
    match find_id_owner(tx, queue, &job.id)? {
        Some(JobIdOwner::Job { job, .. }) if is_same_job(job.row.record)? => {
            Ok(JobToRestoreLookup::Stored(Box::new(job.row)))
        }
        Some(owner) if !came_before(tx, &owner, claimed) => Ok(JobToRestoreLookup::IdTaken),
        _ => Ok(JobToRestoreLookup::Missing),
    }
}

/// Whether the id's owner is a finished job that is older than `later`, or whose remembered id has expired.
fn came_before(tx: &Tx<'_>, owner: &JobIdOwner, later: &ClaimedJob) -> bool {
    match owner {
        JobIdOwner::Job { job: holder, .. } => {
            let is_same_outbox_row = is_same_row(&holder.job.meta, &later.job.meta);
            let is_finished = owner.reserved_until_ms().is_some();
            let is_older = holder.job.enqueued_ms < later.job.enqueued_ms;

            // A cancel means the id. So one that came after the loss also ends the later job.
            let is_cancelled_since = holder.row.state(tx) == JobState::Cancelled
                && holder
                    .row
                    .end()
                    .is_some_and(|end| end.ended_ms > later.job.enqueued_ms);

            !is_same_outbox_row && is_finished && is_older && !is_cancelled_since
        }
        JobIdOwner::Remembered { due_ms, .. } => {
            let was_due_earlier = *due_ms < later.job.enqueued_ms && *due_ms != later.due_ms;
            was_due_earlier || owner.has_freed_id(tx)
        }
    }
}

/// Whether the record is this job, by lane, id and time of enqueue.
fn is_record_of(
    tx: &Tx<'_>,
    record: u64,
    lane: LaneAndQueueIds,
    job: &Job,
) -> Result<bool, StoreError> {
    tx.exists(
        "SELECT 1 FROM jobs WHERE record = ?1 AND lane = ?2 AND id = ?3 AND enqueued_ms = ?4",
        (record, lane.lane, job.id.as_str(), job.enqueued_ms),
    )
}

/// Whether no job in any namespace has this record number.
fn is_record_free(tx: &Tx<'_>, record: u64) -> Result<bool, StoreError> {
    let taken = tx.number(
        "SELECT EXISTS (SELECT 1 FROM jobs WHERE record = ?1) OR EXISTS (SELECT 1 FROM past WHERE record = ?1) \
         OR EXISTS (SELECT 1 FROM leases WHERE record = ?1)",
        [record],
    )?;
    Ok(taken == 0)
}

fn restore_lease(
    tx: &Tx<'_>,
    record: u64,
    lane: i64,
    due_ms: u64,
    place: u64,
    claimed: &ClaimedJob,
) -> Result<JobRestoreOutcome, StoreError> {
    tx.exec(
        "INSERT INTO leases (ns, record, lane, session, token, attempt, max_attempts, crashes, due_ms, place, claimed_ms) \
         VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11)",
        rusqlite::params![
            tx.ns,
            record,
            lane,
            &*claimed.lease.session.0,
            claimed.lease.token,
            claimed.attempt,
            claimed.max_attempts,
            claimed.crashes,
            due_ms,
            place,
            tx.now_ms,
        ],
    )?;

    if is_keyed_lane(lane) {
        tx.exec("INSERT INTO starting_jobs VALUES (?1)", [record])?;
    }
    Ok(JobRestoreOutcome::Restored { record })
}
