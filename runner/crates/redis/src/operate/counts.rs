//! Counts the jobs of each queue by state.

use std::collections::{BTreeMap, HashSet};

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::operate::counts::{DUE_MINUTES, DueJobsByMinute};
use hourhand_store::{
    BacklogsByLane, CountJobs, JobCountWithOldestTime, Lane, LaneBacklog, NamespaceCounts,
    QueueAndLaneCounts, QueueCounts, QueueSelection, StoreError, WaitingJobCountsByLane,
};

use crate::RedisStore;
use crate::connection::{NO_ARGUMENTS, ResendPolicy};
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::reply::ArrayReplyReader;

/// Lanes that one script counts.
const LANES_PER_SCRIPT: usize = 150;
/// The same for counts by minute, which take a command for each minute of a lane.
const LANES_PER_MINUTE_SCRIPT: usize = 10;

/// The lanes and queues that a count covers.
struct LanesToCount {
    lanes: Vec<Lane>,
    paused_queues: Vec<Name>,
    /// Whether the store may have queues that the count omits.
    is_partial: bool,
}

#[async_trait]
impl CountJobs for RedisStore {
    async fn count_lanes(
        &self,
        selection: QueueSelection<'_>,
    ) -> Result<QueueAndLaneCounts, StoreError> {
        self.count_lanes_with_busy(selection, &[]).await
    }

    async fn count_due_by_minute(&self, after_ms: u64) -> Result<DueJobsByMinute, StoreError> {
        let args = [after_ms.to_string(), DUE_MINUTES.to_string()];
        let mut due = [0; DUE_MINUTES];

        for lanes in self.listed_lanes().await?.chunks(LANES_PER_MINUTE_SCRIPT) {
            let keys = Vec::from_iter(lanes.iter().flat_map(|lane| self.keys.due_indexes(lane)));
            let reply = self
                .connection
                .run_script(
                    &self.scripts.due_by_minute,
                    &keys,
                    &args,
                    ResendPolicy::Once,
                )
                .await?;

            let mut items = ArrayReplyReader::new(reply)?;
            for jobs in &mut due {
                *jobs += items.next_number::<u64>()?;
            }
        }
        Ok(due)
    }

    async fn takes_jobs(&self) -> Result<(), StoreError> {
        let keys = [self.keys.global("meta")];
        self.connection
            .run_script(
                &self.scripts.has_room,
                &keys,
                NO_ARGUMENTS,
                ResendPolicy::Once,
            )
            .await
            .map(drop)
    }
}

