//! Commits completions and steps with their effects (jobs and state written by a handler): the Rust
//! side of lua/work/commit.lua.

use std::collections::HashMap;

use hourhand_core::effects::StateEffects;
use hourhand_core::job::{DELAY_MS_MAX, DueTime, NewJob, OnConflict, Priority};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::Outcome;
use hourhand_store::checks::named_record;
use hourhand_store::history::event_text;
use hourhand_store::work::skipped_children;
use hourhand_store::{Lane, SettleReply, Settlement, StoreError};
use redis::Value;

use super::enqueue::due_text;
use super::settle::{DistinctRetentionPolicies, REPLY_TTL_SECONDS, read_settle_replies};
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::format::lanes::{NumberedLanes, push_lanes};
use crate::format::record::{JobRecordHeader, meta_text, record_id_text};
use crate::format::reply::into_text;
use crate::records::state::push_reads_and_changes;
use crate::shards::ShardWritePreconditions;

/// A bucket of state with its limits. Handlers that share a bucket may have different limits.
#[derive(PartialEq, Eq)]
struct StateBucketLimits<'a> {
    bucket: &'a Name,
    entries_max: u64,
    bytes_max: u64,
}

impl<'a> From<&'a StateEffects> for StateBucketLimits<'a> {
    fn from(state: &'a StateEffects) -> Self {
        Self {
            bucket: &state.bucket,
            entries_max: state.entries_max,
            bytes_max: state.bytes_max,
        }
    }
}

/// The distinct buckets of these completions, in the order of their first use.
fn distinct_buckets(settlements: &[Settlement]) -> Vec<StateBucketLimits<'_>> {
    let mut buckets = Vec::new();

    for effects in settlements.iter().filter_map(Settlement::commits) {
        if let Some(state) = &effects.state {
            let bucket = StateBucketLimits::from(state);
            if !buckets.contains(&bucket) {
                buckets.push(bucket);
            }
        }
    }
    buckets
}

impl RedisStore {
    /// Writes completions together with their effects.
    pub(crate) async fn commit_with_effects(
        &self,
        settlements: &[Settlement],
    ) -> Result<Vec<SettleReply>, StoreError> {
        // The script may have to cancel a hand-over, or to change the job that has a chosen id.
        let chosen = follow_up_jobs(settlements).filter(|job| {
            job.facts().generated_id_prefix().is_none() || job.on_conflict != OnConflict::Keep
        });
        let own_lanes = settlements.iter().map(|settlement| settlement.lane.clone());
        let lanes = NumberedLanes::new(own_lanes.chain(chosen.map(Lane::from))).with_twins();
        let child_lanes = NumberedLanes::new(follow_up_jobs(settlements).map(Lane::from));
        let buckets = distinct_buckets(settlements);

        self.remember_keyed_lanes(&child_lanes.list);

        let mut keys = self.lane_keys(&lanes);
        for lane in &child_lanes.list {
            keys.extend(self.keys.priority_indexes(lane));
        }
        for limits in &buckets {
            keys.push(self.keys.state(limits.bucket));
        }
        if self.guard.is_some() {
            let [_, outbox, _] = self.keys.sharding_keys();
            keys.push(outbox);
        }
        keys.push(self.keys.random_reply_key()?);

        let templates = FollowUpJobTemplates::new(&child_lanes, self.guard.as_deref());
        let mut args = commit_arguments(settlements, &lanes, &buckets, templates);
        if let Some(guard) = &self.guard {
            keys.extend(ShardWritePreconditions::keys(&self.keys));
            args.push(guard.argument().to_vec());
        }

        let reply = self
            .connection
            .run_script(&self.scripts.commit, &keys, &args, ResendPolicy::Once)
            .await?;

        // The first line has a letter for each settlement.
        let reply = into_text(reply)?;
        let mut lines = reply.lines();
        let answers = lines.next().unwrap_or_default().to_owned();
        for line in lines {
            log_skipped_children(line, settlements);
        }
        read_settle_replies(Value::SimpleString(answers), settlements.len())
    }
}

fn follow_up_jobs(settlements: &[Settlement]) -> impl Iterator<Item = &NewJob> {
    settlements
        .iter()
        .filter_map(Settlement::commits)
        .flat_map(|effects| &effects.children)
}

/// Logs a line of the reply: the number of a settlement, from 1, and its skipped follow-up jobs.
fn log_skipped_children(line: &str, settlements: &[Settlement]) {
    if let Some((number, skipped)) = line.split_once(' ')
        && let Ok(number @ 1..) = number.parse::<usize>()
        && let Some(settlement) = settlements.get(number - 1)
    {
        skipped_children::log(settlement, skipped);
    }
}

