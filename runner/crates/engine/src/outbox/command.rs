//! The commands of a plan, and the calls of the store that carry them. No IO.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use hourhand_core::job::{ConcurrencyKey, DueTime, JobView, NewJob, OnConflict};
use hourhand_core::names::{JobId, Name};
use hourhand_store::batch::StoreCallSize;
use hourhand_store::work::outbox_rows::{
    IdCollisionRule, OutboxRowAction, OutboxRowLeaseWait, OutboxRowToApply, OutboxTargetJob,
};

use super::lag_gate::BEHIND_MS_MAX;
use super::request::ParsedOutboxRow;

/// How long a runner gets to release a job that it has claimed at the end of an outage.
const RELEASE_TIMEOUT: Duration = Duration::from_millis(500);
/// How long a runner gets to release a prefetched job. The runner may be lost.
const RECALL_TIMEOUT: Duration = Duration::from_secs(5);

/// What the store is to do for a row.
#[derive(Clone)]
pub(super) struct PlannedOutboxCommand<'a> {
    pub(super) request: &'a ParsedOutboxRow,
    pub(super) action: PlannedOutboxAction<'a>,
}

#[derive(Clone)]
pub(super) enum PlannedOutboxAction<'a> {
    Enqueue(&'a NewJob, IdCollisionRule),
    Cancel(OutboxTargetJob),
    Reschedule {
        target: OutboxTargetJob,
        due: DueTime,
        is_ordered: bool,
    },
}

/// Commands between which no job may start, in the order of their rows.
pub(super) type AtomicOutboxCommandGroup<'a> = Vec<PlannedOutboxCommand<'a>>;

impl PlannedOutboxCommand<'_> {
    /// The command for a call that is made now. `waited` is how long the row has been busy.
    pub(super) fn to_store_command(&self, waited: Duration) -> OutboxRowToApply {
        let request = self.request;
        let action = match &self.action {
            PlannedOutboxAction::Enqueue(job, id_rule) => {
                let mut job = request.job_for_call(job);
                // A resent row was accepted once, so it is no conflict now.
                let meets_holder =
                    matches!(id_rule, IdCollisionRule::Usual | IdCollisionRule::Merge);
                if job.on_conflict == OnConflict::Unset && meets_holder && !request.is_new() {
                    job.on_conflict = OnConflict::Keep;
                }
                OutboxRowAction::Enqueue(Box::new(job), *id_rule)
            }
            PlannedOutboxAction::Cancel(target) => OutboxRowAction::Cancel(target.clone()),
            PlannedOutboxAction::Reschedule {
                target,
                due,
                is_ordered,
            } => OutboxRowAction::Reschedule {
                target: target.clone(),
                due: request.due_for_call(*due, *is_ordered),
                only_sooner: *due == DueTime::NOW,
            },
        };

        let waits_for = if waited < RELEASE_TIMEOUT && request.age_ms() > BEHIND_MS_MAX {
            OutboxRowLeaseWait::AnyLease
        } else if waited < RECALL_TIMEOUT {
            OutboxRowLeaseWait::Prefetch
        } else {
            OutboxRowLeaseWait::Nothing
        };
        OutboxRowToApply {
            row: request.row,
            action,
            waits_for,
        }
    }
}

/// Commands that share such a key go into one group.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum OutboxCommandGroupingKey<'a> {
    Id(&'a JobId),
    OrderingKey(&'a Name, &'a str),
    /// Only of a batch whose last job is among the rows.
    Batch(&'a str),
}

/// Puts commands into one group if they have an id, an ordering key or an awaited batch in common.
pub(super) fn group_related_commands<'a>(
    commands: Vec<PlannedOutboxCommand<'a>>,
    holders: &HashMap<JobId, Vec<JobView>>,
) -> Vec<AtomicOutboxCommandGroup<'a>> {
    let mut awaited_batches = HashSet::new();
    for job in commands.iter().filter_map(|command| command.request.job()) {
        awaited_batches.extend(job.facts().after_batch());
    }

    let mut sets = UnionFind::new(commands.len());
    let mut first_with_key = HashMap::new();
    for (index, command) in commands.iter().enumerate() {
        for key in grouping_keys(command.request, holders, &awaited_batches) {
            let first_index = *first_with_key.entry(key).or_insert(index);
            sets.merge(index, first_index);
        }
    }

    let mut groups: BTreeMap<usize, AtomicOutboxCommandGroup<'a>> = BTreeMap::new();
    for (index, command) in commands.into_iter().enumerate() {
        let root = sets.find_root(index);
        groups.entry(root).or_default().push(command);
    }
    groups.into_values().collect()
}

