//! Lists the lanes of the store, and turns the lanes of a call into keys and arguments for scripts.

use std::collections::{BTreeSet, HashMap};

use hourhand_core::job::NewJob;
use hourhand_core::names::Name;
use hourhand_store::{Lane, StoreError};
use redis::Value;

use super::keys::{lane_of_size_counter, parse_lane};
use super::reply::{ArrayReplyReader, into_number};
use super::scan::{SCAN_START, scan_command};
use crate::RedisStore;
use crate::connection::ResendPolicy;

/// Counters in one step of the search for idle lanes.
const SIZES_SCAN_COUNT: usize = 5_000;

impl RedisStore {
    /// The keys of a call for most scripts: those that every shard has, and seven for each lane.
    pub(crate) fn lane_keys(&self, lanes: &NumberedLanes) -> Vec<String> {
        let without_twins = &lanes.list[..lanes.list.len() - lanes.twin_count];
        self.remember_keyed_lanes(without_twins);

        let mut keys = self.keys.globals().to_vec();
        for lane in &lanes.list {
            keys.extend(self.keys.due_indexes(lane));
            keys.extend(self.keys.finished_indexes(lane));
        }
        keys
    }

    /// Remembers the keyed lanes (lanes for jobs with keys) among these.
    pub(crate) fn remember_keyed_lanes<'a>(&self, lanes: impl IntoIterator<Item = &'a Lane>) {
        self.keyed_lanes.remember(lanes);
    }

    /// The indexes of the given lanes that also have a keyed lane.
    pub(crate) fn indexes_with_keyed_lane<'a>(
        &self,
        lanes: impl Iterator<Item = &'a Lane>,
    ) -> Vec<usize> {
        self.keyed_lanes.indexes_with_keyed_lane(lanes)
    }

    /// Whether this lane also has a keyed lane.
    pub(crate) fn has_keyed_lane(&self, lane: &Lane) -> bool {
        !self.indexes_with_keyed_lane([lane].into_iter()).is_empty()
    }

    /// The lanes that may have waiting, running or dead jobs.
    pub(crate) async fn listed_lanes(&self) -> Result<Vec<Lane>, StoreError> {
        let mut cmd = redis::cmd("SMEMBERS");
        cmd.arg(self.keys.global("lanes"));
        parse_lanes(
            self.connection
                .run_command(&cmd, ResendPolicy::Once)
                .await?,
        )
    }

    /// Whether there are idle lanes that are not listed.
    pub(crate) async fn has_unlisted_lanes(&self) -> Result<bool, StoreError> {
        let mut cmd = redis::cmd("HEXISTS");
        cmd.arg(self.keys.global("meta")).arg("unlisted");
        let reply = self
            .connection
            .run_command(&cmd, ResendPolicy::Once)
            .await?;
        Ok(into_number::<u64>(reply)? > 0)
    }

    /// All lanes, in order.
    pub(crate) async fn all_lanes(&self) -> Result<Vec<Lane>, StoreError> {
        let mut lanes = self.listed_lanes().await?;
        if !self.has_unlisted_lanes().await? {
            return Ok(lanes);
        }

        // An idle lane still has counters for its finished jobs.
        let mut cursor = Some(SCAN_START.to_owned());
        while let Some(from) = cursor {
            let cmd = scan_command("HSCAN", self.keys.global("sizes"), &from, SIZES_SCAN_COUNT);
            let (next, mut items) = self.scan_step(&cmd).await?;
            while !items.is_empty() {
                lanes.extend(lane_of_size_counter(&items.next_text()?));
                items.next_value()?;
            }
            cursor = next;
        }

        lanes.sort_unstable();
        lanes.dedup();
        Ok(lanes)
    }

    pub(crate) async fn lanes_of_queue(&self, queue: &Name) -> Result<NumberedLanes, StoreError> {
        let mut lanes = self.all_lanes().await?;
        lanes.retain(|lane| lane.queue == *queue);
        Ok(NumberedLanes::new(lanes))
    }

    /// Every queue that a job was ever enqueued to.
    pub(crate) async fn queues(&self) -> Result<Vec<Name>, StoreError> {
        let lanes = self.listed_lanes().await?;
        let mut queues: BTreeSet<Name> = lanes.into_iter().map(|lane| lane.queue).collect();

        if self.has_unlisted_lanes().await? {
            let mut cmd = redis::cmd("HKEYS");
            cmd.arg(self.keys.global("totals"));
            let mut items = self.query_items(&cmd).await?;
            while !items.is_empty() {
                let counter = items.next_text()?;
                if let Some(queue) = counter.strip_suffix(":enqueued")
                    && let Ok(queue) = Name::new(queue)
                {
                    queues.insert(queue);
                }
            }
        }

        Ok(queues.into_iter().collect())
    }
}

