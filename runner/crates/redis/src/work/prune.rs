//! Pruning: removes the jobs and ids that retention no longer keeps. With many lanes, each call
//! covers only some of them.

use std::collections::BTreeMap;

use async_trait::async_trait;
use hourhand_core::names::Name;
use hourhand_store::{KindRetention, PruneJobs, PruneProgress, RetentionInForce, StoreError};

use super::settle::push_retention_policy;
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::keys::{lane_of_size_counter, parse_lane};
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::reply::ArrayReplyReader;
use crate::format::scan::{SCAN_START, scan_command};

/// About how many lanes one call looks at.
const LANES_PER_CALL: usize = 200;
/// A finished index has up to four counters in `sizes`.
const COUNTERS_PER_INDEX: usize = 4;
/// Most lanes of one script, and most jobs that it removes.
const LANES_PER_SCRIPT: usize = 100;
const JOBS_PER_SCRIPT: usize = 500;

/// Progress of the current round through all lanes.
#[derive(Debug, Clone, Default)]
pub(crate) struct PruneRound {
    /// Where the next call continues.
    position: PruneLaneCursor,
    /// Whether there are unlisted idle lanes, which can be found only by their finished indexes.
    has_unlisted_lanes: bool,
    /// Milliseconds until the earliest expiry in the lanes that this round has covered.
    next_expiry_in_ms: Option<u64>,
}

#[derive(Debug, Clone, Default)]
struct PruneLaneCursor {
    source: PruneLaneSource,
    /// `None` at the start of the source.
    cursor: Option<String>,
}

/// Where a round finds lanes: first in the set `lanes`, then among the counters of finished
/// indexes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
enum PruneLaneSource {
    #[default]
    LaneList,
    FinishedIndexes,
}

#[async_trait]
impl PruneJobs for RedisStore {
    async fn prune(&self, in_force: &RetentionInForce) -> Result<PruneProgress, StoreError> {
        self.prune_journals().await?;

        let mut round = self.prune_round.lock().await;
        let (lanes, next) = self.next_lanes_to_prune(&round).await?;

        let mut pruned = PruneProgress::default();
        let mut dropped = BTreeMap::new();
        let mut newly_unlisted = 0;
        for step in lanes.list.chunks(LANES_PER_SCRIPT) {
            let lanes = NumberedLanes::new(step.iter().cloned()).with_twins();
            let mut args = vec![
                JOBS_PER_SCRIPT.to_string().into(),
                self.id_retention.bytes.to_string().into(),
            ];
            push_lanes(&mut args, &lanes);
            for lane in step {
                self.push_limits(&mut args, in_force.of(lane));
            }
            let keys = self.lane_keys(&lanes);
            let reply = self
                .connection
                .run_script(&self.scripts.prune, &keys, &args, ResendPolicy::Once)
                .await?;

            let mut items = ArrayReplyReader::new(reply)?;
            pruned.jobs += items.next_number::<u64>()?;
            pruned.ids += items.next_number::<u64>()?;
            pruned.more = items.next_number::<u64>()? > 0;
            let again_ms: Option<u64> = items.next_optional_number()?;
            round.next_expiry_in_ms = [round.next_expiry_in_ms, again_ms]
                .into_iter()
                .flatten()
                .min();
            round.has_unlisted_lanes = items.next_number::<u64>()? > 0;
            newly_unlisted += items.next_number::<u64>()?;
            for lane in step {
                let total = items.next_number()?;
                dropped.entry(lane.queue.clone()).or_insert(total);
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
                round.position = position;
                pruned.again_ms = Some(0);
                // Where jobs were removed, there are probably more.
                pruned.more = pruned.jobs + newly_unlisted > 0;
            }
            None => {
                pruned.again_ms = round.next_expiry_in_ms;
                pruned.round = true;
                *round = PruneRound {
                    has_unlisted_lanes: round.has_unlisted_lanes,
                    ..PruneRound::default()
                };
            }
        }
        Ok(pruned)
    }
}

impl RedisStore {
    fn push_limits(&self, args: &mut Vec<Vec<u8>>, limits: Option<KindRetention>) {
        let Some(limits) = limits else {
            args.push("0".into());
            return;
        };
        args.push("1".into());
        push_retention_policy(args, limits.finished, self.id_retention);
        push_retention_policy(args, limits.dead, self.id_retention);
    }

    /// The next lanes to prune, and where the next call continues; `None` at the end of the round.
    async fn next_lanes_to_prune(
        &self,
        round: &PruneRound,
    ) -> Result<(NumberedLanes, Option<PruneLaneCursor>), StoreError> {
        let PruneLaneCursor { source, mut cursor } = round.position.clone();
        let (command, key, count) = match source {
            PruneLaneSource::LaneList => ("SSCAN", "lanes", LANES_PER_CALL),
            PruneLaneSource::FinishedIndexes => {
                ("HSCAN", "sizes", LANES_PER_CALL * COUNTERS_PER_INDEX)
            }
        };

        let mut lanes = Vec::new();
        loop {
            let from = cursor.as_deref().unwrap_or(SCAN_START);
            let cmd = scan_command(command, self.keys.global(key), from, count);
            let (next, mut items) = self.scan_step(&cmd).await?;
            while !items.is_empty() {
                let name = items.next_text()?;
                if source == PruneLaneSource::LaneList {
                    lanes.extend(parse_lane(name.as_bytes()));
                } else {
                    let _bytes = items.next_value()?;
                    lanes.extend(lane_of_size_counter(&name));
                }
            }

            cursor = next;
            if cursor.is_none() || lanes.len() >= LANES_PER_CALL {
                break;
            }
        }

        let next_position = if cursor.is_some() {
            Some(PruneLaneCursor { source, cursor })
        } else if source == PruneLaneSource::LaneList && round.has_unlisted_lanes {
            Some(PruneLaneCursor {
                source: PruneLaneSource::FinishedIndexes,
                cursor: None,
            })
        } else {
            None
        };

        Ok((NumberedLanes::new(lanes), next_position))
    }
}
