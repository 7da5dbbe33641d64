//! Reads and writes the history of a job, and its end: its row in `past`.

use hourhand_core::job::JobMarks;
use hourhand_store::StoreError;
use hourhand_store::history::{add_event, netstring};

use crate::file::tx::{Tx, is_keyed_lane};

/// The column `state` of a job that has not ended, whether it waits or is leased.
pub(crate) const STATE_WAITING: &str = "w";

/// The history of a job, its state, and its last settled lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobHistoryRow {
    pub(crate) state: String,
    pub(crate) attempt: u32,
    pub(crate) max_attempts: u32,
    pub(crate) crashes: u32,
    pub(crate) due_ms: u64,
    pub(crate) place: u64,
    /// The session and token of the last settled lease.
    pub(crate) last_settled_lease: Option<(String, u64)>,
    pub(crate) end: Option<FinishedJobColumns>,
    pub(crate) result: Option<Vec<u8>>,
    pub(crate) event_count: u32,
    pub(crate) history: Vec<u8>,
    pub(crate) marks: JobMarks,
}

/// The columns of `past` that only a finished job has.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct FinishedJobColumns {
    pub(crate) lane: i64,
    pub(crate) ended_ms: u64,
    /// The job's size for retention.
    pub(crate) bytes: u64,
    /// When retention removes the job. `None` is never.
    pub(crate) expire_ms: Option<u64>,
    /// When the job's id becomes free.
    pub(crate) forget_ms: u64,
}

impl JobHistoryRow {
    /// The past of a job without a history.
    pub(crate) fn new(max_attempts: u32, crashes: u32, due_ms: u64, place: u64) -> Self {
        Self {
            state: STATE_WAITING.to_owned(),
            attempt: 0,
            max_attempts,
            crashes,
            due_ms,
            place,
            last_settled_lease: None,
            end: None,
            result: None,
            event_count: 0,
            history: Vec::new(),
            marks: JobMarks::default(),
        }
    }

    pub(crate) fn load(tx: &Tx<'_>, record: u64) -> Result<Option<Self>, StoreError> {
        tx.row(
            "SELECT state, attempt, max_attempts, crashes, due_ms, place, session, token, lane, ended_ms, bytes, expire_ms, \
             forget_ms, result, events, history, marks FROM past WHERE record = ?1",
            [record],
            Self::from_row,
        )
    }

    /// The marks of a job, which may have no past.
    pub(crate) fn load_marks(tx: &Tx<'_>, record: u64) -> Result<JobMarks, StoreError> {
        let marks = tx.row(
            "SELECT marks FROM past WHERE record = ?1",
            [record],
            |row| Ok(JobMarks::parse(row.get_ref(0)?.as_str()?)),
        )?;
        Ok(marks.unwrap_or_default())
    }

    fn from_row(row: &rusqlite::Row<'_>) -> rusqlite::Result<Self> {
        let session: Option<String> = row.get(6)?;
        let token: Option<u64> = row.get(7)?;
        let end = match row.get::<_, Option<i64>>(8)? {
            None => None,
            Some(lane) => Some(FinishedJobColumns {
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
            last_settled_lease: session.zip(token),
            end,
            result: row.get(13)?,
            event_count: row.get(14)?,
            history: row.get(15)?,
            marks: JobMarks::parse(row.get_ref(16)?.as_str()?),
        })
    }

    pub(crate) fn is_unfinished(&self) -> bool {
        self.state == STATE_WAITING
    }

    /// The encoded events of the history, the oldest first.
    pub(crate) fn raw_events(&self) -> impl Iterator<Item = &[u8]> {
        let mut unread = &self.history[..];
        std::iter::from_fn(move || netstring(&mut unread))
    }

    /// Writes the row, replacing any existing one.
    pub(crate) fn save(&self, tx: &Tx<'_>, record: u64) -> Result<(), StoreError> {
        tx.exec("DELETE FROM past WHERE record = ?1", [record])?;
        self.insert(tx, record)
    }

    /// Writes a job's first row in `past`. A plain insert is cheaper: SQLite copies pages for a statement that replaces rows.
    pub(crate) fn insert(&self, tx: &Tx<'_>, record: u64) -> Result<(), StoreError> {
        let session = self.last_settled_lease.as_ref().map(|(session, _)| session);
        let token = self.last_settled_lease.as_ref().map(|(_, token)| token);
        let end = self.end.as_ref();
        let marks = self.marks.to_string();

        tx.exec(
            "INSERT INTO past (record, state, attempt, max_attempts, crashes, due_ms, place, session, token, lane, \
             ended_ms, bytes, expire_ms, forget_ms, result, events, history, marks) \
             VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, ?10, ?11, ?12, ?13, ?14, ?15, ?16, ?17, ?18)",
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
                self.event_count,
                self.history,
                marks,
            ],
        )?;

        let Some(end) = end else { return Ok(()) };
        if is_keyed_lane(end.lane) {
            tx.mark_gates_changed();
            tx.exec(
                "INSERT INTO ended_jobs VALUES (?1, ?2, ?3)",
                (record, &self.state, end.lane),
            )?;
        }
        tx.end_batch_member(record, &self.state)
    }

    /// Adds an event in the form of runner/crates/store/src/history.rs.
    pub(crate) fn append_raw_event(&mut self, event: &str) {
        add_event(&mut self.history, &mut self.event_count, event);
    }

    /// Adds an event that has neither a runner nor a failure reason, such as an operator's action.
    pub(crate) fn append_event(&mut self, tx: &Tx<'_>, event_name: &str, message: &str) {
        self.append_runner_event(tx, event_name, "", "", message);
    }

    /// Adds an event other than a run.
    pub(crate) fn append_runner_event(
        &mut self,
        tx: &Tx<'_>,
        event_name: &str,
        runner: &str,
        reason: &str,
        message: &str,
    ) {
        let attempt = self.attempt;
        let now_us = tx.now_us;
        self.append_raw_event(&format!(
            "E{attempt}\u{1f}{now_us}\u{1f}{event_name}\u{1f}{runner}\u{1f}{reason}\u{1f}{message}"
        ));
    }
}
