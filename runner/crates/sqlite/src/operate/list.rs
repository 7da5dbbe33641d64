//! Finds and lists jobs in bounded steps, in the order of [`listing`](hourhand_store::listing).

use std::cmp::Reverse;
use std::collections::{BinaryHeap, VecDeque};

use async_trait::async_trait;
use hourhand_core::job::{JobView, State};
use hourhand_core::names::{JobId, Name};
use hourhand_store::history::letter_of;
use hourhand_store::operate::listing::{
    PAGE_BYTES, Phase, begin, cursor_behind, entries_of, exact_number, lane_wanted, skips_untried,
    wanted,
};
use hourhand_store::{FindJobs, JobRef, Life, ListQuery, Page, StoreError};

use super::view::{locate, queues, view_job};
use crate::SqliteStore;
use crate::file::tx::{SQL_INTEGER_MAX, Tx};
use crate::tables::lanes::read_lane;
use crate::tables::rows::{LANE_PARTS, PastRow};

/// Most entries that are read from one source at a time.
const CHUNK_MAX: usize = 256;

/// A record with a multiple of this number is a [milestone](skips_untried). It is prime, so that jobs which take turns
/// between lanes leave milestones in each.
const MILESTONE: u64 = 1_021;

/// A position in a phase: a timestamp, and a number as a tie-breaker.
type Position = (u64, u64);

/// An entry of a listing.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    position: Position,
    record: u64,
}

/// Entries in order, and whether the phase has more.
struct Step {
    entries: Vec<Entry>,
    more: bool,
}

