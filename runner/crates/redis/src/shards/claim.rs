//! Claims from one shard after the other. A runner gets the jobs of the first shard that has any,
//! so that they don't wait for a slow shard. While any shard has a backlog, a claim skips a
//! priority if another shard may have due jobs of a higher one.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use hourhand_core::clock::{StoreClock, monotonic};
use hourhand_core::job::Priority;
use hourhand_store::checks::check_claim;
use hourhand_store::{
    BATCH_PAYLOAD_BYTES_MAX, ClaimJobs, ClaimReply, ClaimRequest, ClaimedJob, JobKeyAssignment,
    Lane, LaneClaimRequest, LaneNextDue, StoreError,
};

use super::map::{ShardMap, stable_hash};
use super::moving::LaneAwaitingShardMove;
use super::{ClusterStore, HOME_SHARD, global_record_id};

/// The next due time of a lane that was not checked. It has passed, so the runner claims again.
const MAY_BE_DUE: LaneNextDue = LaneNextDue::of_any_priority(Some(1));

/// The jobs that a shard may still have after a claim.
enum ShardBacklogAfterClaim {
    Nothing,
    /// Perhaps jobs of this priority, or of a lower one.
    LowerPriority(Priority),
    /// Unknown: the runner must send a heartbeat before it claims again.
    Unknown,
}

/// The state of one claim across shards.
struct MultiShardClaim {
    /// The request, reduced by the jobs claimed so far.
    remaining: ClaimRequest,
    /// For each lane, whether its jobs run in shard 0 alone.
    is_home_only: Vec<bool>,
    due: Vec<ClaimedJob>,
    prefetched: Vec<ClaimedJob>,
    /// By shard and index of the lane.
    next_due_times: BTreeMap<(usize, usize), LaneNextDue>,
    damaged: u64,
    /// The slowest clock among the shards that returned jobs, or else among all that answered. With
    /// this clock, no job starts early.
    clock: Option<StoreClock>,
    /// The session's beat to return to the runner.
    beat: u64,
}

impl MultiShardClaim {
    /// The indexes of the request's lanes that are claimed in this shard.
    fn lane_indexes_in(&self, shard: usize) -> Vec<usize> {
        (0..self.is_home_only.len())
            .filter(|index| shard == HOME_SHARD || !self.is_home_only[*index])
            .collect()
    }

    fn has_jobs(&self) -> bool {
        self.due.len() + self.prefetched.len() > 0
    }

    fn jobs(&self) -> impl Iterator<Item = &ClaimedJob> {
        self.due.iter().chain(&self.prefetched)
    }

    /// Whether the claim returns now, without asking more shards.
    fn has_enough(&self) -> bool {
        let bytes: usize = self.jobs().map(|job| job.job.payload.len()).sum();
        let is_full =
            self.remaining.due_max == 0 && (!self.due.is_empty() || self.remaining.ahead_max == 0);
        // The jobs of a runner must not wait for a slow shard.
        let is_for_runner = self.remaining.beat > 0;

        self.has_jobs() && (is_full || is_for_runner || bytes >= BATCH_PAYLOAD_BYTES_MAX)
    }

    /// Adds a claimed job, and reduces the remaining request by it.
    fn add_job(&mut self, job: ClaimedJob, is_due: bool) {
        let remaining = &mut self.remaining;
        remaining.first_token += 1;
        remaining.suspect &= !job.is_suspect();
        for claim in &mut remaining.lanes {
            if *claim.lane.served_kind() == job.job.kind {
                claim.kind_max = claim.kind_max.map(|max| max.saturating_sub(1));
            }
        }

        let (room, jobs) = if is_due {
            (&mut remaining.due_max, &mut self.due)
        } else {
            (&mut remaining.ahead_max, &mut self.prefetched)
        };
        *room = room.saturating_sub(1);
        jobs.push(job);
    }

    fn into_reply(self, request: &ClaimRequest) -> ClaimReply {
        let Self {
            due: mut jobs,
            prefetched,
            damaged,
            clock,
            beat,
            ..
        } = self;
        jobs.extend(prefetched);

        let mut heads = vec![LaneNextDue::default(); request.lanes.len()];
        for ((_shard, index), next_due) in self.next_due_times {
            heads[index] = heads[index].merged_with(next_due);
        }

        let now_us = clock.map_or(0, |clock| clock.now_us());
        let next_due_ms = request.next_due_ms(&jobs, &heads);
        ClaimReply {
            jobs,
            now_us,
            answered_us: now_us,
            next_due_ms,
            heads,
            damaged,
            beat,
        }
    }
}

