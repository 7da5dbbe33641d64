//! Claiming: the Rust side of lua/work/claim.lua, and of lua/work/claim_lane.lua for most claims.

use std::collections::BTreeSet;
use std::sync::atomic::Ordering::Relaxed;

use async_trait::async_trait;
use bytes::Bytes;
use hourhand_core::job::JobMarks;
use hourhand_core::names::Name;
use hourhand_store::checks::check_claim;
use hourhand_store::{
    BATCH_PAYLOAD_BYTES_MAX, ClaimJobs, ClaimReply, ClaimRequest, ClaimedJob, FleetLimits,
    JobKeyAssignment, Lane, LaneClaimRequest, LaneNextDue, Lease, StoreError, ThroughputLimits,
};
use redis::Value;

use super::commit::due_index_number;
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::arguments::ScriptArguments;
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::record::{
    FIELD_SEPARATOR, encode_record_around_id, parse_lease_fields, parse_record_with, record_id_text,
};
use crate::format::reply::{ArrayReplyReader, into_number, unexpected_data};

/// The items for each job in the reply to a claim: record id, record and lease.
const ITEMS_PER_JOB: usize = 3;
/// Room for the arguments of a claim of one lane.
const TYPICAL_ARGUMENTS: usize = 14;

/// The first keys of both scripts.
const CLAIM_KEYS: [&str; 10] = [
    "jobs", "running", "paused", "totals", "sessions", "holders", "meta", "past", "sizes",
    "recalls",
];
const DAMAGE_KEYS: [&str; 2] = ["orphans", "malformed"];
/// Keys that lua/work/settle.lua writes, which a claim of jobs in gates checks first.
const SETTLE_KEYS: [&str; 4] = ["ids", "logs", "memory", "made"];
const GATE_KEYS: [&str; 7] = [
    "lines", "open", "gates", "holds", "places", "rests", "members",
];

#[async_trait]
impl ClaimJobs for RedisStore {
    async fn lanes(&self) -> Result<Vec<Lane>, StoreError> {
        let lanes = self.listed_lanes().await?;
        self.remember_keyed_lanes(&lanes);
        let served: BTreeSet<Lane> = lanes.into_iter().map(Lane::served).collect();
        Ok(served.into_iter().collect())
    }

    async fn claim(&self, request: &ClaimRequest) -> Result<ClaimReply, StoreError> {
        check_claim(request)?;

        // Keyed lanes (lanes for jobs with keys), if there are any, follow the requested lanes,
        // unless they are among them.
        let mut with_keyed_lane =
            self.indexes_with_keyed_lane(request.lanes.iter().map(|claim| &claim.lane));
        with_keyed_lane.retain(|index| {
            let for_keys = request.lanes[*index].lane.for_keys();
            request.lanes.iter().all(|claim| claim.lane != for_keys)
        });

        // A claim is never retried after a lost reply: it would take jobs twice. The runner finds
        // those jobs in the list of leases and releases them, which doesn't count as an attempt.
        let mut reply = match fast_path_lane(request) {
            Some(claim) if with_keyed_lane.is_empty() => self.try_fast_claim(request, claim).await,
            _ => Ok(Value::Nil),
        };
        if reply == Ok(Value::Nil) {
            reply = self
                .claim_with_general_script(request, &with_keyed_lane)
                .await;
        }

        if matches!(reply, Err(StoreError::Unreachable(_))) {
            // The runner lists the leases over the heartbeat connection, which may be dead too.
            self.heartbeat_connection.try_disconnect();
        }
        read_claim_reply(reply?, request, &with_keyed_lane)
    }

    async fn give_keys(&self, jobs: &[JobKeyAssignment]) -> Result<u64, StoreError> {
        let lanes = NumberedLanes::new(jobs.iter().flat_map(|assignment| {
            [
                assignment.job.lane.clone(),
                assignment.job.lane.clone().served().for_keys(),
            ]
        }));

        let mut args = Vec::new();
        push_lanes(&mut args, &lanes);
        for assignment in jobs {
            let ClaimedJob {
                job,
                lane,
                lease,
                due_ms,
                ..
            } = &assignment.job;
            let target = lane.clone().served().for_keys();
            let (before_id, after_id) = encode_record_around_id(job, &target, *due_ms);
            // The record keeps its times and its payload.
            let options = after_id
                .split(|b| *b == FIELD_SEPARATOR)
                .nth(3)
                .unwrap_or_default();

            let lane_numbers =
                [lane, &target].map(|lane| lanes.number(lane).to_string().into_bytes());
            args.extend(lane_numbers);
            args.extend([
                record_id_text(lease.record).into(),
                lease.session.0.as_bytes().to_vec(),
                lease.token.to_string().into(),
                before_id,
                [&[FIELD_SEPARATOR][..], options, &[FIELD_SEPARATOR]].concat(),
            ]);
        }

        // Safe to retry: the session no longer holds the leases by then.
        let keys = self.lane_keys(&lanes);
        let reply = self
            .connection
            .run_script(&self.scripts.give_keys, &keys, &args, ResendPolicy::Once)
            .await?;
        into_number(reply)
    }
}

