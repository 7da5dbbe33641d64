//! Reads a batch: the first waiting rows, and the later rows that must reach the store in the same step as one of them.
//!
//! Those are the rows of the same id up to the last cancel, reschedule or resent row, and the jobs of the same ordering key that
//! are due earlier. Such a row brings along the rows of [job batches](job_batches) that it must not overtake. The table has no
//! columns for ids and keys. So the later rows are indexed in memory, once for a whole backlog.

mod job_batches;

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet, VecDeque};
use std::hash::{BuildHasher, RandomState};

use hourhand_core::job::{DueTime, NewJob};
use hourhand_input::job_in;
use hourhand_sql::SqlDriverError;
use hourhand_sql::outbox::{LockedOutboxTable, OutboxRow};

use self::job_batches::{JobBatchRoles, JobBatchRowIndex};
use super::clocks::DatabaseTimestamp;
use super::request::ROW_BYTES_MAX;

/// The first rows of a batch, and the bytes after which it takes no further one.
const FIRST_ROWS_MAX: usize = 1_000;
const FIRST_BYTES_MAX: usize = 8 << 20;
/// A batch takes no further id once its later rows have this weight, nor more of one id. A row weighs 1, and 1 for each 4 KiB.
const LATER_WEIGHT_MAX: usize = 4_000;
const BYTES_PER_WEIGHT: usize = 4 << 10;
/// The most rows in the index: about 40 MB, as much again if all have ordering keys, and MEASURE MB more if all are in job batches.
const INDEXED_MAX: usize = 1_000_000;

/// The hash of an id or of an ordering key.
type JobIdOrOrderingKeyHash = u64;

/// A row that names an id.
#[derive(Clone, Copy)]
struct OutboxRowWithJobId {
    id: JobIdOrOrderingKeyHash,
    seq: i64,
    entry: OutboxRowBatchingInfo,
}

/// A row that enqueues a job with an ordering key. The rows of a key sort by their due times.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct OutboxRowWithOrderingKey {
    key: JobIdOrOrderingKeyHash,
    due_ms: u64,
    seq: i64,
}

#[derive(Clone, Copy)]
struct OutboxRowBatchingInfo {
    weight: u16,
    /// Whether the row must go with the earlier rows of its id.
    joins_earlier: bool,
}

/// A row that may be sent ahead of its turn.
#[derive(Clone, Copy)]
struct LaterOutboxRow {
    seq: i64,
    id: Option<JobIdOrOrderingKeyHash>,
    weight: u16,
}

pub(super) struct OutboxBatchReader {
    first_rows_max: usize,
    by_id: BTreeMap<(JobIdOrOrderingKeyHash, i64), OutboxRowBatchingInfo>,
    /// The waiting rows with an ordering key.
    by_key: BTreeMap<OutboxRowWithOrderingKey, LaterOutboxRow>,
    /// What the last batch has taken out of `by_key`. It goes back if that batch fails.
    taken: Vec<(OutboxRowWithOrderingKey, LaterOutboxRow)>,
    job_batches: JobBatchRowIndex,
    hasher: RandomState,
    /// The first row of the last batch.
    first_seq: i64,
    last_indexed_seq: i64,
}

impl Default for OutboxBatchReader {
    fn default() -> Self {
        Self::with_batch_size(FIRST_ROWS_MAX)
    }
}

impl OutboxBatchReader {
    pub(super) fn with_batch_size(first_rows_max: usize) -> Self {
        Self {
            first_rows_max,
            by_id: BTreeMap::new(),
            by_key: BTreeMap::new(),
            taken: Vec::new(),
            job_batches: JobBatchRowIndex::default(),
            hasher: RandomState::new(),
            first_seq: 0,
            last_indexed_seq: 0,
        }
    }

