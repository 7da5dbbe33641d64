//! Restores jobs to a store that has lost data. A waiting job is leased again; a missing job is recreated.

use async_trait::async_trait;
use hourhand_core::job::Job;
use hourhand_store::checks::{check_offer, generated_record, is_same_row};
use hourhand_store::{ClaimedJob, Offered, RestoreJobs, StoreError};

use crate::SqliteStore;
use crate::file::database::Durable;
use crate::file::tx::{LaneNumbers, Tx};
use crate::operate::ids::bind_id;
use crate::operate::ids::{Owner, owner};
use crate::tables::rows::{JobRow, LeaseRow, PastRow, insert_job};

#[async_trait]
impl RestoreJobs for SqliteStore {
    async fn offer(&self, jobs: &[ClaimedJob]) -> Result<Vec<Offered>, StoreError> {
        check_offer(jobs)?;
        if jobs.is_empty() {
            return Ok(Vec::new());
        }
        let jobs = jobs.to_vec();
        self.database
            .write(Durable::Yes, move |tx| {
                let mut call = Offering { tx };
                jobs.iter().map(|job| call.take(job)).collect()
            })
            .await
    }
}

/// One call's offers.
struct Offering<'a> {
    tx: &'a Tx<'a>,
}

/// The result of looking up an offered job.
enum Found {
    /// The job.
    Job(Box<JobRow>),
    /// Another job has its id, or it has ended and its id is remembered.
    Other,
    Nothing,
}

impl Offering<'_> {
    fn take(&mut self, claimed: &ClaimedJob) -> Result<Offered, StoreError> {
        let (tx, lease) = (self.tx, &claimed.lease);
        if LeaseRow::load(tx, lease.record)?.is_some_and(|found| is_of(&found, claimed)) {
            return Ok(Offered::Kept {
                record: lease.record,
            });
        }
        let lane = claimed.lane.clone();
        let known = tx.find_lane(&lane)?;
        let job = match find(tx, known, claimed)? {
            Found::Job(job) => job,
            Found::Other => return Ok(Offered::Taken),
            Found::Nothing => return self.make(tx.lane(&lane)?, claimed),
        };
        let record = job.record;
        if let Some(found) = &job.lease {
            let kept = is_of(found, claimed);
            return Ok(if kept {
                Offered::Kept { record }
            } else {
                Offered::Taken
            });
        }
        let attempt = job.past.as_ref().map_or(0, |past| past.attempt);
        if !job.is_waiting() || attempt >= claimed.attempt {
            return Ok(Offered::Taken);
        }
        let entry = job.waiting();
        entry.delete(tx)?;
        // Use the stored due time and place: an operator may have changed them since the claim.
        put_lease(tx, record, job.lane, (entry.due_ms, entry.place), claimed)
    }

    /// Recreates a missing job, with its old record number if that is free. The sequence is advanced to that number if needed.
    fn make(&mut self, lane: LaneNumbers, claimed: &ClaimedJob) -> Result<Offered, StoreError> {
        let (tx, job) = (self.tx, &claimed.job);
        let wanted = claimed.lease.record;
        let (record, place) = if !is_free(tx, wanted)? {
            let number = tx.next_number()?;
            (number, number)
        } else if wanted > tx.number("SELECT last FROM sequence", [])? {
            tx.exec("UPDATE sequence SET last = max(last, ?1)", [wanted])?;
            (wanted, wanted)
        } else {
            // Places come from the same sequence, so another job may have this one.
            (wanted, tx.next_number()?)
        };
        let made = generated_record(&job.id) == Some(record);
        insert_job(tx, record, lane.lane, job, claimed.due_ms, !made)?;
        if !made {
            bind_id(tx, lane, &job.id, record)?;
        }
        let mut past = PastRow::fresh(claimed.max_attempts, claimed.crashes, claimed.due_ms, place);
        past.attempt = claimed.attempt.saturating_sub(1);
        past.note(tx, "restored", "", "", "the store had lost it");
        past.save(tx, record)?;
        tx.exec(
            "UPDATE queues SET enqueued = enqueued + 1 WHERE queue = ?1",
            [lane.queue],
        )?;
        put_lease(tx, record, lane.lane, (claimed.due_ms, place), claimed)
    }
}

/// Whether this is the lease of the offered job.
fn is_of(found: &LeaseRow, claimed: &ClaimedJob) -> bool {
    found.session == *claimed.lease.session.0 && found.token == claimed.lease.token
}

/// Finds the offered job by its queue, kind, id and enqueue time. Its record number is not enough: after a rollback,
/// the store issues numbers again.
fn find(tx: &Tx<'_>, lane: Option<LaneNumbers>, claimed: &ClaimedJob) -> Result<Found, StoreError> {
    let (job, offered) = (&claimed.job, claimed.lease.record);
    let is_same = |record| match lane {
        Some(lane) => is_same(tx, record, lane, job),
        None => Ok(false),
    };
    if is_same(offered)? {
        return load(tx, offered);
    }
    let Some(queue) = tx.find_queue(&job.queue)? else {
        return Ok(Found::Nothing);
    };
    match owner(tx, queue, &job.id)? {
        Some(Owner::Job { job, .. }) if is_same(job.row.record)? => {
            Ok(Found::Job(Box::new(job.row)))
        }
        Some(owner) if !came_before(tx, &owner, claimed) => Ok(Found::Other),
        _ => Ok(Found::Nothing),
    }
}

/// Whether the id's owner is a finished job that is older than `later`, or whose remembered id has expired.
fn came_before(tx: &Tx<'_>, owner: &Owner, later: &ClaimedJob) -> bool {
    match owner {
        Owner::Job { job, .. } if is_same_row(&job.job.meta, &later.job.meta) => false,
        Owner::Job { job, .. } if owner.until_ms().is_some() => {
            job.job.enqueued_ms < later.job.enqueued_ms
        }
        Owner::Job { .. } => false,
        Owner::Remembered { due_ms, .. } => {
            *due_ms < later.job.enqueued_ms && *due_ms != later.due_ms || owner.has_left(tx)
        }
    }
}

fn load(tx: &Tx<'_>, record: u64) -> Result<Found, StoreError> {
    Ok(JobRow::load(tx, record)?.map_or(Found::Nothing, |job| Found::Job(Box::new(job))))
}

/// Whether the record is this job, by lane, id and time of enqueue.
fn is_same(tx: &Tx<'_>, record: u64, lane: LaneNumbers, job: &Job) -> Result<bool, StoreError> {
    let found = tx.row(
        "SELECT 1 FROM jobs WHERE record = ?1 AND lane = ?2 AND id = ?3 AND enqueued_ms = ?4",
        (record, lane.lane, job.id.as_str(), job.enqueued_ms),
        |_| Ok(()),
    )?;
    Ok(found.is_some())
}

/// Whether no job in any namespace has this record number.
fn is_free(tx: &Tx<'_>, record: u64) -> Result<bool, StoreError> {
    let taken = tx.number(
        "SELECT EXISTS (SELECT 1 FROM jobs WHERE record = ?1) OR EXISTS (SELECT 1 FROM past WHERE record = ?1) \
         OR EXISTS (SELECT 1 FROM leases WHERE record = ?1)",
        [record],
    )?;
    Ok(taken == 0)
}

fn put_lease(
    tx: &Tx<'_>,
    record: u64,
    lane: i64,
    (due_ms, place): (u64, u64),
    claimed: &ClaimedJob,
) -> Result<Offered, StoreError> {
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
    if lane < 0 {
        tx.exec("INSERT INTO starting_jobs VALUES (?1)", [record])?;
    }
    Ok(Offered::Restored { record })
}
