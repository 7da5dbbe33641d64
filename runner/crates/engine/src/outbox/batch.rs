//! Reads a batch: the first waiting rows, and the later rows that must reach the store in the same step as one of them.
//!
//! Those are the rows of the same id up to the last cancel, reschedule or resent row, and the jobs of the same ordering key that
//! are due earlier. The table has no columns for ids and keys. So the later rows are indexed in memory, once for a whole backlog.
//!
//! The members and the last job of a job batch should not be sent ahead of each other. Where that would happen, the batch is read
//! again with more first rows. A last job that is still further on waits for its turn, unless it is cancelled in the same step.

use std::collections::{BTreeMap, BTreeSet, HashMap, HashSet};
use std::hash::{BuildHasher, RandomState};

use hourhand_core::job::{DueTime, NewJob};
use hourhand_input::job_in;
use hourhand_sql::SqlDriverError;
use hourhand_sql::outbox::{LockedOutboxTable, OutboxRow};

use super::clocks::DatabaseTimestamp;
use super::request::ROW_BYTES_MAX;

/// The first rows of a batch, and the bytes after which it takes no further one.
const FIRST_ROWS_MAX: usize = 1_000;
const FIRST_BYTES_MAX: usize = 8 << 20;
/// A batch takes no further id once its later rows have this weight, nor more of one id. A row weighs 1, and 1 for each 4 KiB.
const LATER_WEIGHT_MAX: usize = 4_000;
/// The limits of a batch that is read again to keep a job batch in order. Its later rows grow with its first rows.
const WIDE_LIMITS: OutboxBatchLimits = OutboxBatchLimits {
    first_rows: 4 * FIRST_ROWS_MAX,
    later_weight: 4 * LATER_WEIGHT_MAX,
};
const BYTES_PER_WEIGHT: usize = 4 << 10;
/// The most rows in the index: about 40 MB, and as much again if all have ordering keys.
const INDEXED_MAX: usize = 1_000_000;

/// The hash of an id or of an ordering key.
type JobIdOrOrderingKeyHash = u64;

#[derive(Clone, Copy)]
struct OutboxBatchLimits {
    first_rows: usize,
    later_weight: usize,
}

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
    is_cancel: bool,
    is_last_job: bool,
}

#[derive(Clone, Copy)]
struct OutboxRowWeightAndIdHash {
    id: Option<JobIdOrOrderingKeyHash>,
    weight: u16,
}

pub(super) struct OutboxBatchReader {
    first_rows_max: usize,
    by_id: BTreeMap<(JobIdOrOrderingKeyHash, i64), OutboxRowBatchingInfo>,
    /// The waiting rows with an ordering key.
    by_key: BTreeMap<OutboxRowWithOrderingKey, OutboxRowWeightAndIdHash>,
    /// What the last batch has taken out of `by_key`. It goes back if that batch fails.
    taken: Vec<(OutboxRowWithOrderingKey, OutboxRowWeightAndIdHash)>,
    /// The rows that add a member to any job batch.
    member_seqs: BTreeSet<i64>,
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
            member_seqs: BTreeSet::new(),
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
        let usual_limits = OutboxBatchLimits {
            first_rows: self.first_rows_max,
            later_weight: LATER_WEIGHT_MAX,
        };

