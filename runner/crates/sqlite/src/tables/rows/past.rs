//! Reads and writes the history of a job, and its end: its row in `past`.

use hourhand_core::outcome::{HISTORY_FIRST, HISTORY_LAST};
use hourhand_store::StoreError;
use hourhand_store::history::{Event, add_event, netstring, read_event};

use crate::file::tx::Tx;

/// The bits of the column `marks`.
const RAN: u8 = 1;
const REQUEUED: u8 = 2;
const NO_START: u8 = 4;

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
    /// Whether a run of the job has ended, or was lost with its runner. Keys and batches go by this.
    pub(crate) ran: bool,
    /// Whether one of those runs [was a start](hourhand_store::Settlement::is_start).
    pub(crate) started: bool,
    /// Whether an operator has requeued it.
    pub(crate) requeued: bool,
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
            ran: false,
            started: false,
            requeued: false,
        }
    }

    pub(crate) fn load(tx: &Tx<'_>, record: u64) -> Result<Option<Self>, StoreError> {
        tx.row(
            "SELECT state, attempt, max_attempts, crashes, due_ms, place, session, token, lane, ended_ms, bytes, expire_ms, \
             forget_ms, result, events, history, marks FROM past WHERE record = ?1",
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
                let marks: Option<u8> = row.get(16)?;
                let mut past = Self {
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
                    ran: marks.is_some_and(|marks| marks & RAN > 0), started: marks.is_some_and(|marks| marks & (RAN | NO_START) == RAN),
                    requeued: marks.is_some_and(|marks| marks & REQUEUED > 0),
                };
                if marks.is_none() {
                    past.mark_by_history();
                }
                Ok(past)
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
        let (session, token) = self
            .settled
            .as_ref()
            .map(|(session, token)| (session, token))
            .unzip();
        let end = self.end.as_ref();
        let of_runs = if self.started {
            RAN
        } else {
            u8::from(self.ran) * (RAN | NO_START)
        };
        let marks = of_runs + u8::from(self.requeued) * REQUEUED;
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
                self.events,
                self.history,
                marks,
            ],
        )?;
        let Some(end) = end else { return Ok(()) };
        if end.lane < 0 {
            tx.note_gates();
            tx.exec(
                "INSERT INTO ended_jobs VALUES (?1, ?2, ?3)",
                (record, &self.state, end.lane),
            )?;
        }
        tx.end_member(record, &self.state)
    }

    /// Sets the marks of a past that came without them: from an earlier version, or from another store.
    pub(crate) fn mark_by_history(&mut self) {
        let history = std::mem::take(&mut self.history);
        let mut rest = &history[..];
        while let Some(event) = netstring(&mut rest) {
            match read_event(event) {
                Some(Event::Run { .. }) => self.started = true,
                Some(Event::Other { event, .. }) => self.mark(&event),
                None => {}
            }
        }
        (self.history, self.ran) = (history, self.started);
    }

    /// The time of the last completion in the history, in microseconds since 1970; 0 if it has none. Also whether the
    /// history may have dropped a later one.
    pub(crate) fn last_completion(&self) -> (u64, bool) {
        let mut rest = &self.history[..];
        let (mut last_us, mut may_be_dropped) =
            (0, self.events as usize >= HISTORY_FIRST + HISTORY_LAST);
        for (index, event) in std::iter::from_fn(|| netstring(&mut rest))
            .map(read_event)
            .enumerate()
        {
            if let Some(Event::Run {
                outcome,
                started_us,
                duration_us,
                ..
            }) = event
                && outcome == "completed"
            {
                last_us = started_us.saturating_add(duration_us).max(last_us);
                may_be_dropped &= index < HISTORY_FIRST;
            }
        }
        (last_us, may_be_dropped)
    }

    fn mark(&mut self, word: &str) {
        self.started |= word == "reclaimed";
        self.requeued |= word == "requeued";
    }

    /// Adds an event in the form of runner/crates/store/src/history.rs.
    pub(crate) fn add(&mut self, event: &str) {
        self.ran |= self.started || event.starts_with('R');
        add_event(&mut self.history, &mut self.events, event);
    }

    /// Adds an event other than a run.
    pub(crate) fn note(
        &mut self,
        tx: &Tx<'_>,
        word: &str,
        runner: &str,
        reason: &str,
        message: &str,
    ) {
        self.mark(word);
        let (attempt, now_us) = (self.attempt, tx.now_us);
        self.add(&format!(
            "E{attempt}\u{1f}{now_us}\u{1f}{word}\u{1f}{runner}\u{1f}{reason}\u{1f}{message}"
        ));
    }
}
