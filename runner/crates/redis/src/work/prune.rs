//! Pruning: removes the jobs and ids that retention no longer keeps. With many lanes, each call covers only some of them.

use std::collections::BTreeMap;

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::{Lane, PruneJobs, Pruned, StoreError};

use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::keys::{finished_lane, listed_lane};
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::reply::Items;
use crate::format::scan::step_of;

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
    /// Where the next call continues: in the list of lanes or in the names of finished indexes, with a cursor.
    at: (Names, String),
    /// Whether there are unlisted idle lanes, which can be found only by their finished indexes.
    unlisted: bool,
    /// Milliseconds until the earliest expiry in the lanes that this round has covered.
    again_ms: Option<u64>,
}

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
        let (mut dropped, mut rested) = (BTreeMap::new(), 0);
        for step in lanes.list.chunks(SCRIPT_LANES) {
            let lanes = Lanes::of(step.iter().cloned());
            let mut args = vec![
                SCRIPT_JOBS.to_string().into(),
                self.id_memory.bytes.to_string().into(),
            ];
            push_lanes(&mut args, &lanes);
            let reply = self
                .connection
                .script(
                    &self.scripts.prune,
                    &self.lane_keys(&lanes).await,
                    &args,
                    Repeat::Once,
                )
                .await?;
            let mut items = Items::of(reply)?;
            pruned.jobs += items.number::<u64>()?;
            pruned.ids += items.number::<u64>()?;
            pruned.more = items.number::<u64>()? > 0;
            let again_ms: Option<u64> = items.text()?.parse().ok();
            round.again_ms = [round.again_ms, again_ms].into_iter().flatten().min();
            round.unlisted = items.number::<u64>()? > 0;
            rested += items.number::<u64>()?;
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
            Some(at) => {
                round.at = at;
                pruned.again_ms = Some(0);
                // Where jobs were removed, there are probably more.
                pruned.more = pruned.jobs + rested > 0;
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
    ) -> Result<(Lanes, Option<(Names, String)>), StoreError> {
        let (names, mut cursor) = round.at.clone();
        // Whether a lane is idle also depends on the lane whose kind equals the queue's name. The scan of finished indexes
        // finds that lane by itself.
        let all = |lanes: Vec<Lane>, names| match names {
            Names::Listed => Lanes::of(lanes).with_namesakes(),
            Names::Finished => Lanes::of(lanes),
        };
        let mut lanes = Vec::new();
        while lanes.len() < CALL_LANES {
            let (command, key, count) = match names {
                Names::Listed => ("SSCAN", "lanes", CALL_LANES),
                Names::Finished => ("HSCAN", "sizes", CALL_LANES * COUNTERS),
            };
            let from = if cursor.is_empty() { "0" } else { &cursor };
            let mut cmd = redis::cmd(command);
            cmd.arg(self.keys.global(key))
                .arg(from)
                .arg("COUNT")
                .arg(count);
            let (next, mut items) = step_of(self.connection.command(&cmd, Repeat::Once).await?)?;
            while !items.is_empty() {
                let name = items.text()?;
                if names == Names::Listed {
                    lanes.extend(listed_lane(name.as_bytes()));
                } else {
                    items.value()?;
                    lanes.extend(finished_lane(&name));
                }
            }
            match (next, names) {
                (Some(next), _) => cursor = next,
                (None, Names::Listed) if round.unlisted => {
                    return Ok((all(lanes, names), Some((Names::Finished, String::new()))));
                }
                (None, _) => return Ok((all(lanes, names), None)),
            }
        }
        Ok((all(lanes, names), Some((names, cursor))))
    }
}
