//! Moves the jobs of kinds with state, or with limits over all runners, to shard 0, which holds the state and the limits. A
//! client that enqueues has no manifest and can't recognise such kinds, so each claim moves some of their jobs first.
//!
//! A job moves only when it is due and would be among the next to start in shard 0. So later jobs and backlogs stay in the
//! shards that have accepted them. While shard 0 is full, a lane gets due jobs there only when it has run out of them.

use hourhand_store::{BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX, ClaimRequest, LaneHead, StoreError};

use super::map::Map;
use super::{ClusterStore, HOME, each, grouped};
use crate::connection::Repeat;
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::reply::Items;

/// A due job moves once it would be among this many first jobs of its lane and priority in shard 0.
const NEXT_JOBS: usize = 32;
/// No signal comes when shard 0 wants more of a backlog, so callers ask this often.
const ASK_MS: u64 = 100;

/// The jobs that shard 0 takes: the answer of lua/shards/wants_jobs.lua.
struct Wanted {
    due_by_ms: u64,
    /// For each lane of the claim and each priority, the latest due time.
    latest_ms: Vec<[u64; 3]>,
}

/// A lane that still has jobs to move from a shard.
pub(super) struct Unmoved {
    pub(super) shard: usize,
    /// The index of the lane in the claim.
    pub(super) place: usize,
    /// When to claim again.
    pub(super) head: LaneHead,
    /// Whether some of them are due, and wait for shard 0 to want them.
    pub(super) has_backlog: bool,
}

impl ClusterStore {
    /// Moves one step of jobs from each other shard. `at_home` has for each lane whether its jobs run in shard 0 alone.
    pub(super) async fn move_home(
        &self,
        map: &Map,
        request: &ClaimRequest,
        at_home: &[bool],
    ) -> Result<Vec<Unmoved>, StoreError> {
        // Without a beat, the caller gets no signals that keep the heads up to date.
        let clock = self.0.shards[HOME]
            .heads
            .lock()
            .clock
            .filter(|_| request.beat > 0);
        let horizon_ms = clock.map(|clock| clock.now_us() / 1_000 + request.look_ahead_ms + 1);
        let (mut sources, mut unmoved) = (Vec::new(), Vec::new());
        for shard in map.others() {
            for place in
                (0..at_home.len()).filter(|n| at_home[*n] && !request.lanes[*n].lane.is_for_keys())
            {
                match self.0.shards[shard]
                    .heads
                    .lock()
                    .of(&request.lanes[place].lane)
                    .zip(horizon_ms)
                {
                    Some((head, horizon_ms))
                        if head.due_ms.is_none_or(|due_ms| due_ms > horizon_ms)
                            && head.suspect_ms.is_none() =>
                    {
                        unmoved.push(Unmoved {
                            shard,
                            place,
                            head,
                            has_backlog: false,
                        });
                    }
                    _ => sources.push((shard, place)),
                }
            }
        }
        if !sources.is_empty() {
            let wanted = self.wanted(request).await?;
            let depart = |(shard, places)| self.depart(shard, request, places, &wanted);
            unmoved.extend(each(grouped(sources), depart).await?.into_iter().flatten());
        }
        Ok(unmoved)
    }

    async fn wanted(&self, request: &ClaimRequest) -> Result<Wanted, StoreError> {
        let (store, lanes) = (self.home(), &request.lanes);
        let keys: Vec<String> = lanes
            .iter()
            .flat_map(|claim| store.keys.due(&claim.lane).into_iter().take(3))
            .collect();
        let is_full = self.is_full(HOME).await?;
        let args = [
            request.look_ahead_ms.to_string(),
            if is_full { 0 } else { NEXT_JOBS }.to_string(),
        ];
        let mut reply = Items::of(
            store
                .connection
                .script(&store.scripts.wants_jobs, &keys, &args, Repeat::Once)
                .await?,
        )?;
        let due_by_ms = reply.number()?;
        let of_lane = |_| Ok([reply.number()?, reply.number()?, reply.number()?]);
        let mut latest_ms = lanes
            .iter()
            .map(of_lane)
            .collect::<Result<Vec<[u64; 3]>, StoreError>>()?;
        // A claim that also names the lane for keys only passes the jobs on to that lane, where they then wait. With room,
        // they all move, so that the backlog of one key delays no other key.
        for (n, claim) in lanes.iter().enumerate().filter(|_| is_full) {
            let for_keys = claim.lane.for_keys();
            if let Some(twin) = lanes.iter().position(|other| other.lane == for_keys) {
                latest_ms[n] = [0, 1, 2].map(|part| latest_ms[n][part].min(latest_ms[twin][part]));
            }
        }
        Ok(Wanted {
            due_by_ms,
            latest_ms,
        })
    }

    async fn depart(
        &self,
        shard: usize,
        request: &ClaimRequest,
        places: Vec<usize>,
        Wanted {
            due_by_ms,
            latest_ms,
        }: &Wanted,
    ) -> Result<Vec<Unmoved>, StoreError> {
        let (store, heads) = (self.shard(shard), &self.0.shards[shard].heads);
        let lanes = Lanes::of(places.iter().map(|n| request.lanes[*n].lane.clone()));
        let [_, outbox, reserved] = store.keys.of_shards();
        let keys = [store.lane_keys(&lanes).await, vec![outbox, reserved]].concat();
        let mut args = [BATCH_MAX, BATCH_PAYLOAD_BYTES_MAX]
            .map(|n| n.to_string().into_bytes())
            .to_vec();
        let times: Vec<String> = places
            .iter()
            .flat_map(|n| latest_ms[*n])
            .map(|ms| ms.to_string())
            .collect();
        args.extend([due_by_ms.to_string(), times.join(" ")].map(String::into_bytes));
        push_lanes(&mut args, &lanes);
        let changes = heads.lock().changes;
        let mut reply = Items::of(
            store
                .connection
                .script(&store.scripts.depart, &keys, &args, Repeat::Once)
                .await?,
        )?;
        let has_moved = reply.number::<u64>()? > 0;
        if has_moved {
            self.try_relay(shard).await;
        }
        let (mut unmoved, mut settled) = (Vec::new(), Vec::new());
        for (place, lane) in places.into_iter().zip(lanes.list) {
            let mut head = LaneHead {
                due_ms: reply.text()?.parse().ok(),
                suspect_ms: None,
            };
            let has_backlog = head.due_ms.is_some_and(|due_ms| due_ms <= *due_by_ms);
            if !has_backlog {
                settled.push((lane, head));
            } else if !has_moved {
                head.due_ms = Some(due_by_ms + ASK_MS);
            }
            unmoved.push(Unmoved {
                shard,
                place,
                head,
                has_backlog,
            });
        }
        heads.lock().keep(changes, settled.into_iter(), None);
        Ok(unmoved)
    }
}
