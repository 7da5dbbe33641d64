//! Moves the jobs of kinds with state, or with limits over all runners, to shard 0, which holds the
//! state and the limits. A client that enqueues has no manifest and can't recognise such kinds, so
//! each claim moves some of their jobs first.
//!
//! A job moves only when it is due and would be among the next to start in shard 0. So later jobs
//! and backlogs stay in the shards that have accepted them. While shard 0 is full, a lane gets due
//! jobs there only when it has run out of them.

use hourhand_store::{BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, ClaimRequest, LaneNextDue, StoreError};

use super::map::ShardMap;
use super::{ClusterStore, HOME_SHARD, group_by_shard, run_concurrently};
use crate::connection::ResendPolicy;
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::reply::ArrayReplyReader;

/// A due job moves once it would be among this many first jobs of its lane and priority in shard 0.
const MOVE_AHEAD_JOBS: usize = 32;
/// No signal comes when shard 0 wants more of a backlog, so callers ask this often.
const BACKLOG_POLL_MS: u64 = 100;

/// The due times up to which jobs move to shard 0: the reply of lua/shards/wants_jobs.lua.
struct ShardMoveDueTimeCutoffs {
    /// The timestamp up to which jobs count as due.
    due_by_ms: u64,
    /// For each lane of the claim and each priority, the latest due time.
    latest_ms: Vec<[u64; 3]>,
}

/// A lane that still has jobs to move from a shard.
pub(super) struct LaneAwaitingShardMove {
    pub(super) shard: usize,
    /// The index of the lane in the claim.
    pub(super) lane_index: usize,
    /// When to claim again.
    pub(super) next_due: LaneNextDue,
    /// Whether some of them are due, and wait for shard 0 to want them.
    pub(super) has_backlog: bool,
}

impl ClusterStore {
    /// Moves one step of jobs from each other shard. `is_home_only` has for each lane whether its
    /// jobs run in shard 0 alone.
    pub(super) async fn move_jobs_to_home(
        &self,
        map: &ShardMap,
        request: &ClaimRequest,
        is_home_only: &[bool],
    ) -> Result<Vec<LaneAwaitingShardMove>, StoreError> {
        let home_clock = self.next_due_cache(HOME_SHARD).lock().clock;
        let horizon_ms = match home_clock {
            // Without a beat, the caller gets no signals that keep the cache up to date.
            Some(clock) if request.beat > 0 => {
                Some(clock.now_us() / 1_000 + request.look_ahead_ms + 1)
            }
            _ => None,
        };

        let mut sources = Vec::new();
        let mut unmoved = Vec::new();
        for shard in map.other_used_shards() {
            for (lane_index, claim) in request.lanes.iter().enumerate() {
                if !is_home_only[lane_index] || claim.lane.is_for_keys() {
                    continue;
                }

                let cached = self.next_due_cache(shard).lock().get(&claim.lane);
                if let Some(next_due) = cached
                    && let Some(horizon_ms) = horizon_ms
                    && next_due.due_ms.is_none_or(|due_ms| due_ms > horizon_ms)
                    && next_due.suspect_ms.is_none()
                {
                    // No job is due yet.
                    unmoved.push(LaneAwaitingShardMove {
                        shard,
                        lane_index,
                        next_due,
                        has_backlog: false,
                    });
                } else {
                    sources.push((shard, lane_index));
                }
            }
        }

        if !sources.is_empty() {
            let cutoffs = self.read_move_cutoffs(request).await?;
            let move_from =
                |(shard, lane_indexes)| self.move_jobs_from(shard, request, lane_indexes, &cutoffs);
            let per_shard = run_concurrently(group_by_shard(sources), move_from).await?;
            unmoved.extend(per_shard.into_iter().flatten());
        }
        Ok(unmoved)
    }