impl RedisStore {
    /// The fast path, lua/work/claim_lane.lua. Returns nil, and claims nothing, if the claim needs
    /// the general script.
    async fn try_fast_claim(
        &self,
        request: &ClaimRequest,
        claim: &LaneClaimRequest,
    ) -> Result<Value, StoreError> {
        let mut keys = self.keys.globals_named(&CLAIM_KEYS);
        let indexes = self.keys.due_indexes(&claim.lane);
        keys.extend(indexes.iter().map(String::as_str));

        let mut args = leading_arguments(request);
        args.push_number(BATCH_PAYLOAD_BYTES_MAX);
        args.push_number(request.beat);
        args.push_number(u8::from(self.publishes_due_times.load(Relaxed)));
        args.push(claim.lane.queue.as_str());
        args.push(claim.lane.kind.as_str());
        args.push_number(claim.max_attempts);
        args.push(due_index_number(request.lowest_priority));

        self.run_claim(&self.scripts.claim_lane, &keys, &args.slices())
            .await
    }

    /// Runs lua/work/claim.lua. `with_keyed_lane` has the indexes of the requested lanes whose keyed
    /// lanes are added to the call.
    async fn claim_with_general_script(
        &self,
        request: &ClaimRequest,
        with_keyed_lane: &[usize],
    ) -> Result<Value, StoreError> {
        let mut args = leading_arguments(request);
        args.push_number(u8::from(request.suspect));
        args.push_number(BATCH_PAYLOAD_BYTES_MAX);
        args.push_number(request.beat);
        args.push_number(u8::from(self.publishes_due_times.load(Relaxed)));
        args.push(due_index_number(request.lowest_priority));

        let lanes = request
            .lanes
            .iter()
            .map(|claim| (claim, claim.lane.clone()));
        let keyed = with_keyed_lane.iter().map(|index| {
            let claim = &request.lanes[*index];
            (claim, claim.lane.for_keys())
        });

        let mut indexes = Vec::new();
        let mut needs_gates = false;
        for (claim, lane) in lanes.chain(keyed) {
            needs_gates |= lane.is_for_keys() || claim.fleet.is_some();
            indexes.extend(self.keys.due_indexes(&lane));
            args.push(lane.queue.as_str());
            args.push(lane.kind.as_str());
            args.push(lane_settings_text(claim));
            args.push_number(claim.quota);
        }

        let mut keys = self.keys.globals_named(&CLAIM_KEYS);
        keys.extend(self.keys.globals_named(&DAMAGE_KEYS));
        keys.extend(indexes.iter().map(String::as_str));
        if needs_gates {
            keys.extend(self.keys.globals_named(&GATE_KEYS));
            keys.extend(self.keys.globals_named(&SETTLE_KEYS));
        }
        self.run_claim(&self.scripts.claim, &keys, &args.slices())
            .await
    }
}

/// The arguments with which both scripts begin.
fn leading_arguments(request: &ClaimRequest) -> ScriptArguments {
    let mut args = ScriptArguments::with_capacity(TYPICAL_ARGUMENTS);
    args.push(&*request.session.0);
    args.push_number(request.first_token);
    args.push_number(request.due_max);
    args.push_number(request.ahead_max);
    args.push_number(request.look_ahead_ms);
    args
}

/// The lane of a claim that can take the fast path: the claim has exactly one lane, and that lane
/// has no limits.
fn fast_path_lane(request: &ClaimRequest) -> Option<&LaneClaimRequest> {
    let [claim] = &request.lanes[..] else {
        return None;
    };
    let has_limits =
        claim.kind_max.is_some() || claim.attempts_cap.is_some() || claim.fleet.is_some();
    (!has_limits && !claim.lane.is_for_keys()).then_some(claim)
}

/// The settings of a lane's kind for lua/work/claim.lua. Most kinds have only a number of attempts.
fn lane_settings_text(claim: &LaneClaimRequest) -> String {
    let LaneClaimRequest {
        max_attempts,
        kind_max,
        attempts_cap,
        fleet,
        ..
    } = claim;
    if kind_max.is_none() && attempts_cap.is_none() && fleet.is_none() {
        return max_attempts.to_string();
    }

    let or_dash = |limit: &Option<u32>| match limit {
        Some(limit) => limit.to_string(),
        None => "-".to_owned(),
    };
    let mut text = format!(
        "{max_attempts} {} {}",
        or_dash(kind_max),
        or_dash(attempts_cap)
    );

    if let Some(FleetLimits {
        kind,
        key,
        dead_keeps_key,
    }) = fleet
    {
        for ThroughputLimits { concurrency, rate } in [kind, key] {
            let (interval, burst) = match rate {
                Some(rate) => (rate.interval_us.to_string(), rate.burst),
                None => ("-".to_owned(), 1),
            };
            text += &format!(" {} {interval} {burst}", or_dash(concurrency));
        }
        text += if *dead_keeps_key { " 1" } else { " 0" };
    }
    text
}

