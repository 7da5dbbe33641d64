//! Reads and writes the rows of a job: its record and its entry in a lane. [`JobRow`] joins them with its lease and its history.

use bytes::Bytes;
use hourhand_core::job::{Job, Priority, State};
use hourhand_core::names::JobId;
use hourhand_store::history::finished_state;
use hourhand_store::{Lane, StoreError};
use rusqlite::Row;

use crate::file::tx::{LaneNumbers, Tx};

mod lease;
mod past;

pub(crate) use lease::LeaseRow;
pub(crate) use past::{End, PastRow};

/// The overhead counted for a record in addition to its texts and payload, in bytes.
const RECORD_COST: usize = 64;
/// The part of a lane for suspects.
pub(crate) const SUSPECTS: u8 = 4;
/// A job is a suspect after this many crashes.
const SUSPECT_CRASHES: u32 = 2;

/// The part of its lane in which a job waits: 1 to 3 by priority, or 4 for suspects.
pub(crate) fn part_of(priority: Priority, crashes: u32) -> u8 {
    part_of_number(priority_number(priority), crashes)
}

/// Like `part_of`, for a priority as it is stored.
pub(crate) fn part_of_number(priority: u8, crashes: u32) -> u8 {
    if crashes >= SUSPECT_CRASHES {
        SUSPECTS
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
pub(crate) struct Waiting {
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

impl Waiting {
    pub(crate) fn delete(&self, tx: &Tx<'_>) -> Result<(), StoreError> {
        delete_waiting(
            tx,
            self.lane,
            i64::from(self.part),
            self.due_ms as i64,
            self.place as i64,
        )
    }
}

/// Removes an entry from its lane. The entry may be damaged.
pub(crate) fn delete_waiting(
    tx: &Tx<'_>,
    lane: i64,
    part: i64,
    due_ms: i64,
    place: i64,
) -> Result<(), StoreError> {
    let entry = (lane, part, due_ms, place);
    let record = match lane < 0 {
        true => {
            let of_entry = "SELECT record FROM waiting WHERE lane = ?1 AND part = ?2 AND due_ms = ?3 AND place = ?4";
            tx.row(of_entry, entry, |row| row.get::<_, i64>(0))?
        }
        false => None,
    };
    let gone = tx.exec(
        "DELETE FROM waiting WHERE lane = ?1 AND part = ?2 AND due_ms = ?3 AND place = ?4",
        entry,
    )?;
    if let Some(record) = record {
        tx.exec("INSERT INTO leaving_jobs VALUES (?1)", [record])?;
    }
    tx.count_waiting(lane, -(gone as i64));
    Ok(())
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
    let id = std::str::from_utf8(row.get_ref(0)?.as_bytes_or_null()?.unwrap_or_default());
    let Some(id) = id.ok().and_then(|id| JobId::new(id).ok()) else {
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

/// Writes the row of a job. `given` is false if the store generated the id from the record number.
pub(crate) fn insert_job(
    tx: &Tx<'_>,
    record: u64,
    lane: i64,
    job: &Job,
    due_ms: u64,
    given: bool,
) -> Result<(), StoreError> {
    insert_record(tx, record, lane, job, due_ms, given)?;
    job.batch()
        .map_or(Ok(()), |batch| super::batches::join(tx, record, batch))
}

/// Like `insert_job`, but the job does not join its batch.
pub(crate) fn insert_record(
    tx: &Tx<'_>,
    record: u64,
    lane: i64,
    job: &Job,
    due_ms: u64,
    given: bool,
) -> Result<(), StoreError> {
    let meta = match job.meta.is_empty() {
        true => None,
        false => Some(
            serde_json::to_string(&job.meta)
                .map_err(|error| StoreError::Invalid(error.to_string()))?,
        ),
    };
    tx.exec(
        "INSERT INTO jobs (record, lane, id, given, priority, enqueued_ms, due_ms, max_attempts, timeout_ms, meta, \
         traceparent, source, payload) VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13)",
        rusqlite::params![
            record,
            lane,
            job.id.as_str(),
            given,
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
    if lane < 0 {
        tx.note_gates();
        tx.exec(
            "INSERT INTO new_keys SELECT record, lane, meta FROM jobs WHERE record = ?1",
            [record],
        )?;
    }
    Ok(())
}

/// A job with everything that belongs to it.
#[derive(Debug)]
pub(crate) struct JobRow {
    pub(crate) record: u64,
    pub(crate) lane: i64,
    pub(crate) queue: i64,
    pub(crate) id: String,
    pub(crate) given: bool,
    pub(crate) priority: u8,
    pub(crate) bytes: usize,
    pub(crate) max_attempts: Option<u32>,
    due_ms: u64,
    pub(crate) past: Option<PastRow>,
    pub(crate) lease: Option<LeaseRow>,
}

impl JobRow {
    pub(crate) fn load(tx: &Tx<'_>, record: u64) -> Result<Option<Self>, StoreError> {
        let lane = tx.row(
            "SELECT lane, queue FROM jobs JOIN lanes USING (lane) JOIN queues USING (queue) WHERE record = ?1 AND ns = ?2",
            (record, tx.ns),
            |row| Ok(LaneNumbers { lane: row.get(0)?, queue: row.get(1)? }),
        )?;
        let Some(lane) = lane else { return Ok(None) };
        let Some(mut job) = Self::load_unleased(tx, record, lane)? else {
            return Ok(None);
        };
        job.lease = LeaseRow::load(tx, record)?;
        Ok(Some(job))
    }

    /// Loads a job whose lane is known, without its lease.
    pub(crate) fn load_unleased(
        tx: &Tx<'_>,
        record: u64,
        LaneNumbers { lane, queue }: LaneNumbers,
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
                    given: row.get(1)?,
                    priority: row.get(2)?,
                    max_attempts: row.get(3)?,
                    due_ms: row.get(4)?,
                    bytes: row.get::<_, usize>(5)? + RECORD_COST,
                    past: None,
                    lease: None,
                };
                Ok((job, row.get(6)?))
            },
        )?;
        let Some((mut job, has_past)) = row else {
            return Ok(None);
        };
        job.past = if has_past {
            PastRow::load(tx, record)?
        } else {
            None
        };
        Ok(Some(job))
    }

    /// When it is due.
    pub(crate) fn due_ms(&self) -> u64 {
        match (&self.lease, &self.past) {
            (Some(lease), _) => lease.due_ms,
            (_, Some(past)) => past.due_ms,
            _ => self.due_ms,
        }
    }

    /// The row ids of its lane and queue.
    pub(crate) fn numbers(&self) -> LaneNumbers {
        LaneNumbers {
            lane: self.lane,
            queue: self.queue,
        }
    }

    /// Whether it is in its lane.
    pub(crate) fn is_waiting(&self) -> bool {
        self.lease.is_none() && self.past.as_ref().is_none_or(|past| past.state == "w")
    }

    /// Its state. A prefetched job is scheduled.
    pub(crate) fn state(&self, tx: &Tx<'_>) -> State {
        if let Some(lease) = &self.lease {
            return if lease.is_held(tx) {
                State::Scheduled
            } else {
                State::Running
            };
        }
        match self
            .past
            .as_ref()
            .and_then(|past| finished_state(&past.state))
        {
            Some(state) => state,
            None if self.due_ms() <= tx.now_ms => State::Ready,
            None => State::Scheduled,
        }
    }

    /// Its entry in its lane, if it waits. The entry's anchor is not known here.
    pub(crate) fn waiting(&self) -> Waiting {
        let past = self.past.as_ref();
        let crashes = past.map_or(0, |past| past.crashes);
        Waiting {
            lane: self.lane,
            part: part_of_number(self.priority, crashes),
            due_ms: past.map_or(self.due_ms, |past| past.due_ms),
            place: past.map_or(self.record, |past| past.place),
            record: self.record,
            attempt: past.map_or(0, |past| past.attempt),
            crashes,
            anchor: 0,
        }
    }

    /// Its entry in its lane once it has this past.
    pub(crate) fn waiting_with(&self, past: &PastRow, anchor: i64) -> Waiting {
        Waiting {
            lane: self.lane,
            part: part_of_number(self.priority, past.crashes),
            due_ms: past.due_ms,
            place: past.place,
            record: self.record,
            attempt: past.attempt,
            crashes: past.crashes,
            anchor,
        }
    }

    /// Its past, or a new one.
    pub(crate) fn past_or_fresh(&self) -> PastRow {
        self.past.clone().unwrap_or_else(|| {
            PastRow::fresh(
                self.max_attempts.unwrap_or(0),
                0,
                self.due_ms(),
                self.record,
            )
        })
    }
}
