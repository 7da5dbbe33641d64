//! Claims from one shard after the other. A runner gets the jobs of the first shard that has any,
//! so that they don't wait for a slow shard. While any shard has a backlog, a claim skips a
//! priority if another shard may have due jobs of a higher one.

use std::collections::{BTreeMap, BTreeSet};

use async_trait::async_trait;
use hourhand_core::clock::{StoreClock, monotonic};
use hourhand_core::job::Priority;
use hourhand_store::checks::check_claim;
use hourhand_store::{
    BATCH_PAYLOAD_BYTES_MAX, ClaimJobs, ClaimRequest, Claimed, ClaimedJob, GetsKey, Lane,
    LaneClaim, LaneHead, StoreError,
};

use super::map::{Map, hash};
use super::moving::Unmoved;
use super::{ClusterStore, HOME, with_shard};

/// The head of a lane that was not checked. It counts as due, so the runner claims again.
const MAY_BE_DUE: LaneHead = LaneHead {
    due_ms: Some(1),
    suspect_ms: None,
};

/// The jobs that a shard may still have after a claim.
enum Left {
    Nothing,
    /// Perhaps jobs of this priority, or of a lower one.
    Lower(Priority),
    /// Unknown: the runner must send a heartbeat before it claims again.
    Unknown,
}

/// The state of one claim across shards.
struct Claiming {
    /// The request, reduced by the jobs claimed so far.
    rest: ClaimRequest,
    /// For each lane, whether its jobs run in shard 0 alone.
    at_home: Vec<bool>,
    due: Vec<ClaimedJob>,
    ahead: Vec<ClaimedJob>,
    /// The head (next due times) of each lane, by shard and index of the lane.
    heads: BTreeMap<(usize, usize), LaneHead>,
    damaged: u64,
    /// The slowest clock among the shards that returned jobs, or else among all that answered. With
    /// this clock, no job starts early.
    clock: Option<StoreClock>,
    /// The session's beat to return to the runner.
    beat: u64,
}

impl Claiming {
    /// The indexes of the request's lanes that are claimed in this shard.
    fn lanes_in(&self, shard: usize) -> Vec<usize> {
        (0..self.at_home.len())
            .filter(|index| shard == HOME || !self.at_home[*index])
            .collect()
    }

    fn has_jobs(&self) -> bool {
        self.due.len() + self.ahead.len() > 0
    }

    fn jobs(&self) -> impl Iterator<Item = &ClaimedJob> {
        self.due.iter().chain(&self.ahead)
    }

    /// Whether the claim returns now, without asking more shards.
    fn has_enough(&self) -> bool {
        let bytes: usize = self.jobs().map(|job| job.job.payload.len()).sum();
        let is_full = self.rest.due_max == 0 && (!self.due.is_empty() || self.rest.ahead_max == 0);
        // The jobs of a runner must not wait for a slow shard.
        let is_for_runner = self.rest.beat > 0;

        self.has_jobs() && (is_full || is_for_runner || bytes >= BATCH_PAYLOAD_BYTES_MAX)
    }