/// The arguments of lua/work/commit.lua: lanes, buckets, retention policies and templates, and then
/// the completions, which refer to those by number.
fn commit_arguments(
    settlements: &[Settlement],
    lanes: &NumberedLanes,
    buckets: &[StateBucketLimits<'_>],
    mut templates: FollowUpJobTemplates<'_>,
) -> Vec<Vec<u8>> {
    let mut policies = DistinctRetentionPolicies::default();
    let mut completions = Vec::new();
    for settlement in settlements {
        let policy = policies.insert(settlement.retention, settlement.id_memory);
        push_completion(
            &mut completions,
            settlement,
            lanes,
            buckets,
            policy,
            &mut templates,
        );
    }

    let mut args: Vec<Vec<u8>> = vec![REPLY_TTL_SECONDS.into()];
    push_lanes(&mut args, lanes);
    push_lanes(&mut args, templates.lanes);

    args.push(buckets.len().to_string().into());
    for limits in buckets {
        args.extend([
            limits.bucket.as_str().into(),
            limits.entries_max.to_string().into(),
            limits.bytes_max.to_string().into(),
        ]);
    }

    policies.push_arguments(&mut args);
    args.push(templates.numbers.len().to_string().into());
    args.extend(templates.args);
    args.extend(completions);
    args
}

/// Appends the arguments of one completion: its lease and outcome, its state, and its follow-up
/// jobs.
fn push_completion(
    args: &mut Vec<Vec<u8>>,
    settlement: &Settlement,
    lanes: &NumberedLanes,
    buckets: &[StateBucketLimits<'_>],
    policy_number: usize,
    templates: &mut FollowUpJobTemplates<'_>,
) {
    let Some(effects) = settlement.commits() else {
        return;
    };
    // Only a step has a next due time, by which the script distinguishes it from a completion.
    let due = match (&settlement.outcome, settlement.fixed_due_ms()) {
        (Outcome::Step { .. }, Some(due_ms)) => due_text(DueTime::At(due_ms)),
        (Outcome::Step { delay_ms }, None) => due_text(DueTime::In(DELAY_MS_MAX.min(*delay_ms))),
        _ => Vec::new(),
    };

    let decimal = |number: usize| number.to_string().into_bytes();
    let lease = &settlement.lease;
    // The script adds the reason of the conflict.
    let released = Outcome::Released {
        message: Some(String::new()),
    };
    let conflict_event = if settlement.keeps_lease_on_conflict() {
        Vec::new()
    } else {
        event_text(settlement, &released).into()
    };
    args.extend([
        decimal(lanes.number(&settlement.lane)),
        record_id_text(lease.record).into(),
        lease.session.0.as_bytes().to_vec(),
        lease.token.to_string().into(),
        decimal(policy_number),
        event_text(settlement, &settlement.outcome).into(),
        conflict_event,
        settlement
            .mark_changes(&settlement.outcome)
            .to_string()
            .into(),
        settlement.mark_changes(&released).to_string().into(),
        settlement.outcome.result().unwrap_or_default().to_vec(),
        due,
    ]);

    match &effects.state {
        // No bucket, no reads, no changes.
        None => args.extend([decimal(0), decimal(0), decimal(0)]),
        Some(state) => {
            let bucket = StateBucketLimits::from(state);
            let index = buckets.iter().position(|known| *known == bucket);
            args.push(decimal(index.map_or(0, |index| index + 1)));
            push_reads_and_changes(args, state);
        }
    }

    args.push(decimal(effects.children.len()));
    for child in &effects.children {
        let Some(id) = &child.id else { return };
        args.extend([
            decimal(templates.insert(child, id)),
            id.as_str().into(),
            child.payload.to_vec(),
        ]);
    }
}

/// The position of a priority's due index among the due indexes of a lane, from 1.
pub(crate) fn due_index_number(priority: Priority) -> &'static str {
    match priority {
        Priority::High => "1",
        Priority::Normal => "2",
        Priority::Low => "3",
    }
}

/// Two parts of a new job's record: the bytes before the id, and the bytes between the timestamps
/// and the payload.
pub(crate) fn encode_record_header(job: &NewJob) -> (Vec<u8>, Vec<u8>) {
    let lane = Lane::from(job);
    let header = JobRecordHeader {
        max_attempts: job.max_attempts,
        lane: &lane,
        priority: job.priority,
        timeout_ms: job.timeout_ms,
        traceparent: job.traceparent.as_deref(),
        meta: meta_text(&job.meta),
        source: &job.source,
    };
    header.encode()
}

/// Deduplicates the parts that follow-up jobs have in common, so that each such template is sent
/// and assembled once. A call usually has one template. The script calls it a class.
struct FollowUpJobTemplates<'a> {
    lanes: &'a NumberedLanes,
    guard: Option<&'a ShardWritePreconditions>,
    numbers: HashMap<[Vec<u8>; 8], usize>,
    args: Vec<Vec<u8>>,
}

impl<'a> FollowUpJobTemplates<'a> {
    fn new(lanes: &'a NumberedLanes, guard: Option<&'a ShardWritePreconditions>) -> Self {
        Self {
            lanes,
            guard,
            numbers: HashMap::new(),
            args: Vec::new(),
        }
    }

    /// The number of a job's template, from 1. Adds the template if it is new.
    fn insert(&mut self, job: &NewJob, id: &JobId) -> usize {
        let lane = self.lanes.number(&Lane::from(job));
        let due_index = due_index_number(job.priority);
        let (before_id, before_payload) = encode_record_header(job);
        let has_record_id = if named_record(id).is_some() { "1" } else { "" };
        let shard = self
            .guard
            .and_then(|guard| guard.outbox_target(&job.queue, id));
        let shard = shard.map(|shard| shard.to_string()).unwrap_or_default();

        let template = [
            lane.to_string().into(),
            due_index.into(),
            due_text(job.due),
            before_id,
            before_payload,
            has_record_id.into(),
            shard.into(),
            job.conflict_rule().as_str().into(),
        ];

        let next_number = self.numbers.len() + 1;
        *self.numbers.entry(template).or_insert_with_key(|template| {
            self.args.extend(template.iter().cloned());
            next_number
        })
    }
}
