//! Chooses the shards of new jobs, so that an id belongs to one job in all of them (rule 13).
//!
//! Before a job with an id is written, every other shard that may hold the id is checked
//! (lua/shards/ask_ids.lua). Two callers with the same id may still choose different shards at the
//! same moment. Then lua/includes/guard.lua rejects one caller, which chooses again:
//!
//! - If they have different maps: a shard gets the newer map before it is asked, and refuses older ones from then on.
//! - If only one job must be in shard 0: its id is reserved in the shards that are asked.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Write;
use std::sync::Arc;

use hourhand_core::job::{JobState, NewJob};
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::named_record;
use hourhand_store::{StoreError, StoreErrorCause};

use super::map::ShardMap;
use super::{ClusterStore, HOME_SHARD, call_per_shard, run_concurrently};
use crate::RedisStore;
use crate::connection::ResendPolicy;
use crate::connection::errors::shard_changed_error;
use crate::format::keys::RedisKeyNames;
use crate::format::lanes::needs_gates;
use crate::format::record::record_id_text;
use crate::format::reply::{ArrayReplyReader, into_text, unexpected_data};

/// Most tries to choose the shards for one call. The first job of each shard changes the map, which
/// can force another try.
pub(super) const PLACEMENT_TRIES: usize = 2 * super::SHARDS_MAX;

/// The properties of a new job that determine its shard.
#[derive(Debug, Clone, Copy)]
pub(super) struct JobShardRoutingFields<'a> {
    pub(super) queue: &'a Name,
    pub(super) id: Option<&'a JobId>,
    /// Whether it has a key or a batch, and so must be in shard 0.
    pub(super) has_gate: bool,
    /// An event runs in shard 0. It waits there too, because a move would let its repeat overtake it.
    pub(super) is_event: bool,
    /// Whether the job may take over the id of a finished job. Without a gate, it does so
    /// atomically, in the finished job's shard.
    pub(super) takes_id: bool,
    pub(super) relayed: Option<ShardOutboxEntryRef>,
}

/// The entry of an outbox that holds a new job. If shard `to` has taken it before, its id stays
/// with the job there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ShardOutboxEntryRef {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) number: u64,
}

impl JobShardRoutingFields<'_> {
    /// The job's three arguments for lua/shards/ask_ids.lua in `shard`.
    fn id_query_arguments(&self, shard: usize, reserves_id: bool) -> [String; 3] {
        let queue_and_id = format!("{}/{}", self.queue, self.id.map_or("", JobId::as_str));
        let record_id = self.id.and_then(named_record).map(record_id_text);

        let mut flags = String::new();
        if !self.has_gate {
            // The job can follow earlier jobs with its id into that shard.
            flags.push('f');
        } else if self.takes_id {
            flags.push('t');
        }
        if reserves_id {
            flags.push('r');
        }
        if let Some(entry) = self.relayed
            && entry.to == shard
        {
            flags += &format!(" {} {}", entry.from, entry.number);
        }

        [queue_and_id, record_id.unwrap_or_default(), flags]
    }
}

impl<'a> From<&'a NewJob> for JobShardRoutingFields<'a> {
    fn from(job: &'a NewJob) -> Self {
        Self {
            queue: &job.queue,
            id: job.id.as_ref(),
            has_gate: needs_gates(job),
            is_event: job.facts().event_name().is_some(),
            takes_id: job.on_conflict.changes_holder(),
            relayed: None,
        }
    }
}

/// Where a new job goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ShardChoiceForNewJob {
    /// Into this shard. No other shard holds its id.
    In(usize),
    /// Into this shard, where an existing job holds the same id, or had it and may still run.
    WithExistingJob(usize),
    /// Nowhere: the job must be in shard 0, but a job in another shard holds its id. The fields are
    /// that job's state and due time.
    IdTaken(JobState, u64),
    /// Nowhere yet: the job with its id is in the outbox of this shard.
    AwaitsOutbox(usize),
}

