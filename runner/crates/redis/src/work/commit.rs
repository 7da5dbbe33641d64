//! Commits completions and steps with their effects (jobs and state written by a handler): the Rust side of lua/work/commit.lua.

use std::collections::{BTreeMap, HashMap};

use hourhand_core::effects::{Effects, StateChange, StateEffects};
use hourhand_core::job::{DELAY_MS_MAX, Due, NewJob, Priority};
use hourhand_core::names::{JobId, Name};
use hourhand_core::outcome::Outcome;
use hourhand_store::checks::{named_record, random_text};
use hourhand_store::history::event_text;
use hourhand_store::work::skipped_children;
use hourhand_store::{Lane, Settled, Settlement, StoreError};
use redis::Value;

use super::enqueue::{due_text, meta_text};
use super::settle::{ONCE_SECONDS, Policies, SCRIPT_BYTES_MAX, read_settled};
use crate::RedisStore;
use crate::connection::Repeat;
use crate::format::lanes::{Lanes, push_lanes};
use crate::format::record::{Head, rid_text};
use crate::format::reply::text as reply_text;
use crate::records::state::push_reads_and_changes;
use crate::shards::Guard;

/// Most completions in one script call, and most new jobs in a call that has several completions.
const TOGETHER: usize = 32;
const TOGETHER_JOBS: usize = 250;

/// How many of the first settlements fit into one call of lua/work/commit.lua. 0 if the first has no effects.
pub(crate) fn together(settlements: &[Settlement]) -> usize {
    let (mut jobs, mut bytes) = (0, 0);
    let fit = settlements
        .iter()
        .map_while(Settlement::commits)
        .take(TOGETHER)
        .enumerate()
        .take_while(|(n, e)| {
            jobs += e.children.len();
            bytes += size_of(e);
            *n == 0 || (jobs <= TOGETHER_JOBS && bytes <= SCRIPT_BYTES_MAX)
        });
    fit.count()
}

fn size_of(effects: &Effects) -> usize {
    let children: usize = effects
        .children
        .iter()
        .map(|child| 200 + child.payload.len())
        .sum();
    let changes = effects.state.iter().flat_map(|state| &state.changes);
    let state: usize = changes
        .map(|(key, change)| match change {
            StateChange::Set(value) => key.len() + value.len(),
            _ => key.len(),
        })
        .sum();
    children + state
}

/// A bucket with its limits in entries and bytes. Handlers that share a bucket may have different limits.
type Bucket<'a> = (&'a Name, u64, u64);

fn bucket_of(state: &StateEffects) -> Bucket<'_> {
    (&state.bucket, state.entries_max, state.bytes_max)
}