/// Parses the reply to a claim. `with_keyed_lane` has the indexes of the requested lanes whose
/// keyed lanes were added to the call.
fn read_claim_reply(
    reply: Value,
    request: &ClaimRequest,
    with_keyed_lane: &[usize],
) -> Result<ClaimReply, StoreError> {
    let mut items = ArrayReplyReader::new(reply)?;
    let now_us = items.next_number()?;

    let mut heads: Vec<LaneNextDue> = items
        .next_text()?
        .split_whitespace()
        .map(parse_lane_next_due)
        .collect();
    if heads.len() != request.lanes.len() + with_keyed_lane.len() {
        return Err(unexpected_data("a claim of other lanes"));
    }
    let keyed_heads = heads.split_off(request.lanes.len());
    for (&index, keyed_head) in with_keyed_lane.iter().zip(keyed_heads) {
        heads[index] = heads[index].merged_with(keyed_head);
    }

    let damaged = items.next_number()?;
    let beat = items.next_number()?;
    let jobs = read_claimed_jobs(items, request)?;

    let next_due_ms = request.next_due_ms(&jobs, &heads);
    Ok(ClaimReply {
        jobs,
        now_us,
        answered_us: now_us,
        next_due_ms,
        heads,
        damaged,
        beat,
    })
}

fn read_claimed_jobs(
    mut items: ArrayReplyReader,
    request: &ClaimRequest,
) -> Result<Vec<ClaimedJob>, StoreError> {
    let mut jobs = Vec::with_capacity(items.len() / ITEMS_PER_JOB);
    let mut names = LaneNameInterner {
        lanes: &request.lanes,
        last_match: 0,
    };
    let with_limits = request.lanes.iter().filter(|claim| claim.fleet.is_some());
    let limited_kinds: Vec<&Name> = with_limits.map(|claim| &claim.lane.kind).collect();

    while !items.is_empty() {
        let record: u64 = items.next_number()?;
        let text = items.next_bytes()?;
        let job = parse_record_with(
            record,
            &text,
            |name| names.intern(name),
            |offset| text.slice(offset..),
        );
        let (job, _) = job.ok_or_else(|| unexpected_data("a record that is none"))?;

        let receipt = items.next_bytes()?;
        let text = String::from_utf8_lossy(&receipt);
        let lease =
            parse_lease_fields(&text).ok_or_else(|| unexpected_data("a lease that is none"))?;
        let (Some(queue), Some(kind)) = (names.intern(lease.queue), names.intern(lease.kind))
        else {
            return Err(unexpected_data("a lease of no lane"));
        };
        let lane = Lane { queue, kind };

        // lua/work/complete.lua frees no place in a gate, and takes only jobs with a receipt.
        let is_in_gate =
            lane.is_for_keys() || limited_kinds.contains(&&lane.kind) || job.batch().is_some();
        jobs.push(ClaimedJob {
            job,
            lane,
            lease: Lease {
                record,
                session: request.session.clone(),
                token: lease.token,
            },
            attempt: lease.attempt,
            max_attempts: lease.max_attempts,
            crashes: lease.crashes,
            marks: JobMarks::parse(lease.marks),
            due_ms: lease.due_ms,
            receipt: if is_in_gate { Bytes::new() } else { receipt },
        });
    }

    Ok(jobs)
}

/// Parses `+due_ms/suspect_ms`. `-` means no waiting job, a missing second part means no suspect, and
/// a missing `+` means only jobs of normal priority.
fn parse_lane_next_due(text: &str) -> LaneNextDue {
    let (due, suspect) = text.split_once('/').unwrap_or((text, ""));
    LaneNextDue {
        due_ms: due.trim_start_matches('+').parse().ok(),
        suspect_ms: suspect.parse().ok(),
        may_have_other_priorities: due.starts_with('+'),
    }
}

/// Looks up queue and kind names in the request, so that claimed jobs share them instead of
/// allocating copies.
struct LaneNameInterner<'a> {
    lanes: &'a [LaneClaimRequest],
    /// The index of the lane that matched last. The search starts there, because jobs of one lane
    /// follow each other.
    last_match: usize,
}

impl LaneNameInterner<'_> {
    fn intern(&mut self, text: &str) -> Option<Name> {
        let search_order = (self.last_match..self.lanes.len()).chain(0..self.last_match);

        for index in search_order {
            let lane = &self.lanes[index].lane;
            for name in [&lane.queue, &lane.kind] {
                if name.as_str() == text {
                    self.last_match = index;
                    return Some(name.clone());
                }
            }
        }
        Name::new(text).ok()
    }
}