    /// The rows of the next batch in order, each with all of its job, and whether more rows wait.
    pub(super) async fn read_batch(
        &mut self,
        locked_table: &mut LockedOutboxTable,
    ) -> Result<(Vec<OutboxRow>, bool), SqlDriverError> {
        let (mut rows, is_full) = self.read_first_rows(locked_table).await?;
        let named: Vec<OutboxRowWithJobId> = rows
            .iter()
            .filter_map(|row| self.parse_job_id(row))
            .collect();
        // A batch that isn't full has all waiting rows.
        let keyed: Vec<OutboxRowWithOrderingKey> = if is_full {
            rows.iter()
                .filter_map(|row| self.parse_ordering_key(row))
                .collect()
        } else {
            Vec::new()
        };

        let first_named_seq = named.first().map(|row| row.seq);
        let first_keyed_seq = keyed.first().map(|row| row.seq);
        let first_seq = first_named_seq.into_iter().chain(first_keyed_seq).min();
        let (Some(first_seq), Some(last)) = (first_seq, rows.last()) else {
            return Ok((rows, is_full));
        };
        let last_seq = last.seq;
        let now = DatabaseTimestamp::row_read(last);

        self.begin_index_at(first_seq, &named, is_full);
        for row in &rows {
            self.index_job_batches(row);
        }
        self.extend_index(locked_table, last_seq).await?;

        let mut later = RelatedOutboxRows::default();
        let cutoff_seq = self.add_rows_of_ids(&named, &mut later);
        let last_kept_seq = cutoff_seq.map_or(last_seq, |seq| seq - 1);
        self.add_earlier_due(&keyed, last_kept_seq, now, &mut later);

        // Afterwards, `later` has only the rows that are still to be read.
        rows.retain(|row| {
            let is_related = later.seqs.remove(&row.seq);
            is_related || cutoff_seq.is_none_or(|cutoff| row.seq < cutoff)
        });
        for mut row in locked_table
            .rows_by_seq(&Vec::from_iter(later.seqs))
            .await?
        {
            let is_sent_change = row.was_sent && row.action != "enqueue";
            if row.is_waiting || is_sent_change {
                locked_table.read_full_job(&mut row, ROW_BYTES_MAX).await?;
                rows.push(row);
            }
        }

        rows.sort_by_key(|row| row.seq);
        Ok((rows, is_full || cutoff_seq.is_some()))
    }

    /// Keeps the index for the next batch of a backlog, and otherwise begins it again with the rows `named`.
    fn begin_index_at(&mut self, first_seq: i64, named: &[OutboxRowWithJobId], is_backlog: bool) {
        let taken = std::mem::take(&mut self.taken);
        if first_seq == self.first_seq {
            self.by_key.extend(taken);
        }

        // An unknown row has committed late, maybe with its cancel. An earlier one waits again.
        let is_unknown = |row: &OutboxRowWithJobId| !self.by_id.contains_key(&(row.id, row.seq));
        if !is_backlog || first_seq < self.first_seq || named.iter().any(is_unknown) {
            self.by_id = named.iter().map(OutboxRowWithJobId::index_entry).collect();
            self.by_key.clear();
            self.job_batches = JobBatchRowIndex::default();
            self.last_indexed_seq = first_seq;
        }
        self.first_seq = first_seq;
    }

    /// Returns the first waiting rows, and whether they fill a batch.
    async fn read_first_rows(
        &self,
        locked_table: &mut LockedOutboxTable,
    ) -> Result<(Vec<OutboxRow>, bool), SqlDriverError> {
        let mut rows = Vec::new();
        let mut bytes = 0;
        for mut row in locked_table.waiting_rows(self.first_rows_max).await? {
            locked_table.read_full_job(&mut row, ROW_BYTES_MAX).await?;
            bytes += row.job.len();
            rows.push(row);
            if bytes > FIRST_BYTES_MAX {
                break;
            }
        }

        let is_full = rows.len() == self.first_rows_max || bytes > FIRST_BYTES_MAX;
        Ok((rows, is_full))
    }

    fn parse_job_id(&self, row: &OutboxRow) -> Option<OutboxRowWithJobId> {
        Some(OutboxRowWithJobId {
            id: self.hasher.hash_one(job_in::parse_id(&row.job)?),
            seq: row.seq,
            entry: OutboxRowBatchingInfo {
                weight: row_weight(row),
                joins_earlier: row.action != "enqueue" || row.was_sent,
            },
        })
    }

    fn parse_ordering_key(&self, row: &OutboxRow) -> Option<OutboxRowWithOrderingKey> {
        let job = parse_job_that_mentions("ordering_key", row)?;
        Some(OutboxRowWithOrderingKey {
            key: self.hasher.hash_one((&job.queue, job.key()?.as_str())),
            due_ms: match job.due {
                DueTime::In(ms) => row.inserted_ms() + ms,
                DueTime::At(ms) => ms,
            },
            seq: row.seq,
        })
    }

