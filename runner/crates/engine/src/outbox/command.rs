//! The commands of a plan, and the calls of the store that carry them. No IO.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::time::Duration;

use hourhand_core::job::{Due, JobView, Key, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_store::batch::CallSize;
use hourhand_store::work::outbox_rows::{IdRule, RowAction, RowCommand, RowTarget, WaitsFor};

use super::holds::BEHIND_MS_MAX;
use super::request::Request;

/// How long a runner gets to release a job that it has claimed at the end of an outage.
const RELEASE_WITHIN: Duration = Duration::from_millis(500);
/// How long a runner gets to release a prefetched job. The runner may be lost.
const RECALL_WITHIN: Duration = Duration::from_secs(5);

/// What the store is to do for a row.
#[derive(Clone)]
pub(super) struct Command<'a> {
    pub(super) request: &'a Request,
    pub(super) action: PlannedAction<'a>,
}

#[derive(Clone)]
pub(super) enum PlannedAction<'a> {
    Enqueue(&'a NewJob, IdRule),
    Cancel(RowTarget),
    Reschedule {
        target: RowTarget,
        due: Due,
        is_ordered: bool,
    },
}

/// Commands between which no job may start, in the order of their rows.
pub(super) type Group<'a> = Vec<Command<'a>>;

impl Command<'_> {
    /// The command for a call that is made now. `waited` is how long the row has been busy.
    pub(super) fn for_call(&self, waited: Duration) -> RowCommand {
        let request = self.request;
        let action = match &self.action {
            PlannedAction::Enqueue(job, id_rule) => {
                RowAction::Enqueue(Box::new(request.job_for_call(job)), *id_rule)
            }
            PlannedAction::Cancel(target) => RowAction::Cancel(target.clone()),
            PlannedAction::Reschedule {
                target,
                due,
                is_ordered,
            } => RowAction::Reschedule {
                target: target.clone(),
                due: request.due_for_call(*due, *is_ordered),
                only_sooner: *due == Due::NOW,
            },
        };

        let waits_for = if waited < RELEASE_WITHIN && request.age_ms() > BEHIND_MS_MAX {
            WaitsFor::AnyLease
        } else if waited < RECALL_WITHIN {
            WaitsFor::Prefetch
        } else {
            WaitsFor::Nothing
        };
        RowCommand {
            row: request.row,
            action,
            waits_for,
        }
    }
}

/// Commands that share such a key go into one group.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Tie<'a> {
    Id(&'a JobId),
    OrderingKey(&'a Name, &'a str),
    /// Only of a batch whose last job is among the rows.
    Batch(&'a str),
}

/// Puts commands into one group if they have an id, an ordering key or an awaited batch in common.
pub(super) fn groups<'a>(
    commands: Vec<Command<'a>>,
    holders: &HashMap<JobId, Vec<JobView>>,
) -> Vec<Group<'a>> {
    let mut awaited_batches = HashSet::new();
    for job in commands.iter().filter_map(|command| command.request.job()) {
        awaited_batches.extend(job.facts().after_batch());
    }

    let mut sets = UnionFind::new(commands.len());
    let mut first_with_key = HashMap::new();
    for (index, command) in commands.iter().enumerate() {
        for key in grouping_keys(command.request, holders, &awaited_batches) {
            let first_index = *first_with_key.entry(key).or_insert(index);
            sets.join(index, first_index);
        }
    }

    let mut groups: BTreeMap<usize, Group<'a>> = BTreeMap::new();
    for (index, command) in commands.into_iter().enumerate() {
        let root = sets.first_of(index);
        groups.entry(root).or_default().push(command);
    }
    groups.into_values().collect()
}

/// The request's id, and the ordering keys and awaited batches of the jobs with that id.
fn grouping_keys<'a>(
    request: &'a Request,
    holders: &'a HashMap<JobId, Vec<JobView>>,
    awaited_batches: &HashSet<&str>,
) -> Vec<Tie<'a>> {
    let new_job = request
        .job()
        .map(|job| (&job.queue, job.key(), job.batch()));
    let stored = holders.get(&request.id).into_iter().flatten();
    let stored_jobs = stored.map(|view| (&view.job.queue, view.job.key(), view.job.batch()));

    let mut keys = vec![Tie::Id(&request.id)];
    for (queue, key, batch) in stored_jobs.chain(new_job) {
        match key {
            Some(Key::Ordering(key)) => keys.push(Tie::OrderingKey(queue, key)),
            Some(Key::AfterBatch(batch)) => keys.push(Tie::Batch(batch)),
            Some(Key::Limit(_)) | None => {}
        }
        if let Some(batch) = batch
            && awaited_batches.contains(batch)
        {
            keys.push(Tie::Batch(batch));
        }
    }
    keys
}

/// Packs groups into calls of the usual size. A larger group gets a call of its own.
pub(super) fn calls(groups: Vec<Group<'_>>) -> Vec<Vec<Group<'_>>> {
    let mut calls: Vec<Vec<Group<'_>>> = Vec::new();
    let mut size = CallSize::default();
    for group in groups {
        let jobs = group.iter().filter_map(|command| command.request.job());
        let bytes = jobs.map(|job| job.payload.len()).sum();

        match calls.last_mut() {
            Some(call) if size.add(group.len(), bytes) => call.push(group),
            _ => {
                size = CallSize::default();
                size.add(group.len(), bytes);
                calls.push(vec![group]);
            }
        }
    }
    calls
}

/// Halves a failed call, to find the row that caused the error. `Err` has that row once it's alone.
pub(super) fn halves(mut call: Vec<Group<'_>>) -> Result<[Vec<Group<'_>>; 2], Command<'_>> {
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

    fn first_of(&mut self, mut number: usize) -> usize {
        while self.parents[number] != number {
            self.parents[number] = self.parents[self.parents[number]];
            number = self.parents[number];
        }
        number
    }

    fn join(&mut self, one: usize, other: usize) {
        let one = self.first_of(one);
        let other = self.first_of(other);
        self.parents[one.max(other)] = one.min(other);
    }
}
