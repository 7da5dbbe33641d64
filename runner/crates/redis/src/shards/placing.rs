//! Chooses the shards of new jobs, so that an id belongs to one job in all of them (rule 13).
//!
//! Before a job with an id is written, every other shard that may hold the id is checked (lua/shards/ask_ids.lua). Two callers
//! with the same id may still choose different shards at the same moment. Then lua/includes/guard.lua rejects one caller,
//! which chooses again:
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
use crate::format::record::rid_text;
use crate::format::reply::{Items, text, unexpected};

/// Most tries to choose the shards for one call. The first job of each shard changes the map, which can force another try.
pub(super) const TRIES: usize = 2 * super::SHARDS_MAX;

/// The properties of a new job that determine its shard.
#[derive(Debug, Clone, Copy)]
pub(super) struct Wish<'a> {
    pub(super) queue: &'a Name,
    pub(super) id: Option<&'a JobId>,
    /// Whether it has a key or a batch, and so must be in shard 0.
    pub(super) has_gate: bool,
    /// Whether the job may take over the id of a finished job. Without a gate, it does so atomically, in the finished job's shard.
    pub(super) takes_id: bool,
    pub(super) relayed: Option<Relayed>,
}

/// The entry of an outbox that holds a new job. If shard `to` has taken it before, its id stays with the job there.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Relayed {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) number: u64,
}