impl RedisStore {
    /// The lanes of the selected queues. The queues in `busy` count as busy.
    async fn lanes_to_count(
        &self,
        selection: QueueSelection<'_>,
        busy: &[Name],
    ) -> Result<LanesToCount, StoreError> {
        let (mut lanes, is_partial) = match selection {
            QueueSelection::All | QueueSelection::One(_) => (self.all_lanes().await?, false),
            QueueSelection::Busy => (self.listed_lanes().await?, self.has_unlisted_lanes().await?),
            QueueSelection::None => (Vec::new(), true),
        };
        let is_wanted = |queue: &Name| match selection {
            QueueSelection::All | QueueSelection::Busy => true,
            QueueSelection::One(one) => queue == one,
            QueueSelection::None => false,
        };
        lanes.retain(|lane| is_wanted(&lane.queue));

        let mut paused = if selection == QueueSelection::None {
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
        if selection == QueueSelection::Busy && !unlisted.is_empty() {
            // Idle but paused queues are counted too.
            let all = self.all_lanes().await?;
            lanes.extend(
                all.into_iter()
                    .filter(|lane| unlisted.contains(&lane.queue)),
            );
        }

        Ok(LanesToCount {
            lanes,
            paused_queues: paused,
            is_partial,
        })
    }

    /// Like `count_lanes`, but also treats the queues in `busy` as busy.
    pub(crate) async fn count_lanes_with_busy(
        &self,
        selection: QueueSelection<'_>,
        busy: &[Name],
    ) -> Result<QueueAndLaneCounts, StoreError> {
        let LanesToCount {
            lanes,
            paused_queues,
            is_partial,
        } = self.lanes_to_count(selection, busy).await?;

        let mut queues: BTreeMap<Name, QueueCounts> = BTreeMap::new();
        for queue in paused_queues {
            queues.insert(
                queue.clone(),
                QueueCounts {
                    paused: true,
                    ..QueueCounts::none(queue)
                },
            );
        }

        let mut counts = NamespaceCounts {
            queues: Vec::new(),
            now_ms: 0,
            stale_total: 0,
            orphans: 0,
            quarantined: 0,
            left_out: is_partial,
        };

        let existing_lanes: HashSet<&Lane> = lanes.iter().collect();
        let mut counted_queues = HashSet::new();
        let mut backlogs = BacklogsByLane::default();
        let mut waiting = WaitingJobCountsByLane::default();

        for step in split_into_calls(&lanes) {
            let mut args = Vec::new();
            push_lanes(&mut args, &step);
            let keys = self.lane_keys(&step);
            let reply = self
                .connection
                .run_script(&self.scripts.counts, &keys, &args, ResendPolicy::Once)
                .await?;

            let mut items = ArrayReplyReader::new(reply)?;
            counts.now_ms = items.next_number()?;
            counts.stale_total = items.next_number()?;
            counts.orphans = items.next_number()?;
            counts.quarantined = items.next_number()?;

            for lane in &step.list {
                let queue = queues
                    .entry(lane.queue.clone())
                    .or_insert_with(|| QueueCounts::none(lane.queue.clone()));
                if existing_lanes.contains(lane) {
                    queue.add_kind(&lane.kind);
                }

                let waiting_jobs = items.next_number()?;
                let is_first = counted_queues.insert(lane.queue.clone());
                waiting.add(lane, waiting_jobs);
                let backlog = add_lane_counts(queue, waiting_jobs, &mut items, is_first)?;
                backlogs.add(lane, backlog);
            }
        }

        counts.queues = queues.into_values().collect();
        Ok(QueueAndLaneCounts {
            counts,
            backlogs,
            waiting,
        })
    }

    pub(crate) async fn paused_queues(&self) -> Result<Vec<Name>, StoreError> {
        let mut cmd = redis::cmd("SMEMBERS");
        cmd.arg(self.keys.global("paused"));
        let mut items = self.query_items(&cmd).await?;

        let mut queues = Vec::with_capacity(items.len());
        while !items.is_empty() {
            queues.extend(items.next_text()?.parse::<Name>().ok());
        }
        Ok(queues)
    }

    /// The store's clock, in milliseconds since 1970.
    pub(crate) async fn now_ms(&self) -> Result<u64, StoreError> {
        Ok(self.now_us().await? / 1_000)
    }

    /// The store's clock, in microseconds since 1970.
    pub(crate) async fn now_us(&self) -> Result<u64, StoreError> {
        let mut items = self.query_items(&redis::cmd("TIME")).await?;
        let seconds: u64 = items.next_number()?;
        let micros: u64 = items.next_number()?;

        Ok(seconds * 1_000_000 + micros)
    }
}

/// The lanes of each script call. There is at least one call, which reads the store's totals.
fn split_into_calls(lanes: &[Lane]) -> Vec<NumberedLanes> {
    let all = NumberedLanes::new(lanes.iter().cloned()).list;
    if all.is_empty() {
        return vec![NumberedLanes::default()];
    }

    all.chunks(LANES_PER_SCRIPT)
        .map(|step| NumberedLanes::new(step.iter().cloned()))
        .collect()
}

/// Adds one lane of counts.lua's reply: the lane's numbers, and its queue's, which each of its
/// lanes repeats.
fn add_lane_counts(
    queue: &mut QueueCounts,
    waiting: u64,
    items: &mut ArrayReplyReader,
    is_first_of_queue: bool,
) -> Result<LaneBacklog, StoreError> {
    let ready: u64 = items.next_number()?;
    let overdue: u64 = items.next_number()?;
    let blocked: u64 = items.next_number()?;
    let prefetched: u64 = items.next_number()?;
    let oldest_due_ms = items.next_optional_number()?;
    let oldest_blocked_ms = items.next_optional_number()?;
    let backlog = LaneBacklog {
        overdue: JobCountWithOldestTime::new(overdue, oldest_due_ms),
        blocked: JobCountWithOldestTime::new(blocked, oldest_blocked_ms),
        new_dead: JobCountWithOldestTime::new(items.next_number()?, items.next_optional_number()?),
    };

    queue.ready += ready;
    queue.overdue += overdue;
    queue.blocked += blocked;
    queue.scheduled += waiting.saturating_sub(ready + blocked) + prefetched;
    queue.oldest_due_ms = match (queue.oldest_due_ms, oldest_due_ms) {
        (Some(a), Some(b)) => Some(a.min(b)),
        (a, b) => a.or(b),
    };

    queue.completed += items.next_number::<u64>()?;
    queue.cancelled += items.next_number::<u64>()?;
    queue.dead += items.next_number::<u64>()?;
    queue.enqueued_total = items.next_number()?;
    queue.completed_total = items.next_number()?;
    queue.failed_total = items.next_number()?;
    queue.dead_dropped_total = items.next_number()?;

    // Prefetched jobs have leases, but count as scheduled.
    let queue_leases: u64 = items.next_number()?;
    if is_first_of_queue {
        queue.running = queue_leases;
    }
    queue.running = queue.running.saturating_sub(prefetched);

    queue.paused = items.next_number::<u64>()? > 0;
    Ok(backlog)
}