/// The request's id, and the ordering keys and awaited batches of the jobs with that id.
fn grouping_keys<'a>(
    request: &'a ParsedOutboxRow,
    holders: &'a HashMap<JobId, Vec<JobView>>,
    awaited_batches: &HashSet<&str>,
) -> Vec<OutboxCommandGroupingKey<'a>> {
    let new_job = request
        .job()
        .map(|job| (&job.queue, job.key(), job.batch()));
    let stored = holders.get(&request.id).into_iter().flatten();
    let stored_jobs = stored.map(|view| (&view.job.queue, view.job.key(), view.job.batch()));

    let mut keys = vec![OutboxCommandGroupingKey::Id(&request.id)];
    for (queue, key, batch) in stored_jobs.chain(new_job) {
        match key {
            Some(ConcurrencyKey::Ordering(key)) => {
                keys.push(OutboxCommandGroupingKey::OrderingKey(queue, key))
            }
            Some(ConcurrencyKey::AfterBatch(batch)) => {
                keys.push(OutboxCommandGroupingKey::Batch(batch))
            }
            Some(ConcurrencyKey::Limit(_)) | None => {}
        }
        if let Some(batch) = batch
            && awaited_batches.contains(batch)
        {
            keys.push(OutboxCommandGroupingKey::Batch(batch));
        }
    }
    keys
}

/// Packs groups into calls of the usual size. A larger group gets a call of its own.
pub(super) fn pack_into_calls(
    groups: Vec<AtomicOutboxCommandGroup<'_>>,
) -> Vec<Vec<AtomicOutboxCommandGroup<'_>>> {
    let mut calls: Vec<Vec<AtomicOutboxCommandGroup<'_>>> = Vec::new();
    let mut size = StoreCallSize::default();
    for group in groups {
        let jobs = group.iter().filter_map(|command| command.request.job());
        let bytes = jobs.map(|job| job.payload.len()).sum();

        match calls.last_mut() {
            Some(call) if size.add(group.len(), bytes) => call.push(group),
            _ => {
                size = StoreCallSize::default();
                size.add(group.len(), bytes);
                calls.push(vec![group]);
            }
        }
    }
    calls
}

/// Halves a failed call, to find the row that caused the error. `Err` has that row once it's alone.
pub(super) fn bisect_call(
    mut call: Vec<AtomicOutboxCommandGroup<'_>>,
) -> Result<[Vec<AtomicOutboxCommandGroup<'_>>; 2], PlannedOutboxCommand<'_>> {
    if call.len() > 1 {
        let second = call.split_off(call.len() / 2);
        return Ok([call, second]);
    }

    let mut group = call.concat();
    if group.len() == 1 {
        return Err(group.remove(0));
    }
    let second = group.split_off(group.len() / 2);
    Ok([vec![group], vec![second]])
}

/// Disjoint sets of the numbers from 0. The root of a set is its smallest number.
struct UnionFind {
    parents: Vec<usize>,
}

impl UnionFind {
    fn new(count: usize) -> Self {
        Self {
            parents: (0..count).collect(),
        }
    }

    fn find_root(&mut self, mut number: usize) -> usize {
        while self.parents[number] != number {
            self.parents[number] = self.parents[self.parents[number]];
            number = self.parents[number];
        }
        number
    }

    fn merge(&mut self, one: usize, other: usize) {
        let one = self.find_root(one);
        let other = self.find_root(other);
        self.parents[one.max(other)] = one.min(other);
    }
}
