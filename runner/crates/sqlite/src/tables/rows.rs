//! Reads and writes the rows of a job: its record, its entry in a lane, its lease, and its history (`past`).

use bytes::Bytes;
use hourhand_core::job::{Job, Priority, State};
use hourhand_core::names::JobId;
use hourhand_store::history::{add_event, finished_state};
use hourhand_store::work::recovery::LostLease;
use hourhand_store::{Lane, StoreError};
use rusqlite::Row;

use crate::file::tx::{LaneNumbers, Tx};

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
    if crashes >= SUSPECT_CRASHES { SUSPECTS } else { priority }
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
        delete_waiting(tx, self.lane, i64::from(self.part), self.due_ms as i64, self.place as i64)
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
            let of_entry =
                "SELECT record FROM waiting WHERE lane = ?1 AND part = ?2 AND due_ms = ?3 AND place = ?4";
            tx.row(of_entry, entry, |row| row.get::<_, i64>(0))?
        }
        false => None,
    };
    let gone =
        tx.exec("DELETE FROM waiting WHERE lane = ?1 AND part = ?2 AND due_ms = ?3 AND place = ?4", entry)?;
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
    let Some(id) = id.ok().and_then(|id| JobId::new(id).ok()) else { return Ok(None) };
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
        meta: meta.and_then(|meta| serde_json::from_str(&meta).ok()).unwrap_or_default(),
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
    let meta = match job.meta.is_empty() {
        true => None,
        false => {
            Some(serde_json::to_string(&job.meta).map_err(|error| StoreError::Invalid(error.to_string()))?)
        }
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
        tx.exec("INSERT INTO new_keys SELECT record, lane, meta FROM jobs WHERE record = ?1", [record])?;
    }
    if let Some(batch) = job.batch() {
        tx.note_gates();
        let gate = format!("b{}/{batch}", tx.ns);
        tx.exec("INSERT OR REPLACE INTO members (record, gate) VALUES (?1, ?2)", (record, gate))?;
    }
    Ok(())
}

/// The lease of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct LeaseRow {
    pub(crate) record: u64,
    pub(crate) lane: i64,
    pub(crate) session: String,
    pub(crate) token: u64,
    pub(crate) attempt: u32,
    pub(crate) max_attempts: u32,
    pub(crate) crashes: u32,
    pub(crate) due_ms: u64,
    pub(crate) place: u64,
    pub(crate) claimed_ms: u64,
    pub(crate) recall: Option<String>,
    /// As [`Waiting::anchor`].
    pub(crate) anchor: i64,
    /// The gate of its kind, if that has a limit over all runners.
    pub(crate) gate: Option<String>,
}

impl LeaseRow {
    pub(crate) fn load(tx: &Tx<'_>, record: u64) -> Result<Option<Self>, StoreError> {
        tx.row(
            "SELECT anchor, record, lane, session, token, attempt, max_attempts, crashes, due_ms, place, claimed_ms, recall, gate \
             FROM leases WHERE record = ?1 AND ns = ?2",
            (record, tx.ns),
            |row| {
                Ok(Self {
                    anchor: row.get(0)?,
                    record: row.get(1)?,
                    lane: row.get(2)?,
                    session: row.get(3)?,
                    token: row.get(4)?,
                    attempt: row.get(5)?,
                    max_attempts: row.get(6)?,
                    crashes: row.get(7)?,
                    due_ms: row.get(8)?,
                    place: row.get(9)?,
                    claimed_ms: row.get(10)?,
                    recall: row.get(11)?,
                    gate: row.get(12)?,
                })
            },
        )
    }

    pub(crate) fn delete(&self, tx: &Tx<'_>) -> Result<(), StoreError> {
        tx.exec("DELETE FROM leases WHERE record = ?1", [self.record])?;
        if let Some(gate) = &self.gate {
            tx.note_gates();
            tx.exec("INSERT INTO free_places VALUES (?1, ?2)", (tx.ns, gate))?;
        }
        Ok(())
    }

    /// Whether the job is prefetched, and has not started.
    pub(crate) fn is_held(&self, tx: &Tx<'_>) -> bool {
        self.due_ms > tx.now_ms
    }

    pub(crate) fn wants_cancel(&self) -> bool {
        self.recall.as_deref() == Some("c")
    }

    /// Converts the lease for a reclaim. `runner` is the name of the lost runner.
    pub(crate) fn lost<'a>(&self, runner: &'a str) -> LostLease<'a> {
        let Self { attempt, max_attempts, crashes, due_ms, place, .. } = *self;
        LostLease { attempt, max_attempts, crashes, due_ms, place, runner, cancel: self.wants_cancel() }
    }
}

/// The history of a job, its state, and its last settled lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct PastRow {
    pub(crate) state: String,
    pub(crate) attempt: u32,
    pub(crate) max_attempts: u32,
    pub(crate) crashes: u32,
    pub(crate) due_ms: u64,
    pub(crate) place: u64,
    /// The session and token of the last settled lease. The session is prefixed with one marker per conflict: see settle.rs.
    pub(crate) settled: Option<(String, u64)>,
    pub(crate) end: Option<End>,
    pub(crate) result: Option<Vec<u8>>,
    pub(crate) events: u32,
    pub(crate) history: Vec<u8>,
}

