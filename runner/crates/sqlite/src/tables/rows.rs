//! Reads and writes the rows of a job: its record and its entry in a lane. [`JobRow`] joins them with its lease and its history.

use std::ops::RangeInclusive;

use bytes::Bytes;
use hourhand_core::job::{Job, JobState, Mark, Priority};
use hourhand_core::names::JobId;
use hourhand_store::history::finished_state;
use hourhand_store::{Lane, StoreError};
use rusqlite::Row;

use crate::file::tx::{LaneAndQueueIds, Tx, is_keyed_lane};

mod lease;
mod past;

pub(crate) use lease::LeaseRow;
pub(crate) use past::{FinishedJobColumns, JobHistoryRow, STATE_WAITING};

/// The overhead counted for a record in addition to its texts and payload, in bytes.
const RECORD_OVERHEAD_BYTES: usize = 64;
/// The part of a lane for suspects: jobs that may have crashed their runners.
pub(crate) const SUSPECTS_PART: u8 = 4;
/// The parts of a lane for the priorities, from high to low.
pub(crate) const PRIORITY_PARTS: RangeInclusive<u8> = 1..=3;
/// All parts of a lane.
pub(crate) const LANE_PARTS: RangeInclusive<u8> = 1..=SUSPECTS_PART;
/// A job is a suspect after this many crashes.
const SUSPECT_CRASHES: u32 = 2;

/// The part of its lane in which a job waits: 1 to 3 by priority, or 4 for suspects.
pub(crate) fn lane_part(priority: Priority, crashes: u32) -> u8 {
    lane_part_of_stored(priority_number(priority), crashes)
}

/// Like [`lane_part`], for a priority as it is stored.
pub(crate) fn lane_part_of_stored(priority: u8, crashes: u32) -> u8 {
    if crashes >= SUSPECT_CRASHES {
        SUSPECTS_PART
    } else {
        priority
    }
}

/// A priority as it is stored.
pub(crate) fn priority_number(priority: Priority) -> u8 {
    match priority {
        Priority::High => 1,
        Priority::Normal => 2,
        Priority::Low => 3,
    }
}

/// The entry of a waiting job in its lane.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct WaitingJobRow {
    pub(crate) lane: i64,
    pub(crate) part: u8,
    pub(crate) due_ms: u64,
    pub(crate) place: u64,
    pub(crate) record: u64,
    pub(crate) attempt: u32,
    pub(crate) crashes: u32,
    /// The clock's anchor if the due time comes from a delay; 0 for an absolute due time.
    pub(crate) anchor: i64,
}

impl WaitingJobRow {
    pub(crate) fn position(&self) -> PositionInLane {
        PositionInLane {
            lane: self.lane,
            part: i64::from(self.part),
            due_ms: self.due_ms as i64,
            place: self.place as i64,
        }
    }

    /// The anchor that this entry has in its lane, which a job's own row doesn't know.
    pub(crate) fn stored_anchor(&self, tx: &Tx<'_>) -> Result<i64, StoreError> {
        let anchor = tx.row(
            "SELECT anchor FROM waiting WHERE lane = ?1 AND part = ?2 AND due_ms = ?3 AND place = ?4",
            (self.lane, self.part, self.due_ms, self.place),
            |row| row.get(0),
        )?;
        Ok(anchor.unwrap_or(tx.anchor))
    }

    pub(crate) fn delete(&self, tx: &Tx<'_>) -> Result<(), StoreError> {
        delete_waiting(tx, self.position())
    }
}

/// The primary key of a row in `waiting`. Its types also fit the values of a damaged row.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct PositionInLane {
    pub(crate) lane: i64,
    pub(crate) part: i64,
    pub(crate) due_ms: i64,
    pub(crate) place: i64,
}

impl PositionInLane {
    /// Reads the first four columns of a row.
    pub(crate) fn from_row(row: &Row<'_>) -> rusqlite::Result<Self> {
        Ok(Self {
            lane: row.get(0)?,
            part: row.get(1)?,
            due_ms: row.get(2)?,
            place: row.get(3)?,
        })
    }
}

