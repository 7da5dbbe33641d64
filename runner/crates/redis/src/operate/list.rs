//! Finds and lists jobs in bounded steps, in the order of [`listing`](hourhand_store::listing).

use std::cmp::Ordering;
use std::collections::HashMap;

use async_trait::async_trait;
use hourhand_core::job::{JobView, State};
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::{lasting_name, named_record};
use hourhand_store::operate::listing::{
    PAGE_BYTES, Phase, begin, cursor_behind, entries_of, lane_wanted, skips_untried, wanted,
};
use hourhand_store::{FindJobs, JobRef, Lane, Life, ListQuery, Page, StoreError};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::lanes::Lanes;
use crate::format::record::{RECORD_ID_DIGITS, read_lease, rid_text};
use crate::format::reply::Items;
use crate::format::scan::SCAN_START;
use crate::shards::with_shard;

/// Indexes that one script reads.
const STEP_INDEXES: usize = 256;
/// The smallest step that [skips](skips_untried) entries. It scans about 2,000 of them, and a full
/// step about 25,000.
const STEP_TRIED_MIN: usize = 10;

/// Separates the shard's number from the rest of a cursor.
const IN_SHARD: char = '_';
/// Members are digits, so this text sorts after all of them.
const AFTER_ALL_MEMBERS: &str = "~";

/// An entry of an index.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Entry {
    score: u64,
    member: String,
}

/// An entry with its shard.
struct InShard<'a> {
    shard: usize,
    store: &'a RedisStore,
    entry: Entry,
}

impl InShard<'_> {
    /// The score and the text by which a cursor names this entry.
    fn cursor_position(&self) -> (u64, String) {
        let Entry { score, member } = &self.entry;

        if self.shard == 0 && !member.contains(IN_SHARD) {
            (*score, member.clone())
        } else {
            (*score, format!("{member}{IN_SHARD}{}", self.shard))
        }
    }
}

/// Entries in order, and whether the phase has more.
struct Step {
    entries: Vec<Entry>,
    more: bool,
}

impl Step {
    /// Ends the phase before the first entry that is out of range.
    fn keep_while(&mut self, is_in_range: impl Fn(&Entry) -> bool) {
        if let Some(end) = self.entries.iter().position(|entry| !is_in_range(entry)) {
            self.entries.truncate(end);
            self.more = false;
        }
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
            let mut records = self.given_ids(&queues, id).await?;
            // A job copied from another store is found both by its record id and in `ids`.
            records.retain(|record| found.iter().all(|(known, _)| known != record));
            let views = self.views(&records).await?;

            let with_id = views.iter().filter(|(_, view)| view.job.id == *id);
            if with_id.count() == records.len() || records == earlier_records {
                found.extend(views);
                break;
            }
            earlier_records = records;
        }
        Ok(found.into_iter().map(|(_, view)| view).collect())
    }

    async fn list(&self, query: &ListQuery) -> Result<Page<JobView>, StoreError> {
        list_of(&[(0, self)], query).await
    }

    async fn life(&self, job: &JobRef) -> Result<Option<Life>, StoreError> {
        let Some(location) = self.locate_one(job).await? else {
            return Ok(None);
        };

        let script = &self.scripts.life;
        let args = [rid_text(location.record)];
        let reply = self
            .connection
            .script(script, self.keys.of_jobs(), &args, Repeat::Once)
            .await?;
        let mut flags = Items::of(reply)?;
        if flags.is_empty() {
            return Ok(None);
        }

        Ok(Some(Life {
            has_run: flags.number::<u8>()? > 0,
            was_requeued: flags.number::<u8>()? > 0,
        }))
    }
}