impl RedisStore {
    /// Writes completions together with their effects.
    pub(crate) async fn commit_some(
        &self,
        settlements: &[Settlement],
    ) -> Result<Vec<Settled>, StoreError> {
        let lanes = Lanes::of(settlements.iter().map(|s| s.lane.clone())).with_twins();
        let children = settlements
            .iter()
            .filter_map(Settlement::commits)
            .flat_map(|e| &e.children);
        let places = Lanes::of(children.map(Lane::from));
        let mut buckets: BTreeMap<Bucket<'_>, usize> = BTreeMap::new();
        for state in settlements
            .iter()
            .filter_map(|s| s.commits()?.state.as_ref())
        {
            let number = buckets.len() + 1;
            buckets.entry(bucket_of(state)).or_insert(number);
        }
        let mut named: Vec<(Bucket<'_>, usize)> =
            buckets.iter().map(|(of, number)| (*of, *number)).collect();
        named.sort_unstable_by_key(|(_, number)| *number);
        self.learn_lanes(&places.list);
        if settlements.iter().filter_map(Settlement::commits).any(|e| {
            e.children
                .iter()
                .any(|job| job.key().is_some() || job.batch().is_some())
        }) {
            self.need_gates().await?;
        }
        let mut keys = self.lane_keys(&lanes).await;
        keys.extend(
            places
                .list
                .iter()
                .flat_map(|lane| self.keys.due(lane).into_iter().take(3)),
        );
        keys.extend(
            named
                .iter()
                .map(|((bucket, ..), _)| self.keys.state(bucket)),
        );
        if self.guard.is_some() {
            let [_, outbox, _] = self.keys.of_shards();
            keys.push(outbox);
        }
        keys.push(self.keys.once(&random_text(20)?));

        let (mut policies, mut classes) = (
            Policies::default(),
            Classes::new(&places, self.guard.as_deref()),
        );
        let mut items = Vec::new();
        for settlement in settlements {
            let policy = policies.place(settlement.retention, settlement.id_memory);
            push_completion(
                &mut items,
                settlement,
                (&lanes, &buckets, policy),
                &mut classes,
            );
        }
        let mut args: Vec<Vec<u8>> = vec![ONCE_SECONDS.into()];
        push_lanes(&mut args, &lanes);
        push_lanes(&mut args, &places);
        args.push(named.len().to_string().into());
        for ((bucket, entries_max, bytes_max), _) in named {
            args.extend([
                bucket.as_str().into(),
                entries_max.to_string().into(),
                bytes_max.to_string().into(),
            ]);
        }
        policies.push(&mut args);
        args.push(classes.known.len().to_string().into());
        args.extend(classes.args);
        args.extend(items);
        if let Some(guard) = &self.guard {
            keys.extend(Guard::keys(&self.keys));
            args.push(guard.argument().to_vec());
        }
        let reply = self
            .connection
            .script(&self.scripts.commit, &keys, &args, Repeat::Once)
            .await?;
        let reply = reply_text(reply)?;
        let mut lines = reply.lines();
        let answers = lines.next().unwrap_or_default().to_owned();
        for line in lines {
            let (place, skipped) = line.split_once(' ').unwrap_or_default();
            let place = place
                .parse::<usize>()
                .ok()
                .and_then(|place| place.checked_sub(1));
            if let Some(settlement) = place.and_then(|place| settlements.get(place)) {
                skipped_children::log(settlement, skipped);
            }
        }
        read_settled(Value::SimpleString(answers), settlements.len())
    }
}

fn push_completion(
    args: &mut Vec<Vec<u8>>,
    settlement: &Settlement,
    (lanes, buckets, policy): (&Lanes, &BTreeMap<Bucket<'_>, usize>, usize),
    classes: &mut Classes<'_>,
) {
    let Some(effects) = settlement.commits() else {
        return;
    };
    let (result, due) = match (&settlement.outcome, settlement.fixed_due_ms()) {
        (Outcome::Completed { result }, _) => (result.as_deref(), Vec::new()),
        (Outcome::Snoozed { delay_ms }, None) => {
            (None, due_text(Due::In(DELAY_MS_MAX.min(*delay_ms))))
        }
        (_, due_ms) => (None, due_text(Due::At(due_ms.unwrap_or(0)))),
    };
    let text = |number: usize| number.to_string().into_bytes();
    let lease = &settlement.lease;
    // The script adds the reason of the conflict.
    let conflict = Outcome::Released {
        message: Some(String::new()),
    };
    args.extend([
        text(lanes.number(&settlement.lane)),
        rid_text(lease.record).into(),
        lease.session.0.as_bytes().to_vec(),
        lease.token.to_string().into(),
        text(policy),
        event_text(settlement, &settlement.outcome).into(),
        event_text(settlement, &conflict).into(),
        result.unwrap_or_default().to_vec(),
        due,
    ]);
    match &effects.state {
        None => args.extend([text(0), text(0), text(0)]),
        Some(state) => {
            args.push(text(buckets.get(&bucket_of(state)).copied().unwrap_or(0)));
            push_reads_and_changes(args, state);
        }
    }
    args.push(text(effects.children.len()));
    for child in &effects.children {
        let Some(id) = &child.id else { return };
        args.extend([
            text(classes.place(child, id)),
            id.as_str().into(),
            child.payload.to_vec(),
        ]);
    }
}

/// The position of a priority's due index among the due indexes of a lane, from 1.
pub(crate) fn part_number(priority: Priority) -> &'static str {
    match priority {
        Priority::High => "1",
        Priority::Normal => "2",
        Priority::Low => "3",
    }
}

/// Two parts of a new job's record: the bytes before the id, and the bytes between the timestamps and the payload.
pub(crate) fn record_parts(job: &NewJob) -> (Vec<u8>, Vec<u8>) {
    let lane = Lane::from(job);
    let head = Head {
        max_attempts: job.max_attempts,
        lane: &lane,
        priority: job.priority,
        timeout_ms: job.timeout_ms,
        traceparent: job.traceparent.as_deref(),
        meta: meta_text(&job.meta),
        source: &job.source,
    };
    head.text()
}

/// Deduplicates the parts that new jobs have in common (a class), so that each class is sent and assembled once. A call
/// usually has one class.
struct Classes<'a> {
    lanes: &'a Lanes,
    guard: Option<&'a Guard>,
    known: HashMap<[Vec<u8>; 7], usize>,
    args: Vec<Vec<u8>>,
}

impl<'a> Classes<'a> {
    fn new(lanes: &'a Lanes, guard: Option<&'a Guard>) -> Self {
        Self {
            lanes,
            guard,
            known: HashMap::new(),
            args: Vec::new(),
        }
    }

    /// The number of a job's class, from 1. Adds the class if it is new.
    fn place(&mut self, job: &NewJob, id: &JobId) -> usize {
        let lane = self.lanes.number(&Lane::from(job));
        let part = part_number(job.priority);
        let (before, after) = record_parts(job);
        let numbered = if named_record(id).is_some() { "1" } else { "" };
        let shard = self.guard.and_then(|guard| guard.posted_to(&job.queue, id));
        let shard = shard.map(|shard| shard.to_string()).unwrap_or_default();
        let class = [
            lane.to_string().into(),
            part.into(),
            due_text(job.due),
            before,
            after,
            numbered.into(),
            shard.into(),
        ];
        let next = self.known.len() + 1;
        *self.known.entry(class).or_insert_with_key(|class| {
            self.args.extend(class.iter().cloned());
            next
        })
    }
}
