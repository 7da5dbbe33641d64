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

use hourhand_core::job::{NewJob, OnConflict, State};
use hourhand_core::names::{JobId, Name};
use hourhand_store::checks::named_record;
use hourhand_store::{Cause, StoreError};

use super::map::Map;
use super::{ClusterStore, HOME, by_shard, each};
use crate::RedisStore;
use crate::connection::Repeat;
use crate::connection::errors::shard_changed;
use crate::format::keys::Keys;
use crate::format::lanes::needs_gates;
use crate::format::record::rid_text;
use crate::format::reply::{Items, text, unexpected};

/// Most tries to choose the shards for one call. The first job of each shard changes the map, which
/// can force another try.
pub(super) const TRIES: usize = 2 * super::SHARDS_MAX;

/// The properties of a new job that determine its shard.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wish<'a> {
    pub(super) queue: &'a Name,
    pub(super) id: Option<&'a JobId>,
    /// Whether it has a key or a batch, and so must be in shard 0.
    pub(super) has_gate: bool,
    /// Whether the job may take over the id of a finished job. Without a gate, it does so
    /// atomically, in the finished job's shard.
    pub(super) takes_id: bool,
    pub(super) relayed: Option<Relayed>,
}

/// The entry of an outbox that holds a new job. If shard `to` has taken it before, its id stays
/// with the job there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Relayed {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) number: u64,
}

impl Wish<'_> {
    /// The job's three arguments for lua/shards/ask_ids.lua in `shard`.
    fn id_query_arguments(&self, shard: usize, reserves_id: bool) -> [String; 3] {
        let queue_and_id = format!("{}/{}", self.queue, self.id.map_or("", JobId::as_str));
        let record_id = self.id.and_then(named_record).map(rid_text);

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

impl<'a> From<&'a NewJob> for Wish<'a> {
    fn from(job: &'a NewJob) -> Self {
        Self {
            queue: &job.queue,
            id: job.id.as_ref(),
            has_gate: needs_gates(job),
            takes_id: matches!(
                job.on_conflict,
                OnConflict::Replace | OnConflict::Reschedule
            ),
            relayed: None,
        }
    }
}

/// Where a new job goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Place {
    /// Into this shard. No other shard holds its id.
    In(usize),
    /// Into this shard, where an existing job holds the same id, or had it and may still run.
    Beside(usize),
    /// Nowhere: the job must be in shard 0, but a job in another shard holds its id. The fields are
    /// that job's state and due time.
    Taken(State, u64),
    /// Nowhere yet: the job with its id is in the outbox of this shard.
    Behind(usize),
}

impl Place {
    pub(super) fn shard(self) -> Option<usize> {
        match self {
            Self::In(shard) | Self::Beside(shard) => Some(shard),
            Self::Taken(..) | Self::Behind(_) => None,
        }
    }
}

/// The status of an id in one shard.
#[derive(Debug, Clone, Copy)]
enum Said {
    Free,
    /// The id is reserved for a job in shard 0.
    Reserved,
    /// The job with this id is in the shard's outbox.
    Moving,
    /// A job with this state and due time holds the id.
    Has(State, u64),
}

/// The assumptions under which a shard was chosen. lua/includes/guard.lua checks that they still
/// hold.
#[derive(Debug)]
pub(crate) struct Guard {
    argument: String,
    /// The jobs enqueued by handlers that go through the outbox, with their target shards.
    posted: HashMap<(Name, JobId), usize>,
}

impl Guard {
    /// A guard that rejects nothing, for calls that create no job.
    pub(crate) fn open() -> Self {
        Self::of(u64::MAX)
    }

    /// A guard for a shard that was chosen with this version of the map.
    pub(super) fn of(version: u64) -> Self {
        Self {
            argument: version.to_string(),
            posted: HashMap::new(),
        }
    }

    /// Adds a job that the call writes.
    pub(super) fn add(&mut self, request: Wish<'_>, placement: Place) {
        let Some(id) = request.id else { return };

        // `-`: the id must not be reserved for shard 0. `+`: a job in this shard must have the id.
        let sign = match placement {
            Place::In(1..) => '-',
            Place::Beside(_) if named_record(id).is_none() => '+',
            Place::Beside(1..) => '-',
            _ => return,
        };

        // Writing to a string does not fail.
        let _ = write!(self.argument, "\n{sign}{}/{id}", request.queue);
    }

