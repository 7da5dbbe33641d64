//! Finds and lists jobs in bounded steps, in the order of
//! [`listing`](hourhand_store::operate::listing).

use std::cmp::Ordering;
use std::collections::HashMap;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::job::{ConcurrencyKey, JobState, JobView};
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::{lasting_name, named_record};
use hourhand_store::operate::listing::{
    ListingPhase, PAGE_BYTES, begin, cursor_behind, entries_of, lane_wanted, skips_untried, wanted,
};
use hourhand_store::{FindJobs, JobListQuery, JobRef, Lane, Page, StoreError};

use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::lanes::NumberedLanes;
use crate::format::record::{
    RECORD_ID_DIGITS, has_batch_ended_flag, parse_lease, parse_record, record_id_text,
};
use crate::format::reply::{ArrayReplyReader, into_bytes};
use crate::format::scan::SCAN_START;
use crate::shards::global_record_id;

/// Indexes that one script reads.
const INDEXES_PER_SCRIPT: usize = 256;
/// The smallest step that [skips](skips_untried) entries. It scans about 2,000 of them, and a full
/// step about 25,000.
const SKIPPING_STEP_MIN: usize = 10;

/// Separates the shard's number from the rest of a cursor.
const SHARD_SEPARATOR: char = '_';
/// Members are digits, so this text sorts after all of them.
const AFTER_ALL_MEMBERS: &str = "~";

/// How lua/operate/list.lua walks through indexes.
#[derive(Clone, Copy, PartialEq, Eq)]
enum IndexScanOrder {
    Ascending,
    /// Ascending, and [skips](skips_untried) most jobs that have used no attempt.
    AscendingTried,
    Descending,
}

impl IndexScanOrder {
    fn script_argument(self) -> &'static str {
        match self {
            Self::Ascending => "asc",
            Self::AscendingTried => "tried",
            Self::Descending => "desc",
        }
    }
}

/// An entry of an index.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SortedSetEntry {
    score: u64,
    member: String,
}

/// An entry with its shard.
struct SortedSetEntryWithShard<'a> {
    shard: usize,
    store: &'a RedisStore,
    entry: SortedSetEntry,
}

impl SortedSetEntryWithShard<'_> {
    /// The score and the text by which a cursor names this entry.
    fn cursor_position(&self) -> (u64, String) {
        let SortedSetEntry { score, member } = &self.entry;

        if self.shard == 0 && !member.contains(SHARD_SEPARATOR) {
            (*score, member.clone())
        } else {
            (*score, format!("{member}{SHARD_SEPARATOR}{}", self.shard))
        }
    }
}

/// Entries in order, and whether the phase has more.
struct SortedSetPage {
    entries: Vec<SortedSetEntry>,
    has_more: bool,
}

impl SortedSetPage {
    /// Ends the phase before the first entry that is out of range.
    fn keep_while(&mut self, is_in_range: impl Fn(&SortedSetEntry) -> bool) {
        if let Some(end) = self.entries.iter().position(|entry| !is_in_range(entry)) {
            self.entries.truncate(end);
            self.has_more = false;
        }
    }
}

impl RedisStore {
    /// A job's entry in one of the store's hashes, or no bytes if it has none.
    async fn read_entry(&self, hash: &str, record: u64) -> Result<Bytes, StoreError> {
        let mut get = redis::cmd("HGET");
        get.arg(self.keys.global(hash));
        get.arg(record_id_text(record));

        let reply = self
            .connection
            .run_command(&get, ResendPolicy::Once)
            .await?;
        into_bytes(reply)
    }
}