#[async_trait]
impl ClaimJobs for ClusterStore {
    async fn lanes(&self) -> Result<Vec<Lane>, StoreError> {
        // A job in an outbox may be the first of its lane.
        for shard in self.sync_map_with_all().await? {
            self.try_relay(shard).await;
        }

        let per_shard = self.call_used_shards(|shard| shard.lanes()).await?;
        let lanes: BTreeSet<Lane> = per_shard.into_iter().flatten().collect();
        Ok(lanes.into_iter().collect())
    }

    async fn claim(&self, request: &ClaimRequest) -> Result<ClaimReply, StoreError> {
        check_claim(request)?;
        // Heartbeats refresh the map, and signals show which shards have due jobs. A caller without
        // a beat gets neither.
        let asks_all_shards = request.beat == 0;
        if asks_all_shards {
            self.relay_all_outboxes().await?;
        }

        let map = self.cached_map();
        if map.uses_only_home() {
            let reply = self.home_shard().claim(request).await?;
            self.record_claim_beat(request, HOME_SHARD, reply.beat);
            return Ok(reply);
        }

        let mut claiming = MultiShardClaim {
            remaining: request.clone(),
            is_home_only: self.home_only_lanes(request),
            due: Vec::new(),
            prefetched: Vec::new(),
            next_due_times: BTreeMap::new(),
            damaged: 0,
            clock: None,
            beat: request.beat,
        };

        let unmoved = self
            .move_jobs_to_home(&map, request, &claiming.is_home_only)
            .await?;
        for lane in &unmoved {
            claiming
                .next_due_times
                .insert((lane.shard, lane.lane_index), lane.next_due);
        }

        let mut turns = self.shards_to_ask(&map, &claiming, asks_all_shards);
        while !turns.is_empty() && !claiming.has_enough() {
            turns.sort_by_key(|(_, highest)| *highest);
            let is_backlog_free = !asks_all_shards
                && turns
                    .iter()
                    .all(|(shard, _)| self.next_due_cache(*shard).lock().is_drained);
            let (shard, _) = turns.remove(0);

            // With a backlog, skip the priorities below those that the next shard may have.
            let lowest = match turns.first() {
                Some(&(_, highest_of_next)) if !is_backlog_free => highest_of_next,
                _ => Priority::Low,
            };
            match self.claim_in_shard(shard, lowest, &mut claiming).await? {
                ShardBacklogAfterClaim::Nothing => {}
                ShardBacklogAfterClaim::LowerPriority(highest) => turns.push((shard, highest)),
                ShardBacklogAfterClaim::Unknown => {
                    return Ok(ClaimReply {
                        beat: 0,
                        ..claiming.into_reply(request)
                    });
                }
            }
        }

        self.fill_in_next_due_times(&map, request, &unmoved, &mut claiming);
        Ok(claiming.into_reply(request))
    }

    /// Applies to shard 0 only. A job of another shard has no lease there, and stays unchanged.
    async fn give_keys(&self, jobs: &[JobKeyAssignment]) -> Result<u64, StoreError> {
        self.home_shard().give_keys(jobs).await
    }
}

impl ClusterStore {
    /// For each lane of the request, whether its jobs run in shard 0 alone: its kind has state, or
    /// limits over all runners.
    fn home_only_lanes(&self, request: &ClaimRequest) -> Vec<bool> {
        // Of a kind that gets its keys from payloads, only the lane for keys has the limits.
        let with_limits = request.lanes.iter().filter(|claim| claim.fleet.is_some());
        let limited_kinds: BTreeSet<_> =
            with_limits.map(|claim| claim.lane.served_kind()).collect();

        let is_home_only = |claim: &LaneClaimRequest| {
            limited_kinds.contains(&claim.lane.served_kind())
                || self.0.kinds_with_state.lock().contains(&claim.lane.kind)
        };
        request.lanes.iter().map(is_home_only).collect()
    }

    /// Fills in the next due times that the claim did not read: from the cache, or as due now.
    fn fill_in_next_due_times(
        &self,
        map: &ShardMap,
        request: &ClaimRequest,
        unmoved: &[LaneAwaitingShardMove],
        claiming: &mut MultiShardClaim,
    ) {
        for backlog in unmoved.iter().filter(|lane| lane.has_backlog) {
            // Shard 0 may have run out of this lane's jobs now.
            let lane = &request.lanes[backlog.lane_index].lane;
            if claiming.jobs().any(|job| job.lane == *lane) {
                claiming
                    .next_due_times
                    .insert((backlog.shard, backlog.lane_index), MAY_BE_DUE);
            }
        }

        for shard in map.used_shards() {
            let cache = self.next_due_cache(shard).lock();
            for index in claiming.lane_indexes_in(shard) {
                let next_due = match cache.get(&request.lanes[index].lane) {
                    Some(cached) if !claiming.is_home_only[index] => cached,
                    _ => MAY_BE_DUE,
                };
                claiming
                    .next_due_times
                    .entry((shard, index))
                    .or_insert(next_due);
            }
        }
    }

