//! Counts the jobs of each queue by state.

use std::collections::{BTreeMap, HashSet};

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::{
    Backlog, Backlogs, CountJobs, Counted, Counts, Lane, LaneCounts, Pile, QueueCounts, StoreError,
    WaitingJobs,
};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::reply::Items;

/// Lanes that one script counts.
const LANES_STEP: usize = 150;

#[async_trait]
impl CountJobs for RedisStore {
    async fn counts_by_lane(&self, which: Counted<'_>) -> Result<(Counts, Backlogs), StoreError> {
        let lanes = self.count_lanes(which).await?;
        Ok((lanes.counts, lanes.backlogs))
    }

    async fn count_lanes(&self, which: Counted<'_>) -> Result<LaneCounts, StoreError> {
        self.counts_with(which, &[]).await
    }

    async fn takes_jobs(&self) -> Result<(), StoreError> {
        let (keys, none): (_, [&str; 0]) = ([self.keys.global("meta")], []);
        self.connection
            .script(&self.scripts.has_room, &keys, &none, Repeat::Once)
            .await
            .map(drop)
    }
}

impl RedisStore {
    /// Like `count_lanes`, but also treats the queues in `busy` as busy.
    pub(crate) async fn counts_with(
        &self,
        which: Counted<'_>,
        busy: &[Name],
    ) -> Result<LaneCounts, StoreError> {
        let (mut lanes, left_out) = match which {
            Counted::All | Counted::One(_) => (self.all_lanes().await?, false),
            Counted::Busy => (self.listed_lanes().await?, self.has_unlisted_lanes().await?),
            Counted::None => (Vec::new(), true),
        };
        let is_wanted = |queue: &Name| match which {
            Counted::All | Counted::Busy => true,
            Counted::One(one) => queue == one,
            Counted::None => false,
        };
        lanes.retain(|lane| is_wanted(&lane.queue));
        let mut queues: BTreeMap<Name, QueueCounts> = BTreeMap::new();
        let mut paused = if which == Counted::None {
            Vec::new()
        } else {
            self.paused_queues().await?
        };
        paused.retain(is_wanted);
        let listed: HashSet<&Name> = lanes.iter().map(|lane| &lane.queue).collect();
        let unlisted: HashSet<&Name> = paused
            .iter()
            .chain(busy)
            .filter(|queue| !listed.contains(queue))
            .collect();
        if which == Counted::Busy && !unlisted.is_empty() {
            // Idle but paused queues are counted too.
            let all = self.all_lanes().await?;
            lanes.extend(
                all.into_iter()
                    .filter(|lane| unlisted.contains(&lane.queue)),
            );
        }
        for queue in paused {
            queues.insert(
                queue.clone(),
                QueueCounts {
                    paused: true,
                    ..QueueCounts::none(queue)
                },
            );
        }
        let mut counts = Counts {
            queues: Vec::new(),
            now_ms: 0,
            stale_total: 0,
            orphans: 0,
            quarantined: 0,
            left_out,
        };
        let known: HashSet<&Lane> = lanes.iter().collect();
        let all = Lanes::of(lanes.iter().cloned()).with_namesakes().list;
        let mut steps: Vec<Lanes> = all
            .chunks(LANES_STEP)
            .map(|step| Lanes::of(step.iter().cloned()))
            .collect();
        let mut seen = HashSet::new();
        let mut backlogs = Backlogs::default();
        let mut waiting = WaitingJobs::default();
        if steps.is_empty() {
            steps.push(Lanes::default());
        }
        for step in steps {
            let mut args = Vec::new();
            push_lanes(&mut args, &step);
            let reply = self
                .connection
                .script(
                    &self.scripts.counts,
                    &self.lane_keys(&step).await,
                    &args,
                    Repeat::Once,
                )
                .await?;
            let mut items = Items::of(reply)?;
            counts.now_ms = items.number()?;
            counts.stale_total = items.number()?;
            counts.orphans = items.number()?;
            counts.quarantined = items.number()?;
            for lane in &step.list {
                let queue = queues
                    .entry(lane.queue.clone())
                    .or_insert_with(|| QueueCounts::none(lane.queue.clone()));
                if known.contains(lane) {
                    queue.add_kind(&lane.kind);
                }
                let jobs = items.number()?;
                let is_first = seen.insert(lane.queue.clone());
                waiting.add(lane, jobs);
                backlogs.add(lane, add_lane(queue, jobs, &mut items, is_first)?);
            }
        }
        counts.queues = queues.into_values().collect();
        Ok(LaneCounts {
            counts,
            backlogs,
            waiting,
        })
    }

    pub(crate) async fn paused_queues(&self) -> Result<Vec<Name>, StoreError> {
        let mut cmd = redis::cmd("SMEMBERS");
        cmd.arg(self.keys.global("paused"));
        let mut items = Items::of(self.connection.command(&cmd, Repeat::Once).await?)?;
        let mut queues = Vec::with_capacity(items.len());
        while !items.is_empty() {
            queues.extend(items.text()?.parse::<Name>().ok());
        }
        Ok(queues)
    }

    /// The store's clock, in milliseconds since 1970.
    pub(crate) async fn now_ms(&self) -> Result<u64, StoreError> {
        Ok(self.now_us().await? / 1_000)
    }

    /// The store's clock, in microseconds since 1970.
    pub(crate) async fn now_us(&self) -> Result<u64, StoreError> {
        let mut items = Items::of(
            self.connection
                .command(&redis::cmd("TIME"), Repeat::Once)
                .await?,
        )?;
        let (seconds, micros): (u64, u64) = (items.number()?, items.number()?);
        Ok(seconds * 1_000_000 + micros)
    }
}

/// Adds one lane of counts.lua's reply: the lane's numbers, and its queue's, which each of its lanes repeats. `first`
/// is true for the first lane of a queue.
fn add_lane(
    queue: &mut QueueCounts,
    waiting: u64,
    items: &mut Items,
    first: bool,
) -> Result<Backlog, StoreError> {
    let ready: u64 = items.number()?;
    let (overdue, blocked, held): (u64, u64, u64) =
        (items.number()?, items.number()?, items.number()?);
    let oldest: Option<u64> = items.text()?.parse().ok();
    let backlog = Backlog {
        overdue: Pile::new(overdue, oldest),
        blocked: Pile::new(blocked, items.text()?.parse().ok()),
        new_dead: Pile::new(items.number()?, items.text()?.parse().ok()),
    };
    queue.ready += ready;
    queue.overdue += overdue;
    queue.blocked += blocked;
    queue.scheduled += waiting.saturating_sub(ready + blocked) + held;
    queue.oldest_due_ms = match (queue.oldest_due_ms, oldest) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    };
    queue.completed += items.number::<u64>()?;
    queue.cancelled += items.number::<u64>()?;
    queue.dead += items.number::<u64>()?;
    queue.enqueued_total = items.number()?;
    queue.completed_total = items.number()?;
    queue.failed_total = items.number()?;
    queue.dead_dropped_total = items.number()?;
    let leases: u64 = items.number()?;
    queue.running = if first { leases } else { queue.running }.saturating_sub(held);
    queue.paused = items.number::<u64>()? > 0;
    Ok(backlog)
}