    /// Asks shard 0 which jobs of the claim's lanes it takes now.
    async fn read_move_cutoffs(
        &self,
        request: &ClaimRequest,
    ) -> Result<ShardMoveDueTimeCutoffs, StoreError> {
        let store = self.home_shard();
        let lanes = &request.lanes;
        let keys: Vec<String> = lanes
            .iter()
            .flat_map(|claim| store.keys.priority_indexes(&claim.lane))
            .collect();

        let is_full = self.is_full(HOME_SHARD).await?;
        let jobs_ahead = if is_full { 0 } else { MOVE_AHEAD_JOBS };
        let args = [request.look_ahead_ms.to_string(), jobs_ahead.to_string()];
        let reply = store
            .connection
            .run_script(&store.scripts.wants_jobs, &keys, &args, ResendPolicy::Once)
            .await?;
        let mut reply = ArrayReplyReader::new(reply)?;

        let due_by_ms = reply.next_number()?;
        let mut latest_ms: Vec<[u64; 3]> = Vec::with_capacity(lanes.len());
        for _ in lanes {
            latest_ms.push([
                reply.next_number()?,
                reply.next_number()?,
                reply.next_number()?,
            ]);
        }

        // A claim that also names the lane for keys only passes the jobs on to that lane, where
        // they then wait. With room, they all move, so that the backlog of one key delays no other
        // key.
        if is_full {
            for (index, claim) in lanes.iter().enumerate() {
                let for_keys = claim.lane.for_keys();
                if let Some(twin) = lanes.iter().position(|other| other.lane == for_keys) {
                    let keyed_ms = latest_ms[twin];
                    for (cutoff_ms, keyed_cutoff_ms) in latest_ms[index].iter_mut().zip(keyed_ms) {
                        *cutoff_ms = keyed_cutoff_ms.min(*cutoff_ms);
                    }
                }
            }
        }

        Ok(ShardMoveDueTimeCutoffs {
            due_by_ms,
            latest_ms,
        })
    }

    /// Moves the jobs of these lanes up to the cutoffs through the shard's outbox to shard 0.
    /// Returns when each lane has its next job to move.
    async fn move_jobs_from(
        &self,
        shard: usize,
        request: &ClaimRequest,
        lane_indexes: Vec<usize>,
        cutoffs: &ShardMoveDueTimeCutoffs,
    ) -> Result<Vec<LaneAwaitingShardMove>, StoreError> {
        let ShardMoveDueTimeCutoffs {
            due_by_ms,
            latest_ms,
        } = cutoffs;
        let store = self.shard(shard);
        let cache = self.next_due_cache(shard);

        let lanes = NumberedLanes::new(
            lane_indexes
                .iter()
                .map(|index| request.lanes[*index].lane.clone()),
        );
        let [_, outbox, reserved] = store.keys.sharding_keys();
        let keys = [store.lane_keys(&lanes), vec![outbox, reserved]].concat();

        let mut args = [BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX]
            .map(|limit| limit.to_string().into_bytes())
            .to_vec();
        let times: Vec<String> = lane_indexes
            .iter()
            .flat_map(|index| latest_ms[*index])
            .map(|ms| ms.to_string())
            .collect();
        args.extend([due_by_ms.to_string(), times.join(" ")].map(String::into_bytes));
        push_lanes(&mut args, &lanes);

        let cache_generation = cache.lock().generation;
        let reply = store
            .connection
            .run_script(&store.scripts.depart, &keys, &args, ResendPolicy::Once)
            .await?;
        let mut reply = ArrayReplyReader::new(reply)?;

        let has_moved = reply.next_number::<u64>()? > 0;
        if has_moved {
            self.try_relay(shard).await;
        }

        let mut unmoved = Vec::new();
        let mut cacheable = Vec::new();
        for (lane_index, lane) in lane_indexes.into_iter().zip(lanes.list) {
            let mut next_due = LaneNextDue::of_any_priority(reply.next_optional_number()?);

            let has_backlog = next_due.due_ms.is_some_and(|due_ms| due_ms <= *due_by_ms);
            if !has_backlog {
                cacheable.push((lane, next_due));
            } else if !has_moved {
                next_due.due_ms = Some(due_by_ms + BACKLOG_POLL_MS);
            }
            unmoved.push(LaneAwaitingShardMove {
                shard,
                lane_index,
                next_due,
                has_backlog,
            });
        }

        cache
            .lock()
            .store_unless_stale(cache_generation, cacheable.into_iter(), None);
        Ok(unmoved)
    }
}