/// A page of the jobs of these shards. `shards` has the number and the store of each.
pub(crate) async fn list_of(
    shards: &[(usize, &RedisStore)],
    query: &ListQuery,
) -> Result<Page<JobView>, StoreError> {
    let parse_position = |rest: &str| {
        let (member, shard) = rest.rsplit_once(IN_SHARD).unwrap_or((rest, "0"));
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
            Entry {
                score: *score,
                member: member.to_owned(),
            }
        });

        let step = match phase {
            Phase::Waiting => store.waiting_step(query, after).await?,
            Phase::Running => store.running_step(query, after).await?,
            Phase::Finished => store.finished_step(query, after).await?,
        };
        has_more |= step.more;
        entries.extend(step.entries.into_iter().map(|entry| InShard {
            shard,
            store,
            entry,
        }));
    }

    entries.sort_by(|a, b| {
        let ascending = (a.entry.score, a.shard).cmp(&(b.entry.score, b.shard));
        if phase == Phase::Finished {
            ascending.reverse()
        } else {
            ascending
        }
    });

    // Only the first entries are sure to have no gaps: an entry that a shard did not return may
    // sort before later ones.
    let gapless_count = entries.len().min(step_size(phase, query));
    let (items, read_count) = view_step(query, &entries[..gapless_count]).await?;

    let position = if has_more || read_count < entries.len() {
        entries[..read_count].last().map(InShard::cursor_position)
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
fn step_size(phase: Phase, query: &ListQuery) -> usize {
    let is_one_lane = query.queue.is_some() && query.kind.is_some();
    if phase == Phase::Waiting && skips_untried(query) && is_one_lane {
        return query.limit.clamp(STEP_TRIED_MIN, entries_of(phase, query));
    }
    entries_of(phase, query)
}

/// Reads the jobs of the first entries until the page is full. Returns the views that match the
/// query, and how many entries were read.
async fn view_step(
    query: &ListQuery,
    entries: &[InShard<'_>],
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
        let cache_key = (shard, record_of(&current.entry.member));
        if !cache.contains_key(&cache_key) {
            let upcoming = entries[index..].iter().filter(|next| next.shard == shard);
            let records: Vec<u64> = upcoming.map(|next| record_of(&next.entry.member)).collect();
            let (views, processed) = current.store.view_some(&records).await?;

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
        let mut found = self.views(named_record(id).as_slice()).await?;
        found.retain(|(_, view)| queue.is_none_or(|queue| *queue == view.job.queue));

        let shard = self.keys.shard().unwrap_or(0);
        if let Some((record, JobView { job, .. })) = found.first()
            && job.id != *id
            && lasting_name(&job.id, with_shard(shard, *record)) != *id
        {
            // The id may be the name that version 0.3 printed.
            let job = JobRef {
                queue: job.queue.clone(),
                id: id.clone(),
            };
            let located_record = self.locate_one(&job).await?.map(|location| location.record);
            found.retain(|(record, _)| located_record == Some(*record));
        }
        Ok(found)
    }

    /// The next entries of the due indexes that match the query.
    async fn waiting_step(
        &self,
        query: &ListQuery,
        mut after: Option<Entry>,
    ) -> Result<Step, StoreError> {
        let lanes = self.lanes_for(query).await?;
        let indexes: Vec<String> = lanes.iter().flat_map(|lane| self.keys.due(lane)).collect();

        // The current time separates ready jobs from scheduled ones.
        let wants = |state| query.states.is_empty() || query.states.contains(&state);
        let now_ms = if wants(State::Scheduled) && wants(State::Ready) {
            None
        } else {
            Some(self.now_ms().await?)
        };
        if let Some(now_ms) = now_ms
            && wants(State::Scheduled)
            && after.is_none()
        {
            // Skip all jobs that are due.
            after = Some(Entry {
                score: now_ms,
                member: AFTER_ALL_MEMBERS.to_owned(),
            });
        }

        let direction = if skips_untried(query) { "tried" } else { "asc" };
        let mut step = self
            .merged(&indexes, direction, after, step_size(Phase::Waiting, query))
            .await?;
        if let Some(now_ms) = now_ms
            && wants(State::Ready)
        {
            step.keep_while(|entry| entry.score <= now_ms);
        }
        Ok(step)
    }

    /// The next entries of the finished indexes that match the query, newest first.
    async fn finished_step(
        &self,
        query: &ListQuery,
        after: Option<Entry>,
    ) -> Result<Step, StoreError> {
        let lanes = Lanes::of(self.lanes_for(query).await?).with_namesakes();
        let states = [State::Completed, State::Cancelled, State::Dead];

        let mut indexes = Vec::new();
        for lane in &lanes.list {
            for (key, state) in self.keys.done(lane).into_iter().zip(states) {
                if query.states.is_empty() || query.states.contains(&state) {
                    indexes.push(key);
                }
            }
        }

        let mut step = self
            .merged(&indexes, "desc", after, entries_of(Phase::Finished, query))
            .await?;
        if let Some(since_ms) = query.since_ms {
            step.keep_while(|entry| entry.score >= since_ms);
        }
        Ok(step)
    }

    /// Leases have no order. There are at most as many as all runners have slots, so this reads
    /// them all and sorts them by record id.
    async fn running_step(
        &self,
        query: &ListQuery,
        after: Option<Entry>,
    ) -> Result<Step, StoreError> {
        let mut records = Vec::new();
        let mut cursor = Some(SCAN_START.to_owned());
        while let Some(from) = cursor {
            let (entries, next) = self.scan_running(&from).await?;
            let wanted = entries.into_iter().filter(|(_, lease)| {
                read_lease(lease).is_none_or(|lease| lane_wanted(&lease.queue, &lease.kind, query))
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

        let limit = entries_of(Phase::Running, query);
        let has_more = records.len() > limit;
        records.truncate(limit);
        let entries = records
            .into_iter()
            .map(|score| Entry {
                score,
                member: rid_text(score),
            })
            .collect();
        Ok(Step {
            entries,
            more: has_more,
        })
    }

    /// Up to `limit` entries after `after` from all indexes, merged. `list.lua` describes
    /// `direction`.
    async fn merged(
        &self,
        indexes: &[String],
        direction: &str,
        after: Option<Entry>,
        limit: usize,
    ) -> Result<Step, StoreError> {
        let (score, member) = after
            .map(|entry| (entry.score.to_string(), entry.member))
            .unwrap_or_default();
        let args = [direction, &score, &member, &limit.to_string()];

        let mut entries: Vec<Entry> = Vec::new();
        let mut has_more = false;
        for step in indexes.chunks(STEP_INDEXES) {
            let reply = self
                .connection
                .script(&self.scripts.list, step, &args, Repeat::Once)
                .await?;

            let mut items = Items::of(reply)?;
            // A script call that has more entries has returned `limit` of them, so the rest can't
            // be among the first `limit` overall.
            has_more |= items.number::<u8>()? > 0;
            entries.extend(read_entries(items)?);

            entries.sort_unstable_by(|a, b| {
                let ascending = (a.score, &a.member).cmp(&(b.score, &b.member));
                if direction == "desc" {
                    ascending.reverse()
                } else {
                    ascending
                }
            });
            has_more |= entries.len() > limit;
            entries.truncate(limit);
        }
        Ok(Step {
            entries,
            more: has_more,
        })
    }

    async fn lanes_for(&self, query: &ListQuery) -> Result<Vec<Lane>, StoreError> {
        let mut lanes = self.all_lanes().await?;
        lanes.retain(|lane| lane_wanted(&lane.queue, &lane.kind, query));
        Ok(lanes)
    }
}

/// The record id in a member of a due or finished index, or of the running phase. 0 if the member
/// is malformed.
fn record_of(member: &str) -> u64 {
    let digits = match member.as_bytes().get(RECORD_ID_DIGITS) {
        // The record id alone, or with the size of a finished job.
        None | Some(b':') => member.get(..RECORD_ID_DIGITS),
        // After a first attempt, the job's position in the order comes first.
        Some(_) => member.get(RECORD_ID_DIGITS..2 * RECORD_ID_DIGITS),
    };

    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

fn read_entries(mut items: Items) -> Result<Vec<Entry>, StoreError> {
    let mut entries = Vec::with_capacity(items.len() / 2);
    while !items.is_empty() {
        let member = items.text()?;
        // A score that is no whole number belongs to no job. Claims quarantine such entries.
        let score = items.next_score()?.unwrap_or(0);
        entries.push(Entry { score, member });
    }
    Ok(entries)
}
