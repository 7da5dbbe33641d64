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
use crate::format::record::{read_lease, rid_text};
use crate::format::reply::{Items, text};
use crate::shards::with_shard;

/// Indexes that one script reads.
const STEP_INDEXES: usize = 256;
/// The smallest step that [skips](skips_untried) entries. It scans about 2,000 of them, and a full step about 25,000.
const STEP_TRIED_MIN: usize = 10;

/// Separates the shard's number from the rest of a cursor.
const IN_SHARD: char = '_';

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

/// Entries in order, and whether the phase has more.
struct Step {
    entries: Vec<Entry>,
    more: bool,
}

#[async_trait]
impl FindJobs for RedisStore {
    async fn find(&self, queue: Option<&Name>, id: &JobId) -> Result<Vec<JobView>, StoreError> {
        // Generated ids and lasting names (`<id>~<record>`) have no entry in `ids`. They contain the record id.
        let named: Vec<u64> = named_record(id).into_iter().collect();
        let mut found = self.views(&named).await?;
        found.retain(|(_, view)| queue.is_none_or(|queue| *queue == view.job.queue));
        if let Some((record, JobView { job, .. })) = found.first()
            && job.id != *id
            && lasting_name(&job.id, with_shard(self.keys.shard().unwrap_or(0), *record)) != *id
        {
            // It may be the name that version 0.3 printed.
            let places = self
                .locate(&[JobRef {
                    queue: job.queue.clone(),
                    id: id.clone(),
                }])
                .await?;
            found
                .retain(|(record, _)| places.iter().flatten().any(|place| place.record == *record));
        }
        let queues = match queue {
            Some(_) if !found.is_empty() => Vec::new(),
            Some(queue) => vec![queue.clone()],
            None => self.queues().await?,
        };

        // Between the two calls, a job may end and pass its id to a job that it enqueues. Then the id is looked up again.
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
        let Some(place) = self
            .locate(std::slice::from_ref(job))
            .await?
            .pop()
            .flatten()
        else {
            return Ok(None);
        };
        let (script, args) = (&self.scripts.life, [rid_text(place.record)]);
        let mut marks = Items::of(
            self.connection
                .script(script, self.keys.of_jobs(), &args, Repeat::Once)
                .await?,
        )?;
        if marks.is_empty() {
            return Ok(None);
        }
        Ok(Some(Life {
            has_run: marks.number::<u8>()? > 0,
            was_requeued: marks.number::<u8>()? > 0,
        }))
    }
}

