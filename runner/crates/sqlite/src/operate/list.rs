//! Finds and lists jobs in bounded steps, in the order of [`listing`](hourhand_store::operate::listing).

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use async_trait::async_trait;
use hourhand_core::job::{JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_store::history::letter_of;
use hourhand_store::operate::listing::{
    ListingPhase, PAGE_BYTES, begin, cursor_behind, entries_of, exact_number, lane_wanted,
    skips_untried, wanted,
};
use hourhand_store::{FindJobs, JobListQuery, JobRef, Page, StoreError};

use super::ids::find_record;
use super::view::{selected_queues, view_job};
use crate::SqliteStore;
use crate::file::tx::{SQL_INTEGER_MAX, Tx};
use crate::tables::lanes::read_lane;
use crate::tables::rows::LANE_PARTS;

/// Most entries that are read from one source at a time.
const CHUNK_MAX: usize = 256;

/// A record with a multiple of this number is a [milestone](skips_untried). It is prime, so that jobs which take turns
/// between lanes leave milestones in each.
const MILESTONE_INTERVAL: u64 = 1_021;

/// A position in a phase: a timestamp, and a number as a tie-breaker.
type JobListPosition = (u64, u64);

/// An entry of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct JobListEntry {
    position: JobListPosition,
    record: u64,
}

/// Entries in order, and whether the phase has more.
struct JobListChunk {
    entries: Vec<JobListEntry>,
    has_more: bool,
}