    /// Adds a claimed job, and reduces the remaining request by it.
    fn add_job(&mut self, job: ClaimedJob, is_due: bool) {
        let remaining = &mut self.rest;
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
            (&mut remaining.ahead_max, &mut self.ahead)
        };
        *room = room.saturating_sub(1);
        jobs.push(job);
    }

    fn answer(self, request: &ClaimRequest) -> Claimed {
        let Self {
            due: mut jobs,
            ahead,
            damaged,
            clock,
            beat,
            ..
        } = self;
        jobs.extend(ahead);

        let mut heads = vec![LaneHead::default(); request.lanes.len()];
        for ((_shard, index), head) in self.heads {
            heads[index] = heads[index].or_earlier(head);
        }

        let now_us = clock.map_or(0, |clock| clock.now_us());
        let next_due_ms = request.next_due_ms(&jobs, &heads);
        Claimed {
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
        for shard in self.spread_map().await? {
            self.try_relay(shard).await;
        }

        let per_shard = self.in_all(|shard| shard.lanes()).await?;
        let lanes: BTreeSet<Lane> = per_shard.into_iter().flatten().collect();
        Ok(lanes.into_iter().collect())
    }

    async fn claim(&self, request: &ClaimRequest) -> Result<Claimed, StoreError> {
        check_claim(request)?;
        // Heartbeats refresh the map, and signals show which shards have due jobs. A caller without
        // a beat gets neither.
        let asks_all_shards = request.beat == 0;
        if asks_all_shards {
            self.relay_all().await?;
        }

        let map = self.map();
        if map.is_single() {
            let claimed = self.home().claim(request).await?;
            self.note_beat(request, HOME, claimed.beat);
            return Ok(claimed);
        }

        let mut claiming = Claiming {
            rest: request.clone(),
            at_home: self.home_only_lanes(request),
            due: Vec::new(),
            ahead: Vec::new(),
            heads: BTreeMap::new(),
            damaged: 0,
            clock: None,
            beat: request.beat,
        };

        let unmoved = self.move_home(&map, request, &claiming.at_home).await?;
        for lane in &unmoved {
            claiming.heads.insert((lane.shard, lane.place), lane.head);
        }

        let mut turns = self.turns(&map, &claiming, asks_all_shards);
        while !turns.is_empty() && !claiming.has_enough() {
            turns.sort_by_key(|(_, highest)| *highest);
            let is_backlog_free = !asks_all_shards
                && turns
                    .iter()
                    .all(|(shard, _)| self.head_cache(*shard).lock().is_drained);
            let (shard, _) = turns.remove(0);

            // With a backlog, skip the priorities below those that the next shard may have.
            let lowest = match turns.first() {
                Some(&(_, highest_of_next)) if !is_backlog_free => highest_of_next,
                _ => Priority::Low,
            };
            match self.claim_in(shard, lowest, &mut claiming).await? {
                Left::Nothing => {}
                Left::Lower(highest) => turns.push((shard, highest)),
                Left::Unknown => {
                    return Ok(Claimed {
                        beat: 0,
                        ..claiming.answer(request)
                    });
                }
            }
        }

        self.complete_heads(&map, request, &unmoved, &mut claiming);
        Ok(claiming.answer(request))
    }

    /// Applies to shard 0 only. A job of another shard has no lease there, and stays unchanged.
    async fn give_keys(&self, jobs: &[GetsKey]) -> Result<u64, StoreError> {
        self.home().give_keys(jobs).await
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

        let is_home_only = |claim: &LaneClaim| {
            limited_kinds.contains(&claim.lane.served_kind())
                || self.0.with_state.lock().contains(&claim.lane.kind)
        };
        request.lanes.iter().map(is_home_only).collect()
    }

    /// Fills in the next due times that the claim did not read: from the cache, or as due now.
    fn complete_heads(
        &self,
        map: &Map,
        request: &ClaimRequest,
        unmoved: &[Unmoved],
        claiming: &mut Claiming,
    ) {
        for backlog in unmoved.iter().filter(|lane| lane.has_backlog) {
            // Shard 0 may have run out of this lane's jobs now.
            let lane = &request.lanes[backlog.place].lane;
            if claiming.jobs().any(|job| job.lane == *lane) {
                claiming
                    .heads
                    .insert((backlog.shard, backlog.place), MAY_BE_DUE);
            }
        }

        for shard in map.used() {
            let cache = self.head_cache(shard).lock();
            for index in claiming.lanes_in(shard) {
                let head = match cache.of(&request.lanes[index].lane) {
                    Some(cached) if !claiming.at_home[index] => cached,
                    _ => MAY_BE_DUE,
                };
                claiming.heads.entry((shard, index)).or_insert(head);
            }
        }
    }

    /// The shards to ask, at least one, in random order. Each comes with the highest priority that
    /// may be due there.
    fn turns(
        &self,
        map: &Map,
        claiming: &Claiming,
        asks_all_shards: bool,
    ) -> Vec<(usize, Priority)> {
        let request = &claiming.rest;
        let mut shuffled = map.used();
        shuffled.retain(|shard| *shard == HOME || !claiming.lanes_in(*shard).is_empty());

        let seed = getrandom::u64().unwrap_or(request.first_token);
        shuffled.sort_by_key(|shard| hash(&(seed ^ *shard as u64).to_le_bytes()));

        let may_have_jobs = |shard: &usize| {
            let cache = self.head_cache(*shard).lock();
            claiming.lanes_in(*shard).into_iter().any(|index| {
                claiming.at_home[index] || cache.may_have(&request.lanes[index].lane, request)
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
            .map(|shard| (shard, self.head_cache(shard).lock().highest()))
            .collect()
    }

    /// Claims jobs down to the priority `lowest` in one shard, adds them to `claiming`, and caches
    /// the shard's next due times.
    async fn claim_in(
        &self,
        shard: usize,
        lowest: Priority,
        claiming: &mut Claiming,
    ) -> Result<Left, StoreError> {
        let Some(beat) = self.beat_in(&claiming.rest, shard) else {
            return Ok(Left::Unknown);
        };

        let lane_indexes = claiming.lanes_in(shard);
        let lanes = lane_indexes
            .iter()
            .map(|index| claiming.rest.lanes[*index].clone())
            .collect();
        let request = ClaimRequest {
            lanes,
            beat,
            session: claiming.rest.session.clone(),
            ..claiming.rest
        };

        let cache = self.head_cache(shard);
        let cache_generation = cache.lock().changes;
        let claimed = self.shard(shard).claim_down_to(&request, lowest).await?;

        // Keep the slowest clock. The first shard with jobs replaces those without.
        let received_at = monotonic();
        let clock = StoreClock::new(claimed.now_us, received_at);
        if !claiming.has_jobs() && !claimed.jobs.is_empty() {
            claiming.clock = None;
        }
        claiming.clock = claiming
            .clock
            .into_iter()
            .chain([clock])
            .min_by_key(|clock| clock.us_at(received_at));

        if claimed.beat < beat {
            return Ok(Left::Unknown);
        }
        let runner_beat = self.note_beat(&claiming.rest, shard, claimed.beat);
        claiming.beat = claiming.beat.max(runner_beat);
        claiming.damaged += claimed.damaged;

        let now_ms = claimed.now_us / 1_000;
        let next_lower = Priority::ALL.into_iter().find(|lower| *lower > lowest);
        let last_due = claimed
            .jobs
            .iter()
            .rfind(|job| job.due_ms <= now_ms && !job.is_suspect());
        let highest_left = last_due.map(|job| job.job.priority).or(next_lower);

        for mut job in claimed.jobs {
            let is_due = job.due_ms <= now_ms;
            job.lease.record = with_shard(shard, job.lease.record);
            claiming.add_job(job, is_due);
        }
        for (&index, &head) in lane_indexes.iter().zip(&claimed.heads) {
            claiming.heads.insert((shard, index), head);
        }

        let has_more_by = |ms| claimed.next_due_ms.is_some_and(|due_ms| due_ms <= ms);
        let mut cache = cache.lock();
        cache.clock = Some(clock);
        cache.is_drained = !has_more_by(now_ms);
        let lanes = request.lanes.into_iter().map(|claim| claim.lane);
        cache.keep(cache_generation, lanes.zip(claimed.heads), highest_left);

        match next_lower {
            Some(priority) if has_more_by(now_ms + request.look_ahead_ms) => {
                Ok(Left::Lower(priority))
            }
            _ => Ok(Left::Nothing),
        }
    }
}