/// Removes an entry from its lane. The entry may be damaged.
pub(crate) fn delete_waiting(tx: &Tx<'_>, position: PositionInLane) -> Result<(), StoreError> {
    let PositionInLane {
        lane,
        part,
        due_ms,
        place,
    } = position;
    let params = (lane, part, due_ms, place);
    let keyed_record = if is_keyed_lane(lane) {
        let sql = "SELECT record FROM waiting WHERE lane = ?1 AND part = ?2 AND due_ms = ?3 AND place = ?4";
        tx.row(sql, params, |row| row.get::<_, i64>(0))?
    } else {
        None
    };

    let deleted = tx.exec(
        "DELETE FROM waiting WHERE lane = ?1 AND part = ?2 AND due_ms = ?3 AND place = ?4",
        params,
    )?;
    if let Some(record) = keyed_record {
        tx.exec("INSERT INTO leaving_jobs VALUES (?1)", [record])?;
    }
    tx.adjust_waiting_count(lane, -(deleted as i64));
    Ok(())
}

/// Why an entry of a lane is quarantined.
#[derive(Clone, Copy)]
pub(crate) enum QuarantineReason {
    /// The entry has values that no version writes.
    InvalidValues,
    /// No readable job matches the entry.
    Orphan,
}

impl QuarantineReason {
    /// The value of the column `what` in `aside`.
    pub(crate) fn as_str(self) -> &'static str {
        match self {
            Self::InvalidValues => "dirt",
            Self::Orphan => "orphan",
        }
    }
}

/// Moves a damaged entry from its lane to the table `aside`.
pub(crate) fn quarantine_waiting(
    tx: &Tx<'_>,
    position: PositionInLane,
    record: i64,
    reason: QuarantineReason,
) -> Result<(), StoreError> {
    delete_waiting(tx, position)?;

    let PositionInLane {
        lane,
        part,
        due_ms,
        place,
    } = position;
    tx.exec(
        "INSERT INTO aside (ns, what, at_ms, lane, part, due_ms, place, record) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)",
        (tx.ns, reason.as_str(), tx.now_ms, lane, part, due_ms, place, record),
    )
    .map(drop)
}

/// A job's metadata as it is stored.
pub(crate) fn meta_json(meta: &[(String, String)]) -> Result<String, StoreError> {
    serde_json::to_string(meta).map_err(|error| StoreError::Invalid(error.to_string()))
}

/// The columns of [`read_job`], in its order.
pub(crate) const JOB_COLUMNS: &str = "id, priority, enqueued_ms, max_attempts, timeout_ms, meta, traceparent, source, payload, \
                                      jobs.due_ms";

/// Reads a job and its first due time. `None` if the row is damaged.
pub(crate) fn read_job(row: &Row<'_>, lane: Lane) -> Option<(Job, u64)> {
    parse_job(row, lane).ok().flatten()
}

fn parse_job(row: &Row<'_>, lane: Lane) -> rusqlite::Result<Option<(Job, u64)>> {
    // A program may have written invalid UTF-8 by hand.
    let text = |column: usize| -> rusqlite::Result<Option<String>> {
        let bytes = row.get_ref(column)?.as_bytes_or_null()?;
        Ok(bytes.map(|bytes| String::from_utf8_lossy(bytes).into_owned()))
    };

    // A job with an invalid id could never be found again.
    let id_bytes = row.get_ref(0)?.as_bytes_or_null()?.unwrap_or_default();
    let Ok(Ok(id)) = std::str::from_utf8(id_bytes).map(JobId::new) else {
        return Ok(None);
    };

    let meta = text(5)?;
    let payload: Vec<u8> = row.get(8)?;
    let job = Job {
        id,
        kind: lane.served_kind().into_owned(),
        queue: lane.queue,
        priority: match row.get::<_, u8>(1)? {
            1 => Priority::High,
            3 => Priority::Low,
            _ => Priority::Normal,
        },
        enqueued_ms: row.get(2)?,
        max_attempts: row.get(3)?,
        timeout_ms: row.get(4)?,
        meta: meta
            .and_then(|meta| serde_json::from_str(&meta).ok())
            .unwrap_or_default(),
        traceparent: text(6)?,
        source: text(7)?.unwrap_or_default(),
        payload: Bytes::from(payload),
    };
    Ok(Some((job, row.get(9)?)))
}