#[async_trait]
impl FindJobs for RedisStore {
    async fn find(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<JobView>, StoreError> {
        let mut found = self.find_by_record_id(queue, id).await?;
        let queues = match queue {
            Some(_) if !found.is_empty() => Vec::new(),
            Some(queue) => vec![queue.clone()],
            None => self.queues().await?,
        };

        // Between the two calls, a job may end and pass its id to a job that it enqueues. Then the
        // id is looked up again.
        let mut earlier_records = Vec::new();
        loop {
            let mut records = self.records_with_id(&queues, id).await?;
            // A job copied from another store is found both by its record id and in `ids`.
            records.retain(|record| found.iter().all(|(known, _)| known != record));
            let views = self.read_views(&records).await?;

            let with_id = views.iter().filter(|(_, view)| view.job.id == *id);
            if with_id.count() == records.len() || records == earlier_records {
                found.extend(views);
                break;
            }
            earlier_records = records;
        }
        Ok(found.into_iter().map(|(_, view)| view).collect())
    }

    async fn list(&self, query: &JobListQuery) -> Result<Page<JobView>, StoreError> {
        list_across_shards(&[(0, self)], query).await
    }

    async fn awaited_batch(&self, job: &JobRef) -> Result<Option<String>, StoreError> {
        let Some(location) = self.locate_one(job).await? else {
            return Ok(None);
        };

        let record = self.read_entry("jobs", location.record).await?;
        let Some((stored, _)) = parse_record(location.record, &record) else {
            return Ok(None);
        };
        let Some(ConcurrencyKey::AfterBatch(batch)) = stored.key() else {
            return Ok(None);
        };

        Ok((!has_batch_ended_flag(&record)).then(|| batch.to_owned()))
    }
}

/// A page of the jobs of these shards. `shards` has the number and the store of each.
pub(crate) async fn list_across_shards(
    shards: &[(usize, &RedisStore)],
    query: &JobListQuery,
) -> Result<Page<JobView>, StoreError> {
    let parse_position = |rest: &str| {
        let (member, shard) = rest.rsplit_once(SHARD_SEPARATOR).unwrap_or((rest, "0"));
        Some((shard.parse::<usize>().ok()?, member.to_owned()))
    };
    let Some((phase, after)) = begin(query, parse_position)? else {
        return Ok(Page {
            items: Vec::new(),
            cursor: None,
        });
    };

    let mut entries = Vec::new();
    let mut has_more = false;
    for &(shard, store) in shards {
        // Entries with the same score are in the order of their shards.
        let after = after.as_ref().map(|(score, (cursor_shard, member))| {
            let member = match shard.cmp(cursor_shard) {
                Ordering::Less => AFTER_ALL_MEMBERS,
                Ordering::Equal => member,
                Ordering::Greater => "",
            };
            SortedSetEntry {
                score: *score,
                member: member.to_owned(),
            }
        });

        let step = match phase {
            ListingPhase::Waiting => store.waiting_entries(query, after).await?,
            ListingPhase::Running => store.running_entries(query, after).await?,
            ListingPhase::Finished => store.finished_entries(query, after).await?,
        };
        has_more |= step.has_more;
        entries.extend(
            step.entries
                .into_iter()
                .map(|entry| SortedSetEntryWithShard {
                    shard,
                    store,
                    entry,
                }),
        );
    }

    entries.sort_by(|a, b| {
        let ascending = (a.entry.score, a.shard).cmp(&(b.entry.score, b.shard));
        if phase == ListingPhase::Finished {
            ascending.reverse()
        } else {
            ascending
        }
    });

    // Only the first entries are sure to have no gaps: an entry that a shard did not return may
    // sort before later ones.
    let gapless_count = entries.len().min(step_size(phase, query));
    let (items, read_count) = read_matching_views(query, &entries[..gapless_count]).await?;

    let position = if has_more || read_count < entries.len() {
        entries[..read_count]
            .last()
            .map(SortedSetEntryWithShard::cursor_position)
    } else {
        None
    };
    Ok(Page {
        items,
        cursor: cursor_behind(phase, position, query),
    })
}

/// How many entries a step returns. Redis serves no claim during a step, so a small page of one
/// lane takes a small step. Spread over many lanes, such a step would skip next to nothing.
fn step_size(phase: ListingPhase, query: &JobListQuery) -> usize {
    let is_one_lane = query.queue.is_some() && query.kind.is_some();
    if phase == ListingPhase::Waiting && skips_untried(query) && is_one_lane {
        return query
            .limit
            .clamp(SKIPPING_STEP_MIN, entries_of(phase, query));
    }
    entries_of(phase, query)
}

/// Reads the jobs of the first entries until the page is full. Returns the views that match the
/// query, and how many entries were read.
async fn read_matching_views(
    query: &JobListQuery,
    entries: &[SortedSetEntryWithShard<'_>],
) -> Result<(Vec<JobView>, usize), StoreError> {
    let mut items = Vec::new();
    let mut payload_bytes = 0;
    // A cache by shard and record id. `None` stands for a job that was deleted meanwhile.
    let mut cache: HashMap<(usize, u64), Option<JobView>> = HashMap::new();

    for (index, current) in entries.iter().enumerate() {
        if items.len() == query.limit || payload_bytes >= PAGE_BYTES {
            return Ok((items, index));
        }

        let shard = current.shard;
        let cache_key = (shard, record_id_of_member(&current.entry.member));
        if !cache.contains_key(&cache_key) {
            let upcoming = entries[index..].iter().filter(|next| next.shard == shard);
            let records: Vec<u64> = upcoming
                .map(|next| record_id_of_member(&next.entry.member))
                .collect();
            let (views, processed) = current.store.read_views_step(&records).await?;

            for &record in &records[..processed] {
                cache.insert((shard, record), None);
            }
            for (record, view) in views {
                cache.insert((shard, record), Some(view));
            }
        }

        let Some(view) = cache.get_mut(&cache_key).and_then(Option::take) else {
            continue;
        };
        payload_bytes += view.job.payload.len();
        if wanted(&view, query) {
            items.push(view);
        }
    }
    Ok((items, entries.len()))
}

impl RedisStore {
    /// Finds the job with a generated id or a lasting name (`<id>~<record>`). These have no entry
    /// in `ids`, but contain the record id.
    async fn find_by_record_id(
        &self,
        queue: Option<&Name>,
        id: &JobId,
    ) -> Result<Vec<(u64, JobView)>, StoreError> {
        let mut found = self.read_views(named_record(id).as_slice()).await?;
        found.retain(|(_, view)| queue.is_none_or(|queue| *queue == view.job.queue));

        let shard = self.keys.shard().unwrap_or(0);
        found.retain(|(record, JobView { job, .. })| {
            job.id == *id || lasting_name(&job.id, global_record_id(shard, *record)) == *id
        });
        Ok(found)
    }

    /// The next entries of the due indexes that match the query.
    async fn waiting_entries(
        &self,
        query: &JobListQuery,
        mut after: Option<SortedSetEntry>,
    ) -> Result<SortedSetPage, StoreError> {
        let lanes = self.lanes_matching(query).await?;
        let indexes: Vec<String> = lanes
            .iter()
            .flat_map(|lane| self.keys.due_indexes(lane))
            .collect();

        // The current time separates ready jobs from scheduled ones.
        let wants = |state| query.states.is_empty() || query.states.contains(&state);
        let now_ms = if wants(JobState::Scheduled) && wants(JobState::Ready) {
            None
        } else {
            Some(self.now_ms().await?)
        };
        if let Some(now_ms) = now_ms
            && wants(JobState::Scheduled)
            && after.is_none()
        {
            // Skip all jobs that are due.
            after = Some(SortedSetEntry {
                score: now_ms,
                member: AFTER_ALL_MEMBERS.to_owned(),
            });
        }

        let order = if skips_untried(query) {
            IndexScanOrder::AscendingTried
        } else {
            IndexScanOrder::Ascending
        };
        let limit = step_size(ListingPhase::Waiting, query);
        let mut step = self.merge_indexes(&indexes, order, after, limit).await?;
        if let Some(now_ms) = now_ms
            && wants(JobState::Ready)
        {
            step.keep_while(|entry| entry.score <= now_ms);
        }
        Ok(step)
    }

    /// The next entries of the finished indexes that match the query, newest first.
    async fn finished_entries(
        &self,
        query: &JobListQuery,
        after: Option<SortedSetEntry>,
    ) -> Result<SortedSetPage, StoreError> {
        let lanes = NumberedLanes::new(self.lanes_matching(query).await?);
        let states = [JobState::Completed, JobState::Cancelled, JobState::Dead];

        let mut indexes = Vec::new();
        for lane in &lanes.list {
            for (key, state) in self.keys.finished_indexes(lane).into_iter().zip(states) {
                if query.states.is_empty() || query.states.contains(&state) {
                    indexes.push(key);
                }
            }
        }

        let limit = entries_of(ListingPhase::Finished, query);
        let mut step = self
            .merge_indexes(&indexes, IndexScanOrder::Descending, after, limit)
            .await?;
        if let Some(since_ms) = query.since_ms {
            step.keep_while(|entry| entry.score >= since_ms);
        }
        Ok(step)
    }

    /// Leases have no order. There are at most as many as all runners have slots, so this reads
    /// them all and sorts them by record id.
    async fn running_entries(
        &self,
        query: &JobListQuery,
        after: Option<SortedSetEntry>,
    ) -> Result<SortedSetPage, StoreError> {
        let mut records = Vec::new();
        let mut cursor = Some(SCAN_START.to_owned());
        while let Some(from) = cursor {
            let (entries, next) = self.scan_leases(&from).await?;
            let wanted = entries.into_iter().filter(|(_, lease)| {
                parse_lease(lease).is_none_or(|lease| lane_wanted(&lease.queue, &lease.kind, query))
            });
            records.extend(wanted.map(|(record, _)| record));
            cursor = next;
        }

        let first = match after {
            None => 0,
            // The cursor is in an earlier shard, so the same record id is still to come here.
            Some(entry) if entry.member.is_empty() => entry.score,
            Some(entry) => entry.score.saturating_add(1),
        };
        records.retain(|record| *record >= first);
        records.sort_unstable();
        records.dedup();

        let limit = entries_of(ListingPhase::Running, query);
        let has_more = records.len() > limit;
        records.truncate(limit);
        let entries = records
            .into_iter()
            .map(|score| SortedSetEntry {
                score,
                member: record_id_text(score),
            })
            .collect();
        Ok(SortedSetPage { entries, has_more })
    }

    /// Up to `limit` entries after `after` from all indexes, merged.
    async fn merge_indexes(
        &self,
        indexes: &[String],
        order: IndexScanOrder,
        after: Option<SortedSetEntry>,
        limit: usize,
    ) -> Result<SortedSetPage, StoreError> {
        let (score, member) = after
            .map(|entry| (entry.score.to_string(), entry.member))
            .unwrap_or_default();
        let args = [order.script_argument(), &score, &member, &limit.to_string()];

        let mut entries: Vec<SortedSetEntry> = Vec::new();
        let mut has_more = false;
        for step in indexes.chunks(INDEXES_PER_SCRIPT) {
            let reply = self
                .connection
                .run_script(&self.scripts.list, step, &args, ResendPolicy::Once)
                .await?;

            let mut items = ArrayReplyReader::new(reply)?;
            // A script call that has more entries has returned `limit` of them, so the rest can't
            // be among the first `limit` overall.
            has_more |= items.next_number::<u8>()? > 0;
            entries.extend(read_entries(items)?);

            entries.sort_unstable_by(|a, b| {
                let ascending = (a.score, &a.member).cmp(&(b.score, &b.member));
                if order == IndexScanOrder::Descending {
                    ascending.reverse()
                } else {
                    ascending
                }
            });
            has_more |= entries.len() > limit;
            entries.truncate(limit);
        }
        Ok(SortedSetPage { entries, has_more })
    }

    async fn lanes_matching(&self, query: &JobListQuery) -> Result<Vec<Lane>, StoreError> {
        let mut lanes = self.all_lanes().await?;
        lanes.retain(|lane| lane_wanted(&lane.queue, &lane.kind, query));
        Ok(lanes)
    }
}

/// The record id in a member of a due or finished index, or of the running phase. 0 if the member
/// is malformed.
fn record_id_of_member(member: &str) -> u64 {
    let digits = match member.as_bytes().get(RECORD_ID_DIGITS) {
        // The record id alone, or with the size of a finished job.
        None | Some(b':') => member.get(..RECORD_ID_DIGITS),
        // After a first attempt, the job's position in the order comes first.
        Some(_) => member.get(RECORD_ID_DIGITS..2 * RECORD_ID_DIGITS),
    };

    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

fn read_entries(mut items: ArrayReplyReader) -> Result<Vec<SortedSetEntry>, StoreError> {
    let mut entries = Vec::with_capacity(items.len() / 2);
    while !items.is_empty() {
        let member = items.next_text()?;
        // A score that is no whole number belongs to no job. Claims quarantine such entries.
        let score = items.next_score()?.unwrap_or(0);
        entries.push(SortedSetEntry { score, member });
    }
    Ok(entries)
}