#[async_trait]
impl FindJobs for SqliteStore {
    async fn find(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<JobView>, StoreError> {
        let queue = queue.cloned();
        let id = id.clone();

        self.database
            .read(move |tx| {
                let mut found = Vec::new();
                for queue in selected_queues(tx, queue.as_ref())? {
                    let job = JobRef {
                        queue,
                        id: id.clone(),
                    };
                    if let Some(record) = find_record(tx, &job)? {
                        found.extend(view_job(tx, record)?);
                    }
                }
                Ok(found)
            })
            .await
    }

    async fn list(&self, query: &JobListQuery) -> Result<Page<JobView>, StoreError> {
        let Some((phase, after)) = begin(query, exact_number)? else {
            return Ok(Page {
                items: Vec::new(),
                cursor: None,
            });
        };

        let query = query.clone();
        self.database
            .read(move |tx| job_page(tx, &query, phase, after))
            .await
    }

    async fn awaited_batch(&self, job: &JobRef) -> Result<Option<String>, StoreError> {
        let job = job.clone();
        self.database
            .read(move |tx| {
                let Some(record) = find_record(tx, &job)? else {
                    return Ok(None);
                };

                let sql = "SELECT substr(gate, instr(gate, '/') + 1) FROM keyed WHERE record = ?1 AND gate LIKE 'b%'";
                tx.row(sql, [record], |row| row.get(0))
            })
            .await
    }
}

fn job_page(
    tx: &Tx<'_>,
    query: &JobListQuery,
    phase: ListingPhase,
    after: Option<JobListPosition>,
) -> Result<Page<JobView>, StoreError> {
    let chunk = match phase {
        ListingPhase::Waiting => next_waiting_jobs(tx, query, after)?,
        ListingPhase::Running => next_running_jobs(tx, query, after)?,
        ListingPhase::Finished => next_finished_jobs(tx, query, after)?,
    };

    let mut items = Vec::new();
    let mut bytes = 0;
    let mut visited = 0;
    for entry in &chunk.entries {
        if bytes >= PAGE_BYTES || items.len() == query.limit {
            break;
        }
        visited += 1;

        let Some(view) = view_job(tx, entry.record)? else {
            continue;
        };
        bytes += view.job.payload.len();
        if wanted(&view, query) {
            items.push(view);
        }
    }

    let has_more = chunk.has_more || visited < chunk.entries.len();
    let resume_after = match chunk.entries[..visited].last() {
        Some(last) if has_more => Some(last.position),
        _ => None,
    };
    let cursor = cursor_behind(phase, resume_after, query);
    Ok(Page { items, cursor })
}

/// The row ids of the lanes that match the query.
fn matching_lanes(tx: &Tx<'_>, query: &JobListQuery) -> Result<Vec<i64>, StoreError> {
    let rows = tx.rows(
        "SELECT lane, name, kind FROM queues JOIN lanes USING (queue) WHERE ns = ?1",
        [tx.ns],
        read_lane,
    )?;

    let mut matching = Vec::new();
    for row in rows {
        if let Some(lane) = row.to_lane()
            && lane_wanted(&lane.queue, &lane.kind, query)
        {
            matching.push(row.row_id);
        }
    }
    Ok(matching)
}

fn next_waiting_jobs(
    tx: &Tx<'_>,
    query: &JobListQuery,
    after: Option<JobListPosition>,
) -> Result<JobListChunk, StoreError> {
    let wants = |state| query.states.is_empty() || query.states.contains(&state);
    // Ready and scheduled jobs are parts of one order.
    let first = if wants(JobState::Ready) {
        (0, 0)
    } else {
        (tx.now_ms, SQL_INTEGER_MAX)
    };
    let until_ms = if wants(JobState::Scheduled) {
        SQL_INTEGER_MAX
    } else {
        tx.now_ms
    };
    let from = after.unwrap_or(first).max(first);

    let lanes = matching_lanes(tx, query)?;
    let sources: Vec<(i64, u8)> = lanes
        .iter()
        .flat_map(|lane| LANE_PARTS.map(|part| (*lane, part)))
        .collect();

    let untried_stride = if skips_untried(query) {
        MILESTONE_INTERVAL
    } else {
        1
    };
    let read = |(lane, part): (i64, u8), (due_ms, place): JobListPosition, limit: usize| {
        tx.rows(
            "SELECT due_ms, place, record FROM waiting \
             WHERE lane = ?1 AND part = ?2 AND (due_ms, place) > (?3, ?4) AND due_ms <= ?5 \
             AND (attempt > 0 OR record % ?7 = 0) ORDER BY due_ms, place LIMIT ?6",
            (lane, part, due_ms, place, until_ms, limit, untried_stride),
            |row| {
                Ok(JobListEntry {
                    position: (row.get(0)?, row.get(1)?),
                    record: row.get::<_, i64>(2)? as u64,
                })
            },
        )
    };

    let limit = entries_of(ListingPhase::Waiting, query);
    merge_sources(&sources, from, limit, Reverse, read)
}

fn next_finished_jobs(
    tx: &Tx<'_>,
    query: &JobListQuery,
    after: Option<JobListPosition>,
) -> Result<JobListChunk, StoreError> {
    let lanes = matching_lanes(tx, query)?;
    let states = [JobState::Completed, JobState::Cancelled, JobState::Dead]
        .into_iter()
        .filter(|state| query.states.is_empty() || query.states.contains(state));
    let states: Vec<&str> = states.map(letter_of).collect();
    let sources: Vec<(i64, &str)> = lanes
        .iter()
        .flat_map(|lane| states.iter().map(|state| (*lane, *state)))
        .collect();

    let since_ms = query.since_ms.unwrap_or(0).min(SQL_INTEGER_MAX);
    let read = |(lane, state): (i64, &str), (ended_ms, record): JobListPosition, limit: usize| {
        tx.rows(
            "SELECT ended_ms, record FROM past \
             WHERE lane = ?1 AND state = ?2 AND (ended_ms, record) < (?3, ?4) AND ended_ms >= ?5 \
             ORDER BY ended_ms DESC, record DESC LIMIT ?6",
            (lane, state, ended_ms, record, since_ms, limit),
            |row| {
                Ok(JobListEntry {
                    position: (row.get(0)?, row.get(1)?),
                    record: row.get(1)?,
                })
            },
        )
    };

    let from = after.unwrap_or((SQL_INTEGER_MAX, SQL_INTEGER_MAX));
    let limit = entries_of(ListingPhase::Finished, query);
    merge_sources(&sources, from, limit, |entry| entry, read)
}

/// Lists leased jobs by record. It can read all leases at once, because the runners' slots bound their number.
fn next_running_jobs(
    tx: &Tx<'_>,
    query: &JobListQuery,
    after: Option<JobListPosition>,
) -> Result<JobListChunk, StoreError> {
    let lanes = matching_lanes(tx, query)?;
    let limit = entries_of(ListingPhase::Running, query);
    let (after_record, _) = after.unwrap_or_default();
    let rows = tx.rows(
        "SELECT record, lane FROM leases WHERE ns = ?1 AND record > ?2 ORDER BY record",
        (tx.ns, after_record),
        |row| Ok((row.get::<_, u64>(0)?, row.get::<_, i64>(1)?)),
    )?;

    let mut entries: Vec<JobListEntry> = rows
        .into_iter()
        .filter(|(_, lane)| lanes.contains(lane))
        .map(|(record, _)| JobListEntry {
            position: (record, record),
            record,
        })
        .collect();
    let has_more = entries.len() > limit;
    entries.truncate(limit);
    Ok(JobListChunk { entries, has_more })
}

/// A buffered reader of one sorted source of a merge.
struct MergeSourceReader<S> {
    source: S,
    buffer: VecDeque<JobListEntry>,
    after: JobListPosition,
    chunk_size: usize,
    at_end: bool,
}

/// Merges up to `limit` entries after a position from all sources (a k-way merge). `rank` must map the next entry to
/// the largest key. To read little more than it returns, it starts with a small chunk of each source, and doubles a
/// source's chunk on each refill.
fn merge_sources<S: Copy, K: Ord>(
    sources: &[S],
    from: JobListPosition,
    limit: usize,
    rank: impl Fn(JobListEntry) -> K,
    mut read: impl FnMut(S, JobListPosition, usize) -> Result<Vec<JobListEntry>, StoreError>,
) -> Result<JobListChunk, StoreError> {
    let first_chunk = (limit / sources.len().max(1) + 1).min(CHUNK_MAX);
    let mut readers: Vec<MergeSourceReader<S>> = sources
        .iter()
        .map(|source| MergeSourceReader {
            source: *source,
            buffer: VecDeque::new(),
            after: from,
            chunk_size: first_chunk,
            at_end: false,
        })
        .collect();

    let mut heap = BinaryHeap::new();
    for (index, reader) in readers.iter_mut().enumerate() {
        if let Some(entry) = reader.next(&mut read)? {
            heap.push((rank(entry), index, entry));
        }
    }

    let mut entries = Vec::new();
    while entries.len() < limit
        && let Some((_, index, entry)) = heap.pop()
    {
        entries.push(entry);
        if let Some(next) = readers[index].next(&mut read)? {
            heap.push((rank(next), index, next));
        }
    }

    Ok(JobListChunk {
        entries,
        has_more: !heap.is_empty(),
    })
}

impl<S: Copy> MergeSourceReader<S> {
    /// The source's next entry. Refills an empty buffer with `read`.
    fn next(
        &mut self,
        read: &mut impl FnMut(S, JobListPosition, usize) -> Result<Vec<JobListEntry>, StoreError>,
    ) -> Result<Option<JobListEntry>, StoreError> {
        if self.buffer.is_empty() && !self.at_end {
            let found = read(self.source, self.after, self.chunk_size)?;
            self.at_end = found.len() < self.chunk_size;
            self.chunk_size = (2 * self.chunk_size).min(CHUNK_MAX);
            if let Some(last) = found.last() {
                self.after = last.position;
            }
            self.buffer.extend(found);
        }
        Ok(self.buffer.pop_front())
    }
}