/// A page of the jobs of these shards. `shards` has the number and the store of each.
pub(crate) async fn list_of(
    shards: &[(usize, &RedisStore)],
    query: &ListQuery,
) -> Result<Page<JobView>, StoreError> {
    let read = |rest: &str| {
        let (member, shard) = rest.rsplit_once(IN_SHARD).unwrap_or((rest, "0"));
        Some((shard.parse::<usize>().ok()?, member.to_owned()))
    };
    let Some((phase, after)) = begin(query, read)? else {
        return Ok(Page {
            items: Vec::new(),
            cursor: None,
        });
    };
    let (mut entries, mut more) = (Vec::new(), false);
    for &(shard, store) in shards {
        // Entries with the same score are in the order of their shards.
        let after = after.as_ref().map(|(score, (of, member))| {
            let member = match shard.cmp(of) {
                Ordering::Less => "~",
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
        more |= step.more;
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
    // Only the first entries are sure to have no gaps: an entry that a shard did not return may sort before later ones.
    let sure = entries.len().min(step_size(phase, query));
    let (items, looked) = view_step(query, &entries[..sure]).await?;
    let last = entries[..looked]
        .last()
        .filter(|_| more || looked < entries.len());
    let position = last.map(
        |InShard {
             shard,
             entry: Entry { score, member },
             ..
         }| match shard {
            0 if !member.contains(IN_SHARD) => (*score, member.clone()),
            _ => (*score, format!("{member}{IN_SHARD}{shard}")),
        },
    );
    Ok(Page {
        items,
        cursor: cursor_behind(phase, position, query),
    })
}

/// How many entries a step returns. Redis serves no claim during a step, so a small page of one lane takes a small step.
/// Spread over many lanes, such a step would skip next to nothing.
fn step_size(phase: Phase, query: &ListQuery) -> usize {
    let is_one_lane = query.queue.is_some() && query.kind.is_some();
    if phase == Phase::Waiting && skips_untried(query) && is_one_lane {
        return query.limit.clamp(STEP_TRIED_MIN, entries_of(phase, query));
    }
    entries_of(phase, query)
}

/// Reads the jobs of the first entries until the page is full. Returns the views that match the query, and how many entries
/// were read.
async fn view_step(
    query: &ListQuery,
    entries: &[InShard<'_>],
) -> Result<(Vec<JobView>, usize), StoreError> {
    let (mut items, mut bytes) = (Vec::new(), 0);
    // A cache by shard and record id. `None` stands for a job that was deleted meanwhile.
    let mut read: HashMap<(usize, u64), Option<JobView>> = HashMap::new();
    for (
        looked,
        InShard {
            shard,
            store,
            entry,
        },
    ) in entries.iter().enumerate()
    {
        if items.len() == query.limit || bytes >= PAGE_BYTES {
            return Ok((items, looked));
        }
        let job = (*shard, record_of(&entry.member));
        if !read.contains_key(&job) {
            let next = entries[looked..].iter().filter(|next| next.shard == *shard);
            let records: Vec<u64> = next.map(|next| record_of(&next.entry.member)).collect();
            let (views, done) = store.view_some(&records).await?;
            read.extend(
                records[..done]
                    .iter()
                    .map(|record| ((*shard, *record), None)),
            );
            read.extend(
                views
                    .into_iter()
                    .map(|(record, view)| ((*shard, record), Some(view))),
            );
        }
        let Some(view) = read.get_mut(&job).and_then(Option::take) else {
            continue;
        };
        bytes += view.job.payload.len();
        items.extend(Some(view).filter(|view| wanted(view, query)));
    }
    Ok((items, entries.len()))
}

impl RedisStore {
    async fn waiting_step(
        &self,
        query: &ListQuery,
        mut after: Option<Entry>,
    ) -> Result<Step, StoreError> {
        let lanes = self.lanes_for(query).await?;
        let indexes: Vec<String> = lanes.iter().flat_map(|lane| self.keys.due(lane)).collect();
        let wants = |state| query.states.is_empty() || query.states.contains(&state);
        let now_ms = if wants(State::Scheduled) && wants(State::Ready) {
            None
        } else {
            Some(self.now_ms().await?)
        };
        if let (Some(now_ms), true, None) = (now_ms, wants(State::Scheduled), &after) {
            // After everything that is due. Members are digits, so `~` comes after all of them.
            after = Some(Entry {
                score: now_ms,
                member: "~".to_owned(),
            });
        }
        let direction = if skips_untried(query) { "tried" } else { "asc" };
        let mut step = self
            .merged(&indexes, direction, after, step_size(Phase::Waiting, query))
            .await?;
        if let Some(now_ms) = now_ms.filter(|_| wants(State::Ready)) {
            let due = step
                .entries
                .iter()
                .take_while(|entry| entry.score <= now_ms)
                .count();
            step.more &= due == step.entries.len();
            step.entries.truncate(due);
        }
        Ok(step)
    }

    async fn finished_step(
        &self,
        query: &ListQuery,
        after: Option<Entry>,
    ) -> Result<Step, StoreError> {
        let mut indexes = Vec::new();
        for lane in &Lanes::of(self.lanes_for(query).await?)
            .with_namesakes()
            .list
        {
            for (key, state) in self.keys.done(lane).into_iter().zip([
                State::Completed,
                State::Cancelled,
                State::Dead,
            ]) {
                if query.states.is_empty() || query.states.contains(&state) {
                    indexes.push(key);
                }
            }
        }
        let mut step = self
            .merged(&indexes, "desc", after, entries_of(Phase::Finished, query))
            .await?;
        if let Some(since_ms) = query.since_ms {
            let recent = step
                .entries
                .iter()
                .take_while(|entry| entry.score >= since_ms)
                .count();
            step.more &= recent == step.entries.len();
            step.entries.truncate(recent);
        }
        Ok(step)
    }

    /// Leases have no order. There are at most as many as all runners have slots, so this reads them all and sorts them by
    /// record id.
    async fn running_step(
        &self,
        query: &ListQuery,
        after: Option<Entry>,
    ) -> Result<Step, StoreError> {
        let (mut records, mut cursor) = (Vec::new(), "0".to_owned());
        loop {
            let (entries, next) = self.scan_running(&cursor).await?;
            let wanted = entries.into_iter().filter(|(_, lease)| {
                read_lease(lease).is_none_or(|lease| lane_wanted(&lease.queue, &lease.kind, query))
            });
            records.extend(wanted.map(|(record, _)| record));
            match next {
                Some(next) => cursor = next,
                None => break,
            }
        }
        let first = after.map_or(0, |entry| {
            entry
                .score
                .saturating_add(u64::from(!entry.member.is_empty()))
        });
        records.retain(|record| *record >= first);
        records.sort_unstable();
        records.dedup();
        let limit = entries_of(Phase::Running, query);
        let more = records.len() > limit;
        records.truncate(limit);
        let entries = records
            .into_iter()
            .map(|score| Entry {
                score,
                member: rid_text(score),
            })
            .collect();
        Ok(Step { entries, more })
    }

    /// Up to `limit` entries after `after` from all indexes, merged. `list.lua` describes `direction`.
    async fn merged(
        &self,
        indexes: &[String],
        direction: &str,
        after: Option<Entry>,
        limit: usize,
    ) -> Result<Step, StoreError> {
        let (score, member) = after
            .map(|e| (e.score.to_string(), e.member))
            .unwrap_or_default();
        let args = [direction, &score, &member, &limit.to_string()];
        let (mut entries, mut more): (Vec<Entry>, bool) = (Vec::new(), false);
        for step in indexes.chunks(STEP_INDEXES) {
            let reply = self
                .connection
                .script(&self.scripts.list, step, &args, Repeat::Once)
                .await?;
            let mut items = Items::of(reply)?;
            // A script call that has more entries has returned `limit` of them, so the rest can't be among the first
            // `limit` overall.
            more |= items.number::<u8>()? > 0;
            entries.extend(read_entries(items)?);
            entries.sort_unstable_by(|a, b| {
                let ascending = (a.score, &a.member).cmp(&(b.score, &b.member));
                if direction == "desc" {
                    ascending.reverse()
                } else {
                    ascending
                }
            });
            more |= entries.len() > limit;
            entries.truncate(limit);
        }
        Ok(Step { entries, more })
    }

    async fn lanes_for(&self, query: &ListQuery) -> Result<Vec<Lane>, StoreError> {
        let mut lanes = self.all_lanes().await?;
        lanes.retain(|lane| lane_wanted(&lane.queue, &lane.kind, query));
        Ok(lanes)
    }
}

/// The record id in a member of a due or finished index, or of the running phase. 0 if the member is malformed.
fn record_of(member: &str) -> u64 {
    let digits = match member.len() {
        14 => Some(member),
        _ if member.as_bytes().get(14) == Some(&b':') => member.get(..14),
        _ => member.get(14..28),
    };
    digits.and_then(|digits| digits.parse().ok()).unwrap_or(0)
}

fn read_entries(mut items: Items) -> Result<Vec<Entry>, StoreError> {
    let mut entries = Vec::with_capacity(items.len() / 2);
    while !items.is_empty() {
        let member = text(items.value()?)?;
        // A score that is no whole number belongs to no job. Claims quarantine such entries.
        let score = text(items.value()?)?.parse::<f64>().unwrap_or(0.0);
        entries.push(Entry {
            score: score as u64,
            member,
        });
    }
    Ok(entries)
}