    fn parse_job_batch_roles(&self, row: &OutboxRow) -> Option<JobBatchRoles> {
        let job = parse_job_that_mentions("batch", row)?;
        let hash = |batch: &str| self.hasher.hash_one(batch);
        let roles = JobBatchRoles {
            member_of: job.batch().map(hash),
            last_job_of: job.facts().after_batch().map(hash),
        };

        let has_role = roles.member_of.is_some() || roles.last_job_of.is_some();
        has_role.then_some(roles)
    }

    fn parse_later_row(&self, row: &OutboxRow) -> LaterOutboxRow {
        LaterOutboxRow {
            seq: row.seq,
            id: self.parse_job_id(row).map(|named| named.id),
            weight: row_weight(row),
        }
    }

    /// Indexes the rows up to the end of the table, except waiting rows up to `last_read_seq`.
    async fn extend_index(
        &mut self,
        locked_table: &mut LockedOutboxTable,
        last_read_seq: i64,
    ) -> Result<(), SqlDriverError> {
        if self.is_index_full() {
            self.by_id.retain(|(_, seq), _| *seq >= self.first_seq);
            self.by_key.retain(|row, _| row.seq >= self.first_seq);
            self.job_batches.forget_before(self.first_seq);
        }

        let table_end = locked_table.last_seq().await?;
        while self.last_indexed_seq < table_end && !self.is_index_full() {
            let rows = locked_table
                .rows_after(self.last_indexed_seq, last_read_seq)
                .await?;
            let page_end = rows.last().map_or(table_end, |row| row.seq);
            for mut row in rows {
                locked_table.read_full_job(&mut row, ROW_BYTES_MAX).await?;
                self.index_row(&row);
            }
            self.last_indexed_seq = page_end;
        }
        Ok(())
    }

    fn is_index_full(&self) -> bool {
        let lengths = [self.by_id.len(), self.by_key.len(), self.job_batches.len()];
        lengths.iter().any(|length| *length >= INDEXED_MAX)
    }

    fn index_row(&mut self, row: &OutboxRow) {
        if let Some(named) = self.parse_job_id(row) {
            self.by_id.extend([named.index_entry()]);
        }
        if let Some(keyed) = self.parse_ordering_key(row) {
            self.by_key.insert(keyed, self.parse_later_row(row));
        }
        self.index_job_batches(row);
    }

    fn index_job_batches(&mut self, row: &OutboxRow) {
        if let Some(roles) = self.parse_job_batch_roles(row) {
            self.job_batches.insert(self.parse_later_row(row), roles);
        }
    }

    /// Adds the later rows that share an id with `first_rows`. Returns the number of the first row
    /// for which the batch has no room.
    fn add_rows_of_ids(
        &self,
        first_rows: &[OutboxRowWithJobId],
        later: &mut RelatedOutboxRows,
    ) -> Option<i64> {
        let mut ids = HashSet::new();
        for first in first_rows.iter().filter(|row| ids.insert(row.id)) {
            if later.weight >= LATER_WEIGHT_MAX {
                return Some(first.seq);
            }

            let rows = self.rows_of_id(first.id, first.seq, first.seq);
            self.add_with_predecessors(&rows, first.seq, later);
        }
        None
    }

    /// The rows of an id after the row `after`: up to `needed`, or up to the last that joins earlier ones.
    fn rows_of_id(
        &self,
        id: JobIdOrOrderingKeyHash,
        after: i64,
        needed: i64,
    ) -> Vec<LaterOutboxRow> {
        let mut rows = Vec::new();
        let mut needed_count = 0;
        let mut weight = 0;

        let rows_after = (id, after.saturating_add(1))..=(id, i64::MAX);
        for (&(_, seq), entry) in self.by_id.range(rows_after) {
            weight += usize::from(entry.weight);
            if weight > LATER_WEIGHT_MAX {
                break;
            }

            rows.push(LaterOutboxRow {
                seq,
                id: Some(id),
                weight: entry.weight,
            });
            if entry.joins_earlier || seq <= needed {
                needed_count = rows.len();
            }
        }

        rows.truncate(needed_count);
        rows
    }

    /// Adds the `rows` of one id, each with its predecessors after the row `after`. If those of a last job don't fit, it stays in
    /// the table with the further rows. A member may go alone, because it only makes a last job wait longer.
    fn add_with_predecessors(
        &self,
        rows: &[LaterOutboxRow],
        after: i64,
        later: &mut RelatedOutboxRows,
    ) {
        let weight_max = later.weight + LATER_WEIGHT_MAX;
        for row in rows {
            let is_last_job = self.job_batches.is_last_job(row.seq);
            if is_last_job || !later.members_go_alone {
                match self.find_predecessors(row.seq, after, later, weight_max) {
                    Some(predecessors) => later.extend(predecessors),
                    None if is_last_job => return,
                    None => later.members_go_alone = true,
                }
            }
            later.extend([*row]);
        }
    }