/// The end of a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct End {
    pub(crate) lane: i64,
    pub(crate) ended_ms: u64,
    pub(crate) bytes: u64,
    /// `None` is never.
    pub(crate) expire_ms: Option<u64>,
    pub(crate) forget_ms: u64,
}

impl PastRow {
    /// The past of a job without a history.
    pub(crate) fn fresh(max_attempts: u32, crashes: u32, due_ms: u64, place: u64) -> Self {
        Self {
            state: "w".to_owned(),
            attempt: 0,
            max_attempts,
            crashes,
            due_ms,
            place,
            settled: None,
            end: None,
            result: None,
            events: 0,
            history: Vec::new(),
        }
    }

    pub(crate) fn load(tx: &Tx<'_>, record: u64) -> Result<Option<Self>, StoreError> {
        tx.row(
            "SELECT state, attempt, max_attempts, crashes, due_ms, place, session, token, lane, ended_ms, bytes, expire_ms, \
             forget_ms, result, events, history FROM past WHERE record = ?1",
            [record],
            |row| {
                let (session, token): (Option<String>, Option<u64>) = (row.get(6)?, row.get(7)?);
                let end = match row.get::<_, Option<i64>>(8)? {
                    None => None,
                    Some(lane) => Some(End {
                        lane,
                        ended_ms: row.get(9)?,
                        bytes: row.get(10)?,
                        expire_ms: row.get(11)?,
                        forget_ms: row.get(12)?,
                    }),
                };
                Ok(Self {
                    state: row.get(0)?,
                    attempt: row.get(1)?,
                    max_attempts: row.get(2)?,
                    crashes: row.get(3)?,
                    due_ms: row.get(4)?,
                    place: row.get(5)?,
                    settled: session.zip(token),
                    end,
                    result: row.get(13)?,
                    events: row.get(14)?,
                    history: row.get(15)?,
                })
            },
        )
    }

    /// Writes the row, replacing any existing one.
    pub(crate) fn save(&self, tx: &Tx<'_>, record: u64) -> Result<(), StoreError> {
        tx.exec("DELETE FROM past WHERE record = ?1", [record])?;
        self.insert(tx, record)
    }

    /// Writes a job's first row in `past`. A plain insert is cheaper: SQLite copies pages for a statement that replaces rows.
    pub(crate) fn insert(&self, tx: &Tx<'_>, record: u64) -> Result<(), StoreError> {
        let (session, token) = self.settled.as_ref().map(|(session, token)| (session, token)).unzip();
        let end = self.end.as_ref();
        tx.exec(
            "INSERT INTO past (record, state, attempt, max_attempts, crashes, due_ms, place, session, token, lane, \
             ended_ms, bytes, expire_ms, forget_ms, result, events, history) \
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17)",
            rusqlite::params![
                record,
                self.state,
                self.attempt,
                self.max_attempts,
                self.crashes,
                self.due_ms,
                self.place,
                session,
                token,
                end.map(|end| end.lane),
                end.map(|end| end.ended_ms),
                end.map(|end| end.bytes),
                end.and_then(|end| end.expire_ms),
                end.map(|end| end.forget_ms),
                self.result,
                self.events,
                self.history,
            ],
        )?;
        let Some(end) = end else { return Ok(()) };
        if end.lane < 0 {
            tx.note_gates();
            tx.exec("INSERT INTO ended_jobs VALUES (?1, ?2, ?3)", (record, &self.state, end.lane))?;
        }
        tx.end_member(record, &self.state)
    }

    /// Whether a runner has ever started the job, by its history.
    pub(crate) fn has_run(&self) -> bool {
        let has = |text: &[u8]| self.history.windows(text.len()).any(|part| part == text);
        has(b":R") || has(b"\x1freclaimed\x1f")
    }

    /// Adds an event in the form of queue/history.rs.
    pub(crate) fn add(&mut self, event: &str) {
        add_event(&mut self.history, &mut self.events, event);
    }

    /// Adds an event other than a run.
    pub(crate) fn note(&mut self, tx: &Tx<'_>, word: &str, runner: &str, reason: &str, message: &str) {
        let (attempt, now_us) = (self.attempt, tx.now_us);
        self.add(&format!("E{attempt}\u{1f}{now_us}\u{1f}{word}\u{1f}{runner}\u{1f}{reason}\u{1f}{message}"));
    }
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
        let Some(mut job) = Self::load_unleased(tx, record, lane)? else { return Ok(None) };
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
        let Some((mut job, has_past)) = row else { return Ok(None) };
        job.past = if has_past { PastRow::load(tx, record)? } else { None };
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
        LaneNumbers { lane: self.lane, queue: self.queue }
    }

    /// Whether it is in its lane.
    pub(crate) fn is_waiting(&self) -> bool {
        self.lease.is_none() && self.past.as_ref().is_none_or(|past| past.state == "w")
    }

    /// Its state. A prefetched job shows as running here.
    pub(crate) fn state(&self, tx: &Tx<'_>) -> State {
        if self.lease.is_some() {
            return State::Running;
        }
        match self.past.as_ref().and_then(|past| finished_state(&past.state)) {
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
        self.past
            .clone()
            .unwrap_or_else(|| PastRow::fresh(self.max_attempts.unwrap_or(0), 0, self.due_ms(), self.record))
    }
}