/// Writes the row of a job, and adds the job to its batch. `has_given_id` is false if the store
/// generated the id from the record number.
pub(crate) fn insert_job(
    tx: &Tx<'_>,
    record: u64,
    lane: i64,
    job: &Job,
    due_ms: u64,
    has_given_id: bool,
) -> Result<(), StoreError> {
    insert_record(tx, record, lane, job, due_ms, has_given_id)?;
    if let Some(batch) = job.batch() {
        super::batches::add_member(tx, record, batch)?;
    }
    Ok(())
}

/// Like `insert_job`, but the job does not join its batch.
pub(crate) fn insert_record(
    tx: &Tx<'_>,
    record: u64,
    lane: i64,
    job: &Job,
    due_ms: u64,
    has_given_id: bool,
) -> Result<(), StoreError> {
    let meta = if job.meta.is_empty() {
        None
    } else {
        Some(meta_json(&job.meta)?)
    };
    tx.exec(
        "INSERT INTO jobs (record, lane, id, given, priority, enqueued_ms, due_ms, max_attempts, timeout_ms, meta, \
         traceparent, source, payload) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13)",
        rusqlite::params![
            record,
            lane,
            job.id.as_str(),
            has_given_id,
            priority_number(job.priority),
            job.enqueued_ms,
            due_ms,
            job.max_attempts,
            job.timeout_ms,
            meta,
            job.traceparent,
            job.source,
            &job.payload[..],
        ],
    )?;

    if is_keyed_lane(lane) {
        tx.mark_gates_changed();
        tx.exec(
            "INSERT INTO new_keys SELECT record, lane, meta FROM jobs WHERE record = ?1",
            [record],
        )?;
    }
    Ok(())
}

/// A job's record with its history and its lease, but without its payload and metadata.
#[derive(Debug)]
pub(crate) struct JobRow {
    pub(crate) record: u64,
    pub(crate) lane: i64,
    pub(crate) queue: i64,
    pub(crate) id: String,
    /// Whether the caller chose the id. Only such an id has a row in `ids`.
    pub(crate) has_given_id: bool,
    pub(crate) priority: u8,
    /// The size of the record for retention.
    pub(crate) bytes: usize,
    pub(crate) max_attempts: Option<u32>,
    first_due_ms: u64,
    pub(crate) past: Option<JobHistoryRow>,
    pub(crate) lease: Option<LeaseRow>,
}

impl JobRow {
    pub(crate) fn load(tx: &Tx<'_>, record: u64) -> Result<Option<Self>, StoreError> {
        let lane = tx.row(
            "SELECT lane, queue FROM jobs JOIN lanes USING (lane) JOIN queues USING (queue) WHERE record = ?1 AND ns = ?2",
            (record, tx.ns),
            |row| Ok(LaneAndQueueIds { lane: row.get(0)?, queue: row.get(1)? }),
        )?;
        let Some(lane) = lane else { return Ok(None) };

        let Some(mut job) = Self::load_without_lease(tx, record, lane)? else {
            return Ok(None);
        };
        job.lease = LeaseRow::load(tx, record)?;
        Ok(Some(job))
    }

    /// Loads a job whose lane is known, without its lease.
    pub(crate) fn load_without_lease(
        tx: &Tx<'_>,
        record: u64,
        LaneAndQueueIds { lane, queue }: LaneAndQueueIds,
    ) -> Result<Option<Self>, StoreError> {
        let row = tx.row(
            "SELECT id, given, priority, max_attempts, due_ms, \
             length(payload) + length(CAST(id AS BLOB)) + length(source) + ifnull(length(meta), 0), \
             EXISTS (SELECT 1 FROM past WHERE record = ?1) FROM jobs WHERE record = ?1",
            [record],
            |row| {
                let job = Self {
                    record,
                    lane,
                    queue,
                    id: row.get(0)?,
                    has_given_id: row.get(1)?,
                    priority: row.get(2)?,
                    max_attempts: row.get(3)?,
                    first_due_ms: row.get(4)?,
                    bytes: row.get::<_, usize>(5)? + RECORD_OVERHEAD_BYTES,
                    past: None,
                    lease: None,
                };
                Ok((job, row.get(6)?))
            },
        )?;
        let Some((mut job, has_past)) = row else {
            return Ok(None);
        };

        if has_past {
            job.past = JobHistoryRow::load(tx, record)?;
        }
        Ok(Some(job))
    }