    /// The rows of job batches that row `seq` must not overtake, with the rows of their ids, and so on in turn.
    /// `None` if they would bring `later` above `weight_max`.
    fn find_predecessors(
        &self,
        seq: i64,
        after: i64,
        later: &RelatedOutboxRows,
        weight_max: usize,
    ) -> Option<Vec<LaterOutboxRow>> {
        let mut found = BTreeMap::new();
        let mut weight = later.weight;
        let mut unvisited = VecDeque::from([seq]);

        while let Some(seq) = unvisited.pop_front() {
            for predecessor in self.job_batches.predecessors(after, seq) {
                if later.seqs.contains(&predecessor.seq) || found.contains_key(&predecessor.seq) {
                    continue;
                }

                for row in self.with_rows_of_its_id(predecessor, after) {
                    if !later.seqs.contains(&row.seq) && found.insert(row.seq, row).is_none() {
                        weight += usize::from(row.weight);
                        unvisited.push_back(row.seq);
                    }
                }
                if weight > weight_max {
                    return None;
                }
            }
        }
        Some(found.into_values().collect())
    }

    fn with_rows_of_its_id(&self, row: LaterOutboxRow, after: i64) -> Vec<LaterOutboxRow> {
        match row.id {
            Some(id) => self.rows_of_id(id, after, row.seq),
            None => vec![row],
        }
    }

    /// Adds the jobs after row `last_seq` that a due job of `first_rows` would overtake in its key.
    fn add_earlier_due(
        &mut self,
        first_rows: &[OutboxRowWithOrderingKey],
        last_seq: i64,
        now: DatabaseTimestamp,
        later: &mut RelatedOutboxRows,
    ) {
        let mut latest_due: HashMap<JobIdOrOrderingKeyHash, u64> = HashMap::new();
        for first in first_rows {
            let due_ms = latest_due.entry(first.key).or_default();
            *due_ms = first.due_ms.min(now.as_ms()).max(*due_ms);
        }

        for (key, due_ms) in latest_due {
            let position = |due_ms| OutboxRowWithOrderingKey {
                key,
                due_ms,
                seq: i64::MIN,
            };
            while later.weight < LATER_WEIGHT_MAX
                && let Some((&keyed, &row)) =
                    self.by_key.range(position(0)..position(due_ms)).next()
            {
                self.taken.extend(self.by_key.remove_entry(&keyed));
                if row.seq > last_seq && !later.seqs.contains(&row.seq) {
                    let rows = self.with_rows_of_its_id(row, last_seq);
                    self.add_with_predecessors(&rows, last_seq, later);
                }
            }
        }
    }

    /// Forgets the index.
    pub(super) fn reset(&mut self) {
        *self = Self::with_batch_size(self.first_rows_max);
    }
}

impl OutboxRowWithJobId {
    fn index_entry(&self) -> ((JobIdOrOrderingKeyHash, i64), OutboxRowBatchingInfo) {
        ((self.id, self.seq), self.entry)
    }
}

/// The numbers of the rows that go with the first rows of a batch.
#[derive(Default)]
struct RelatedOutboxRows {
    seqs: BTreeSet<i64>,
    weight: usize,
    /// Set once the predecessors of a member don't fit. Otherwise thousands of members would repeat the same search.
    members_go_alone: bool,
}

impl RelatedOutboxRows {
    fn extend(&mut self, rows: impl IntoIterator<Item = LaterOutboxRow>) {
        for row in rows {
            if self.seqs.insert(row.seq) {
                self.weight += usize::from(row.weight);
            }
        }
    }
}

/// The job of an enqueue. Most rows lack the `word`, and need not be parsed.
fn parse_job_that_mentions(word: &str, row: &OutboxRow) -> Option<NewJob> {
    if row.action != "enqueue" || !str::from_utf8(&row.job).ok()?.contains(word) {
        return None;
    }
    job_in::parse(&row.job, row.inserted_ms(), "").ok()
}

fn row_weight(row: &OutboxRow) -> u16 {
    1 + (row.job.len() / BYTES_PER_WEIGHT) as u16
}
