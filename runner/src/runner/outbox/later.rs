//! Finds the cancels and reschedules outside a batch that must follow its rows at once.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};

use hourhand_core::names::Name;
use hourhand_sql::Error;
use hourhand_sql::outbox::{Drain, Outbox, Row, State};

use super::request::{Action, ROW_BYTES_MAX, Request};

/// The most waiting changes that a runner notes: about 40 MB.
const NOTED_MAX: usize = 1_000_000;

/// Reads rows for a batch. A wrong row is left out: it is refused in its own batch.
pub(super) struct Reader<'a> {
    pub(super) drain: &'a mut Drain,
    pub(super) database: &'a Name,
    pub(super) rules: &'a Outbox,
}

impl Reader<'_> {
    async fn requests(&mut self, rows: Vec<Row>) -> Result<Vec<Request>, Error> {
        let mut requests = Vec::new();
        for mut row in rows {
            self.drain.complete(&mut row, ROW_BYTES_MAX).await?;
            requests.extend(Request::read(&row, self.database, self.rules));
        }
        Ok(requests)
    }

    /// The changes that were sent before an earlier row with their id, which has committed late or was refused.
    pub(super) async fn overtakers(&mut self, batch: &[Request]) -> Result<Vec<Request>, Error> {
        let named = batch.iter().rev().filter(|request| request.has_own_id());
        let firsts: HashMap<_, _> = named.map(|request| (&request.id, request.origin.seq)).collect();
        let follows =
            |change: &Request| firsts.get(&change.id).is_some_and(|first| *first < change.origin.seq);
        let mut found = Vec::new();
        for state in [State::Sent, State::Held] {
            let mut after = firsts.values().min().copied();
            while let Some(seq) = after {
                let rows = self.drain.changes(state, seq).await?;
                after = rows.last().map(|row| row.seq);
                found.extend(self.requests(rows).await?.into_iter().filter(follows));
            }
        }
        Ok(found)
    }
}

/// The changes that wait in a backlog. Each is read once, not for each batch before it.
#[derive(Default)]
pub(super) struct Backlog {
    /// The hash of an id, whether the row is a cancel, and its number.
    changes: BTreeSet<(u64, bool, i64)>,
    hasher: RandomState,
    /// The last row of the last batch, and the last row that was read.
    passed: i64,
    read: i64,
}

impl Backlog {
    /// For each job of a full batch that is due soon: its next cancel behind the batch, or else its last reschedule. Otherwise
    /// the job would run before their turn.
    pub(super) async fn deciding(
        &mut self,
        reader: &mut Reader<'_>,
        batch: &[Request],
        offset_ms: i64,
    ) -> Result<Vec<Request>, Error> {
        let urgent: HashSet<_> =
            batch.iter().filter(|job| job.is_due_soon(offset_ms)).map(|job| &job.id).collect();
        let (Some(first), Some(last), false) = (batch.first(), batch.last(), urgent.is_empty()) else {
            return Ok(Vec::new());
        };
        // Rows that were sent wait again.
        if first.origin.seq <= self.passed {
            *self = Self::default();
        }
        self.passed = last.origin.seq;
        self.read_on(reader).await?;
        let deciding = |id| {
            let hash = self.hasher.hash_one(id);
            let behind = |is_cancel| {
                self.changes
                    .range((hash, is_cancel, self.passed.saturating_add(1))..=(hash, is_cancel, i64::MAX))
            };
            behind(true).next().or_else(|| behind(false).next_back()).map(|(.., seq)| *seq)
        };
        let rows =
            reader.drain.numbered(&urgent.iter().copied().filter_map(deciding).collect::<Vec<_>>()).await?;
        let mut found = reader.requests(rows).await?;
        found.retain(|change| urgent.contains(&change.id));
        Ok(found)
    }

    async fn read_on(&mut self, reader: &mut Reader<'_>) -> Result<(), Error> {
        if self.changes.len() >= NOTED_MAX {
            self.changes.retain(|(.., seq)| *seq > self.passed);
        }
        self.read = self.read.max(self.passed);
        let end = reader.drain.last_row().await?;
        while self.read < end && self.changes.len() < NOTED_MAX {
            let rows = reader.drain.changes(State::Waiting, self.read).await?;
            let last = rows.last().map_or(end, |row| row.seq);
            let noted = reader.requests(rows).await?;
            for change in noted {
                let is_cancel = matches!(change.action, Action::Cancel(_));
                self.changes.insert((self.hasher.hash_one(&change.id), is_cancel, change.origin.seq));
            }
            self.read = last;
        }
        Ok(())
    }
}
