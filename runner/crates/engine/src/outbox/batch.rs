//! Reads a batch: the first waiting rows, each with the later rows of its id up to the last cancel or reschedule.
//!
//! The table has no column for the id. So the later rows are indexed in memory, once for a whole backlog.

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::hash::{BuildHasher, RandomState};

use hourhand_admin::json::job_in;
use hourhand_sql::Error;
use hourhand_sql::outbox::{Drain, Row};

use super::request::ROW_BYTES_MAX;

/// The first rows of a batch, and the bytes after which it takes no further one.
const FIRST_ROWS: usize = 1_000;
const FIRST_BYTES: usize = 8 << 20;
/// A batch takes no further id once its later rows have this weight, nor more of one id. A row weighs 1, and 1 for each 4 KiB.
const LATER_WEIGHT_MAX: usize = 4_000;
/// The most rows in the index: about 40 MB.
const INDEXED_MAX: usize = 1_000_000;

/// The hash of a row's id, and its number.
type Place = (u64, i64);

#[derive(Default)]
pub(super) struct Batches {
    /// For each row with an id: its weight, and whether it is a cancel or a reschedule.
    index: BTreeMap<Place, (u16, bool)>,
    hasher: RandomState,
    /// The first row of the last batch, and the last row that was indexed.
    first: i64,
    last: i64,
}

impl Batches {
    /// The rows of the next batch in order, each with all of its job, and whether more rows wait.
    pub(super) async fn next(&mut self, drain: &mut Drain) -> Result<(Vec<Row>, bool), Error> {
        let (mut rows, mut bytes) = (Vec::new(), 0);
        for mut row in drain.waiting(FIRST_ROWS).await? {
            drain.complete(&mut row, ROW_BYTES_MAX).await?;
            bytes += row.job.len();
            rows.push(row);
            if bytes > FIRST_BYTES {
                break;
            }
        }
        let is_full = rows.len() == FIRST_ROWS || bytes > FIRST_BYTES;
        let named: Vec<_> = rows.iter().filter_map(|row| self.entry(row)).collect();
        let (Some(&((_, first), _)), Some(last)) = (named.first(), rows.last()) else {
            return Ok((rows, is_full));
        };
        // An unknown row has committed late, maybe with its cancel. An earlier one waits again.
        if !is_full
            || first < self.first
            || named
                .iter()
                .any(|(place, _)| !self.index.contains_key(place))
        {
            (self.index, self.last) = (named.iter().copied().collect(), first);
        }
        self.first = first;
        self.index_on(drain, last.seq).await?;

        let (mut later, end) = self.later_rows(named.iter().map(|(place, _)| *place));
        rows.retain(|row| later.remove(&row.seq) || end.is_none_or(|end| row.seq < end));
        for mut row in drain.numbered(&Vec::from_iter(later)).await? {
            if row.is_waiting || row.was_sent && row.action != "enqueue" {
                drain.complete(&mut row, ROW_BYTES_MAX).await?;
                rows.push(row);
            }
        }
        rows.sort_by_key(|row| row.seq);
        Ok((rows, is_full || end.is_some()))
    }

    fn entry(&self, row: &Row) -> Option<(Place, (u16, bool))> {
        let id = job_in::parse_id(&row.job)?;
        Some((
            (self.hasher.hash_one(id), row.seq),
            (1 + (row.job.len() >> 12) as u16, row.action != "enqueue"),
        ))
    }

    /// Indexes the rows up to the end of the table. It has the waiting rows up to `known` already.
    async fn index_on(&mut self, drain: &mut Drain, known: i64) -> Result<(), Error> {
        if self.index.len() >= INDEXED_MAX {
            self.index.retain(|(_, seq), _| *seq >= self.first);
        }
        let end = drain.last_row().await?;
        while self.last < end && self.index.len() < INDEXED_MAX {
            let rows = drain.later(self.last, known).await?;
            let last = rows.last().map_or(end, |row| row.seq);
            for mut row in rows {
                drain.complete(&mut row, ROW_BYTES_MAX).await?;
                self.index.extend(self.entry(&row));
            }
            self.last = last;
        }
        Ok(())
    }

    /// The rows that must go with these, and the first of these for which the batch has no room.
    fn later_rows(&self, firsts: impl Iterator<Item = Place>) -> (BTreeSet<i64>, Option<i64>) {
        let (mut later, mut ids, mut weight) = (BTreeSet::new(), HashSet::new(), 0);
        for (id, first) in firsts.filter(|(id, _)| ids.insert(*id)) {
            if weight >= LATER_WEIGHT_MAX {
                return (later, Some(first));
            }
            let (before, mut of_id, mut rows) = (weight, 0, Vec::new());
            for (&(_, seq), &(of_row, is_change)) in
                self.index.range((id, first)..=(id, i64::MAX)).skip(1)
            {
                of_id += usize::from(of_row);
                if of_id > LATER_WEIGHT_MAX {
                    break;
                }
                rows.push(seq);
                if is_change {
                    later.extend(rows.drain(..));
                    weight = before + of_id;
                }
            }
        }
        (later, None)
    }
}