    /// Adds a job that the call puts into the outbox.
    pub(super) fn post(&mut self, request: Wish<'_>, shard: usize) {
        if let Some(id) = request.id {
            self.posted
                .insert((request.queue.clone(), id.clone()), shard);
        }
    }

    pub(super) fn posts(&self) -> bool {
        !self.posted.is_empty()
    }

    pub(crate) fn posted_to(&self, queue: &Name, id: &JobId) -> Option<usize> {
        self.posted.get(&(queue.clone(), id.clone())).copied()
    }

    pub(crate) fn argument(&self) -> &[u8] {
        self.argument.as_bytes()
    }

    pub(crate) fn keys(keys: &Keys) -> [String; 2] {
        let [.., reserved] = keys.of_shards();
        [keys.global("meta").to_owned(), reserved]
    }
}

impl ClusterStore {
    /// Chooses the shard of each job, and returns the placements with the map's version. Jobs with
    /// the same id get the same placement, and so do the jobs of one queue without ids. A retry
    /// sets `asks_own_shard`, because the job's own shard may have rejected the id as reserved.
    pub(super) async fn place(
        &self,
        requests: &[Wish<'_>],
        asks_own_shard: bool,
    ) -> Result<(Vec<Place>, u64), StoreError> {
        if self.map().version == 0 {
            let placements = vec![Place::In(HOME); requests.len()];
            return Ok((placements, self.version_without_map()));
        }

        let (requests, request_indexes) = distinct(requests);
        let random = getrandom::u64().unwrap_or(0);
        let mut needs_home: Vec<bool> = requests.iter().map(|request| request.has_gate).collect();

        loop {
            let map = self.map();
            let shard_of = |index: usize| {
                if needs_home[index] {
                    HOME
                } else {
                    map.place(requests[index].queue, requests[index].id, random)
                }
            };
            let shards: Vec<usize> = (0..requests.len()).map(shard_of).collect();

            if let Some(new) = shards.iter().find(|shard| !map.is_used(**shard)) {
                self.add_fact(format!("used {new}")).await?;
                continue;
            }
            let distinct_shards = BTreeSet::from_iter(shards.clone());
            each(distinct_shards, |shard| self.fence(shard, &map)).await?;

            let queries = id_queries(&map, &requests, &shards, asks_own_shard);
            let query_shard = |shard, indexes: Vec<usize>| {
                let jobs = indexes
                    .into_iter()
                    .map(|index| (requests[index], needs_home[index]));
                self.ask_ids(shard, &map, jobs.collect())
            };
            let statuses = by_shard(queries.clone(), query_shard).await?;

            let mut placements: Vec<Place> = shards.into_iter().map(Place::In).collect();
            let mut must_choose_again = false;
            for ((shard, index), status) in queries.into_iter().zip(statuses) {
                match status {
                    Said::Reserved if !needs_home[index] => {
                        needs_home[index] = true;
                        must_choose_again = true;
                    }
                    Said::Free | Said::Reserved => {}
                    Said::Moving => placements[index] = Place::Behind(shard),
                    Said::Has(state, due_ms) if requests[index].has_gate => {
                        placements[index] = Place::Taken(state, due_ms);
                    }
                    Said::Has(..) => placements[index] = Place::Beside(shard),
                }
            }

            if !must_choose_again {
                let in_given_order = request_indexes.into_iter().map(|index| placements[index]);
                return Ok((in_given_order.collect(), map.version));
            }
        }
    }

    /// Asks a shard for the status of the jobs' ids. The flag beside each job reserves its id for
    /// shard 0.
    async fn ask_ids(
        &self,
        shard: usize,
        map: &Map,
        jobs: Vec<(Wish<'_>, bool)>,
    ) -> Result<Vec<Said>, StoreError> {
        self.fence(shard, map).await?;

        let store = self.shard(shard);
        let [.., reserved] = store.keys.of_shards();
        let keys = [store.keys.of_jobs(), &[reserved]].concat();
        let mut args = Vec::with_capacity(3 * jobs.len());
        for (request, reserves_id) in &jobs {
            args.extend(request.id_query_arguments(shard, *reserves_id));
        }

        let reply = store
            .connection
            .script(&store.scripts.ask_ids, &keys, &args, Repeat::Once)
            .await?;
        let mut reply = Items::of(reply)?;

        let mut statuses = Vec::with_capacity(jobs.len());
        for _ in &jobs {
            let answer = reply.text()?;
            let (word, number) = answer.split_once(' ').unwrap_or((&answer, "0"));
            let number = number
                .parse()
                .map_err(|_| unexpected("not a whole number"))?;

            let status = match word {
                "free" => Said::Free,
                "moving" if self.arrived_from(shard).await? < number => Said::Moving,
                "moving" | "reserved" => Said::Reserved,
                state => {
                    let state = state.parse().map_err(|_| unexpected("an unknown state"))?;
                    Said::Has(state, number)
                }
            };
            statuses.push(status);
        }
        Ok(statuses)
    }

    /// The number of the last entry of this shard's outbox that has arrived in shard 0.
    async fn arrived_from(&self, shard: usize) -> Result<u64, StoreError> {
        let mut cmd = redis::cmd("HGET");
        cmd.arg(self.home().keys.global("meta"))
            .arg(format!("arrived:{shard}"));

        let reply = self.home().connection.command(&cmd, Repeat::Once).await?;
        Ok(text(reply)?.parse().unwrap_or(0))
    }

    /// The shard's store with this guard, for one call that creates jobs.
    pub(super) fn guarded(&self, shard: usize, guard: Guard) -> RedisStore {
        RedisStore {
            guard: Some(Arc::new(guard)),
            ..self.shard(shard).clone()
        }
    }

    /// Checks the result of a guarded call that used this `version` of the map. `None` if the guard
    /// rejected the call: the caller then chooses the shards again.
    pub(super) async fn unless_refused<T>(
        &self,
        shard: usize,
        version: u64,
        result: Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        match result {
            Err(error) if error.is_caused_by(Cause::ShardChanged) => {
                let shard_copy = self.share_map(shard).await.map_err(before_writing)?;
                if !shard_copy.has_version {
                    self.search_before_writing().await.map_err(before_writing)?;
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

    /// The error after [`TRIES`] refusals.
    pub(super) fn always_refused(&self) -> StoreError {
        shard_changed(self.home().connection.label())
    }
}

/// Converts an error from before any job was written, so that the caller can be sure that no job is
/// stored.
pub(super) fn before_writing(error: StoreError) -> StoreError {
    match error {
        StoreError::Unreachable(reason) | StoreError::Unreplicated(reason) => {
            StoreError::NotReady(reason)
        }
        error => error,
    }
}

/// The ids to check in shards that may hold them, each as a shard and an index into `requests`.
fn id_queries(
    map: &Map,
    requests: &[Wish<'_>],
    chosen_shards: &[usize],
    asks_own_shard: bool,
) -> Vec<(usize, usize)> {
    let mut queries = Vec::new();

    for (index, request) in requests.iter().enumerate() {
        let Some(id) = request.id else { continue };
        // An id that contains a record id may have been generated by any shard.
        let candidates = if named_record(id).is_some() {
            map.used()
        } else {
            map.places(request.queue, id)
        };

        for shard in candidates {
            if shard != chosen_shards[index] || (asks_own_shard && shard != HOME) {
                queries.push((shard, index));
            }
        }
    }
    queries
}

/// Merges the requests with the same queue and id. Also returns, for each given request, its index
/// in the merged list.
fn distinct<'a>(requests: &[Wish<'a>]) -> (Vec<Wish<'a>>, Vec<usize>) {
    let mut merged = Vec::new();
    let mut index_by_key = HashMap::new();
    let mut indexes = Vec::with_capacity(requests.len());

    for request in requests {
        // Jobs without ids share a shard, but those with gates don't draw the others into shard 0.
        let is_gated_without_id = request.id.is_none() && request.has_gate;
        let key = (request.queue, request.id, is_gated_without_id);
        let index = *index_by_key.entry(key).or_insert_with(|| {
            merged.push(*request);
            merged.len() - 1
        });

        let entry = &mut merged[index];
        entry.has_gate |= request.has_gate;
        entry.takes_id |= request.takes_id;
        entry.relayed = entry.relayed.max(request.relayed);
        indexes.push(index);
    }
    (merged, indexes)
}