#[async_trait]
impl FindJobs for SqliteStore {
    async fn find(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<JobView>, StoreError> {
        let queue = queue.cloned();
        let id = id.clone();

        self.database
            .read(move |tx| {
                let mut found = Vec::new();
                for queue in queues(tx, queue.as_ref())? {
                    let job = JobRef {
                        queue,
                        id: id.clone(),
                    };
                    if let Some(record) = locate(tx, &job)? {
                        found.extend(view_job(tx, record)?);
                    }
                }
                Ok(found)
            })
            .await
    }

    async fn list(&self, query: &ListQuery) -> Result<Page<JobView>, StoreError> {
        let Some((phase, after)) = begin(query, exact_number)? else {
            return Ok(Page {
                items: Vec::new(),
                cursor: None,
            });
        };

        let query = query.clone();
        self.database
            .read(move |tx| page(tx, &query, phase, after))
            .await
    }

    async fn life(&self, job: &JobRef) -> Result<Option<Life>, StoreError> {
        let job = job.clone();
        self.database
            .read(move |tx| {
                let Some(record) = locate(tx, &job)? else {
                    return Ok(None);
                };
                let life = match PastRow::load(tx, record)? {
                    Some(past) => Life {
                        has_run: past.started,
                        was_requeued: past.requeued,
                    },
                    None => Life::default(),
                };
                Ok(Some(life))
            })
            .await
    }
}

fn page(
    tx: &Tx<'_>,
    query: &ListQuery,
    phase: Phase,
    after: Option<Position>,
) -> Result<Page<JobView>, StoreError> {
    let chunk = match phase {
        Phase::Waiting => waiting_step(tx, query, after)?,
        Phase::Running => running_step(tx, query, after)?,
        Phase::Finished => finished_step(tx, query, after)?,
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

    let has_more = chunk.more || visited < chunk.entries.len();
    let resume_after = match chunk.entries[..visited].last() {
        Some(last) if has_more => Some(last.position),
        _ => None,
    };
    let cursor = cursor_behind(phase, resume_after, query);
    Ok(Page { items, cursor })
}

/// The row ids of the lanes that match the query.
fn lanes(tx: &Tx<'_>, query: &ListQuery) -> Result<Vec<i64>, StoreError> {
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

fn waiting_step(
    tx: &Tx<'_>,
    query: &ListQuery,
    after: Option<Position>,
) -> Result<Step, StoreError> {
    let wants = |state| query.states.is_empty() || query.states.contains(&state);
    // Ready and scheduled jobs are parts of one order.
    let first = if wants(State::Ready) {
        (0, 0)
    } else {
        (tx.now_ms, SQL_INTEGER_MAX)
    };
    let until_ms = if wants(State::Scheduled) {
        SQL_INTEGER_MAX
    } else {
        tx.now_ms
    };
    let from = after.unwrap_or(first).max(first);

    let lanes = lanes(tx, query)?;
    let sources: Vec<(i64, u8)> = lanes
        .iter()
        .flat_map(|lane| LANE_PARTS.map(|part| (*lane, part)))
        .collect();

    let untried_stride = if skips_untried(query) { MILESTONE } else { 1 };
    let read = |(lane, part): (i64, u8), (due_ms, place): Position, limit: usize| {
        tx.rows(
            "SELECT due_ms, place, record FROM waiting \
             WHERE lane = ?1 AND part = ?2 AND (due_ms, place) > (?3, ?4) AND due_ms <= ?5 \
             AND (attempt > 0 OR record % ?7 = 0) ORDER BY due_ms, place LIMIT ?6",
            (lane, part, due_ms, place, until_ms, limit, untried_stride),
            |row| {
                Ok(Entry {
                    position: (row.get(0)?, row.get(1)?),
                    record: row.get::<_, i64>(2)? as u64,
                })
            },
        )
    };

    let limit = entries_of(Phase::Waiting, query);
    merged(&sources, from, limit, Reverse, read)
}

fn finished_step(
    tx: &Tx<'_>,
    query: &ListQuery,
    after: Option<Position>,
) -> Result<Step, StoreError> {
    let lanes = lanes(tx, query)?;
    let states = [State::Completed, State::Cancelled, State::Dead]
        .into_iter()
        .filter(|state| query.states.is_empty() || query.states.contains(state));
    let states: Vec<&str> = states.map(letter_of).collect();
    let sources: Vec<(i64, &str)> = lanes
        .iter()
        .flat_map(|lane| states.iter().map(|state| (*lane, *state)))
        .collect();

    let since_ms = query.since_ms.unwrap_or(0).min(SQL_INTEGER_MAX);
    let read = |(lane, state): (i64, &str), (ended_ms, record): Position, limit: usize| {
        tx.rows(
            "SELECT ended_ms, record FROM past \
             WHERE lane = ?1 AND state = ?2 AND (ended_ms, record) < (?3, ?4) AND ended_ms >= ?5 \
             ORDER BY ended_ms DESC, record DESC LIMIT ?6",
            (lane, state, ended_ms, record, since_ms, limit),
            |row| {
                Ok(Entry {
                    position: (row.get(0)?, row.get(1)?),
                    record: row.get(1)?,
                })
            },
        )
    };

    let from = after.unwrap_or((SQL_INTEGER_MAX, SQL_INTEGER_MAX));
    let limit = entries_of(Phase::Finished, query);
    merged(&sources, from, limit, |entry| entry, read)
}

/// Lists leased jobs by record. It can read all leases at once, because the runners' slots bound their number.
fn running_step(
    tx: &Tx<'_>,
    query: &ListQuery,
    after: Option<Position>,
) -> Result<Step, StoreError> {
    let lanes = lanes(tx, query)?;
    let limit = entries_of(Phase::Running, query);
    let (after_record, _) = after.unwrap_or_default();
    let rows = tx.rows(
        "SELECT record, lane FROM leases WHERE ns = ?1 AND record > ?2 ORDER BY record",
        (tx.ns, after_record),
        |row| Ok((row.get::<_, u64>(0)?, row.get::<_, i64>(1)?)),
    )?;

    let mut entries: Vec<Entry> = rows
        .into_iter()
        .filter(|(_, lane)| lanes.contains(lane))
        .map(|(record, _)| Entry {
            position: (record, record),
            record,
        })
        .collect();
    let has_more = entries.len() > limit;
    entries.truncate(limit);
    Ok(Step {
        entries,
        more: has_more,
    })
}

/// A buffered reader of one sorted source of a merge.
struct Reading<S> {
    source: S,
    ahead: VecDeque<Entry>,
    from: Position,
    chunk: usize,
    at_end: bool,
}

/// Merges up to `limit` entries after a position from all sources (a k-way merge). `rank` must map the next entry to
/// the largest key. To read little more than it returns, it starts with a small chunk of each source, and doubles a
/// source's chunk on each refill.
fn merged<S: Copy, K: Ord>(
    sources: &[S],
    from: Position,
    limit: usize,
    rank: impl Fn(Entry) -> K,
    mut read: impl FnMut(S, Position, usize) -> Result<Vec<Entry>, StoreError>,
) -> Result<Step, StoreError> {
    let first_chunk = (limit / sources.len().max(1) + 1).min(CHUNK_MAX);
    let mut readers: Vec<Reading<S>> = sources
        .iter()
        .map(|source| Reading {
            source: *source,
            ahead: VecDeque::new(),
            from,
            chunk: first_chunk,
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

    Ok(Step {
        entries,
        more: !heap.is_empty(),
    })
}

impl<S: Copy> Reading<S> {
    /// The source's next entry. Refills an empty buffer with `read`.
    fn next(
        &mut self,
        read: &mut impl FnMut(S, Position, usize) -> Result<Vec<Entry>, StoreError>,
    ) -> Result<Option<Entry>, StoreError> {
        if self.ahead.is_empty() && !self.at_end {
            let found = read(self.source, self.from, self.chunk)?;
            self.at_end = found.len() < self.chunk;
            self.chunk = (2 * self.chunk).min(CHUNK_MAX);
            if let Some(last) = found.last() {
                self.from = last.position;
            }
            self.ahead.extend(found);
        }
        Ok(self.ahead.pop_front())
    }
}
