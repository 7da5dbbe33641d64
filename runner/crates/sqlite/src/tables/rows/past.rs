//! Reads and writes the history of a job, and its end: its row in `past`.

use hourhand_core::outcome::{HISTORY_FIRST, HISTORY_LAST};
use hourhand_store::StoreError;
use hourhand_store::history::{StoredHistoryEvent, add_event, netstring, read_event};
use hourhand_store::operate::change::CANCELLING;
use hourhand_store::work::unconfirmed;

use crate::file::tx::{Tx, is_keyed_lane};

/// The column `state` of a job that has not ended, whether it waits or is leased.
pub(crate) const STATE_WAITING: &str = "w";

/// The bits of the column `marks`.
const RAN: u8 = 1;
const REQUEUED: u8 = 2;
const NO_START: u8 = 4;

/// The history of a job, its state, and its last settled lease.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobHistoryRow {
    pub(crate) state: String,
    pub(crate) attempt: u32,
    pub(crate) max_attempts: u32,
    pub(crate) crashes: u32,
    pub(crate) due_ms: u64,
    pub(crate) place: u64,
    /// The session and token of the last settled lease. The session is prefixed with one marker per conflict: see settle.rs.
    pub(crate) last_settled_lease: Option<(String, u64)>,
    pub(crate) end: Option<FinishedJobColumns>,
    pub(crate) result: Option<Vec<u8>>,
    pub(crate) event_count: u32,
    pub(crate) history: Vec<u8>,
    /// Whether a run of the job has ended, or was lost with its runner. Keys and batches use this.
    pub(crate) ran: bool,
    /// Whether one of those runs [was a start](hourhand_store::Settlement::is_start).
    pub(crate) started: bool,
    /// Whether an operator has requeued it.
    pub(crate) requeued: bool,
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

/// The last completion in a job's history.
pub(crate) struct LastCompletion {
    /// In microseconds since 1970; 0 if the history has no completion.
    pub(crate) at_us: u64,
    /// Whether the history may have dropped a later completion.
    pub(crate) may_be_outdated: bool,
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
            Self::from_row,
        )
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
        let marks: Option<u8> = row.get(16)?;
        let has_mark = |bit: u8| marks.is_some_and(|marks| marks & bit > 0);

        let mut past = Self {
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
            ran: has_mark(RAN),
            started: has_mark(RAN) && !has_mark(NO_START),
            requeued: has_mark(REQUEUED),
        };
        if marks.is_none() {
            past.derive_marks_from_history();
        }
        Ok(past)
    }

    /// The value of the column `marks`.
    fn marks(&self) -> u8 {
        let mut marks = 0;
        if self.started {
            marks |= RAN;
        } else if self.ran {
            marks |= RAN | NO_START;
        }
        if self.requeued {
            marks |= REQUEUED;
        }
        marks
    }

    pub(crate) fn is_unfinished(&self) -> bool {
        self.state == STATE_WAITING
    }

    /// Whether the history is at its limit, and so may have dropped events from its middle.
    pub(crate) fn is_history_full(&self) -> bool {
        self.event_count as usize >= HISTORY_FIRST + HISTORY_LAST
    }

    /// The encoded events of the history, the oldest first.
    pub(crate) fn raw_events(&self) -> impl Iterator<Item = &[u8]> {
        let mut unread = &self.history[..];
        std::iter::from_fn(move || netstring(&mut unread))
    }

    /// See [`unconfirmed::may_have_committed`].
    pub(crate) fn may_have_committed(&self) -> bool {
        unconfirmed::may_have_committed(self.raw_events().filter_map(read_event))
    }

    /// Whether a runner must look for the job's receipt before the job is cancelled.
    pub(crate) fn must_defer_cancel(&self) -> bool {
        self.crashes > 0 && self.may_have_committed()
    }

    /// Whether a job that has not ended is to be cancelled, although its runner was lost.
    pub(crate) fn has_deferred_cancel(&self) -> bool {
        self.crashes > 0 && self.has_pending_cancel()
    }

    /// Records a [deferred](unconfirmed) cancel, and makes the job due.
    pub(crate) fn defer_cancel(&mut self, tx: &Tx<'_>, message: &str) {
        if !self.has_pending_cancel() {
            self.append_event(tx, CANCELLING, message);
        }
        self.due_ms = self.due_ms.min(tx.now_ms);
    }

    fn has_pending_cancel(&self) -> bool {
        let events = self.raw_events().filter_map(read_event);
        unconfirmed::has_pending_cancel(events.map(unconfirmed::first_word))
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
        let marks = self.marks();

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

    /// Sets the marks of a past that came without them: from an earlier version, or from another store.
    pub(crate) fn derive_marks_from_history(&mut self) {
        let history = std::mem::take(&mut self.history);
        let mut rest = &history[..];
        while let Some(event) = netstring(&mut rest) {
            match read_event(event) {
                Some(StoredHistoryEvent::Run { .. }) => self.started = true,
                Some(StoredHistoryEvent::Other { event, .. }) => self.update_marks(&event),
                None => {}
            }
        }

        self.history = history;
        self.ran = self.started;
    }

    pub(crate) fn last_completion(&self) -> LastCompletion {
        let mut last = LastCompletion {
            at_us: 0,
            may_be_outdated: self.is_history_full(),
        };

        for (index, event) in self.raw_events().map(read_event).enumerate() {
            if let Some(StoredHistoryEvent::Run {
                outcome,
                started_us,
                duration_us,
                ..
            }) = event
                && outcome == "completed"
            {
                last.at_us = last.at_us.max(started_us.saturating_add(duration_us));
                // A full history drops the events right after its first ones.
                last.may_be_outdated &= index < HISTORY_FIRST;
            }
        }
        last
    }

    fn update_marks(&mut self, event_name: &str) {
        self.started |= event_name == "reclaimed";
        self.requeued |= event_name == "requeued";
    }

    /// Adds an event in the form of runner/crates/store/src/history.rs.
    pub(crate) fn append_raw_event(&mut self, event: &str) {
        let is_run = event.starts_with('R');
        self.ran |= self.started || is_run;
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
        self.update_marks(event_name);

        let attempt = self.attempt;
        let now_us = tx.now_us;
        self.append_raw_event(&format!(
            "E{attempt}\u{1f}{now_us}\u{1f}{event_name}\u{1f}{runner}\u{1f}{reason}\u{1f}{message}"
        ));
    }
}