impl<'a> From<&'a NewJob> for Wish<'a> {
    fn from(job: &'a NewJob) -> Self {
        Self {
            queue: &job.queue,
            id: job.id.as_ref(),
            has_gate: job.key().is_some() || job.batch().is_some(),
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
    /// Nowhere: the job must be in shard 0, but a job in another shard holds its id. The fields are that job's state and due time.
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
    Reserved,
    Moving,
    Has(State, u64),
}

/// The assumptions under which a shard was chosen. lua/includes/guard.lua checks that they still hold.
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
    pub(super) fn add(&mut self, wish: Wish<'_>, place: Place) {
        let Some(id) = wish.id else { return };
        let sign = match place {
            Place::In(1..) => '-',
            Place::Beside(_) if named_record(id).is_none() => '+',
            Place::Beside(1..) => '-',
            _ => return,
        };
        // Writing to a string does not fail.
        let _ = write!(self.argument, "\n{sign}{}/{id}", wish.queue);
    }

    /// Adds a job that the call puts into the outbox.
    pub(super) fn post(&mut self, wish: Wish<'_>, shard: usize) {
        self.posted
            .extend(wish.id.map(|id| ((wish.queue.clone(), id.clone()), shard)));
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
    /// Chooses the place of each job, and returns the places with the map's version. Jobs with the same id get the same
    /// place, and so do the jobs of one queue without ids. The caller sets `again` when it retries after a rejection by the
    /// guard.
    pub(super) async fn place(
        &self,
        wishes: &[Wish<'_>],
        again: bool,
    ) -> Result<(Vec<Place>, u64), StoreError> {
        if self.map().version == 0 {
            return Ok((
                vec![Place::In(HOME); wishes.len()],
                self.version_without_map(),
            ));
        }
        let (wishes, numbers) = distinct(wishes);
        let chance = getrandom::u64().unwrap_or(0);
        let mut at_home: Vec<bool> = wishes.iter().map(|wish| wish.has_gate).collect();
        loop {
            let map = self.map();
            let shard_of = |n: usize| {
                if at_home[n] {
                    HOME
                } else {
                    map.place(wishes[n].queue, wishes[n].id, chance)
                }
            };
            let shards: Vec<usize> = (0..wishes.len()).map(shard_of).collect();
            if let Some(new) = shards.iter().find(|shard| !map.is_used(**shard)) {
                self.add_fact(format!("used {new}")).await?;
                continue;
            }
            each(BTreeSet::from_iter(shards.clone()), |shard| {
                self.fence(shard, &map)
            })
            .await?;
            let mut questions = Vec::new();
            for (n, wish) in wishes.iter().enumerate() {
                let Some(id) = wish.id else { continue };
                // An id that contains a record id may have been generated by any shard.
                let places = if named_record(id).is_some() {
                    map.used()
                } else {
                    map.places(wish.queue, id)
                };
                // On a retry, ask the job's own shard too: it may have rejected the id as reserved.
                let asked = places
                    .into_iter()
                    .filter(|shard| *shard != shards[n] || again && *shard != HOME);
                questions.extend(asked.map(|shard| (shard, n)));
            }
            let ask = |shard, some: Vec<usize>| {
                self.ask_ids(
                    shard,
                    &map,
                    some.into_iter().map(|n| (wishes[n], at_home[n])).collect(),
                )
            };
            let answers = by_shard(questions.clone(), ask).await?;
            let mut places: Vec<Place> = shards.into_iter().map(Place::In).collect();
            let mut is_final = true;
            for ((shard, n), said) in questions.into_iter().zip(answers) {
                match said {
                    Said::Free => {}
                    Said::Reserved => is_final &= std::mem::replace(&mut at_home[n], true),
                    Said::Moving => places[n] = Place::Behind(shard),
                    Said::Has(state, due_ms) if wishes[n].has_gate => {
                        places[n] = Place::Taken(state, due_ms)
                    }
                    Said::Has(..) => places[n] = Place::Beside(shard),
                }
            }
            if is_final {
                return Ok((
                    numbers.into_iter().map(|n| places[n]).collect(),
                    map.version,
                ));
            }
        }
    }

    /// Asks a shard for the status of the jobs' ids. The flag beside each job reserves its id for shard 0.
    async fn ask_ids(
        &self,
        shard: usize,
        map: &Map,
        asked: Vec<(Wish<'_>, bool)>,
    ) -> Result<Vec<Said>, StoreError> {
        self.fence(shard, map).await?;
        let store = self.shard(shard);
        let [.., reserved] = store.keys.of_shards();
        let keys = [store.keys.of_jobs(), &[reserved]].concat();
        let mut args = Vec::with_capacity(3 * asked.len());
        for (wish, reserves) in &asked {
            args.push(format!(
                "{}/{}",
                wish.queue,
                wish.id.map_or("", JobId::as_str)
            ));
            args.push(
                wish.id
                    .and_then(named_record)
                    .map(rid_text)
                    .unwrap_or_default(),
            );
            let letter = if wish.has_gate {
                wish.takes_id.then_some('t')
            } else {
                Some('f')
            };
            let mut how: String = [letter, reserves.then_some('r')]
                .into_iter()
                .flatten()
                .collect();
            how.extend(
                wish.relayed
                    .filter(|it| it.to == shard)
                    .map(|it| format!(" {} {}", it.from, it.number)),
            );
            args.push(how);
        }
        let mut reply = Items::of(
            store
                .connection
                .script(&store.scripts.ask_ids, &keys, &args, Repeat::Once)
                .await?,
        )?;
        let mut answers = Vec::with_capacity(asked.len());
        for _ in &asked {
            let answer = reply.text()?;
            let (word, number) = answer.split_once(' ').unwrap_or((&answer, "0"));
            let number = number
                .parse()
                .map_err(|_| unexpected("not a whole number"))?;
            answers.push(match word {
                "free" => Said::Free,
                "moving" if self.arrived_from(shard).await? < number => Said::Moving,
                "moving" | "reserved" => Said::Reserved,
                state => Said::Has(
                    state.parse().map_err(|_| unexpected("an unknown state"))?,
                    number,
                ),
            });
        }
        Ok(answers)
    }

    /// The number of the last entry of this shard's outbox that has arrived in shard 0.
    async fn arrived_from(&self, shard: usize) -> Result<u64, StoreError> {
        let mut cmd = redis::cmd("HGET");
        cmd.arg(self.home().keys.global("meta"))
            .arg(format!("arrived:{shard}"));
        Ok(
            text(self.home().connection.command(&cmd, Repeat::Once).await?)?
                .parse()
                .unwrap_or(0),
        )
    }

    /// The shard's store with this guard, for one call that creates jobs.
    pub(super) fn guarded(&self, shard: usize, guard: Guard) -> RedisStore {
        RedisStore {
            guard: Some(Arc::new(guard)),
            ..self.shard(shard).clone()
        }
    }

    /// Checks the result of a guarded call that used this `version` of the map. `None` if the guard rejected the call: the
    /// caller then chooses the shards again.
    pub(super) async fn unless_refused<T>(
        &self,
        shard: usize,
        version: u64,
        answer: Result<T, StoreError>,
    ) -> Result<Option<T>, StoreError> {
        match answer {
            Err(error) if error.is_caused_by(Cause::ShardChanged) => {
                if !self
                    .share_map(shard)
                    .await
                    .map_err(before_writing)?
                    .has_version
                {
                    self.search_before_writing().await.map_err(before_writing)?;
                }
                Ok(None)
            }
            // A full Redis rejects the call before the guard runs. Choose again if the map is newer: shards may have been
            // added to make room.
            Err(StoreError::Full(_))
                if self.read_map().await.is_ok_and(|map| map.version > version) =>
            {
                Ok(None)
            }
            answer => answer.map(Some),
        }
    }

    /// The error after [`TRIES`] refusals.
    pub(super) fn always_refused(&self) -> StoreError {
        shard_changed(self.home().connection.place())
    }
}

/// Converts an error from before any job was written, so that the caller can be sure that no job is stored.
pub(super) fn before_writing(error: StoreError) -> StoreError {
    match error {
        StoreError::Unreachable(why) | StoreError::Unreplicated(why) => StoreError::NotReady(why),
        error => error,
    }
}

/// Deduplicates the wishes by queue and id. Also returns, for each given wish, its index in the deduplicated list.
fn distinct<'a>(wishes: &[Wish<'a>]) -> (Vec<Wish<'a>>, Vec<usize>) {
    let (mut distinct, mut known) = (Vec::new(), HashMap::new());
    let number = |wish: &Wish<'a>| {
        let number = *known
            .entry((wish.queue, wish.id.ok_or(wish.has_gate)))
            .or_insert_with(|| {
                distinct.push(*wish);
                distinct.len() - 1
            });
        distinct[number].has_gate |= wish.has_gate;
        distinct[number].takes_id |= wish.takes_id;
        distinct[number].relayed = distinct[number].relayed.max(wish.relayed);
        number
    };
    let numbers = wishes.iter().map(number).collect();
    (distinct, numbers)
}
