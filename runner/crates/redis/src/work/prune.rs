//! Pruning: removes the jobs and ids that retention no longer keeps. With many lanes, each call
//! covers only some of them.

use std::collections::BTreeMap;

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::{PruneJobs, Pruned, StoreError};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::keys::{finished_lane, listed_lane};
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::reply::Items;
use crate::format::scan::{SCAN_START, scan_command};

/// About how many lanes one call looks at.
const CALL_LANES: usize = 200;
/// A finished index has up to four counters in `sizes`.
const COUNTERS: usize = 4;
/// Most lanes of one script, and most jobs that it removes.
const SCRIPT_LANES: usize = 100;
const SCRIPT_JOBS: usize = 500;

/// Progress of the current round through all lanes.
#[derive(Debug, Clone, Default)]
pub(crate) struct Round {
    /// Where the next call continues.
    at: LaneScanPosition,
    /// Whether there are unlisted idle lanes, which can be found only by their finished indexes.
    unlisted: bool,
    /// Milliseconds until the earliest expiry in the lanes that this round has covered.
    again_ms: Option<u64>,
}

#[derive(Debug, Clone, Default)]
struct LaneScanPosition {
    source: Names,
    /// `None` at the start of the source.
    cursor: Option<String>,
}

/// Where a round finds lanes: first in the set `lanes`, then among the counters of finished
/// indexes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum Names {
    #[default]
    Listed,
    Finished,
}

#[async_trait]
impl PruneJobs for RedisStore {
    async fn prune(&self) -> Result<Pruned, StoreError> {
        self.prune_journals().await?;

        let mut round = self.prune_round.lock().await;
        let (lanes, next) = self.lanes_from(&round).await?;

        let mut pruned = Pruned::default();
        let mut dropped = BTreeMap::new();
        let mut newly_unlisted = 0;
        for step in lanes.list.chunks(SCRIPT_LANES) {
            let lanes = Lanes::of(step.iter().cloned());
            let mut args = vec![
                SCRIPT_JOBS.to_string().into(),
                self.id_memory.bytes.to_string().into(),
            ];
            push_lanes(&mut args, &lanes);
            let keys = self.lane_keys(&lanes);
            let reply = self
                .connection
                .script(&self.scripts.prune, &keys, &args, Repeat::Once)
                .await?;

            let mut items = Items::of(reply)?;
            pruned.jobs += items.number::<u64>()?;
            pruned.ids += items.number::<u64>()?;
            pruned.more = items.number::<u64>()? > 0;
            let again_ms: Option<u64> = items.next_optional_number()?;
            round.again_ms = [round.again_ms, again_ms].into_iter().flatten().min();
            round.unlisted = items.number::<u64>()? > 0;
            newly_unlisted += items.number::<u64>()?;
            for lane in step {
                dropped.insert(lane.queue.clone(), items.number()?);
            }

            if pruned.more {
                break;
            }
        }
        pruned.dead_dropped = dropped.into_iter().collect::<Vec<(Name, u64)>>();

        if pruned.more {
            // Continue with the same lanes: each script call removes a limited number of jobs.
            pruned.again_ms = Some(0);
            return Ok(pruned);
        }

        match next {
            Some(position) => {
                round.at = position;
                pruned.again_ms = Some(0);
                // Where jobs were removed, there are probably more.
                pruned.more = pruned.jobs + newly_unlisted > 0;
            }
            None => {
                pruned.again_ms = round.again_ms;
                pruned.round = true;
                *round = Round {
                    unlisted: round.unlisted,
                    ..Round::default()
                };
            }
        }
        Ok(pruned)
    }
}

impl RedisStore {
    /// The next lanes to prune, and where the next call continues; `None` at the end of the round.
    async fn lanes_from(
        &self,
        round: &Round,
    ) -> Result<(Lanes, Option<LaneScanPosition>), StoreError> {
        let LaneScanPosition { source, mut cursor } = round.at.clone();
        let (command, key, count) = match source {
            Names::Listed => ("SSCAN", "lanes", CALL_LANES),
            Names::Finished => ("HSCAN", "sizes", CALL_LANES * COUNTERS),
        };

        let mut lanes = Vec::new();
        loop {
            let from = cursor.as_deref().unwrap_or(SCAN_START);
            let cmd = scan_command(command, self.keys.global(key), from, count);
            let (next, mut items) = self.scan_step(&cmd).await?;
            while !items.is_empty() {
                let name = items.text()?;
                if source == Names::Listed {
                    lanes.extend(listed_lane(name.as_bytes()));
                } else {
                    let _bytes = items.value()?;
                    lanes.extend(finished_lane(&name));
                }
            }

            cursor = next;
            if cursor.is_none() || lanes.len() >= CALL_LANES {
                break;
            }
        }

        let next_position = if cursor.is_some() {
            Some(LaneScanPosition { source, cursor })
        } else if source == Names::Listed && round.unlisted {
            Some(LaneScanPosition {
                source: Names::Finished,
                cursor: None,
            })
        } else {
            None
        };

        // Whether a lane is idle also depends on the lane whose kind equals the queue's name. The
        // scan of finished indexes finds that lane by itself.
        let lanes = match source {
            Names::Listed => Lanes::of(lanes).with_namesakes(),
            Names::Finished => Lanes::of(lanes),
        };
        Ok((lanes, next_position))
    }
}
