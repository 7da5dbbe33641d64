//! Finds the cancels and reschedules outside a batch that must follow its rows at once.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};
use std::iter::successors;

use hourhand_core::names::{JobId, Name};
use hourhand_sql::Error;
use hourhand_sql::outbox::{Drain, Outbox, Row, State};

use super::request::{Action, ROW_BYTES_MAX, Request};

/// The most waiting changes that a runner notes: about 50 MB.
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
    /// For each row: the hash of its id, that of its kind and queue, whether it is a cancel, and its number.
    changes: BTreeSet<(u64, u64, bool, i64)>,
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
        let rows: Vec<i64> = urgent.iter().flat_map(|id| self.deciding_rows(id)).collect();
        let rows = reader.drain.numbered(&rows).await?;
        let mut found = reader.requests(rows).await?;
        found.retain(|change| urgent.contains(&change.id));
        Ok(found)
    }

    /// Several jobs can have the id, so there is a row for each kind and queue that rows name.
    fn deciding_rows(&self, id: &JobId) -> impl Iterator<Item = i64> {
        let id = self.hasher.hash_one(id);
        let place_from = move |from| {
            Some(self.changes.range((id, from, false, i64::MIN)..).next().filter(|row| row.0 == id)?.1)
        };
        successors(place_from(0), move |place| place_from(place.checked_add(1)?)).filter_map(move |place| {
            let first = self.passed.saturating_add(1);
            let behind = |is_cancel| {
                self.changes.range((id, place, is_cancel, first)..=(id, place, is_cancel, i64::MAX))
            };
            behind(true).next().or_else(|| behind(false).next_back()).map(|(.., seq)| *seq)
        })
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
                let (Action::Cancel(target) | Action::Reschedule(target, _)) = &change.action else {
                    continue;
                };
                let (id, place) =
                    (self.hasher.hash_one(&change.id), self.hasher.hash_one((&target.kind, &target.queue)));
                self.changes.insert((
                    id,
                    place,
                    matches!(change.action, Action::Cancel(_)),
                    change.origin.seq,
                ));
            }
            self.read = last;
        }
        Ok(())
    }
}