        let mut batch = self.read_within(usual_limits, locked_table).await?;
        if batch.splits_job_batch {
            batch = self.read_within(WIDE_LIMITS, locked_table).await?;
        }
        Ok((batch.rows, batch.has_more))
    }

    async fn read_within(
        &mut self,
        limits: OutboxBatchLimits,
        locked_table: &mut LockedOutboxTable,
    ) -> Result<OutboxBatchRows, SqlDriverError> {
        let (mut rows, is_full) = read_first_rows(locked_table, limits.first_rows).await?;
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
            return Ok(OutboxBatchRows {
                rows,
                has_more: is_full,
                splits_job_batch: false,
            });
        };
        let last_seq = last.seq;
        let now = DatabaseTimestamp::row_read(last);

        // If a wide batch fails, the next one begins with the usual first rows, and needs the others in the index.
        let last_usual_row = rows.get(self.first_rows_max - 1).unwrap_or(last);
        self.begin_index_at(first_seq, &named, is_full);
        self.extend_index(locked_table, last_usual_row.seq).await?;

        let first_members = rows.iter().filter(|row| is_member(row));
        self.member_seqs.extend(first_members.map(|row| row.seq));

        let mut later = RelatedOutboxRows::new(limits.later_weight);
        let cutoff_seq = self.add_rows_of_ids(&named, &mut later);
        let last_kept_seq = cutoff_seq.map_or(last_seq, |seq| seq - 1);

        // The first rows for which the batch has no room count as later rows.
        for row in rows.iter().filter(|row| row.seq > last_kept_seq) {
            self.index_row(row);
        }

        // The keys have room of their own, because the ids may have filled the batch.
        later.weight_max = later.weight + limits.later_weight;
        self.add_earlier_due(&keyed, last_kept_seq, now, &mut later);

        // Afterwards, `later` has only the rows that are still to be read.
        rows.retain(|row| {
            let is_related = later.seqs.remove(&row.seq);
            is_related || cutoff_seq.is_none_or(|cutoff| row.seq < cutoff)
        });

        let mut splits_job_batch = later.stops_at_last_job;
        for mut row in locked_table
            .rows_by_seq(&Vec::from_iter(later.seqs))
            .await?
        {
            let is_sent_change = row.was_sent && row.action != "enqueue";
            if row.is_waiting || is_sent_change {
                locked_table.read_full_job(&mut row, ROW_BYTES_MAX).await?;
                splits_job_batch |= is_member(&row) || is_last_job(&row);
                rows.push(row);
            }
        }

        rows.sort_by_key(|row| row.seq);
        Ok(OutboxBatchRows {
            rows,
            has_more: is_full || cutoff_seq.is_some(),
            splits_job_batch,
        })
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
            self.member_seqs.clear();
            self.last_indexed_seq = first_seq;
        }
        self.first_seq = first_seq;
    }

    fn parse_job_id(&self, row: &OutboxRow) -> Option<OutboxRowWithJobId> {
        Some(OutboxRowWithJobId {
            id: self.hasher.hash_one(job_in::parse_id(&row.job)?),
            seq: row.seq,
            entry: OutboxRowBatchingInfo {
                weight: row_weight(row),
                joins_earlier: row.action != "enqueue" || row.was_sent,
                is_cancel: row.action == "cancel",
                is_last_job: is_last_job(row),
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

    /// Indexes the rows up to the end of the table, except waiting rows up to `last_read_seq`.
    async fn extend_index(
        &mut self,
        locked_table: &mut LockedOutboxTable,
        last_read_seq: i64,
    ) -> Result<(), SqlDriverError> {
        if self.is_index_full() {
            self.by_id.retain(|(_, seq), _| *seq >= self.first_seq);
            self.by_key.retain(|row, _| row.seq >= self.first_seq);
            self.member_seqs.retain(|seq| *seq >= self.first_seq);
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
        let lengths = [self.by_id.len(), self.by_key.len(), self.member_seqs.len()];
        lengths.iter().any(|length| *length >= INDEXED_MAX)
    }

    fn index_row(&mut self, row: &OutboxRow) {
        if is_member(row) {
            self.member_seqs.insert(row.seq);
        }

        let named = self.parse_job_id(row);
        self.by_id
            .extend(named.as_ref().map(OutboxRowWithJobId::index_entry));

        if let Some(keyed) = self.parse_ordering_key(row) {
            let entry = OutboxRowWeightAndIdHash {
                id: named.map(|row| row.id),
                weight: row_weight(row),
            };
            self.by_key.insert(keyed, entry);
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
        for first in first_rows {
            // The rows of an id may have stopped at this last job, whose turn has now come.
            let begins_rows_of_id = ids.insert(first.id) || first.entry.is_last_job;
            if !begins_rows_of_id {
                continue;
            }

            if later.is_full() {
                return Some(first.seq);
            }
            self.add_rows_of_id(first.id, first.seq, first.seq, later);
        }
        None
    }

    /// Adds the rows of an id after the row `after`: up to `needed`, or up to the last that joins earlier ones.
    ///
    /// A last job that came before its members could start too early, or be dropped as a duplicate of an earlier last job.
    /// So from such a job on, only a cancel brings rows along.
    fn add_rows_of_id(
        &self,
        id: JobIdOrOrderingKeyHash,
        after: i64,
        needed: i64,
        later: &mut RelatedOutboxRows,
    ) {
        let mut weight = 0;
        let mut pending = Vec::new();
        let mut would_overtake_member = false;
        let next_member_seq = self.member_seqs.range(after.saturating_add(1)..).next();

        let rows_after = (id, after.saturating_add(1))..=(id, i64::MAX);
        for (&(_, seq), entry) in self.by_id.range(rows_after) {
            weight += usize::from(entry.weight);
            if weight > LATER_WEIGHT_MAX {
                break;
            }

            pending.push((seq, entry.weight));
            let follows_member = next_member_seq.is_some_and(|member_seq| *member_seq < seq);
            would_overtake_member |= entry.is_last_job && follows_member;

            let is_needed = entry.joins_earlier || seq <= needed;
            if !is_needed {
                continue;
            }

            if would_overtake_member && !entry.is_cancel {
                later.stops_at_last_job = true;
                continue;
            }
            for (seq, weight) in pending.drain(..) {
                later.insert(seq, weight);
            }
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
            while !later.is_full()
                && let Some((&row, &entry)) =
                    self.by_key.range(position(0)..position(due_ms)).next()
            {
                self.taken.extend(self.by_key.remove_entry(&row));
                if row.seq > last_seq
                    && later.insert(row.seq, entry.weight)
                    && let Some(id) = entry.id
                {
                    self.add_rows_of_id(id, last_seq, row.seq, later);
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
struct RelatedOutboxRows {
    seqs: BTreeSet<i64>,
    weight: usize,
    weight_max: usize,
    /// Whether a needed row was left out, because a last job with its id comes first.
    stops_at_last_job: bool,
}

impl RelatedOutboxRows {
    fn new(weight_max: usize) -> Self {
        Self {
            seqs: BTreeSet::new(),
            weight: 0,
            weight_max,
            stops_at_last_job: false,
        }
    }

    fn is_full(&self) -> bool {
        self.weight >= self.weight_max
    }

    /// Returns whether the row is new.
    fn insert(&mut self, seq: i64, weight: u16) -> bool {
        let is_new = self.seqs.insert(seq);
        if is_new {
            self.weight += usize::from(weight);
        }
        is_new
    }
}

struct OutboxBatchRows {
    rows: Vec<OutboxRow>,
    has_more: bool,
    /// Whether the first rows need a later member or last job of a job batch.
    splits_job_batch: bool,
}

/// Returns the first waiting rows, and whether they fill a batch.
async fn read_first_rows(
    locked_table: &mut LockedOutboxTable,
    rows_max: usize,
) -> Result<(Vec<OutboxRow>, bool), SqlDriverError> {
    let mut rows = Vec::new();
    let mut bytes = 0;
    for mut row in locked_table.waiting_rows(rows_max).await? {
        locked_table.read_full_job(&mut row, ROW_BYTES_MAX).await?;
        bytes += row.job.len();
        rows.push(row);
        if bytes > FIRST_BYTES_MAX {
            break;
        }
    }

    let is_full = rows.len() == rows_max || bytes > FIRST_BYTES_MAX;
    Ok((rows, is_full))
}

fn is_member(row: &OutboxRow) -> bool {
    parse_job_that_mentions("batch", row).is_some_and(|job| job.batch().is_some())
}

fn is_last_job(row: &OutboxRow) -> bool {
    let job = parse_job_that_mentions("after_batch", row);
    job.is_some_and(|job| job.facts().after_batch().is_some())
}

/// Parses an enqueue only if its JSON contains `word`, because most rows don't, and parsing is slow.
fn parse_job_that_mentions(word: &str, row: &OutboxRow) -> Option<NewJob> {
    if row.action != "enqueue" || !str::from_utf8(&row.job).ok()?.contains(word) {
        return None;
    }
    job_in::parse(&row.job, row.inserted_ms(), "").ok()
}

fn row_weight(row: &OutboxRow) -> u16 {
    1 + (row.job.len() / BYTES_PER_WEIGHT) as u16
}
