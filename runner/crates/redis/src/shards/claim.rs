//! Claims from one shard after the other. A runner gets the jobs of the first shard that has any, so that they don't wait
//! for a slow shard. While any shard has a backlog, a claim skips a priority if another shard may have due jobs of a higher
//! one.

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
    /// The slowest clock among the shards that returned jobs, or else among all that answered. With this clock, no job
    /// starts early.
    clock: Option<StoreClock>,
    /// The session's beat to return to the runner.
    beat: u64,
}

impl Claiming {
    /// The indexes of the request's lanes that are claimed in this shard.
    fn lanes_in(&self, shard: usize) -> Vec<usize> {
        (0..self.at_home.len())
            .filter(|n| shard == HOME || !self.at_home[*n])
            .collect()
    }

    fn has_jobs(&self) -> bool {
        self.due.len() + self.ahead.len() > 0
    }

    fn has_enough(&self) -> bool {
        let bytes: usize = self
            .due
            .iter()
            .chain(&self.ahead)
            .map(|job| job.job.payload.len())
            .sum();
        let is_full = self.rest.due_max == 0 && (!self.due.is_empty() || self.rest.ahead_max == 0);
        self.has_jobs() && (is_full || self.rest.beat > 0 || bytes >= BATCH_PAYLOAD_BYTES_MAX)
    }

