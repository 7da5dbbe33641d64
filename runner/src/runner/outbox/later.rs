//! Finds the cancels and reschedules outside a batch that must follow its rows at once.

use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher, RandomState};

use hourhand_core::names::Name;
use hourhand_sql::Error;
use hourhand_sql::outbox::{Drain, Outbox, Row, State};

use super::request::{ROW_BYTES_MAX, Request};

/// The most waiting changes that a runner notes: about 30 MB.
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
    /// The hash of an id, and the number of a row.
    changes: BTreeSet<(u64, i64)>,
    hasher: RandomState,
    /// The last row of the last batch, and the last row that was read.
    passed: i64,
    read: i64,
}

impl Backlog {
    /// The changes behind a full batch that were inserted in time for a job that is due by now. Otherwise that job would run
    /// before their turn.
    pub(super) async fn in_time_for(
        &mut self,
        reader: &mut Reader<'_>,
        batch: &[Request],
        offset_ms: i64,
    ) -> Result<Vec<Request>, Error> {
        let urgent: Vec<_> =
            batch.iter().filter_map(|job| Some((job, job.due_soon_ms(offset_ms)?))).collect();
        let (Some(first), Some(last), false) = (batch.first(), batch.last(), urgent.is_empty()) else {
            return Ok(Vec::new());
        };
        // Rows that were sent wait again.
        if first.origin.seq <= self.passed {
            *self = Self::default();
        }
        self.passed = last.origin.seq;
        self.read_on(reader).await?;
        let (mut rows, mut due_of) = (BTreeSet::new(), HashMap::new());
        for (job, due_ms) in urgent {
            let hash = self.hasher.hash_one(&job.id);
            rows.extend(
                self.changes
                    .range((hash, self.passed.saturating_add(1))..=(hash, i64::MAX))
                    .map(|(_, seq)| *seq),
            );
            due_of.insert(&job.id, due_ms);
        }
        let rows = reader.drain.numbered(&Vec::from_iter(rows)).await?;
        let mut found = reader.requests(rows).await?;
        found.retain(|change| due_of.get(&change.id).is_some_and(|due_ms| change.inserted_ms <= *due_ms));
        Ok(found)
    }

    async fn read_on(&mut self, reader: &mut Reader<'_>) -> Result<(), Error> {
        if self.changes.len() >= NOTED_MAX {
            self.changes.retain(|(_, seq)| *seq > self.passed);
        }
        self.read = self.read.max(self.passed);
        let end = reader.drain.last_row().await?;
        while self.read < end && self.changes.len() < NOTED_MAX {
            let rows = reader.drain.changes(State::Waiting, self.read).await?;
            let last = rows.last().map_or(end, |row| row.seq);
            let noted = reader.requests(rows).await?;
            self.changes
                .extend(noted.iter().map(|change| (self.hasher.hash_one(&change.id), change.origin.seq)));
            self.read = last;
        }
        Ok(())
    }
}