impl ShardChoiceForNewJob {
    pub(super) fn shard(self) -> Option<usize> {
        match self {
            Self::In(shard) | Self::WithExistingJob(shard) => Some(shard),
            Self::IdTaken(..) | Self::AwaitsOutbox(_) => None,
        }
    }
}

/// The status of an id in one shard.
#[derive(Debug, Clone, Copy)]
enum IdStatusInShard {
    Free,
    /// The id is reserved for a job in shard 0.
    Reserved,
    /// The job with this id is in the shard's outbox.
    Moving,
    /// A job with this state and due time holds the id.
    HeldByJob(JobState, u64),
}

/// The *guard* of a call: the assumptions under which its shard was chosen. lua/includes/guard.lua
/// rejects the call unless they still hold.
#[derive(Debug)]
pub(crate) struct ShardWritePreconditions {
    argument: String,
    /// The jobs enqueued by handlers that go through the outbox, with their target shards.
    outbox_targets: HashMap<(Name, JobId), usize>,
}

impl ShardWritePreconditions {
    /// A guard that rejects nothing, for calls that create no job.
    pub(crate) fn permissive() -> Self {
        Self::for_map_version(u64::MAX)
    }

    /// A guard for a shard that was chosen with this version of the map.
    pub(super) fn for_map_version(version: u64) -> Self {
        Self {
            argument: version.to_string(),
            outbox_targets: HashMap::new(),
        }
    }

    /// Adds a job that the call writes.
    pub(super) fn add_local_job(
        &mut self,
        job: JobShardRoutingFields<'_>,
        placement: ShardChoiceForNewJob,
    ) {
        let Some(id) = job.id else { return };

        // `-`: the id must not be reserved for shard 0. `+`: a job in this shard must have the id.
        let sign = match placement {
            ShardChoiceForNewJob::In(1..) => '-',
            ShardChoiceForNewJob::WithExistingJob(_) if named_record(id).is_none() => '+',
            ShardChoiceForNewJob::WithExistingJob(1..) => '-',
            _ => return,
        };

        // Writing to a string does not fail.
        let _ = write!(self.argument, "\n{sign}{}/{id}", job.queue);
    }

    /// Adds a job that the call puts into the outbox.
    pub(super) fn add_outbox_job(&mut self, job: JobShardRoutingFields<'_>, shard: usize) {
        if let Some(id) = job.id {
            self.outbox_targets
                .insert((job.queue.clone(), id.clone()), shard);
        }
    }

    pub(super) fn has_outbox_jobs(&self) -> bool {
        !self.outbox_targets.is_empty()
    }

    pub(crate) fn outbox_target(&self, queue: &Name, id: &JobId) -> Option<usize> {
        self.outbox_targets
            .get(&(queue.clone(), id.clone()))
            .copied()
    }

    pub(crate) fn argument(&self) -> &[u8] {
        self.argument.as_bytes()
    }

    pub(crate) fn keys(keys: &RedisKeyNames) -> [String; 2] {
        let [.., reserved] = keys.sharding_keys();
        [keys.global("meta").to_owned(), reserved]
    }
}