    /// The shards to ask, at least one, in random order. Each comes with the highest priority that
    /// may be due there.
    fn shards_to_ask(
        &self,
        map: &ShardMap,
        claiming: &MultiShardClaim,
        asks_all_shards: bool,
    ) -> Vec<(usize, Priority)> {
        let request = &claiming.remaining;
        let mut shuffled = map.used_shards();
        shuffled
            .retain(|shard| *shard == HOME_SHARD || !claiming.lane_indexes_in(*shard).is_empty());

        let seed = getrandom::u64().unwrap_or(request.first_token);
        shuffled.sort_by_key(|shard| stable_hash(&(seed ^ *shard as u64).to_le_bytes()));

        let may_have_jobs = |shard: &usize| {
            let cache = self.next_due_cache(*shard).lock();
            claiming.lane_indexes_in(*shard).into_iter().any(|index| {
                claiming.is_home_only[index]
                    || cache.may_have_jobs(&request.lanes[index].lane, request)
            })
        };
        let likely: Vec<usize> = shuffled.iter().copied().filter(may_have_jobs).collect();
        let asked = if asks_all_shards || likely.is_empty() {
            shuffled
        } else {
            likely
        };

        asked
            .into_iter()
            .map(|shard| {
                (
                    shard,
                    self.next_due_cache(shard).lock().highest_due_priority(),
                )
            })
            .collect()
    }

    /// Claims jobs down to the priority `lowest` in one shard, adds them to `claiming`, and caches
    /// the shard's next due times.
    async fn claim_in_shard(
        &self,
        shard: usize,
        lowest: Priority,
        claiming: &mut MultiShardClaim,
    ) -> Result<ShardBacklogAfterClaim, StoreError> {
        let Some(beat) = self.beat_for_claim(&claiming.remaining, shard) else {
            return Ok(ShardBacklogAfterClaim::Unknown);
        };

        let lane_indexes = claiming.lane_indexes_in(shard);
        let lanes = lane_indexes
            .iter()
            .map(|index| claiming.remaining.lanes[*index].clone())
            .collect();
        let request = ClaimRequest {
            lanes,
            lowest_priority: lowest.min(claiming.remaining.lowest_priority),
            beat,
            session: claiming.remaining.session.clone(),
            ..claiming.remaining
        };

        let cache = self.next_due_cache(shard);
        let cache_generation = cache.lock().generation;
        let reply = self.shard(shard).claim(&request).await?;

        // Keep the slowest clock. The first shard with jobs replaces those without.
        let received_at = monotonic();
        let clock = StoreClock::new(reply.now_us, received_at);
        if !claiming.has_jobs() && !reply.jobs.is_empty() {
            claiming.clock = None;
        }
        claiming.clock = claiming
            .clock
            .into_iter()
            .chain([clock])
            .min_by_key(|clock| clock.us_at(received_at));

        if reply.beat < beat {
            return Ok(ShardBacklogAfterClaim::Unknown);
        }
        let runner_beat = self.record_claim_beat(&claiming.remaining, shard, reply.beat);
        claiming.beat = claiming.beat.max(runner_beat);
        claiming.damaged += reply.damaged;

        let now_ms = reply.now_us / 1_000;
        let next_lower = Priority::ALL
            .into_iter()
            .find(|lower| *lower > request.lowest_priority);
        let last_due = reply
            .jobs
            .iter()
            .rfind(|job| job.due_ms <= now_ms && !job.is_suspect());
        let highest_left = last_due.map(|job| job.job.priority).or(next_lower);

        for mut job in reply.jobs {
            let is_due = job.due_ms <= now_ms;
            job.lease.record = global_record_id(shard, job.lease.record);
            claiming.add_job(job, is_due);
        }
        for (&index, &next_due) in lane_indexes.iter().zip(&reply.heads) {
            claiming.next_due_times.insert((shard, index), next_due);
        }

        let has_more_by = |ms| reply.next_due_ms.is_some_and(|due_ms| due_ms <= ms);
        let mut cache = cache.lock();
        cache.clock = Some(clock);
        cache.is_drained = !has_more_by(now_ms);
        let lanes = request.lanes.into_iter().map(|claim| claim.lane);
        cache.store_unless_stale(cache_generation, lanes.zip(reply.heads), highest_left);

        match next_lower.filter(|priority| *priority <= claiming.remaining.lowest_priority) {
            Some(priority) if has_more_by(now_ms + request.look_ahead_ms) => {
                Ok(ShardBacklogAfterClaim::LowerPriority(priority))
            }
            _ => Ok(ShardBacklogAfterClaim::Nothing),
        }
    }
}