    fn add_job(&mut self, job: ClaimedJob, is_due: bool) {
        let rest = &mut self.rest;
        rest.first_token += 1;
        rest.suspect &= !job.is_suspect();
        for claim in rest
            .lanes
            .iter_mut()
            .filter(|claim| *claim.lane.served_kind() == job.job.kind)
        {
            claim.kind_max = claim.kind_max.map(|most| most.saturating_sub(1));
        }
        let (room, jobs) = if is_due {
            (&mut rest.due_max, &mut self.due)
        } else {
            (&mut rest.ahead_max, &mut self.ahead)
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
        self.heads
            .into_iter()
            .for_each(|((_, n), head)| heads[n] = heads[n].or_earlier(head));
        let (now_us, next_due_ms) = (
            clock.map_or(0, |clock| clock.now_us()),
            request.next_due_ms(&jobs, &heads),
        );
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
        let lanes: BTreeSet<Lane> = self
            .in_all(|shard| shard.lanes())
            .await?
            .into_iter()
            .flatten()
            .collect();
        Ok(lanes.into_iter().collect())
    }

    async fn claim(&self, request: &ClaimRequest) -> Result<Claimed, StoreError> {
        check_claim(request)?;
        // Heartbeats refresh the map, and signals show which shards have due jobs. A caller without a beat gets neither.
        let looks_at_all = request.beat == 0;
        if looks_at_all {
            self.relay_all().await?;
        }
        let map = self.map();
        if map.is_single() {
            let claimed = self.home().claim(request).await?;
            self.note_beat(request, HOME, claimed.beat);
            return Ok(claimed);
        }
        // Of a kind that gets its keys from payloads, only the lane for keys has the limits.
        let with_limits = request.lanes.iter().filter(|claim| claim.fleet.is_some());
        let limited: BTreeSet<_> = with_limits.map(|claim| claim.lane.served_kind()).collect();
        let runs_at_home = |claim: &LaneClaim| {
            limited.contains(&claim.lane.served_kind())
                || self.0.with_state.lock().contains(&claim.lane.kind)
        };
        let mut claiming = Claiming {
            rest: request.clone(),
            at_home: request.lanes.iter().map(runs_at_home).collect(),
            due: Vec::new(),
            ahead: Vec::new(),
            heads: BTreeMap::new(),
            damaged: 0,
            clock: None,
            beat: request.beat,
        };
        let unmoved = self.move_home(&map, request, &claiming.at_home).await?;
        claiming.heads.extend(
            unmoved
                .iter()
                .map(|lane| ((lane.shard, lane.place), lane.head)),
        );
        let mut turns = self.turns(&map, &claiming, looks_at_all);
        while !turns.is_empty() && !claiming.has_enough() {
            turns.sort_by_key(|(_, highest)| *highest);
            let is_drained = !looks_at_all
                && turns
                    .iter()
                    .all(|(shard, _)| self.0.shards[*shard].heads.lock().is_drained);
            let (shard, _) = turns.remove(0);
            let lowest = turns
                .first()
                .filter(|_| !is_drained)
                .map_or(Priority::Low, |(_, highest)| *highest);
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
        for Unmoved { shard, place, .. } in unmoved.into_iter().filter(|lane| lane.has_backlog) {
            // Shard 0 may have run out of this lane's jobs now.
            if claiming
                .due
                .iter()
                .chain(&claiming.ahead)
                .any(|job| job.lane == request.lanes[place].lane)
            {
                claiming.heads.insert((shard, place), MAY_BE_DUE);
            }
        }
        for shard in map.used() {
            let heads = self.0.shards[shard].heads.lock();
            for n in claiming.lanes_in(shard) {
                let known = heads
                    .of(&request.lanes[n].lane)
                    .filter(|_| !claiming.at_home[n]);
                claiming
                    .heads
                    .entry((shard, n))
                    .or_insert(known.unwrap_or(MAY_BE_DUE));
            }
        }
        Ok(claiming.answer(request))
    }

    /// Applies to shard 0 only. A job of another shard has no lease there, and stays unchanged.
    async fn give_keys(&self, jobs: &[GetsKey]) -> Result<u64, StoreError> {
        self.home().give_keys(jobs).await
    }
}

impl ClusterStore {
    /// The shards to ask, at least one, in random order. Each comes with the highest priority that may be due there.
    fn turns(&self, map: &Map, claiming: &Claiming, looks_at_all: bool) -> Vec<(usize, Priority)> {
        let request = &claiming.rest;
        let mut all = map.used();
        all.retain(|shard| *shard == HOME || !claiming.lanes_in(*shard).is_empty());
        let chance = getrandom::u64().unwrap_or(request.first_token);
        all.sort_by_key(|shard| hash(&(chance ^ *shard as u64).to_le_bytes()));
        let may_have = |shard: &usize| {
            let heads = self.0.shards[*shard].heads.lock();
            claiming
                .lanes_in(*shard)
                .into_iter()
                .any(|n| claiming.at_home[n] || heads.may_have(&request.lanes[n].lane, request))
        };
        let likely: Vec<usize> = all.iter().copied().filter(may_have).collect();
        let asked = if looks_at_all || likely.is_empty() {
            all
        } else {
            likely
        };
        asked
            .into_iter()
            .map(|shard| (shard, self.0.shards[shard].heads.lock().highest()))
            .collect()
    }

    async fn claim_in(
        &self,
        shard: usize,
        lowest: Priority,
        claiming: &mut Claiming,
    ) -> Result<Left, StoreError> {
        let Some(beat) = self.beat_in(&claiming.rest, shard) else {
            return Ok(Left::Unknown);
        };
        let places = claiming.lanes_in(shard);
        let lanes = places
            .iter()
            .map(|n| claiming.rest.lanes[*n].clone())
            .collect();
        let request = ClaimRequest {
            lanes,
            beat,
            session: claiming.rest.session.clone(),
            ..claiming.rest
        };
        let heads = &self.0.shards[shard].heads;
        let changes = heads.lock().changes;
        let claimed = self.shard(shard).claim_down_to(&request, lowest).await?;
        let arrived = monotonic();
        let clock = StoreClock::new(claimed.now_us, arrived);
        if !claiming.has_jobs() && !claimed.jobs.is_empty() {
            claiming.clock = None;
        }
        claiming.clock = claiming
            .clock
            .into_iter()
            .chain([clock])
            .min_by_key(|clock| clock.us_at(arrived));
        if claimed.beat < beat {
            return Ok(Left::Unknown);
        }
        claiming.beat = claiming
            .beat
            .max(self.note_beat(&claiming.rest, shard, claimed.beat));
        claiming.damaged += claimed.damaged;
        let now_ms = claimed.now_us / 1_000;
        let lower = Priority::ALL.into_iter().find(|lower| *lower > lowest);
        let last = claimed
            .jobs
            .iter()
            .rfind(|job| job.due_ms <= now_ms && !job.is_suspect());
        let priority = last.map(|job| job.job.priority).or(lower);
        for mut job in claimed.jobs {
            let is_due = job.due_ms <= now_ms;
            job.lease.record = with_shard(shard, job.lease.record);
            claiming.add_job(job, is_due);
        }
        claiming.heads.extend(
            places
                .iter()
                .zip(&claimed.heads)
                .map(|(n, head)| ((shard, *n), *head)),
        );
        let has_more_by = |ms| claimed.next_due_ms.is_some_and(|due_ms| due_ms <= ms);
        let mut heads = heads.lock();
        (heads.clock, heads.is_drained) = (Some(clock), !has_more_by(now_ms));
        heads.keep(
            changes,
            request
                .lanes
                .into_iter()
                .map(|claim| claim.lane)
                .zip(claimed.heads),
            priority,
        );
        Ok(lower
            .filter(|_| has_more_by(now_ms + request.look_ahead_ms))
            .map_or(Left::Nothing, Left::Lower))
    }
}