impl ClusterStore {
    /// Chooses the shard of each job, and returns the placements with the map's version. Jobs with
    /// the same id get the same placement, and so do the jobs of one queue without ids. A retry
    /// sets `asks_own_shard`, because the job's own shard may have rejected the id as reserved.
    pub(super) async fn choose_shards(
        &self,
        jobs: &[JobShardRoutingFields<'_>],
        asks_own_shard: bool,
    ) -> Result<(Vec<ShardChoiceForNewJob>, u64), StoreError> {
        if self.cached_map().version == 0 {
            let placements = vec![ShardChoiceForNewJob::In(HOME_SHARD); jobs.len()];
            return Ok((placements, self.version_without_map()));
        }

        let (jobs, job_indexes) = deduplicate(jobs);
        let random = getrandom::u64().unwrap_or(0);
        let mut needs_home: Vec<bool> = jobs
            .iter()
            .map(|job| job.has_gate || job.is_event)
            .collect();

        loop {
            let map = self.cached_map();
            let shard_of = |index: usize| {
                if needs_home[index] {
                    HOME_SHARD
                } else {
                    map.shard_for_new_job(jobs[index].queue, jobs[index].id, random)
                }
            };
            let shards: Vec<usize> = (0..jobs.len()).map(shard_of).collect();

            if let Some(new) = shards.iter().find(|shard| !map.is_used(**shard)) {
                self.add_fact(format!("used {new}")).await?;
                continue;
            }
            let distinct_shards = BTreeSet::from_iter(shards.clone());
            run_concurrently(distinct_shards, |shard| self.fence_older_maps(shard, &map)).await?;

            let queries = id_queries(&map, &jobs, &shards, asks_own_shard);
            let query_shard = |shard, indexes: Vec<usize>| {
                let queried = indexes
                    .into_iter()
                    .map(|index| (jobs[index], needs_home[index]));
                self.query_id_statuses(shard, &map, queried.collect())
            };
            let statuses = call_per_shard(queries.clone(), query_shard).await?;

            let mut placements: Vec<ShardChoiceForNewJob> =
                shards.into_iter().map(ShardChoiceForNewJob::In).collect();
            let mut must_choose_again = false;
            for ((shard, index), status) in queries.into_iter().zip(statuses) {
                match status {
                    IdStatusInShard::Reserved if !needs_home[index] => {
                        needs_home[index] = true;
                        must_choose_again = true;
                    }
                    IdStatusInShard::Free | IdStatusInShard::Reserved => {}
                    IdStatusInShard::Moving => {
                        placements[index] = ShardChoiceForNewJob::AwaitsOutbox(shard)
                    }
                    IdStatusInShard::HeldByJob(state, due_ms) if jobs[index].has_gate => {
                        placements[index] = ShardChoiceForNewJob::IdTaken(state, due_ms);
                    }
                    IdStatusInShard::HeldByJob(..) => {
                        placements[index] = ShardChoiceForNewJob::WithExistingJob(shard)
                    }
                }
            }

            if !must_choose_again {
                let in_given_order = job_indexes.into_iter().map(|index| placements[index]);
                return Ok((in_given_order.collect(), map.version));
            }
        }
    }

    /// Asks a shard for the status of the jobs' ids. The flag beside each job reserves its id for
    /// shard 0.
    async fn query_id_statuses(
        &self,
        shard: usize,
        map: &ShardMap,
        jobs: Vec<(JobShardRoutingFields<'_>, bool)>,
    ) -> Result<Vec<IdStatusInShard>, StoreError> {
        self.fence_older_maps(shard, map).await?;

        let store = self.shard(shard);
        let [.., reserved] = store.keys.sharding_keys();
        let keys = [store.keys.job_keys(), &[reserved]].concat();
        let mut args = Vec::with_capacity(3 * jobs.len());
        for (job, reserves_id) in &jobs {
            args.extend(job.id_query_arguments(shard, *reserves_id));
        }

        let reply = store
            .connection
            .run_script(&store.scripts.ask_ids, &keys, &args, ResendPolicy::Once)
            .await?;
        let mut reply = ArrayReplyReader::new(reply)?;

        let mut statuses = Vec::with_capacity(jobs.len());
        for _ in &jobs {
            let answer = reply.next_text()?;
            let (word, number) = answer.split_once(' ').unwrap_or((&answer, "0"));
            let number = number
                .parse()
                .map_err(|_| unexpected_data("not a whole number"))?;

            let status = match word {
                "free" => IdStatusInShard::Free,
                "moving" if self.last_arrived_from(shard).await? < number => {
                    IdStatusInShard::Moving
                }
                "moving" | "reserved" => IdStatusInShard::Reserved,
                state => {
                    let state = state
                        .parse()
                        .map_err(|_| unexpected_data("an unknown state"))?;
                    IdStatusInShard::HeldByJob(state, number)
                }
            };
            statuses.push(status);
        }
        Ok(statuses)
    }

    /// The number of the last entry of this shard's outbox that has arrived in shard 0.
    async fn last_arrived_from(&self, shard: usize) -> Result<u64, StoreError> {
        let mut cmd = redis::cmd("HGET");
        cmd.arg(self.home_shard().keys.global("meta"))
            .arg(format!("arrived:{shard}"));

        let reply = self
            .home_shard()
            .connection
            .run_command(&cmd, ResendPolicy::Once)
            .await?;
        Ok(into_text(reply)?.parse().unwrap_or(0))
    }

    /// The shard's store with this guard, for one call that creates jobs.
    pub(super) fn shard_with_guard(
        &self,
        shard: usize,
        guard: ShardWritePreconditions,
    ) -> RedisStore {
        RedisStore {
            guard: Some(Arc::new(guard)),
            ..self.shard(shard).clone()
        }
    }

    /// Checks the result of a guarded call that used this `version` of the map. `None` if the guard
    /// rejected the call: the caller then chooses the shards again.
    pub(super) async fn handle_guard_rejection<T>(
        &self,
        shard: usize,
        version: u64,
        result: Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        match result {
            Err(error) if error.is_caused_by(StoreErrorCause::ShardChanged) => {
                let shard_copy = self
                    .sync_map_with(shard)
                    .await
                    .map_err(as_nothing_written)?;
                if !shard_copy.has_version {
                    self.search_map_before_writing()
                        .await
                        .map_err(as_nothing_written)?;
                }
                Ok(None)
            }
            // A full Redis rejects the call before the guard runs. Choose again if the map is
            // newer: shards may have been added to make room.
            Err(StoreError::Full(_))
                if self.read_map().await.is_ok_and(|map| map.version > version) =>
            {
                Ok(None)
            }
            result => result.map(Some),
        }
    }

    /// The error after [`PLACEMENT_TRIES`] refusals.
    pub(super) fn out_of_tries_error(&self) -> StoreError {
        shard_changed_error(self.home_shard().connection.label())
    }
}

/// Converts an error from before any job was written, so that the caller can be sure that no job is
/// stored.
pub(super) fn as_nothing_written(error: StoreError) -> StoreError {
    match error {
        StoreError::Unreachable(reason) | StoreError::Unreplicated(reason) => {
            StoreError::not_ready(reason)
        }
        error => error,
    }
}

/// The ids to check in shards that may hold them, each as a shard and an index into `jobs`.
fn id_queries(
    map: &ShardMap,
    jobs: &[JobShardRoutingFields<'_>],
    chosen_shards: &[usize],
    asks_own_shard: bool,
) -> Vec<(usize, usize)> {
    let mut queries = Vec::new();

    for (index, job) in jobs.iter().enumerate() {
        let Some(id) = job.id else { continue };
        // An id that contains a record id may have been generated by any shard.
        let candidates = if named_record(id).is_some() {
            map.used_shards()
        } else {
            map.possible_shards(job.queue, id)
        };

        for shard in candidates {
            if shard != chosen_shards[index] || (asks_own_shard && shard != HOME_SHARD) {
                queries.push((shard, index));
            }
        }
    }
    queries
}

/// Merges the jobs with the same queue and id. Also returns, for each given job, its index in the
/// merged list.
fn deduplicate<'a>(
    jobs: &[JobShardRoutingFields<'a>],
) -> (Vec<JobShardRoutingFields<'a>>, Vec<usize>) {
    let mut merged = Vec::new();
    let mut index_by_key = HashMap::new();
    let mut indexes = Vec::with_capacity(jobs.len());

    for job in jobs {
        // Jobs without ids share a shard, but those with gates don't draw the others into shard 0.
        let is_gated_without_id = job.id.is_none() && job.has_gate;
        let key = (job.queue, job.id, is_gated_without_id);
        let index = *index_by_key.entry(key).or_insert_with(|| {
            merged.push(*job);
            merged.len() - 1
        });

        let entry = &mut merged[index];
        entry.has_gate |= job.has_gate;
        entry.is_event |= job.is_event;
        entry.takes_id |= job.takes_id;
        entry.relayed = entry.relayed.max(job.relayed);
        indexes.push(index);
    }
    (merged, indexes)
}