    /// The id, if the caller chose it.
    pub(crate) fn given_id(&self) -> Option<&str> {
        self.has_given_id.then_some(&*self.id)
    }

    /// The job's end, if it is finished.
    pub(crate) fn end(&self) -> Option<&FinishedJobColumns> {
        self.past.as_ref()?.end.as_ref()
    }

    /// Whether the job has a mark. An attempt that still runs has not set any.
    pub(crate) fn has_mark(&self, mark: Mark) -> bool {
        self.past.as_ref().is_some_and(|past| past.marks.has(mark))
    }

    /// Whether the job was cancelled: during this lease, or before it, while it might have had a receipt.
    pub(crate) fn is_cancel_requested(&self, lease: &LeaseRow) -> bool {
        lease.is_cancel_requested() || self.has_mark(Mark::Cancelling)
    }

    /// The current due time.
    pub(crate) fn due_ms(&self) -> u64 {
        match (&self.lease, &self.past) {
            (Some(lease), _) => lease.due_ms,
            (_, Some(past)) => past.due_ms,
            _ => self.first_due_ms,
        }
    }

    /// The row ids of its lane and queue.
    pub(crate) fn lane_row_ids(&self) -> LaneAndQueueIds {
        LaneAndQueueIds {
            lane: self.lane,
            queue: self.queue,
        }
    }

    /// Whether it is in its lane.
    pub(crate) fn is_waiting(&self) -> bool {
        self.lease.is_none() && self.past.as_ref().is_none_or(JobHistoryRow::is_unfinished)
    }

    /// Its state. A prefetched job is scheduled.
    pub(crate) fn state(&self, tx: &Tx<'_>) -> JobState {
        if let Some(lease) = &self.lease {
            return if lease.is_prefetched(tx) {
                JobState::Scheduled
            } else {
                JobState::Running
            };
        }

        let past = self.past.as_ref();
        match past.and_then(|past| finished_state(&past.state)) {
            Some(state) => state,
            None if self.due_ms() <= tx.now_ms => JobState::Ready,
            None => JobState::Scheduled,
        }
    }

    /// Its entry in its lane, if it waits. The entry's anchor is not known here.
    pub(crate) fn waiting_row(&self) -> WaitingJobRow {
        if let Some(past) = &self.past {
            return self.waiting_row_with(past, 0);
        }

        WaitingJobRow {
            lane: self.lane,
            part: lane_part_of_stored(self.priority, 0),
            due_ms: self.first_due_ms,
            place: self.record,
            record: self.record,
            attempt: 0,
            crashes: 0,
            anchor: 0,
        }
    }

    /// Its entry in its lane once it has this past.
    pub(crate) fn waiting_row_with(&self, past: &JobHistoryRow, anchor: i64) -> WaitingJobRow {
        WaitingJobRow {
            lane: self.lane,
            part: lane_part_of_stored(self.priority, past.crashes),
            due_ms: past.due_ms,
            place: past.place,
            record: self.record,
            attempt: past.attempt,
            crashes: past.crashes,
            anchor,
        }
    }

    /// A copy of the job's row in `past`, or a new row with the values of `lease`.
    pub(crate) fn past_or_from_lease(&self, lease: &LeaseRow) -> JobHistoryRow {
        match &self.past {
            Some(past) => past.clone(),
            None => {
                JobHistoryRow::new(lease.max_attempts, lease.crashes, lease.due_ms, lease.place)
            }
        }
    }

    /// A copy of the job's row in `past`, or a new row.
    pub(crate) fn past_or_new(&self) -> JobHistoryRow {
        self.past.clone().unwrap_or_else(|| {
            JobHistoryRow::new(
                self.max_attempts.unwrap_or(0),
                0,
                self.due_ms(),
                self.record,
            )
        })
    }
}