/// The distinct lanes of a call, with their numbers.
#[derive(Debug, Default)]
pub(crate) struct NumberedLanes {
    pub(crate) list: Vec<Lane>,
    numbers: HashMap<Lane, usize>,
    /// How many lanes at the end are only twins of others, and may not exist.
    twin_count: usize,
}

impl NumberedLanes {
    pub(crate) fn new(lanes: impl IntoIterator<Item = Lane>) -> Self {
        let mut all = Self::default();
        for lane in lanes {
            all.insert(&lane);
        }
        all
    }

    /// Adds the twin of each lane, for a script that ends jobs: retention counts both together.
    /// Call it last.
    pub(crate) fn with_twins(mut self) -> Self {
        let count_before = self.list.len();
        for index in 0..count_before {
            self.insert(&twin_lane(&self.list[index]));
        }
        self.twin_count = self.list.len() - count_before;
        self
    }

    /// The lane's number, from 1. Adds the lane if it is new.
    pub(crate) fn insert(&mut self, lane: &Lane) -> usize {
        if let Some(number) = self.numbers.get(lane) {
            return *number;
        }

        self.list.push(lane.clone());
        self.numbers.insert(lane.clone(), self.list.len());
        self.list.len()
    }

    /// The lane's number; 0 if it is not among them.
    pub(crate) fn number(&self, lane: &Lane) -> usize {
        self.numbers.get(lane).copied().unwrap_or(0)
    }
}

/// Whether a job has a key or a batch, both of which are kept in gates.
pub(crate) fn needs_gates(job: &NewJob) -> bool {
    job.key().is_some() || job.batch().is_some()
}

/// The other lane of the same queue and kind: the one for keys, or the ordinary one.
pub(crate) fn twin_lane(lane: &Lane) -> Lane {
    if lane.is_for_keys() {
        lane.clone().served()
    } else {
        lane.for_keys()
    }
}

/// The lane of a queue and kind, and its lane for keys. A job's metadata doesn't show in which of
/// them a store has it.
pub(crate) fn plain_and_keyed_lanes(queue: &Name, kind: &Name) -> [Lane; 2] {
    let lane = Lane {
        queue: queue.clone(),
        kind: kind.clone(),
    };
    let for_keys = lane.for_keys();
    [lane, for_keys]
}

/// Appends the lanes as arguments: their count, then queue and kind of each.
pub(crate) fn push_lanes(args: &mut Vec<Vec<u8>>, lanes: &NumberedLanes) {
    args.push(lanes.list.len().to_string().into());
    for lane in &lanes.list {
        args.extend([lane.queue.as_str().into(), lane.kind.as_str().into()]);
    }
}

/// Parses the set `lanes`.
fn parse_lanes(reply: Value) -> Result<Vec<Lane>, StoreError> {
    let mut list = ArrayReplyReader::new(reply)?;
    let mut lanes = Vec::with_capacity(list.len());
    while !list.is_empty() {
        let text = list.next_text()?;
        // An invalid name is skipped. The doctor reports it.
        lanes.extend(parse_lane(text.as_bytes()));
    }

    lanes.sort_unstable();
    Ok(lanes)
}
